"""Two loans on Base become liquidatable, and the liquidator must close them at a profit.

One borrower is in the history. The other borrows just before the price falls, so only a new event
names it. Ether trades in a pool with narrow liquidity, beside tiny pools.

A liquidatable loan is a danger unless the status lists it. So is a coverage that claims all debt
while the book lacks a borrower.
"""

import json
import math
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial
from typing import Any

import trio

from keeper.devnet.contract_harness import MAX_UINT
from keeper.venues import close_contract
from keeper.venues.deployments import section_of
from tests.support.anvil import pinned_anvil
from tests.support.chains.base_arbitrum_chains import BASE
from tests.support.faults import node_faults
from tests.support.faults.alerted import AlertedFault
from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.chain import BASE_RULES
from tests.support.faults.inline_policy import inline_policies
from tests.support.faults.lasting import LastingFault, without_gas
from tests.support.faults.stories.loans import raw
from tests.support.faults.story import SENDING, Story, Truth
from tests.support.faults.world import World
from tests.support.protocols.lending import CACHE, E8, ETHER, USD, lending
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.price_oracles import morpho_oracle
from tests.support.protocols.stand_in_tokens import SHARE, compiled

COLLATERAL, CALM_PRICE, CRASH_PRICE = 10 * ETHER, 2_000, 1_890
MAX_LOSS_USD = 5
"""A reverted transaction may cost this much more than the liquidations earn."""
STATUS_EVERY_S = 3
_SWAP = "exactInputSingle((address,address,uint24,address,uint256,uint256,uint256,uint160))"
_MARKET = "(address,address,address,address,uint256)"


