"""A file of reserved disk space, which lets the databases beside it be written on a full disk.

A transaction is broadcast only after it is stored, so a full disk would keep the guard from acting.
Before each write, `Store` calls `free_space`, which shortens the reserve if the disk is nearly
full. It is released in small steps because whatever filled the disk competes for the freed space.
"""

import os
from contextlib import suppress
from pathlib import Path

NAME = "disk.reserve"
SIZE = 16 << 20
"""A transaction adds about 100 KiB to the write-ahead log, which SQLite reuses after 4 MiB."""
STEP = 256 << 10


def fill(folder: Path) -> None:
    """Create or refill the reserve, unless the disk is too full for that."""
    with suppress(OSError):
        if _free(folder) < 4 * SIZE:
            return
        with (folder / NAME).open("ab") as file:
            if hasattr(os, "posix_fallocate"):
                os.posix_fallocate(file.fileno(), 0, SIZE)
            else:
                file.write(bytes(max(0, SIZE - file.tell())))


def free_space(folder: Path) -> None:
    """Release a part of the reserve if the disk is nearly full and the folder has a reserve."""
    with suppress(OSError):
        if _free(folder) < STEP:
            path = folder / NAME
            os.truncate(path, max(0, path.stat().st_size - STEP))


def _free(folder: Path) -> int:
    disk = os.statvfs(folder)
    return disk.f_bavail * disk.f_frsize
