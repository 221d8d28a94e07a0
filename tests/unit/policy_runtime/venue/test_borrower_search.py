"""The search for borrowers goes on where it was: a refusal or a restart loses no span."""

from collections.abc import Sequence
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from keeper.chain.port import BlockRef
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.store import Store
from keeper.common.units import BlockNumber, ChainId
from keeper.policy_runtime.venue.runner import LATELY, RunnerServices, VenueRunner
from keeper.transactions.request import Mode
from policies.sandbox.host import PolicySpec

SPAN = 1_000
CHAIN = ChainId(1)


class History:
    """A chain on which one person borrowed in each thousand blocks; some requests are refused."""

    id = CHAIN

    def __init__(self, height: int, refuses: int) -> None:
        self.height, self.refuses = height, refuses
        self.asked: list[int] = []

    async def head(self, level: Any = None) -> Any:
        return SimpleNamespace(ref=BlockRef(CHAIN, BlockNumber(self.height), b"head"))

    async def span(
        self, addresses: Sequence[bytes], first: int, last: BlockRef, topics: Sequence[bytes]
    ) -> tuple[int, tuple[Any, ...]]:
        self.asked.append(first)
        if len(self.asked) % self.refuses == 0:
            raise RemoteFault("endpoint", Reason.UNREACHABLE, "429: too many requests")
        return min(first + SPAN - 1, last.number), (first // SPAN,)


def desk_of(chain: History, store: Store) -> VenueRunner:
    """Return the desk of a venue that has only people."""
    venue: Any = SimpleNamespace(
        chain=chain, addresses=(), topics=(), shadow=False,
        people=lambda logs: frozenset(number.to_bytes(20, "big") for number in logs),
    )  # fmt: skip
    executor: Any = SimpleNamespace(mode=Mode.SHADOW)
    tools = RunnerServices(
        Path("/nowhere"), store, executor, bytes(20), lambda _: None, Metrics(), {1: trio.Lock()}
    )
    spec = PolicySpec("x", "policies.liquidation:Liquidation", {})
    return VenueRunner("here", venue, 1, spec, tools)


async def search(desk: VenueRunner) -> int:
    """Scan until it is done; return how often it was refused."""
    for refused in range(1_000):
        try:
            await desk._scan()
        except RemoteFault:
            continue
        return refused
    raise AssertionError("it never ends")


@pytest.mark.parametrize("refuses", [2, 40])
async def test_every_span_is_kept(refuses: int) -> None:
    chain, store = History(65_000, refuses), Store(":memory:")
    desk = desk_of(chain, store)
    with pytest.raises(RemoteFault):
        await desk._scan()
    known = desk.roster.scanned
    desk = desk_of(chain, store)  # a restart
    assert desk.roster.scanned == known
    assert await search(desk) > 0 or refuses > 2
    assert desk.roster.scanned == 65_000
    assert len(desk.roster) == 65 + 1
    lately = LATELY // SPAN + 1
    assert len(chain.asked) <= (65 + 2 * lately + 2) * refuses // (refuses - 1) + 1
    done = len(chain.asked)
    await desk._scan()
    assert len(chain.asked) == done, "nothing is read twice"