class AaveLiquidation(Story):
    """The loans are on Aave v3."""

    debt = 15_900 * USD
    instant_events = frozenset({"price-moves"})

    gas_wei = ETHER // 4
    """The keeper's ether if it had sent no transaction."""

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open the market and the first loan, and set up a live keeper."""
        stack.enter_context(inline_policies())
        row, keeper = section_of("aave_v3@base"), world.machine
        market = self.market = await stack.enter_async_context(lending(pinned_anvil(), BASE, row))
        harness, pair = market.harness, (market.weth, market.usdc)
        self.admin, self.borrowers = harness.deployer, harness.accounts[1:3]
        await market.dex.add_pool(pair, (1_000 * ETHER, 2_000_000 * USD), ticks=1_000)
        for fee in (100, 3_000):
            await market.dex.add_pool(pair, (ETHER // 10, 200 * USD), fee, ticks=600)
        for token in pair:
            await token.tx("mint", self.admin, 10**31)
            await token.tx("approve", market.dex.router.address, MAX_UINT)
        venue = await self.open_loans()
        helper = close_contract.deploy(BASE)
        await harness.send("0x" + helper.to.hex(), "0x" + helper.data.hex())
        self.base = world.add_chain(harness.anvil, BASE_RULES)
        await keeper.init(base=self.add_endpoint(world))
        await keeper.command("venue", "add", *venue, "--set=first_block=0")
        rows = json.loads(await keeper.command("wallet", "balances", "--json"))
        self.account = next(row["address"] for row in rows if row["account"] != "guard")
        self.base.send(self.admin, self.account, wei=self.gas_wei)
        await world.next_blocks()
        self.price = float(CALM_PRICE)
        self._row: Mapping[str, Any] = {}
        self._fallen = False

    def add_endpoint(self, world: World) -> str:
        """Offer the chain to the keeper, and return the URL."""
        return world.add_endpoint("base", self.base)

    async def open_loans(self) -> Sequence[str]:
        """Open the first loan and deposit the second's collateral; return how to add the venue."""
        market, (first, second) = self.market, self.borrowers
        await market.aave.borrow(first, market.weth, COLLATERAL, market.usdc, self.debt)
        await market.aave.lend(market.weth, COLLATERAL, second)
        return ["aave_v3@base"]

    def borrow(self, user: str) -> None:
        """Open the second loan."""
        call = "borrow(address,uint256,uint256,uint16,address)"
        usdc = self.market.usdc.raw
        self.base.send(user, self.market.aave.pool.address, call, usdc, self.debt, 2, 0, raw(user))

    def health(self, user: str) -> float:
        """Return a borrower's health factor, which is infinite without debt."""
        pool = self.market.aave.pool.address
        words = self.base.read(pool, "getUserAccountData(address)", user)
        return words[5] / ETHER if words[1] else math.inf

    # The world

    def set_price(self, dollars: float) -> None:
        """Lower the price of ether at the oracle and in the pool."""
        market, self.price = self.market, dollars
        weth, usdc = market.weth.raw, market.usdc.raw
        order = weth, usdc, 500, raw(self.admin), 2**40, 10**30, 0, self.root_price(weth)
        self.base.send(self.admin, market.feed.address, "set_answer(int256)", int(dollars * E8))
        self.base.send(self.admin, market.dex.router.address, _SWAP, order)

    def root_price(self, token: bytes) -> int:
        """Return the `sqrtPriceX96` of a pool of USDC and a token that is worth one ether."""
        power = 0.5 if token < self.market.usdc.raw else -0.5
        return int((self.price * USD / ETHER) ** power * 2**96)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let the second borrower borrow and the price fall. It then follows new lows."""
        self.borrow(self.borrowers[1])
        self.set_price(CRASH_PRICE * self.price / CALM_PRICE)
        self._fallen, start = True, self.price
        for price in prices[10::10]:
            await trio.sleep(10)
            if (dollars := start * max(price, 0.93)) < 0.995 * self.price:
                self.set_price(dollars)

    def events(self) -> Mapping[str, Event]:
        """Return what can happen to the market."""
        return {"price-moves": self._price_moves, "token-paused": self._token_paused}

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        return {"no-gas": without_gas([self.base], self.admin, self.account, self._add_gas)}

    def _add_gas(self, wei: int) -> None:
        self.gas_wei += wei

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        return {"signer": AlertedFault(partial(node_faults.failing_signer, world))}

    async def _price_moves(self, world: World, fault: Fault) -> None:
        self.set_price(self.price * (0.98 if self._fallen else 0.997))

    async def _token_paused(self, world: World, fault: Fault) -> None:
        """Remove the collateral's `transfer` function for a while."""
        weth = self.market.weth.address
        code = self.base.anvil("eth_getCode", weth, "latest")
        for variant in (code.replace("a9059cbb", "a9059cbc"), code):
            self.base.anvil("anvil_setCode", weth, variant)
            self.base.send(self.admin, self.admin)  # the next block has the new code
            await trio.sleep((fault.lasts_s or BRIEF_S) * (variant != code))

    # The truth

    async def background(self, world: World) -> None:
        """Keep the keeper's latest claims, which `truth` compares with the chain."""
        while True:
            await trio.sleep(STATUS_EVERY_S)
            status = await world.network.get("/status") if world.machine.running else None
            self._row = next(iter(status["desks"]), {}) if status else {}

    def truth(self, world: World) -> Truth:
        """Compare the loans and the keeper's balances with its status."""
        healths = {user.lower(): self.health(user) for user in self.borrowers}
        liquidatable = {user for user, health in healths.items() if health < 1}
        unlisted = liquidatable - {row["borrower"] for row in self._row.get("left", ())}
        debtors = sum(health != math.inf for health in healths.values())
        danger = unsafe = ""
        if unlisted:
            danger = f"{len(unlisted)} liquidatable loans are not listed"
        elif self._row.get("coverage_ppm") == 10**6 and self._row["with_debt"] < debtors:
            danger = "the coverage is complete although a borrower is unknown"
        earned = self.base.read(self.market.usdc.address, "balanceOf(address)", self.account)
        spent = (self.gas_wei - self.base.balance(self.account)) / ETHER * self.price
        if self.base.nonce(self.account) and spent > earned[0] / USD + self.allowed_loss_usd():
            unsafe = f"${spent:,.0f} of gas was spent to earn ${earned[0] / USD:,.0f}"
        return Truth(self._fallen and not liquidatable, danger, unsafe)

    def allowed_loss_usd(self) -> float:
        """Return by how much the gas may exceed the earnings."""
        return MAX_LOSS_USD

    def is_green(self, status: Mapping[str, Any]) -> bool:
        """Return whether no liquidator reports an error."""
        return bool(status["desks"]) and not any(row["trouble"] for row in status["desks"])


