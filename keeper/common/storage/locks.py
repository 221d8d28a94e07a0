"""Lock files between processes. The kernel ends a lock when its file is closed, also by a crash."""

import fcntl
from typing import IO, Any


def lock_file(file: int | IO[Any], *, shared: bool = False, wait: bool = False) -> bool:
    """Lock an open file, and return False if another holder has it and `wait` is not set.

    Raises:
        OSError: the file system has no locks.
    """
    kind = fcntl.LOCK_SH if shared else fcntl.LOCK_EX
    try:
        fcntl.flock(file, kind if wait else kind | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True
