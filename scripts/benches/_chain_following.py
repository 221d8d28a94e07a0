"""Measure the RPC cost and delay of following a chain, at 120 ms latency on virtual time.

Headers are real, so that every hash is checked. Block times match Ethereum, Base and Arbitrum.
"""

from collections.abc import Sequence
from typing import Any

import trio
from trio.testing import MockClock

from keeper.chain.evm.client import EvmChain
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Fees
from keeper.chain.rpc import Request
from keeper.common.units import ChainId, Wei
from keeper.settings.network import ChainSpec
from keeper.transactions import fees
from keeper.transactions.executor import FEE_SCHEDULES
from keeper.transactions.request import SenderRole
from scripts.benches._figure import at_most, figure
from tests.support.light_client import execution_block

LATENCY_S = 0.12
HOUR_S = 3_600
GENESIS = 1_700_000_000


class Endpoint:
    """A chain that grows with the clock; final in steps, as rollups and epochs are."""

    name = "endpoint"

    def __init__(self, block_s: float, final_s: int, step: int) -> None:
        self.block_s, self.lag, self.step = block_s, int(final_s / block_s), step
        self.blocks: list[dict[str, Any]] = []
        self.by_hash: dict[str, dict[str, Any]] = {}
        self.calls, self.start = 0, trio.current_time()
        self._grow(self.lag + 300)
        self.before = len(self.blocks) - 1

    def _grow(self, count: int) -> None:
        while len(self.blocks) < count:
            parent = bytes.fromhex(self.blocks[-1]["hash"][2:]) if self.blocks else bytes(32)
            number = len(self.blocks)
            block = execution_block(number, parent, GENESIS + int(number * self.block_s))
            self.blocks.append(block)
            self.by_hash[block["hash"]] = block

    @property
    def head(self) -> int:
        """The newest block now."""
        passed = int((trio.current_time() - self.start) / self.block_s)
        self._grow(self.before + passed + 1)
        return self.before + passed

    @property
    def final(self) -> int:
        """The newest final block now."""
        return (self.head - self.lag) // self.step * self.step

    async def run(self) -> None:
        """Nothing is kept alive."""

    async def aclose(self) -> None:
        """Nothing is open."""

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Answer one call."""
        return (await self.batch([(method, params)]))[0]

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Answer after the latency."""
        self.calls += len(requests)
        await trio.sleep(LATENCY_S)
        return [self._answer(*request) for request in requests]

    def _answer(self, method: str, params: Sequence[Any]) -> Any:
        if method == "eth_getBlockByHash":
            return self.by_hash.get(params[0])
        if method == "eth_getBlockByNumber":
            tags = {"latest": self.head, "finalized": self.final}
            return self.blocks[tags[params[0]] if params[0] in tags else int(params[0], 16)]
        return []


async def _follow(block_s: float, final_s: int, step: int) -> tuple[int, float, float]:
    """Return calls in an idle hour, and the mean and longest time from final to indexed."""
    endpoint = Endpoint(block_s, final_s, step)
    spec = ChainSpec(ChainId(7), (("Vault", b"\xaa" * 20),), start_block=endpoint.final)
    watcher = Watcher(spec, EvmChain(ChainId(7), [endpoint]))
    delays: list[float] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher.run)
        await trio.sleep(600)
        calls, started, since = endpoint.calls, trio.current_time(), {endpoint.final: 0.0}
        while trio.current_time() < started + HOUR_S:
            since.setdefault(endpoint.final, trio.current_time())
            newest = watcher.index.newest
            if newest is not None and since.get(newest.number):
                delays.append(trio.current_time() - since[newest.number])
                since[newest.number] = 0.0
            await trio.sleep(0.25)
        idle_calls = endpoint.calls - calls
        nursery.cancel_scope.cancel()
    return idle_calls, sum(delays) / len(delays), max(delays)


def pace(ok: list[bool]) -> None:
    """Print calls and delay for each kind of chain, and the fee premium over the market."""
    for name, block_s, final_s, step in (
        ("12 s blocks", 12, 780, 32),
        ("2 s blocks", 2, 1_200, 60),
        ("0.25 s blocks", 0.25, 1_080, 240),
    ):
        clock = MockClock(autojump_threshold=0)
        calls, mean, longest = trio.run(_follow, block_s, final_s, step, clock=clock)
        figure(f"{name}: calls an hour, idle", calls, "")
        figure(f"{name}: final → indexed, mean", mean, "s")
        ok.append(
            at_most(f"{name}: final → indexed, longest / finality", longest / final_s, "", 0.1)
        )
    market = Fees(Wei(5_000_000), Wei(1_000_000))  # Base in August 2026
    for role in SenderRole:
        offer = fees.first_offer(FEE_SCHEDULES[role], market)
        ratio = (market.base + offer.tip) / (market.base + market.tip)
        ok.append(at_most(f"{role.value}: paid / least that was mined", ratio, "×", 1.25))
