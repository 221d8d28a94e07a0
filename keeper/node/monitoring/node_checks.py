"""The conditions of the disk and of the chains, which both kinds of node report."""

import re
import shutil
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from keeper.common.condition import Condition, Remedy, State, bad, check, graded, ok, unknown
from keeper.common.endpoint_url import redact_url
from keeper.common.formatting import chain_name
from keeper.common.storage.store import WAL_BYTES
from keeper.common.units import ChainId
from keeper.node.doctor.machine import LOW_FREE_BYTES, MIN_FREE_BYTES

_DISK_GRADES = ("disk", "little_disk")
BLOCKED_WAL_BYTES = 16 * WAL_BYTES


@dataclass(frozen=True, slots=True)
class Disk:
    """The disk of a keeper's home."""

    home: Path

    def conditions(self) -> Iterator[Condition]:
        """Report the free space, and a write-ahead log that grows."""
        yield self._wal_condition()
        try:
            free = shutil.disk_usage(self.home).free
        except OSError as error:
            yield bad("unwritten", "", str(error))
            yield from graded(_DISK_GRADES, unknown("disk"))
            return
        found = ok("disk")
        if free < LOW_FREE_BYTES:
            cause = f"{free // 2**20:,} MiB are free on the disk of the keeper's home"
            step = Remedy("Free some space on the disk of", str(self.home))
            found = bad("disk" if free < MIN_FREE_BYTES else "little_disk", "", cause, step)
        yield from graded(_DISK_GRADES, found)
        yield ok("unwritten")  # a node whose write fails stops, and `StorageOutage` reports it

    def _wal_condition(self) -> Condition:
        for wal in self.home.glob("*.db-wal"):
            with suppress(OSError):
                if (size := wal.stat().st_size) > BLOCKED_WAL_BYTES:
                    cause = f"{wal.name} has grown to {size >> 20:,} MiB"
                    step = Remedy("End the program that reads", str(wal.with_suffix(".db")))
                    return bad("database_reader", "", cause, step)
        return ok("database_reader")


def chain_condition(chain: ChainId, error: str) -> Condition:
    """Return whether a chain can be read."""
    step = Remedy("Check its endpoints:", "keeper doctor")
    return check("chain", str(chain), chain_error_text(chain, error), step)


def unmined_condition(chain: ChainId, stalls: Mapping[ChainId, str], read: Condition) -> Condition:
    """Return whether the keeper's transactions are mined. `read` is the chain's condition."""
    if chain not in stalls and read.state is not State.OK:
        return unknown("unmined", str(chain))
    step = Remedy("Check the gas, and add another provider's endpoint:", "keeper doctor")
    return check("unmined", str(chain), chain_error_text(chain, stalls.get(chain, "")), step)


def chain_error_text(chain: ChainId, error: str) -> str:
    """Return an error with its chain's name, and without the API keys in its URLs."""
    return error and f"{chain_name(chain)}: " + re.sub(r"\w+://\S+", _redacted, error)


def _redacted(url: re.Match[str]) -> str:
    return redact_url(url[0])
