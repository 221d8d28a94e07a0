"""Limit the time, the memory and the files of a policy's process.

A manifest is known only after the policy's import, when the process can no longer be trusted. There
are therefore two limits. The address space is fixed before the import, at the most that any
manifest may ask for. The data segment is limited afterwards, to this manifest's value.
"""

import contextlib
import os
import resource

from policies.interface.view import MarketView

MAX_MEM_MB = 2_048
"""The most that a manifest is given."""
LIBRARIES_MB = 2_048
"""Address space for native libraries, and for ranges that their allocators only reserve."""
MIN_MEM_MB = 512
"""The least that a manifest is given. Released policies had this much, whatever they declared."""
USUAL_TASKS, USUAL_ACCOUNTS = 32, 1_000
"""The size of a view that a policy's own budget must cover."""
MAX_EXTRA_S = 0.5
"""The most that a larger view adds to it. The child's own alarm allows a second more."""


def extra_s(view: MarketView) -> float:
    """Return the time that a view's size adds to the budget. The largest views come in a crash."""
    tasks, accounts = len(view.tasks) - USUAL_TASKS, len(view.accounts) - USUAL_ACCOUNTS
    return min(MAX_EXTRA_S, max(0, tasks) / 1_000 + max(0, accounts) / 100_000)


class ProcessLimits:
    """The resource limits of this process. Create it before the process is confined.

    Args:
        address_space: the operator's limit in bytes, which replaces the manifest's; 0: none.
    """

    def __init__(self, address_space: int = 0) -> None:
        self._statm = -1
        with contextlib.suppress(OSError):  # only Linux has these files
            self._statm = os.open("/proc/self/statm", os.O_RDONLY)
            with open("/proc/self/oom_score_adj", "w") as file:
                file.write("1000")  # if the machine's memory runs out, a policy is killed first
        self._fixed = bool(address_space)
        total = self._used(0) + (address_space or (MAX_MEM_MB + LIBRARIES_MB) << 20)
        self.limits_memory = _try_to_lower(resource.RLIMIT_AS, total)
        """Whether the system accepted the limit. macOS refuses one below what it has mapped."""
        for limit, value in (
            (resource.RLIMIT_FSIZE, 0),
            (resource.RLIMIT_CORE, 0),
            (resource.RLIMIT_NOFILE, 64),
        ):
            _lower(limit, value)

    def _used(self, column: int) -> int:
        """Return a column of statm in bytes: 0 is the address space, and 5 the data segment."""
        if self._statm < 0:
            return 0
        return int(os.pread(self._statm, 256, 0).split()[column]) * resource.getpagesize()

    def apply_manifest(self, mem_mb: int) -> None:
        """Allow `mem_mb`, within its bounds, in addition to the memory of the imported modules."""
        if not self._fixed and self._statm >= 0:
            allowed_mb = min(max(mem_mb, MIN_MEM_MB), MAX_MEM_MB)
            _try_to_lower(resource.RLIMIT_DATA, self._used(5) + (allowed_mb << 20))


def _try_to_lower(limit: int, value: int) -> bool:
    try:
        _lower(limit, value)
    except ValueError, OSError:
        return False
    return True


def _lower(limit: int, value: int) -> None:
    hard = resource.getrlimit(limit)[1]
    value = value if hard == resource.RLIM_INFINITY else min(value, hard)
    resource.setrlimit(limit, (value, value))
