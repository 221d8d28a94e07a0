"""Store the notes of `SessionSender`: a command's signed transactions that were not seen mined."""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from keeper.common.errors import LocalError
from keeper.common.storage.files import read_text, replace_file
from keeper.common.storage.locks import lock_file
from keeper.transactions.signing.signer import call_of


class OutcomeUnknown(LocalError):
    """A call may be executed without leaving a note, so a repeat could send it again."""


def _delete_lock(path: Path) -> None:
    with suppress(OSError):  # the next holder can use the same file
        path.unlink()


def _take_lock(path: Path, stack: ExitStack, *, wait: bool) -> bool:
    """Lock a file, and delete it when `stack` closes. Return False if another holder came first."""
    with ExitStack() as attempt:
        file = os.open(path, os.O_RDONLY | os.O_CREAT, 0o644)
        attempt.callback(os.close, file)
        if not lock_file(file, wait=wait) or os.fstat(file).st_nlink == 0:
            return False
        attempt.callback(_delete_lock, path)
        stack.push(attempt.pop_all())
    return True


class PendingTransactions:
    """A small file of signed transactions that were not seen mined, keyed by their call."""

    def __init__(self, path: Path) -> None:
        self._path = path

    @contextmanager
    def lock(self, name: str) -> Iterator[None]:
        """Be the only thread or process that makes a call. The system unlocks it if we are killed.

        Each call has a lock of its own, so that a stuck transaction delays no other call. A second
        caller does not wait, because it would then find no note and send the call again.

        Raises:
            OutcomeUnknown: another thread or process is making the call.
        """
        path = self._path.with_suffix(f".{name}.lock")
        with ExitStack() as stack:
            # In a folder that cannot be written, `put` fails too, so nothing new is sent.
            with suppress(OSError):
                if not _take_lock(path, stack, wait=False):
                    raise OutcomeUnknown(
                        "another process or thread is making the same call, so this one sent"
                        " nothing",
                        remedy="wait for its result, or stop it and then repeat the command",
                    )
            yield

    def _read(self) -> dict[str, str]:
        """Return the notes. A damaged file is an error, because ignoring it could send twice."""
        try:
            rows = json.loads(read_text(self._path))
            return {name: bytes.fromhex(raw).hex() for name, raw in rows.items()}
        except FileNotFoundError, NotADirectoryError:
            return {}
        except (OSError, ValueError, TypeError, AttributeError) as error:
            raise LocalError(
                f"cannot read the file of pending transactions: {error}",
                where=str(self._path),
                remedy="check in a block explorer whether your last command was executed, then"
                " delete the file",
            ) from error

    def _set(self, name: str, raw: bytes | None) -> None:
        """Add an attempt to a note, or remove the note. The lock keeps other processes' notes.

        Raises:
            LocalError: the file cannot be written.
        """
        try:
            with ExitStack() as stack:
                # The folder cannot serve as the lock, because a devnet locks its own while it runs.
                while not _take_lock(self._path.with_suffix(".file.lock"), stack, wait=True):
                    pass
                rows = self._read()
                if raw is None:
                    rows = {key: row for key, row in rows.items() if key.split("/")[0] != name}
                elif raw.hex() not in rows.values():
                    rows[f"{name}/{len(self.find(name))}" if name in rows else name] = raw.hex()
                replace_file(self._path, json.dumps(rows, indent=2).encode() + b"\n")
        except OSError as error:
            raise LocalError(
                f"cannot write the file of pending transactions: {error.strerror}",
                where=str(self._path),
                remedy="make it writable, or free some disk space, and repeat the command",
            ) from error

    def check_writable(self) -> None:
        """Raise the `LocalError` that `put` would raise, before a command makes its requests."""
        self._set("", None)

    def find(self, name: str) -> list[bytes]:
        """Return the signed attempts of a pending call, oldest first."""
        rows = self._read().items()
        return [bytes.fromhex(raw) for key, raw in rows if key.split("/")[0] == name]

    def calls(self) -> list[tuple[bytes, bytes]]:
        """Return the target and data of every pending call."""
        return [call_of(bytes.fromhex(raw)) for raw in self._read().values()]

    def put(self, name: str, raw: bytes) -> None:
        """Store an attempt before it is sent."""
        self._set(name, raw)

    def drop(self, name: str) -> None:
        """Remove a call that has ended."""
        if name in self._read():
            self._set(name, None)
