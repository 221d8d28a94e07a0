"""Record which key ceremonies a home's backups hold.

If all keepers return to backups from before a ceremony, its key is lost, and anyone can still
activate it. A keeper therefore asks for a backup after each ceremony that gives it a share.
A backup counts only if it has an agreed state, without which no restored network can continue.
"""

import hashlib
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from keeper.common.storage.files import replace_file

BACKED_UP_FILE = "backed-up"
"""File in `keys` with the SHA-256 hash of each record in the last backup, one on a line."""


def records_in(keys: Path) -> list[bytes]:
    """Return the contents of the ceremonies' records in a folder of keys."""
    return [path.read_bytes() for path in sorted(keys.glob("recovery-*.bin"))]


def mark_backed_up(keys: Path, records: Iterable[bytes]) -> None:
    """Record that a backup holds these records. In a read-only home, the alert then remains."""
    if text := "".join(f"{_digest(record)}\n" for record in records):
        with suppress(OSError):
            replace_file(keys / BACKED_UP_FILE, text.encode())


def is_backed_up(keys: Path, record: bytes) -> bool:
    """Return whether the last backup holds a record."""
    with suppress(OSError):
        return _digest(record).encode() in (keys / BACKED_UP_FILE).read_bytes().split()
    return False


def _digest(record: bytes) -> str:
    return hashlib.sha256(record).hexdigest()
