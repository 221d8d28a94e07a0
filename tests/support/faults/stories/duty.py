"""A network's only member is on duty for two standby orders. It fills one, and is repaid.

The locks are on the hub, and the loans at Aave v3 on the other chain. One loan falls below its
trigger, and the other stays safe. The chains are those of the story `member`.
"""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from typing import Any

import trio

from keeper.common.units import symbol_text
from keeper.contracts import artifact, standby
from keeper.contracts.standby import FILL_GAS, StandbyProgress, StandbyTerms
from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness, automining
from keeper.devnet.feeds import first_prices
from keeper.devnet.protocols.aave import deploy_aave
from keeper.network.runners.standby.capacity import max_duties
from tests.support.faults import clock
from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.inline_policy import inline_policies
from tests.support.faults.lasting import LastingFault, without_gas
from tests.support.faults.stories.member import (
    NAMES,
    REPUBLISH_S,
    RULES,
    _hex,
    _until,
    deploy,
    join,
    register_committee,
)
from tests.support.faults.story import Story, Truth
from tests.support.faults.world import World
from tests.support.protocols.lending import CACHE, E8, ETHER, USD

CALM_PRICE, CRASH_PRICE = 2_000, 1_575
COLLATERAL, DEBT, THRESHOLD = 10, 12_000, 0.83
"""Ether, dollars, and the liquidation threshold: a health factor of 1.383 at the calm price."""
BELOW_PPM, TARGET_PPM = 1_120_000, 1_300_000
SAFE_DEBT, BUDGET = 4_000, 5_000
LOANS_PER_BLOCK = 40
_ELSEWHERE = bytes([0xEE]) * 20


