"""A loan on Venus falls to a health factor of 1.07, and the example plug-in must get it rescued.

The plug-in has no helper contract, so the guard approves and repays in two transactions.
"""

import json
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack

import trio

from keeper.devnet.contract_harness import ContractHarness
from tests.support.anvil import chain_of, pinned_anvil
from tests.support.chains.base_arbitrum_chains import BASE
from tests.support.faults.catalog import Event, Fault
from tests.support.faults.chain import BASE_RULES
from tests.support.faults.stories.loans import RESCUE_GAS, raw
from tests.support.faults.story import Story, Truth
from tests.support.faults.world import World
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.venus import WAD, artifacts, deploy_venus, installed_example

COLLATERAL, DEBT, THRESHOLD = 10, 12_000, 0.8
"""Ether, dollars, and the liquidation threshold."""
CALM_PRICE, CRASH_PRICE, FUNDS = 2_000, 1_600, 10_000
TRIGGER, TARGET = 1.12, 1.5


class PlugInRescue(Story):
    daily_calls = ("base", 20_000)
    instant_events = frozenset({"owner-enters-market"})

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open the loan, install the plug-in, and set up the keeper."""
        keeper = world.machine
        stack.enter_context(installed_example(keeper.home.parent / "site"))
        harness = ContractHarness(await stack.enter_async_context(chain_of(pinned_anvil(), BASE)))
        venus = self._venus = await deploy_venus(harness, artifacts(CACHE))
        self._admin, self._owner = harness.deployer, harness.accounts[1]
        weth, usdc = await harness.token("WETH", 18), await harness.token("USDC", 6)
        native = await venus.list_market(weth, CALM_PRICE)
        self._weth, self._market = weth.address, await venus.list_market(usdc, 1)
        self._other_market = await venus.list_market(await harness.token("NEW", 18), 1)
        await venus.supply(self._admin, usdc, 1_000_000 * USD)
        await venus.supply(self._owner, weth, COLLATERAL * ETHER)
        await self._market.tx("borrow", DEBT * USD, sender=self._owner)
        base = self._base = world.add_chain(harness.anvil, BASE_RULES)
        await keeper.init(base=world.add_endpoint("base", base))
        keeper.configure(
            f'[venues.venus]\nkind = "venus"\nchain = {BASE}\nliquidate = false\n'
            f'comptroller = "{venus.comptroller.address}"\nnative_market = "{native.address}"'
        )
        options = "--venue=venus", f"--max={FUNDS}", "--json"
        rows = json.loads(await keeper.command("guard", "add", self._owner, *options))
        self._account = next(row["says"] for row in rows if row["name"] == "funds at")
        base.send(self._admin, usdc.address, "mint(address,uint256)", self._account, FUNDS * USD)
        await world.next_blocks()
        rows = json.loads(await keeper.command("wallet", "balances", "--json"))
        advised = next(row["gas_recommended_wei"] for row in rows if row["account"] == "guard")
        base.send(self._admin, self._account, wei=int(advised))
        self._price = float(CALM_PRICE)

    def _set_price(self, dollars: float) -> None:
        self._price, oracle = dollars, self._venus.oracle.address
        price = raw(self._weth), int(dollars * WAD)
        self._base.send(self._admin, oracle, "setDirectPrice(address,uint256)", *price)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let the price fall, and in a storm further, but not until the loan is liquidatable."""
        self._set_price(CRASH_PRICE)
        for price in prices[10::10]:
            await trio.sleep(10)
            if (dollars := CRASH_PRICE * max(price, 0.95)) < 0.995 * self._price:
                self._set_price(dollars)

    def events(self) -> Mapping[str, Event]:
        """Return a change that makes the plug-in load the account's markets again."""
        return {"owner-enters-market": self._owner_enters_market}

    async def _owner_enters_market(self, world: World, fault: Fault) -> None:
        pool = self._venus.comptroller
        data = pool.data("enterMarkets", [self._other_market.address])
        self._base.send(self._owner, pool.address, data)

    def truth(self, world: World) -> Truth:
        """Compare the debt with what the price calls for."""
        view = self._market.address, "borrowBalanceStored(address)", raw(self._owner)
        debt, weighted = self._base.read(*view)[0] / USD, COLLATERAL * self._price * THRESHOLD
        needed = DEBT - weighted / TARGET if self._price < CALM_PRICE else 0
        unsafe = danger = ""
        if DEBT - debt > 1.05 * needed + 1:
            unsafe = f"${DEBT - debt:,.0f} repaid for ${needed:,.0f}"
        if weighted < TRIGGER * debt:
            danger = f"the health factor is {weighted / debt:.3f}"
        elif self._base.balance(self._account) < RESCUE_GAS * self._base.base_fee:
            danger = "the keeper's gas does not pay for a rescue"
        is_restored = (TARGET - 0.03) * debt <= COLLATERAL * CRASH_PRICE * THRESHOLD
        return Truth(is_restored, danger, unsafe)
