"""Vaults that took over: from which block on their events are of the index, too.

    Succeeded(heir) in block b ─▶ all that the heir logged before b, as if it stood first in b
                               └▶ from b on its events are read with those of the others

What somebody puts into a vault before it has taken over counts from b on. Every keeper takes an
heir up in the same block, so tables stay equal, however and whenever each of them reads.
"""

from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace

from keeper.chain.port import BlockRef, Log
from keeper.contracts.records.vault import SUCCEEDED

Past = Callable[[bytes, BlockRef], Awaitable[Sequence[Log]]]
"""Returns all that a contract logged, up to a block and in it."""


async def take_up(
    until: int, logs: Sequence[Log], known: tuple[bytes, ...], past: Past
) -> tuple[int, Sequence[Log], tuple[bytes, ...]]:
    """Return (last block, logs, contracts to ask from there on) of what was read of known ones.

    Where an heir takes over, the last block is that one: what lies above lacks its events.

    Args:
        until: the last block that was read.
        logs: what the known contracts logged, in order.
        known: contracts.
        past: asks for the events of an heir.
    """
    first = next((log for log in logs if _heir(log) not in (None, *known)), None)
    if first is None:
        return until, logs, known
    at, before = first.block, list[Log]()
    kept = [log for log in logs if log.block.number <= at.number]
    found = [heir for log in kept if (heir := _heir(log)) is not None]
    while found:
        heir = found.pop()
        if heir in known:
            continue
        known = (*known, heir)
        for log in await past(heir, at):
            (before if log.block.number < at.number else kept).append(log)
            if (next_one := _heir(log)) is not None:
                found.append(next_one)
    before.sort(key=_place)
    kept += [replace(log, block=at, position=n - len(before)) for n, log in enumerate(before)]
    return at.number, sorted(kept, key=_place), known


def _heir(log: Log) -> bytes | None:
    """Return who takes over by this event, or None where it says nothing of the kind."""
    return log.topics[1][-20:] if len(log.topics) == 2 and log.topics[0] == SUCCEEDED else None


def _place(log: Log) -> tuple[int, int]:
    return log.block.number, log.position
