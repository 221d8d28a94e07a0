"""A liquidator at its fastest speed, whose only endpoint is a WebSocket that pushes the prices.

The known borrower has ether, so that liquidation is sent without a simulation. The new borrower has
a token that is worth one ether and whose only deep pool is on Uniswap v4. A sale there is always
simulated first.

The transactions that were never simulated must lose no more gas than the daily limit. Polling
could hide a lost subscription, so the incident is handled only when the keeper has one again.
"""

import itertools
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

import trio

from keeper.common.abi import calldata
from keeper.devnet.contract_harness import MAX_UINT
from keeper.venues.swaps.uniswap_v4 import DEPLOYMENTS, NATIVE, TICK_SPACINGS
from tests.support.chains.base_arbitrum_chains import BASE
from tests.support.faults import clock
from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.chain import SignedTransaction, WorldChain
from tests.support.faults.stories.liquidations import COLLATERAL, MAX_LOSS_USD, AaveLiquidation
from tests.support.faults.story import Truth
from tests.support.faults.transport import LATENCY_S, HttpRequest
from tests.support.faults.websocket import WebSocketEndpoint
from tests.support.faults.world import World
from tests.support.protocols.lending import E8, ETHER, USD
from tests.support.protocols.price_oracles import feed_proxy
from tests.support.protocols.uniswap_v4 import SWAP, deploy_uniswap_v4

LOST_GAS_USD = 50
"""One liquidation's highest possible fee fits this limit, and a few reverts use it up."""
FALSE_PRICE_EVERY_S = 7
"""A minute of false prices would lose more than the limit, at about $8 for each revert."""


class _RecordingEndpoint(WebSocketEndpoint):
    """Records the transactions that arrive before any simulation of their data."""

    def __init__(self, chain: WorldChain) -> None:
        super().__init__("base", chain)
        self.unsimulated: set[str] = set()
        self._simulated: set[str] = set()

    def execute(self, request: HttpRequest, call: Any, head: int) -> Any:
        result = super().execute(request, call, head)
        if call["method"] in ("eth_call", "eth_estimateGas"):
            self._simulated.add(call["params"][0].get("data") or call["params"][0].get("input"))
        elif call["method"] == "eth_sendRawTransaction":
            transaction = SignedTransaction.decode(call["params"][0])
            if transaction.data and "0x" + transaction.data.hex() not in self._simulated:
                self.unsimulated.add(transaction.hash)
        return result


class PushedLiquidation(AaveLiquidation):
    """The loans are on Aave v3, which reads the feed through a proxy, as it does with Chainlink."""

    async def open_loans(self) -> Sequence[str]:
        """List the second token, open its pools, and open the first loan."""
        market, (first, second) = self.market, self.borrowers
        harness, aave, usdc = market.harness, market.aave, market.usdc
        proxy = await feed_proxy(harness, market.feed)
        await aave.oracle.tx("setAssetSources", [market.weth.address], [proxy.address])
        staked = self.staked = await harness.token("STAKED", 18)
        await aave.list_reserve(staked, proxy, (8_000, 8_300, 10_500))
        await market.dex.add_pool((staked, usdc), (ETHER // 10, 200 * USD), 3_000, ticks=600)
        self.v4 = await deploy_uniswap_v4(harness, DEPLOYMENTS[BASE])
        await self.v4.add_pool((staked, 2_000 * ETHER), (usdc, 4_000_000 * USD), ticks=2_000)
        await staked.tx("mint", self.admin, 10**31)
        await staked.tx("approve", self.v4.swaps.address, MAX_UINT)
        await aave.borrow(first, market.weth, COLLATERAL, usdc, self.debt)
        await aave.lend(staked, COLLATERAL, second)
        return ["aave_v3@base", "--speed=fastest", f"--set=lost_gas_usd={LOST_GAS_USD}"]

    def add_endpoint(self, world: World) -> str:
        """Offer the chain over a WebSocket."""
        self.endpoint, self._subscribed_at = _RecordingEndpoint(self.base), 0.0
        return world.add_websocket(self.endpoint)

    # The world

    def set_price(self, dollars: float) -> None:
        """Lower the price on Uniswap v4 too."""
        super().set_price(dollars)
        staked, usdc = self.staked.raw, self.market.usdc.raw
        key = *sorted((staked, usdc)), 500, TICK_SPACINGS[500], NATIVE
        order = staked < usdc, -(10**30), self.root_price(staked)
        self.base.send(self.admin, self.v4.swaps.address, SWAP, key, order, (False, False), b"")

    def _report_price(self, share: float) -> str:
        """Let the feed report a share of the pools' price, and return that call's data."""
        data = "0x" + calldata("set_answer(int256)", int(share * self.price * E8)).hex()
        self.base.send(self.admin, self.market.feed.address, data)
        return data

    async def background(self, world: World) -> None:
        """Let the feed log a calm price before the fall, and a second price just after it.

        Only a new price reveals a silent subscription, so the feed then logs more of them.
        """
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().background, world)
            for at_s in (self.incident_at_s / 2, self.incident_at_s + 0.3):
                await trio.sleep(at_s - world.elapsed())
                self._report_price(1.0005)
            for count in itertools.count(1):
                await trio.sleep(BRIEF_S)
                if self._claims_subscription() and not self.endpoint.has_subscription:
                    self._report_price(1.0005 + count / 10**6)

    def events(self) -> Mapping[str, Event]:
        """Add a price that a reorg removes."""
        return {**super().events(), "price-removed": self._price_removed}

    async def _price_removed(self, world: World, fault: Fault) -> None:
        """Report a deep fall, and replace its block as soon as its log has been pushed."""
        block_ms = self.base.rules.block_ms
        for count in range(max(1, int(fault.lasts_s // FALSE_PRICE_EVERY_S))):
            await trio.sleep(FALSE_PRICE_EVERY_S * bool(count))
            data = self._report_price(0.85)
            mined_in_ms = block_ms - int(1000 * clock.now()) % block_ms
            await trio.sleep(mined_in_ms / 1000 + 0.6 * LATENCY_S)
            self.base.reorganize(block_ms / 2000, without=data)

    # The truth

    def _lost_gas_usd(self) -> float:
        """Return the fees of the transactions that reverted without a simulation."""
        head, wei = len(self.base.blocks) - 1, 0
        for name in self.endpoint.unsimulated:
            receipt = self.base.answer("eth_getTransactionReceipt", [name], head)
            if receipt and receipt["status"] == "0x0":
                wei += int(receipt["gasUsed"], 16) * int(receipt["effectiveGasPrice"], 16)
        return wei / ETHER * self.price

    def allowed_loss_usd(self) -> float:
        """Allow the losses that the daily limit covers."""
        return MAX_LOSS_USD + self._lost_gas_usd()

    def _claims_subscription(self) -> bool:
        return self._row.get("pushed_prices") is not None

    def truth(self, world: World) -> Truth:
        """Also check the subscription, and compare the lost gas with its limit."""
        truth, now = super().truth(world), world.elapsed()
        # A feed that was silent once is reported, and ends no further subscription until it logs.
        if self._claims_subscription() and (
            self.endpoint.has_subscription or "only polled" in self._row["notes"]
        ):
            self._subscribed_at = now
        last_fault = max((each.ended for each in world.injections if each.ended < now), default=0)
        truth = replace(truth, done=truth.done and self._subscribed_at >= last_fault)
        if (lost := self._lost_gas_usd()) > LOST_GAS_USD:
            return replace(truth, unsafe=f"${lost:,.0f} of gas was lost without a simulation")
        return truth
