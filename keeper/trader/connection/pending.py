"""Choose the file of a client's pending transactions, so that every later process finds it."""

import os
import stat
import tempfile
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

from keeper.transactions.sessions.notes import PendingTransactions

_FILE = "unconfirmed.json"


def pending_transactions(folder: Path, warn: Callable[[str], object]) -> PendingTransactions:
    """Return the file in an owner's state folder, or else in this user's temporary folder.

    A file that has pending transactions is always chosen, even if it cannot be written now. The
    sender then refuses new transactions, and repeats none.
    """
    own = PendingTransactions(folder / _FILE)
    with suppress(OSError):
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
    is_writable = os.access(folder, os.W_OK)
    with suppress(OSError):
        root = Path(tempfile.gettempdir(), f"flowkeeper-{os.getuid()}")
        spare = root / f"{folder.parent.name}-{folder.name}" / _FILE
        if not is_writable:
            root.mkdir(exist_ok=True, mode=0o700)
        if not _is_private(root) or _has_notes(folder / _FILE):
            return own
        if not is_writable:
            spare.parent.mkdir(exist_ok=True)
            warn(
                f"warning: {folder} cannot be written, so pending transactions are recorded in"
                f" {spare.parent}; if that is emptied, a repeated call is sent again"
            )
        if not is_writable or _has_notes(spare):
            return PendingTransactions(spare)
    return own


def _is_private(folder: Path) -> bool:
    """Return whether no other user can have put a file into a folder."""
    found = folder.lstat()
    is_own_folder = stat.S_ISDIR(found.st_mode) and found.st_uid == os.getuid()
    return is_own_folder and not found.st_mode & 0o022


def _has_notes(file: Path) -> bool:
    return file.is_file() and file.read_bytes().strip() != b"{}"
