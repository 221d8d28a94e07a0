"""Measure a keeper's memory and CPU, and the ECDSA benchmark that makes machines comparable."""

import os
import sys
import time
from pathlib import Path

import trio

from keeper.common.crypto import ecdsa
from keeper.common.hashing import keccak

VIEW, IDLE_S = 267, 325
"""The CPU budget, in recoveries, of one view and of one idle second with 60 traders. That is 15 ms
and 2 % of a core on a machine where release 0.1.0 took 45 ms and 7 %. That release takes 800 to 840
and 1,140 to 1,270 recoveries on any machine.
"""
FLAT = 1.05

DIGEST = keccak(b"yardstick")
SIGNATURE = ecdsa.sign(keccak(b"key"), DIGEST)


def recoveries_s(count: int) -> float:
    """Return the mean time of `count` ECDSA recoveries."""
    start = time.process_time()
    for _ in range(count):
        ecdsa.signer_of(DIGEST, SIGNATURE)
    return (time.process_time() - start) / count


async def watch_pace(samples: list[float]) -> None:
    """Sample the time of a recovery until cancelled, because it varies with the load."""
    while True:
        await trio.sleep(0.5)
        recoveries_s(10)  # warm up the CPU caches
        samples.append(recoveries_s(20))


def resident_mb(pid: int) -> float:
    pages = Path(f"/proc/{pid}/statm").read_text().split()[1]
    return int(pages) * os.sysconf("SC_PAGE_SIZE") / 1e6


def private_mb(pid: int) -> float:
    """Return the memory of a process without file-backed pages, which the kernel can reclaim."""
    _, resident, shared, *_ = Path(f"/proc/{pid}/statm").read_text().split()
    return (int(resident) - int(shared)) * os.sysconf("SC_PAGE_SIZE") / 1e6


def family(pid: int) -> list[int]:
    """Return a process and its descendants."""
    lists = Path(f"/proc/{pid}/task").glob("*/children")
    children = [int(child) for path in lists for child in path.read_text().split()]
    return [pid, *(member for child in children for member in family(child))]


def cpu_s(pid: int) -> float:
    """Return the CPU time of a process and its children, the ended ones included."""
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    own = sum(int(ticks) for ticks in fields[11:15]) / os.sysconf("SC_CLK_TCK")
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return own + sum(cpu_s(int(child)) for child in children)


def progress(text: str) -> None:
    sys.stderr.write(text + "\n")
