"""Keep an operator's approvals in its home, from which the member copies them into observations.

`keeper network approve` writes the file, and the running member reads it when it has changed.
"""

from dataclasses import dataclass
from pathlib import Path

import msgspec
import structlog

from keeper.chain.index.observation import MAX_APPROVALS
from keeper.common.errors import ConfigError
from keeper.common.storage.files import read_file, replace_file
from keeper.common.timing.clock import CLOCK

log = structlog.get_logger(__name__)

FILE = "approvals.json"
LIFETIME_S = 14 * 86_400
"""How long an approval waits for the other members, if its subject takes effect only once."""


@dataclass(frozen=True, slots=True)
class Approval:
    """A subject, its description, and the unix time at which it lapses; 0 if it does not."""

    subject: bytes
    text: str
    until: int


class OwnApprovals:
    """The approvals of one home."""

    def __init__(self, home: Path) -> None:
        self._path = home / FILE
        self._stamp: tuple[int, int] | None = None
        self._loaded: list[Approval] = []

    def all(self) -> list[Approval]:
        """Return the approvals that have not lapsed, oldest first.

        Raises:
            ConfigError: the file is damaged.
        """
        if not self._path.exists():
            return []
        try:
            stored = msgspec.json.decode(read_file(self._path), type=list[Approval])
            if len(stored) > MAX_APPROVALS or any(len(one.subject) != 32 for one in stored):
                raise ValueError("it has too many subjects, or one of another length")
        except (OSError, ValueError, msgspec.DecodeError) as error:
            raise ConfigError(
                f"cannot read the approvals: {error}",
                where=str(self._path),
                remedy="delete the file, and approve again",
            ) from error
        return _current(stored)

    def add(self, subject: bytes, text: str, *, lapses: bool) -> None:
        """Approve a subject. If there is no room, the oldest approval that lapses is dropped.

        Raises:
            ConfigError: there is no such approval.
        """
        kept = [one for one in self.all() if one.subject != subject]
        if len(kept) == MAX_APPROVALS:
            if (oldest := next((one for one in kept if one.until), None)) is None:
                remedy = "withdraw one; `keeper network approve list` shows them"
                raise ConfigError(f"a member has at most {MAX_APPROVALS} approvals", remedy=remedy)
            kept.remove(oldest)
        self._write([*kept, Approval(subject, text, CLOCK.unix_s() + LIFETIME_S if lapses else 0)])

    def withdraw(self, subject: bytes) -> bool:
        """Stop approving a subject, and return whether it was approved."""
        stored = self.all()
        kept = [one for one in stored if one.subject != subject]
        self._write(kept)
        return kept != stored

    def subjects(self) -> tuple[bytes, ...]:
        """Return the subjects for an observation. A damaged file leaves them as they were."""
        try:
            status = self._path.stat()
        except OSError:
            return ()
        if (stamp := (status.st_ino, status.st_mtime_ns)) != self._stamp:
            self._stamp = stamp
            try:
                self._loaded = self.all()
            except ConfigError as error:
                log.warning("approvals not read", error=str(error))
        return tuple(sorted({one.subject for one in _current(self._loaded)}))

    def _write(self, approvals: list[Approval]) -> None:
        replace_file(self._path, msgspec.json.encode(approvals) + b"\n")


def _current(approvals: list[Approval]) -> list[Approval]:
    now_s = CLOCK.unix_s()
    return [one for one in approvals if not one.until or now_s < one.until]
