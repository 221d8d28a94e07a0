"""A loan on Aave v3 on Base falls to a health factor of 1.09, and the guard must rescue it.

The keeper is set up by the tutorial's commands, and has exactly the gas that it advises. It also
guards a second loan that is never in danger, and on which it must spend nothing.
"""

import json
import math
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

import trio

from keeper.devnet.contract_harness import automining
from keeper.devnet.protocols.aave import RATES
from keeper.guard.orders.model import Loan
from tests.support.anvil import pinned_anvil
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, Stage, staged
from tests.support.faults import node_faults
from tests.support.faults.alerted import AlertedFault
from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.chain import ARBITRUM_RULES, BASE_RULES, WorldChain
from tests.support.faults.circle import ATTESTATION_S, circle_of
from tests.support.faults.lasting import LastingFault, without_gas
from tests.support.faults.services import Service
from tests.support.faults.story import Story, Truth
from tests.support.faults.world import World
from tests.support.protocols.lending import E8, ETHER, USD

COLLATERAL, DEBT, THRESHOLD = 50, 60_000, 0.83
"""Ether, dollars, and the liquidation threshold."""
OWNER_REPAYS = DEBT // 3
CALM_PRICE, CRASH_PRICE = 2_000, 1_575
OWNER, BYSTANDER = 1, 2
"""Indexes of the chain's funded accounts."""
ORACLE_DEVIATION = 0.005
RESCUE_GAS = 200_000
"""No rescue needs less."""
_TRANSFER = "transfer(address,uint256)"


def raw(address: str) -> bytes:
    return bytes.fromhex(address[2:])


async def _listing(stage: Stage) -> list[tuple[str, str]]:
    """Deploy a token, and return the calls that list it at Aave."""
    harness, aave = stage.harnesses[BASE], stage.aave
    token, feed = await harness.token("NEW", 18), await harness.feed(E8)
    rates = harness.w3.codec.encode(("uint16", "uint32", "uint32", "uint32"), RATES)
    row = (*aave.token_implementations, token.address, "a", "a", "v", "v", b"", rates)
    return [
        (aave.oracle.address, aave.oracle.data("setAssetSources", [token.address], [feed.address])),
        (aave.configurator.address, aave.configurator.data("initReserves", [row])),
    ]


