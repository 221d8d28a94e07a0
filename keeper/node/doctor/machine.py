"""`keeper doctor`: check the machine's hash backend, disk and clock.

A margin engine is one implementation of the batch margin computation.
"""

import os
import shutil
import statistics
import time
from collections.abc import Sequence
from pathlib import Path

from keeper.common import hashing
from keeper.node.doctor.finding import Finding, failure, ok, warning

FSYNC_SAMPLES = 21
SLOW_SYNC_S, MAX_SYNC_S = 0.02, 0.2
"""A vote costs one fsync. At 20 ms a view ends within its time step; at 200 ms it does not."""
MIN_FREE_BYTES, LOW_FREE_BYTES = 256 * 2**20, 2 * 2**30
"""Free bytes for a day and for a month of consensus logs."""
MAX_CLOCK_SKEW_S = 2
"""A block timestamp further in the future means that the local clock is behind."""
OLD_HEAD_S = 120
"""If every chain's latest block is older, either all chains have halted or the clock is ahead."""


def keccak(backend: str = hashing.BACKEND) -> Finding:
    """Check the keccak backend that was chosen at import."""
    if backend == "tiny-keccak":
        return ok("keccak", backend)
    return warning(
        "keccak",
        f"{backend} is several times slower than tiny-keccak",
        "install Flowkeeper again with its dependencies, which include tiny-keccak",
    )


def sync_times(folder: Path) -> list[float]:
    """Return the seconds that each of several one-page writes with fsync takes in a folder."""
    path = folder / ".doctor"
    durations = []
    try:
        with path.open("wb") as file:
            for _ in range(FSYNC_SAMPLES):
                start = time.perf_counter()
                file.write(bytes(4096))
                file.flush()
                os.fsync(file.fileno())
                durations.append(time.perf_counter() - start)
    finally:
        path.unlink(missing_ok=True)
    return durations


def disk_sync(durations: Sequence[float]) -> Finding:
    """Grade the latency of a durable write."""
    median = statistics.median(durations)
    text = f"a durable write takes {median * 1000:.1f} ms (worst {max(durations) * 1000:.1f} ms)"
    remedy = "put the home on a local disk with a write cache that survives power loss"
    if median > MAX_SYNC_S:
        return failure("disk_sync", f"{text}: votes would come too late", remedy)
    if median > SLOW_SYNC_S:
        return warning("disk_sync", text, remedy)
    return ok("disk_sync", text)


def disk_space(free: int) -> Finding:
    """Grade the free space on the home's disk."""
    text = f"{free / 2**30:.1f} GiB free"
    if free < MIN_FREE_BYTES:
        return failure("disk_space", text, "free some space: a full disk stops the keeper")
    return (
        warning("disk_space", text, "free some space soon")
        if free < LOW_FREE_BYTES
        else ok("disk_space", text)
    )


def clock(now: float, heads: Sequence[int]) -> Finding:
    """Compare the local clock with the latest blocks of all chains.

    Args:
        now: the local time in unix seconds.
        heads: the latest block timestamp of each chain that responded.
    """
    remedy = "synchronize the clock with chrony or systemd-timesyncd"
    if not heads:
        return warning(
            "clock",
            "the clock was not checked, because no chain answered",
            "fix the endpoints first",
        )
    ahead = max(heads) - now
    if ahead > MAX_CLOCK_SKEW_S:
        return failure(
            "clock", f"a block is {ahead:.0f} s in the future: this clock is behind", remedy
        )
    if -ahead > OLD_HEAD_S:
        return warning(
            "clock",
            f"the newest block of all chains is {-ahead:.0f} s old: they have halted, or this "
            "clock is ahead",
            remedy,
        )
    return ok("clock", f"the newest block of all chains is {max(0, -ahead):.0f} s old")


def examine(home: Path) -> list[Finding]:
    """Run all checks of the machine."""
    findings = [keccak()]
    if not home.is_dir():
        return findings  # the configuration check reports this
    try:
        findings.append(disk_sync(sync_times(home)))
        findings.append(disk_space(shutil.disk_usage(home).free))
    except OSError as error:
        findings.append(
            failure("disk_sync", f"cannot write to the home: {error}", f"make {home} writable")
        )
    return findings
