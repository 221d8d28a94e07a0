"""Two stories of `orders.py` with the loans at Morpho Blue, a private relay and Across."""

from collections.abc import Mapping
from dataclasses import replace

import trio

from keeper.bridges import known
from keeper.devnet.contract_harness import MAX_UINT, automining
from keeper.guard.orders.model import BridgeKind, BridgeOrder, Funds, Loan, Terms
from keeper.settings.home import write_settings
from keeper.venues.deployments import section_of
from tests.support.bridges.across import spoke
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE
from tests.support.faults.across import FILL_S, AcrossRelayer
from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.relay import Relay
from tests.support.faults.services import Service
from tests.support.faults.stories.loans import CALM_PRICE, COLLATERAL, THRESHOLD, LocalRescue, raw
from tests.support.faults.stories.orders import BridgeOrderRescue, SaleOrderRescue
from tests.support.faults.story import SENDING, Truth
from tests.support.faults.world import World
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import PARAMS, deploy_morpho
from tests.support.protocols.price_oracles import morpho_oracle

RELAYER = 5
"""The index of a funded account."""
_VENUE = "morpho_blue@base"
_REPAY = f"repay(({','.join(PARAMS)}),uint256,uint256,address,bytes)"


class MorphoLoans(LocalRescue):
    """Both loans are in one market of Morpho Blue, whose oracle reads the feed of ether."""

    venue = ""

    async def open_loan(self, borrower: str, dollars: int) -> None:
        """Borrow USDC against ether. The first loan creates the market."""
        if not self.venue:
            stage, harness = self.stage, self.stage.harnesses[BASE]
            self.morpho = await deploy_morpho(
                harness, stage.usdc[BASE], stage.weth, 10**6 * USD, CACHE,
                await morpho_oracle(harness, stage.feed), section_of(_VENUE)["blue"],
                lltv=round(100 * THRESHOLD) * 10**16,
            )  # fmt: skip
            self.venue = f"{_VENUE}/0x{self.morpho.id.hex()}"
        await self.morpho.borrow(borrower, COLLATERAL * ETHER, dollars * USD)

    def events(self) -> Mapping[str, Event]:
        """Leave out Aave's events: a market of Morpho can be neither paused nor changed."""
        events = super().events()
        return {key: events[key] for key in events if key not in ("reserve-paused", "new-listing")}

    def repay_as_owner(self, amount: int) -> None:
        blue, (*addresses, lltv) = self.morpho.blue.address, self.morpho.market
        market = (*map(raw, addresses), lltv)
        self.base.send(self.owner, self.usdc, "approve(address,uint256)", blue, amount)
        self.base.send(self.owner, blue, _REPAY, market, amount, 0, raw(self.owner), b"")

    def loan(self, borrower: str) -> tuple[float, float, float]:
        """Return the dollars of collateral and of debt, and the health factor."""
        value, debt = (
            units / USD for units in self.morpho.value_and_debt(self.base.read, borrower)
        )
        return value, debt, value * THRESHOLD / debt if debt else float("inf")

    def loan_in_order(self, borrower: str) -> Loan:
        return Loan(self.morpho.blue.raw, raw(borrower), self.morpho.id)


class MorphoSale(MorphoLoans, SaleOrderRescue):
    """The order sells the loan's collateral. Base has one endpoint and a private relay."""

    base_endpoints = ("base",)

    async def authorize(self, world: World) -> None:
        """Sign the order, and configure the relay."""
        await super().authorize(world)
        self.relay, path = Relay("relay", self.base), world.machine.home / "keeper.toml"
        world.services["base"].on_attempt = self.relay.watch_public
        header, settings = f"[chains.{BASE}]\n", path.read_text()
        assert header in settings
        send = f'send = ["{world.add_service(self.relay)}"]\n'
        write_settings(path, settings.replace(header, header + send))

    def truth(self, world: World) -> Truth:
        """Only a cancellation may go to the public endpoint."""
        truth, leaked = super().truth(world), self.relay.leaked
        return replace(truth, unsafe=f"{leaked} went to the public endpoint") if leaked else truth


class FreeLoanSale(SaleOrderRescue):
    """The order sells collateral at Aave, with a flash loan from Morpho Blue."""

    swept, calm_run_s = SENDING, 180

    async def deploy(self) -> None:
        """Deploy Morpho Blue with enough USDC."""
        await super().deploy()
        stage, blue = self.stage, section_of(_VENUE)["blue"]
        market = stage.usdc[BASE], stage.weth, 10**6 * USD
        await deploy_morpho(stage.harnesses[BASE], *market, CACHE, at=blue)


class AcrossOrder(MorphoLoans, BridgeOrderRescue):
    """The saver's USDC comes from Arbitrum over Across, and repays the loan from the wallet."""

    outside_s, daily_calls = FILL_S + 1, None

    async def deploy_funds(self) -> Funds:
        """Deploy both SpokePools, and give the relayer funds on Base."""
        harnesses, usdc = self.stage.harnesses, self.stage.usdc[BASE]
        async with automining(harnesses[ARBITRUM].anvil):
            self.pools = {chain: await spoke(harnesses[chain]) for chain in (BASE, ARBITRUM)}
        relayer = harnesses[BASE].accounts[RELAYER]
        await usdc.tx("mint", relayer, 10**6 * USD)
        await usdc.tx("approve", self.pools[BASE].address, MAX_UINT, sender=relayer)
        return await super().deploy_funds()

    async def authorize(self, world: World) -> None:
        """Sign the orders, and add the section that `keeper bridge add across` writes."""
        await super().authorize(world)
        self.price, account = CALM_PRICE, self.stage.harnesses[BASE].accounts[RELAYER]
        self.relayer = AcrossRelayer(
            self.arbitrum, self.base, self.pools[BASE], account, lambda: self.price
        )
        world.bridges.append(self.relayer.unfilled_usd)
        section = known.section("across", "USDC", self.pools)
        section["service"] = world.add_service(Service("across", self.relayer.answer))
        for chain, pool in self.pools.items():
            section["chains"][str(chain)]["pool"] = pool.address
        world.machine.configure(known.section_text("usdc_across", section))

    def to_base(self, terms: Terms) -> BridgeOrder:
        """Return an order over Across."""
        pool = self.pools[ARBITRUM].raw
        return BridgeOrder(terms, BridgeKind.ACROSS, pool, BASE, 10 * USD, 0, raw(self.usdc))

    async def background(self, world: World) -> None:
        await self.relayer.run()

    async def _slow_bridge(self, world: World, fault: Fault) -> None:
        self.relayer.is_filling = False
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self.relayer.is_filling = True

    def is_bridge_on_time(self) -> bool:
        """Return whether the relayer has filled every deposit that was due."""
        return not self.relayer.overdue