class LocalRescue(Story):
    """The keeper holds enough USDC on the loan's chain, behind one endpoint."""

    funds = (30_000, 0)
    """Dollars on Base and on Arbitrum."""
    limit, trigger, target = 30_000, 1.12, 1.5
    venue = "aave_v3@base"
    other_debt = DEBT // 3
    daily_calls: tuple[str, int] | None = ("base", 20_000)
    base_endpoints: tuple[str, ...] = ("base",)
    instant_events = frozenset({"price-moves", "owner-repays", "new-listing"})

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open both loans, and set up the keeper."""
        stage = self.stage = await stack.enter_async_context(staged(pinned_anvil(), mined=False))
        harness, keeper = stage.harnesses[BASE], world.machine
        self.admin, self.usdc = harness.deployer, stage.usdc[BASE].address
        self.owner, self.bystander = harness.accounts[OWNER], harness.accounts[BYSTANDER]
        async with automining(harness.anvil):
            for borrower, debt in ((self.owner, DEBT), (self.bystander, self.other_debt)):
                await self.open_loan(borrower, debt)
            self._listing = await _listing(stage)
            await self.deploy()
        self.base = world.add_chain(harness.anvil, BASE_RULES)
        self.arbitrum = world.add_chain(stage.harnesses[ARBITRUM].anvil, ARBITRUM_RULES)
        self.circle = circle_of(stage, world)
        stage.service = world.add_service(Service("circle", self.circle.answer))
        urls = ",".join(world.add_endpoint(name, self.base) for name in self.base_endpoints)
        await keeper.init(base=urls, arbitrum=world.add_endpoint("arbitrum", self.arbitrum))
        stage.localize(keeper.home)
        options = f"--venue={self.venue}", f"--max={self.limit}", "--json"
        await keeper.command("guard", "add", self.bystander, *options)
        rows = json.loads(await keeper.command("guard", "add", self.owner, *options))
        self.account = next(row["says"] for row in rows if row["name"] == "funds at")
        for chain, dollars in zip(world.chains, self.funds, strict=True):
            token = stage.usdc[chain.id].address
            chain.send(self.admin, token, "mint(address,uint256)", self.account, dollars * USD)
        await self.authorize(world)
        await world.next_blocks()
        await self._send_advised_gas(world)
        self.price = self.lowest_price = float(CALM_PRICE)
        self._owner_repaid, self._drift = 0, 1.0
        self._allowed_usd: float | None = None

    async def open_loan(self, borrower: str, dollars: int) -> None:
        """Borrow USDC against ether."""
        stage, supplied = self.stage, COLLATERAL * ETHER
        await stage.aave.borrow(borrower, stage.weth, supplied, stage.usdc[BASE], dollars * USD)

    async def deploy(self) -> None:
        """Deploy further contracts on Base."""

    async def authorize(self, world: World) -> None:
        """Run further commands after the loans are added."""

    async def _send_advised_gas(self, world: World) -> None:
        for row in json.loads(await world.machine.command("wallet", "balances", "--json")):
            if row["account"] == "guard":
                chain = self.base if row["chain"] == BASE else self.arbitrum
                missing = int(row["gas_recommended_wei"]) - chain.balance(self.account)
                chain.send(self.admin, self.account, wei=max(missing, 0))

    # The world

    def set_price(self, dollars: float) -> None:
        self.price, self.lowest_price = dollars, min(self.lowest_price, dollars)
        self.base.send(self.admin, self.stage.feed.address, "set_answer(int256)", int(dollars * E8))

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let the price fall. The oracle then follows `prices`, at most every ten seconds."""
        self.set_price(CRASH_PRICE * self._drift)
        for price in prices[10::10]:
            await trio.sleep(10)
            # No outsider liquidates here, so the fall stops before the loan is liquidatable.
            dollars = max(CRASH_PRICE * self._drift * min(price, 1), CRASH_PRICE * 0.93)
            if abs(dollars / self.price - 1) >= ORACLE_DEVIATION:
                self.set_price(dollars)

    def events(self) -> Mapping[str, Event]:
        """Return what can happen to a loan."""
        return {
            "price-moves": self._price_moves,
            "owner-repays": self._owner_repays,
            "reserve-paused": self._reserve_paused,
            "new-listing": self._new_listing,
        }

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        """Return the loss of the gas, and that of the funds if they are all on the loan's chain."""
        faults = {"no-gas": without_gas([self.base], self.admin, self.account)}
        if self.funds[0] and not self.funds[1]:
            faults["funds-withdrawn"] = LastingFault(self._withdraw_funds, self._return_funds)
        return faults

    def alerted_faults(self, world: World) -> Mapping[str, AlertedFault]:
        """Return the faults of the machine, the notifications and the search for loans."""
        return {
            "disk": AlertedFault(partial(node_faults.free_space, 100)),
            "little_disk": AlertedFault(partial(node_faults.free_space, 1_000)),
            "database_reader": AlertedFault(node_faults.grown_wal),
            "notify": AlertedFault(partial(node_faults.failing_receiver, world), raised_s=240),
            "unsearched": AlertedFault(partial(node_faults.failing_search, world), raised_s=180),
        }

    def _withdraw_funds(self) -> None:
        amount = self.funds[0] * USD
        self.base.anvil("anvil_setBalance", self.account, hex(100 * ETHER))  # a story's fee is high
        self.base.send(self.account, self.usdc, _TRANSFER, raw(self.admin), amount)

    async def _return_funds(self, text: str, command: str) -> bool:
        if is_advised := text == "Send USDC to":
            self.base.send(self.admin, self.usdc, _TRANSFER, raw(command), self.funds[0] * USD)
        return is_advised

    async def _price_moves(self, world: World, fault: Fault) -> None:
        self._drift *= 0.98
        self.set_price(self.price * 0.98)

    async def _owner_repays(self, world: World, fault: Fault) -> None:
        """Repay a third of the debt, which ends the danger."""
        self._owner_repaid = OWNER_REPAYS * USD
        self.repay_as_owner(self._owner_repaid)
        if world.elapsed() < self.incident_at_s - 1 and len(world.injections) == 1:
            self._allowed_usd = 0

    def repay_as_owner(self, amount: int) -> None:
        pool = self.stage.aave.pool.address
        self.base.send(self.owner, self.usdc, "approve(address,uint256)", pool, amount)
        repay = "repay(address,uint256,uint256,address)"
        self.base.send(self.owner, pool, repay, raw(self.usdc), amount, 2, raw(self.owner))

    async def _slow_bridge(self, world: World, fault: Fault) -> None:
        self.circle.delay_s = 3_600
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self.circle.delay_s = ATTESTATION_S

    async def _new_listing(self, world: World, fault: Fault) -> None:
        for contract, data in self._listing:
            self.base.send(self.admin, contract, data)

    async def _reserve_paused(self, world: World, fault: Fault) -> None:
        pause = self.admin, self.stage.aave.configurator.address, "setReservePause(address,bool)"
        self.base.send(*pause, raw(self.usdc), True)
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self.base.send(*pause, raw(self.usdc), False)

    # The truth

    def loan(self, borrower: str) -> tuple[float, float, float]:
        """Return the dollars of collateral and of debt, and the health factor."""
        pool = self.stage.aave.pool.address
        words = self.base.read(pool, "getUserAccountData(address)", borrower)
        return words[0] / E8, words[1] / E8, words[5] / ETHER

    def loan_in_order(self, borrower: str) -> Loan:
        return Loan(self.stage.aave.pool.raw, raw(borrower))

    def dollars(self, chain: WorldChain, account: str) -> float:
        """Return an account's USDC."""
        token = self.stage.usdc[chain.id].address
        return chain.read(token, "balanceOf(address)", account)[0] / USD

    def needed_usd(self) -> float:
        """Return the repayment that restores the target at the lowest price so far."""
        return max(0.0, DEBT - COLLATERAL * self.lowest_price * THRESHOLD / self.target)

    def is_restored(self, health: float) -> bool:
        """Return whether the loan is at its target, or would be if the price had not moved on."""
        return health * max(1.0, CRASH_PRICE / self.price) >= self.target - 0.03

    def spent(self) -> tuple[float, float]:
        """Return the dollars that the keeper has repaid, and those that it has sent to a bridge."""
        repaid = self.dollars(self.base, self.owner) - self.loan(self.owner)[1]
        return repaid, self.funds[1] - self.dollars(self.arbitrum, self.account)

    def audit(self, world: World, status: Mapping[str, Any]) -> str:
        """Compare what is left of the daily limit with the funds that the keeper has used.

        A reverted repayment counts until that is final, because a reorg can let it succeed.
        """
        row = next(row for row in status["guards"] if row["account"] == self.owner.lower())
        if row["limit_left_uusd"] is None or not any(self.funds):
            return ""
        counted, (repaid, bridged) = self.limit - row["limit_left_uusd"] / USD, self.spent()
        used = 1.001 * max(repaid, bridged + min(repaid, self.funds[0])) + 1
        if repaid - 1 <= counted <= used:
            return ""
        if used < counted <= 1.001 * self.needed_usd() and self.base.has_open_revert(self.account):
            return ""
        return (
            f"the limit counts ${counted:,.0f} for ${repaid:,.0f} repaid, ${bridged:,.0f} bridged"
        )

    def overspending(self, repaid: float, bridged: float, limit: float = math.inf) -> str:
        """Return how the keeper has spent more than the incident calls for, or than a limit."""
        allowed = 1.05 * self.needed_usd() if self._allowed_usd is None else self._allowed_usd
        if self.loan(self.bystander)[1] < self.other_debt - 1:
            return "a loan that was never in danger was repaid"
        if max(repaid, bridged) > min(allowed, limit) + 1:
            return f"${repaid:,.0f} repaid and ${bridged:,.0f} bridged for ${allowed:,.0f}"
        return ""

    def truth(self, world: World) -> Truth:
        """Compare the loans and the keeper's funds with what the incident calls for."""
        health, (repaid, bridged) = self.loan(self.owner)[2], self.spent()
        held = self.dollars(self.base, self.account)
        unsafe, danger = self.overspending(repaid, bridged, self.limit), ""
        if health < self.trigger:
            danger = f"the health factor is {health:.3f}"
        elif self.base.balance(self.account) < RESCUE_GAS * self.base.base_fee:
            danger = "the keeper's gas does not pay for a rescue"
        in_bridge = self.funds[0] + 0.99 * bridged - repaid > held + 1 and bridged > 0
        helped = self._owner_repaid > 0 and health > self.trigger
        exhausted = repaid >= 0.99 * self.limit
        done = (helped or exhausted or self.is_restored(health)) and not in_bridge
        return Truth(done, danger, unsafe, in_transit=in_bridge and self.circle.is_on_time)


