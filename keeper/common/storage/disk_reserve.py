"""A file of reserved disk space, which lets the databases beside it be written on a full disk.

A transaction is broadcast only after it is stored, so a full disk would keep the guard from acting.
Before each write, `Store` calls `adjust`, which shortens the reserve if the disk is nearly
full. It is released in small steps because whatever filled the disk competes for the freed space.
"""

import os
from contextlib import suppress
from pathlib import Path

NAME = "disk.reserve"
SIZE = 16 << 20
"""Bytes. Sending a transaction adds about 100 KiB to SQLite's log, which is reused after 4 MiB."""
STEP = 256 << 10


def fill(folder: Path) -> str:
    """Create or refill the reserve. Return why it is incomplete, or an empty string."""
    path = folder / NAME
    try:
        if path.exists() and path.stat().st_blocks * 512 >= SIZE:  # a copy may be sparse
            return ""
        if (free := _free_bytes(folder)) < 4 * SIZE:
            return f"only {free >> 20} MiB are free, and it needs {4 * SIZE >> 20} MiB"
        with path.open("ab") as file:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), 0, SIZE)
            else:
                file.write(bytes(max(0, SIZE - file.tell())))
    except OSError as error:
        return str(error)
    return ""


def adjust(path: Path) -> None:
    """Release a part of a reserve on a full disk, and refill it once there is space."""
    with suppress(OSError):
        size = path.stat().st_size
        if _free_bytes(path) < STEP:
            os.truncate(path, max(0, size - STEP))
        elif size < SIZE:
            fill(path.parent)


def _free_bytes(path: Path) -> int:
    disk = os.statvfs(path)
    return disk.f_bavail * disk.f_frsize