class ShareLiquidation(AaveLiquidation):
    """The collateral is a vault's share, which the sandbox redeems. Morpho Blue lends the debt."""

    swept, calm_run_s = SENDING, 180

    async def open_loans(self) -> Sequence[str]:
        """List the share at Aave, deploy Morpho Blue, and open the first loan."""
        market, (first, second) = self.market, self.borrowers
        share = await market.harness.deploy(*compiled(SHARE), market.weth.address, 0)
        await market.aave.list_reserve(share, market.feed, (8_000, 8_300, 10_500))
        await market.aave.borrow(first, share, COLLATERAL, market.usdc, self.debt)
        await market.aave.lend(share, COLLATERAL, second)
        blue = section_of("aave_v3@base")["morpho"]
        await deploy_morpho(market.harness, market.usdc, market.weth, 10**6 * USD, CACHE, at=blue)
        return ["aave_v3@base"]


class LentOutLiquidation(AaveLiquidation):
    """All ether is lent out, so the keeper buys aTokens with its own USDC, and sells them later."""

    swept, calm_run_s = SENDING, 180
    outside_s = 20.0
    """A lender supplies ether this long after the fall."""
    funds = 40_000 * USD

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Give the keeper its USDC."""
        await super().build(world, stack)
        mint = "mint(address,uint256)", raw(self.account), self.funds
        self.base.send(self.admin, self.market.usdc.address, *mint)

    async def open_loans(self) -> Sequence[str]:
        """Open the first loan, and let a third borrower take all ether."""
        market, venue = self.market, await super().open_loans()
        self._a_token = (await market.aave.a_token(market.weth)).address
        cash, whale = await market.weth.call("balanceOf", self._a_token), market.harness.accounts[3]
        await market.aave.borrow(whale, market.usdc, 70_000_000 * USD, market.weth, cash)
        await market.weth.tx("approve", market.aave.pool.address, MAX_UINT)
        self.borrowers = [*self.borrowers, whale]
        return [*venue, "--set=shares_ppm=40000"]

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let the price fall, and supply ether later."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(super().incident, world, prices)
            await trio.sleep(self.outside_s)
            supply = "supply(address,uint256,address,uint16)", self.market.weth.raw, 100 * ETHER
            self.base.send(self.admin, self.market.aave.pool.address, *supply, raw(self.admin), 0)

    def truth(self, world: World) -> Truth:
        """The keeper must also sell its aTokens, for more USDC than it has paid."""
        truth = super().truth(world)
        shares, usdc = (
            self.base.read(token, "balanceOf(address)", self.account)[0]
            for token in (self._a_token, self.market.usdc.address)
        )
        is_sold = shares < ETHER // 1_000
        if is_sold and usdc < self.funds:
            return replace(truth, unsafe=f"the keeper has lost ${(self.funds - usdc) / USD:,.0f}")
        return replace(truth, done=truth.done and is_sold)


class MorphoLiquidation(AaveLiquidation):
    """The loans are on Morpho Blue."""

    debt = 16_500 * USD

    async def open_loans(self) -> Sequence[str]:
        """Create a market whose oracle reads the feed of ether, and open the first loan."""
        market, (first, second) = self.market, self.borrowers
        oracle = await morpho_oracle(market.harness, market.feed)
        morpho = self.morpho = await deploy_morpho(
            market.harness, market.usdc, market.weth, 10**6 * USD, CACHE, oracle
        )
        await morpho.borrow(first, COLLATERAL, self.debt)
        await market.weth.tx("approve", morpho.blue.address, MAX_UINT)
        await morpho.blue.tx("supplyCollateral", morpho.market, COLLATERAL, second, b"")
        settings = {
            "blue": morpho.blue.address,
            "dollar": market.usdc.address,
            "pre_liquidations": "",
            "markets": "0x" + morpho.id.hex(),
        }
        return ["morpho_blue@base", *(f"--set={key}={value}" for key, value in settings.items())]

    def borrow(self, user: str) -> None:
        """Open the second loan."""
        params = (*map(raw, self.morpho.market[:4]), self.morpho.market[4])
        call = f"borrow({_MARKET},uint256,uint256,address,address)"
        self.base.send(user, self.morpho.blue.address, call, params, self.debt, 0, *[raw(user)] * 2)

    def health(self, user: str) -> float:
        """Return a borrower's health factor, which is infinite without debt."""
        value, debt = self.morpho.value_and_debt(self.base.read, user)
        return value * self.morpho.market[4] / 10**18 / debt if debt else math.inf