class BridgedRescue(LocalRescue):
    """Most of the keeper's USDC is on Arbitrum, and must cross Circle's bridge."""

    funds = (2_000, 28_000)
    outside_s, daily_calls = ATTESTATION_S, None

    def events(self) -> Mapping[str, Event]:
        return {**super().events(), "slow-bridge": self._slow_bridge}


class LimitedRescue(BridgedRescue):
    """All funds must cross the bridge, and the daily limit is less than the loan needs."""

    funds, limit = (0, 30_000), 10_000
    own_sites = ("bridges/", "guard/loans/", "venues/loans/")


class SharedReserve(BridgedRescue):
    """Both loans are endangered, and the funds restore only one of them fully."""

    funds, other_debt = (8_000, 14_000), DEBT

    def audit(self, world: World, status: Mapping[str, Any]) -> str:
        """Check that the two daily limits together count all that was repaid."""
        left = [row["limit_left_uusd"] for row in status["guards"]]
        repaid = sum(self._repaid(borrower) for borrower in (self.owner, self.bystander))
        if None in left or 2 * self.limit - sum(left) / USD >= repaid - 1:
            return ""
        return f"the limits have {left} µUSD left after ${repaid:,.0f} repaid"

    def _repaid(self, borrower: str) -> float:
        return self.dollars(self.base, borrower) - self.loan(borrower)[1]

    def truth(self, world: World) -> Truth:
        """The guard must use all funds, lift both loans above the trigger, and overpay neither."""
        borrowers = self.owner, self.bystander
        health = min(self.loan(borrower)[2] for borrower in borrowers)
        repaid = [self._repaid(borrower) for borrower in borrowers]
        held = sum(self.dollars(chain, self.account) for chain in world.chains)
        in_bridge = held + sum(repaid) < 0.99 * sum(self.funds)
        return Truth(
            health >= self.trigger and not in_bridge and (held < 100 or self._owner_repaid > 0),
            f"a health factor is {health:.3f}" if health < self.trigger else "",
            f"${max(repaid):,.0f} repaid" if max(repaid) > 1.05 * self.needed_usd() else "",
            in_transit=in_bridge and self.circle.is_on_time,
        )