class OnDuty(Story):
    warm_up_s = 600.0
    outside_s = 10.0
    """The fill's finality, and the view that attests its claim."""
    instant_events = frozenset({"owner-requests", "owner-repays"})
    own_sites = ("network/runners/standby/",)
    borrowers, inventory, window_s, rules = 2, 3 * BUDGET, 30, RULES

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Deploy the network and Aave, and set up a bonded keeper with a protection policy."""
        stack.enter_context(inline_policies())
        cluster = self.cluster = await deploy(world, stack, 1, tick_ms=self.rules.block_ms)
        self._contracts = [_hex(spec.contract("Standby")) for spec in cluster.contracts]
        self._usdc = [spec.tokens[0].address for spec in cluster.contracts]
        harness = ContractHarness(cluster.chains[cluster.contracts[1].id])
        self._admin, self._owner = harness.accounts[:2]
        self._borrowers = [(0xB0 << 152 | at).to_bytes(20) for at in range(self.borrowers)]
        async with automining(harness.anvil):
            aave = self._aave = await deploy_aave(harness, CACHE)
            usdc = Contract(harness, _hex(self._usdc[1]), artifact("DevToken").abi)
            self._weth = await harness.token("WETH", 18)
            self._feed = await harness.feed(CALM_PRICE * E8)
            await aave.list_reserve(self._weth, self._feed, (8000, 8300, 10500))
            await aave.list_reserve(usdc, await harness.feed(E8), (7500, 7800, 10450))
            await aave.lend(usdc, 200_000_000 * USD)
            await self._weth.tx("mint", self._admin, self.borrowers * COLLATERAL * ETHER)
            await self._weth.tx("approve", aave.pool.address, MAX_UINT)
        for sender in (*map(_hex, self._borrowers), self._contracts[1]):
            await harness.anvil.rpc.call("anvil_setBalance", [sender, hex(1000 * ETHER)])
        cluster.policies = {"protection": "protection"}
        cluster.sections = (
            f'\n[venues.aave]\nkind = "aave_v3"\nchain = {harness.anvil.chain}\nliquidate = false\n'
            f'pool = "{aave.pool.address}"\ndata = "{aave.data_provider.address}"\n'
            f'oracle = "{aave.oracle.address}"\ncoin = "WETH"\n'
        )
        await self.deploy_more(usdc)
        self._keeper = await join(world, cluster, dict.fromkeys(NAMES.values(), self.rules))
        self._hub, self.chain = world.chains
        self._mint(0, bytes.fromhex(self._owner[2:]), 1_000_000)
        approve = "approve(address,uint256)", bytes.fromhex(self._contracts[0][2:]), MAX_UINT
        self._hub.send(self._owner, self._usdc[0], *approve)
        self._price = self._lowest_price = float(CALM_PRICE)
        self._orders: list[StandbyTerms] = []
        self._account, self._was_requested = b"", False

    async def deploy_more(self, usdc: Contract) -> None:
        """Add a subclass's contracts and settings, given the USDC of the loans' chain."""

    def _mint(self, at: int, account: bytes, dollars: int) -> None:
        chain, token = (self._hub, self.chain)[at], _hex(self._usdc[at])
        chain.send(self._admin, token, "mint(address,uint256)", account, dollars * USD)

    async def open_order(self, debt: int, budget: int, below_ppm: int = BELOW_PPM) -> None:
        """Open the next borrower's loan, and lock funds for it. The amounts are dollars."""
        borrower, pool = self._borrowers[len(self._orders)], self._aave.pool
        supply, borrow = (
            "supply(address,uint256,address,uint16)",
            "borrow(address,uint256,uint256,uint16,address)",
        )
        send, usdc = self.chain.send, self._usdc[1]
        send(self._admin, pool.address, supply, self._weth.raw, COLLATERAL * ETHER, borrower, 0)
        send(borrower, pool.address, borrow, usdc, debt * USD, 2, 0, borrower)
        self.lock(self.terms(borrower, budget, below_ppm))
        if len(self._orders) % LOANS_PER_BLOCK == 0:
            await trio.sleep(self.rules.block_ms / 1000)

    def terms(self, borrower: bytes, budget: int, below_ppm: int = BELOW_PPM) -> StandbyTerms:
        """Return the terms for a loan at Aave. The budget is dollars."""
        now, pool, usdc = int(clock.now()), self._aave.pool, self._usdc[1]
        return StandbyTerms(
            bytes.fromhex(self._owner[2:]), self._hub.id, self._usdc[0], self._usdc[0],
            self.chain.id, pool.raw, borrower, bytes(32), usdc, below_ppm,
            max(TARGET_PPM, below_ppm + 100_000), budget * USD, minimum=budget * USD // 10,
            fee_ppm=3_000, premium=budget * USD // 1_000, penalty=0, window=self.window_s,
            until=now + 3 * standby.DAY_S,
        )  # fmt: skip

    def lock(self, terms: StandbyTerms) -> None:
        lock = standby.lock_data(terms, terms.required_value(int(clock.now())))
        self._hub.send(self._owner, self._contracts[0], lock)
        self._orders.append(terms)

    async def until_on_duty(self, world: World) -> None:
        """Wait until the keeper is ready, and has begun as many duties as it takes."""
        duties = min(len(self._orders), max_duties(self.chain.id, self.window_s))

        async def is_on_duty() -> bool:
            status = await world.network.get("/status")
            counts = status and (status["standby"]["on_duty"], status["standby"]["watched"])
            return bool(counts == (duties, len(self._orders)))

        await _until(is_on_duty)
        await trio.sleep(20)
        status = await world.network.get("/status")
        assert self.is_green(status), status["health"]

    async def start_network(self, world: World) -> None:
        """Register the generated key, and give the keeper its inventory."""
        await register_committee(world, self.cluster)
        status = await world.network.get("/status")
        self._account = bytes.fromhex(status["standby"]["account"][2:])
        self._mint(1, self._account, self.inventory)

    async def warm_up(self, world: World) -> None:
        """Let the keeper win both duties."""
        await self.start_network(world)
        for debt in (DEBT, SAFE_DEBT):
            await self.open_order(debt, BUDGET)
        await self.until_on_duty(world)
        self._bond = self._stake()

    async def background(self, world: World) -> None:
        """Keep the network's price feeds fresh."""
        prices = first_prices(self.cluster)
        while True:
            for chain, spec in zip(world.chains, self.cluster.contracts, strict=True):
                # Until the committee is registered, the same account signs that transaction.
                for feed in spec.feeds if self._account else ():
                    price = prices[symbol_text(feed.market)]
                    chain.send(self._admin, feed.address, "set_answer(int256)", price)
            await trio.sleep(REPUBLISH_S)

    def set_price(self, dollars: float) -> None:
        """Set the price of ether at Aave's oracle."""
        self._price = dollars
        self.chain.send(self._admin, self._feed.address, "set_answer(int256)", int(dollars * E8))

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let the price fall. In a storm it falls further, but not until a liquidation."""
        for price in (1.0, *prices[10::10]):
            self._lowest_price = min(self._lowest_price, CRASH_PRICE * max(price, 0.93))
            self.set_price(self._lowest_price)
            await trio.sleep(10)

    def events(self) -> Mapping[str, Event]:
        """Return what can happen to the orders and the inventory."""
        return {
            "owner-requests": self._owner_requests,
            "owner-repays": self._owner_repays,
            "reserve-paused": self._reserve_paused,
            "inventory-leaves": self._inventory_leaves,
        }

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        return {"no-gas": without_gas([self.chain], self._admin, _hex(self._account))}

    async def _owner_requests(self, world: World, fault: Fault) -> None:
        """Request for the safe loan, which is below its trigger only within one block."""
        price, request = self._price, standby.request_data(self._orders[1])
        self.set_price(CRASH_PRICE * SAFE_DEBT / DEBT)
        self.chain.send(self._admin, self._contracts[1], request)
        self.set_price(price)
        self._was_requested = True

    async def _owner_repays(self, world: World, fault: Fault) -> None:
        borrower, pool, amount = self._borrowers[0], self._aave.pool, DEBT // 3 * USD
        sender, usdc = _hex(borrower), self._usdc[1]
        self.chain.send(sender, usdc, "approve(address,uint256)", pool.raw, amount)
        repay = "repay(address,uint256,uint256,address)"
        self.chain.send(sender, pool.address, repay, usdc, amount, 2, borrower)

    async def _reserve_paused(self, world: World, fault: Fault) -> None:
        pause = self._admin, self._aave.configurator.address, "setReservePause(address,bool)"
        self.chain.send(*pause, self._usdc[1], True)
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self.chain.send(*pause, self._usdc[1], False)

    async def _inventory_leaves(self, world: World, fault: Fault) -> None:
        dollars = self._dollars(1, self._account) // USD
        self.take_inventory(dollars)
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self._mint(1, self._account, dollars)

    def take_inventory(self, dollars: int) -> None:
        """Take inventory away. `Standby` moves it, so that no nonce is used."""
        move = "transferFrom(address,address,uint256)", self._account, _ELSEWHERE, dollars * USD
        self.chain.send(self._contracts[1], self._usdc[1], *move)

    def _dollars(self, at: int, account: bytes) -> int:
        chain, token = (self._hub, self.chain)[at], _hex(self._usdc[at])
        return chain.read(token, "balanceOf(address)", account)[0]

    def _stake(self) -> int:
        bonds = _hex(self.cluster.contracts[0].contract("Bonds"))
        return self._hub.read(bonds, "stake(address)", self._keeper)[0]

    def progress(self, index: int) -> StandbyProgress:
        order = self._orders[index].id(self.cluster.spec.id)
        return StandbyProgress(*self.chain.read(self._contracts[1], "progress(bytes32)", order))

    def truth(self, world: World) -> Truth:
        """Compare the loans, the fills and the claims with what the incident calls for."""
        data = self.chain.read(
            self._aave.pool.address, "getUserAccountData(address)", self._borrowers[0]
        )
        health_ppm, (weak, safe) = data[5] // 10**12, map(self.progress, range(2))
        needed = DEBT - COLLATERAL * self._lowest_price * THRESHOLD * 1e6 / TARGET_PPM
        unsafe = danger = ""
        if safe.filled and not self._was_requested:
            unsafe = "an order whose loan was never in danger was filled"
        elif weak.filled > max(1.05 * needed, 0) * USD:
            unsafe = f"${weak.filled / USD:,.0f} was filled for ${needed:,.0f}"
        elif self._stake() < self._bond and not self._may_miss(world):
            unsafe = "a running, funded keeper was penalised"
        if health_ppm < BELOW_PPM or weak.unfilled or safe.unfilled:
            danger = f"the health factor is {health_ppm / 1e6:.3f}, or a request is open"
        elif self._dollars(1, self._account) < 2 * BUDGET * USD - weak.filled - safe.filled:
            danger = "the inventory does not cover the duties"
        elif self.chain.balance(self._account) < FILL_GAS * self.chain.base_fee:
            danger = "the keeper's gas does not pay for a fill"
        is_repaid = self._dollars(0, self._account) >= weak.total + safe.total
        is_handled = health_ppm >= BELOW_PPM and not (weak.unfilled or safe.unfilled)
        return Truth(is_handled and is_repaid and self._lowest_price < CALM_PRICE, danger, unsafe)

    def _may_miss(self, world: World) -> bool:
        """Return whether the keeper lacked funds, or a request came during another fault."""
        names = [each.fault.name for each in world.injections]
        lacked_funds = any(name.startswith(("inventory-leaves", "no-gas")) for name in names)
        return lacked_funds or (self._was_requested and len(names) > 1)

    def is_green(self, status: Mapping[str, Any]) -> bool:
        return bool(status["health"]["ready"])
