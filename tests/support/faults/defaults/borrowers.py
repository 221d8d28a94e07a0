"""Seeded borrowers, who type only the required options and then meet a fall.

The documented set-ups all have one rich borrower and one crash. Here the seed chooses the funds,
the loan's growth, the fall, the chains and a damage to `guard.db`.
"""

import math
import random
import re
import sqlite3
from contextlib import closing, suppress
from dataclasses import dataclass, field
from functools import partial
from unittest.mock import patch

import trio

from keeper.common.errors import StoreError
from keeper.devnet.contract_harness import MAX_UINT, Contract, ContractHarness
from tests.support.faults.defaults.loans import ADD, INIT, PAID_INIT, SIGN, Borrower, Market, sends
from tests.support.faults.defaults.user import CALM_PRICE, CLOSES, Hung, Refused
from tests.support.faults.lives.market import AAVE, MORPHO, THRESHOLDS, WALLET
from tests.support.faults.stories.loans import raw
from tests.support.faults.world import World
from tests.support.protocols.lending import E8, ETHER, USD
from tests.support.protocols.price_oracles import morpho_oracle

CRASH, SLIDE, DEPEG = "the crash", "a slow fall of 46 %", "a depeg of 12 %"
FALLS = {
    CRASH: [close / CLOSES[0] for close in CLOSES],
    SLIDE: [1 - step / 50 for step in range(1, 24)],
    DEPEG: [1 - step / 100 for step in range(1, 13)],
}
"""The collateral's prices, as parts of the first one."""
STEP_S, CALM_S = 20, 60
DOLLAR_THRESHOLD = 0.915
LEVELS = {CRASH: (1.12, 1.5), SLIDE: (1.12, 1.5), DEPEG: (1.02, 1.04)}
"""The documented trigger and target."""
LITTLE = 0.0075
"""A part of the debt that pays for no rescue."""
SAFE = "0x" + "c7" * 20
"""It is a contract on Arbitrum only."""
EMPTIED, CUT_SHORT = "is emptied", "has its history cut short"

UNUSED_FUNDS = "a ready keeper let a loan be liquidated beside enough funds"
WITHHELD_FUNDS = "a complete set-up let a loan be liquidated beside enough funds"
SHORT_SET_UP = "a set-up that cannot pay for one rescue succeeded"
UNPROVEN_PAYMENT = "an address without code or a transaction was paid"
IDLE_AND_READY = "a keeper without accounts is ready"
STOPPED_BY_HISTORY = "damaged history stopped the keeper or a withdrawal"
HUNG = "a command hung"


@dataclass(frozen=True, slots=True)
class Profile:
    """One borrower.

    Args:
        fall, venue, debt, health: the loan when its fall begins.
        signs: the command with which the owner signs orders; empty for none.
        in_wallet, in_guard: the funds, as parts of that debt.
        growth: the factor by which the loan grows after the set-up.
        repeats: the owner then repeats `guard add`.
        has_one_chain: the home lacks Arbitrum.
        damage: what happens to `guard.db`, or nothing.
    """

    fall: str
    venue: str
    debt: int
    health: float
    signs: str
    in_wallet: float
    in_guard: float
    growth: int
    repeats: bool
    has_one_chain: bool
    damage: str


def profile_of(seed: int) -> Profile:
    """Return the borrower of a seed."""
    rng = random.Random(seed)
    fall, ample = rng.choice(list(FALLS)), rng.choice([0.625, 1.0])
    signs = rng.choice([SIGN, SIGN, f"{ADD} --key $KEY", ""])
    funds = [(ample, 0), (ample, 0), (LITTLE, ample), (rng.choice([0, LITTLE, 0.015]), 0)]
    in_wallet, in_guard = rng.choice(funds if signs else [(0, ample)] * 3 + [(0, LITTLE)])
    return Profile(
        fall=fall,
        venue=MORPHO if fall == DEPEG else rng.choice([AAVE, MORPHO]),
        debt=rng.choice([20_000, 400_000, 400_000]),
        health=1.05 if fall == DEPEG else round(rng.uniform(1.14, 1.25), 2),
        signs=signs,
        in_wallet=in_wallet,
        in_guard=in_guard,
        growth=rng.choice([1, 1, 1, 2, 10]),
        repeats=rng.random() < 0.6,
        has_one_chain=rng.random() < 0.5,
        damage=rng.choice([""] * 8 + [EMPTIED, CUT_SHORT]),
    )


@dataclass
class Verdict:
    """What one seed has shown.

    `is_short_and_ready` is a keeper whose own account got too little for one rescue. No command
    follows that payment, so only an alert can tell the owner.
    """

    seed: int
    violations: list[str] = field(default_factory=list)
    events: list[str] = field(default_factory=list)
    cpu_s: float = 0
    is_liquidated: bool = False
    is_short_and_ready: bool = False


class DollarMarket(Market):
    """Morpho has a second market, which lends USDC against a dollar token."""

    async def deploy_more(self, harness: ContractHarness, usdc: Contract) -> None:
        """Create and fund that market."""
        blue, lent = self._morpho.blue, 10**7 * USD
        token, self._dollar_feed = await harness.token("USDe", 18), await harness.feed(E8)
        oracle, rates = await morpho_oracle(harness, self._dollar_feed), self._morpho.market[3]
        lltv = round(DOLLAR_THRESHOLD * 1_000) * ETHER // 1_000
        self._dollar_market = usdc.address, token.address, oracle.address, rates, lltv
        await blue.tx("enableLltv", lltv)
        await blue.tx("createMarket", self._dollar_market)
        await usdc.tx("mint", harness.deployer, lent)
        await blue.tx("supply", self._dollar_market, lent, 0, harness.deployer, b"")
        await token.tx("mint", harness.deployer, 10**8 * ETHER)
        await token.tx("approve", blue.address, MAX_UINT)

    def use_dollar_market(self) -> None:
        """Let it stand for Morpho from now on. The "ether" of a loan is then the dollar token."""
        self.use_morpho_market(self._dollar_market)

    def set_dollar_price(self, dollars: float) -> None:
        feed = self._dollar_feed.address
        self.base.send(self._admin, feed, "set_answer(int256)", round(dollars * E8))


class SeededBorrower(Borrower):
    """Follows the command that an error names, and ignores all notifications."""

    market: DollarMarket

    def __init__(self, story: DollarMarket, world: World, seed: int) -> None:
        super().__init__(story, world, CLOSES[0])
        self.profile = profile = profile_of(seed)
        self.verdict, self.venue = Verdict(seed, events=[str(profile)]), profile.venue
        is_dollar = profile.fall == DEPEG
        self._first_price = 1 if is_dollar else CALM_PRICE
        self._threshold = DOLLAR_THRESHOLD if is_dollar else THRESHOLDS[profile.venue]
        self._node = trio.CancelScope()

    async def open_loan(self) -> None:
        """Borrow the part of the debt that the set-up sees."""
        if self.profile.fall == DEPEG:
            self.market.use_dollar_market()
        await self._borrow(self.profile.debt / self.profile.growth)

    async def live(self) -> Verdict:
        """Set up the guard, meet the fall, and withdraw."""
        patch("webbrowser.open").start()
        profile, verdict = self.profile, self.verdict
        self.world.network.commands_reach_keeper = True
        await self.open_position()
        try:
            is_complete = await self._set_up()
            if profile.damage == EMPTIED:
                await self._restart_damaged()
                verdict.violations += [IDLE_AND_READY] * await self._is_ready()
                return verdict
            await self._judge_fall(is_complete=is_complete)
            await self._withdraw()
        except Hung:
            verdict.violations.append(HUNG)
        return verdict

    async def _borrow(self, dollars: float) -> None:
        collateral = dollars * self.profile.health / self._threshold / self._first_price
        self.market.supply(self.venue, collateral)
        await self.world.next_blocks()
        self.market.borrow(self.venue, dollars)
        await self.world.next_blocks()
        assert not self.market.base.reverted

    async def _error_of(self, line: str) -> str:
        """Type a command, and return its error message, if any."""
        error = ""
        try:
            await self.type(line, {})
        except Refused as refusal:
            if isinstance(refusal, Hung):
                raise
            error = str(refusal)
        self.verdict.events.append(f"keeper {line}: {error or 'done'}")
        await self.world.next_blocks()
        return error

    async def _add(self) -> bool:
        """Add the loan, and return whether that or the command in its error has succeeded."""
        error = await self._error_of(self.profile.signs or ADD)
        if advised := re.search(r"keeper (guard add 0x.*? --browser)", error):
            error = await self._error_of(advised[1])
        return not error

    async def _set_up(self) -> bool:
        """Return whether the owner's commands have succeeded for the loan as it is now."""
        profile = self.profile
        self.market.add_funds(WALLET, profile.in_wallet * profile.debt)
        assert not await self._error_of(PAID_INIT if profile.has_one_chain else INIT)
        is_complete = await self._add()
        await sends(WALLET, dollars=round(profile.in_guard * profile.debt))(self)
        await self.world.next_blocks()
        await self.send_gas()
        await self.world.next_blocks()
        self.world.machine.load_keys()
        self._start_node()
        if profile.growth > 1:
            await self._borrow(profile.debt - profile.debt / profile.growth)
            is_complete = profile.repeats and await self._add()
        await trio.sleep(CALM_S)
        return is_complete

    def _start_node(self) -> None:
        async def run(scope: trio.CancelScope) -> None:
            with scope, suppress(StoreError):
                await self.world.machine.run_nodes()

        self._node = trio.CancelScope()
        self.world.start(partial(run, self._node))

    async def _restart_damaged(self) -> None:
        machine = self.world.machine
        self._node.cancel()
        await trio.sleep(STEP_S)
        machine.close_databases()
        if self.profile.damage == EMPTIED:
            for file in machine.home.glob("guard.db*"):
                file.write_bytes(b"")
        else:  # a rescue stays open until it is final, which this does not wait for
            with closing(sqlite3.connect(machine.home / "guard.db")) as database, database:
                database.execute("UPDATE guard_rescue SET open = 0, body = substr(body, 1, 40)")
        self._start_node()
        await trio.sleep(CALM_S)

    async def _is_ready(self) -> bool:
        answer = await self.world.network.get("/readyz")
        return bool(answer and answer["ready"])

    def _health_at(self, part: float) -> float:
        loan = self.market.loan(self.venue)
        secured = loan.ether * part * self._first_price * self._threshold
        return secured / loan.debt if loan.debt else math.inf

    async def _fall(self) -> bool:
        """Lower the price until the loan can be liquidated.

        Returns:
            Whether the keeper was ready when the loan was last above its trigger. A failing
            `/readyz` comes too late after that.
        """
        fall, was_ready = self.profile.fall, await self._is_ready()
        set_price = self.market.set_dollar_price if fall == DEPEG else self.market.set_price
        self.world.crash_fees = True
        self.world.update_fees()
        for part in FALLS[fall]:
            if self._health_at(part) < 1:
                self.verdict.is_liquidated = True
                self.verdict.events.append(f"the loan is liquidated at {part - 1:.0%}")
                break
            set_price(part * self._first_price)
            await trio.sleep(STEP_S)
            if self._health_at(part) >= LEVELS[fall][0]:
                was_ready = await self._is_ready()
        return was_ready

    async def _judge_fall(self, *, is_complete: bool) -> None:
        profile, verdict = self.profile, self.verdict
        trigger, target = LEVELS[profile.fall]
        is_short = profile.in_wallet + profile.in_guard < 1 - trigger / target
        verdict.is_short_and_ready = is_short and not profile.signs and await self._is_ready()
        was_ready = await self._fall()
        if not verdict.is_liquidated:
            return
        debt, unused = self.market.loan(self.venue).debt, self.funds().dollars
        missing = debt * (1 - self._health_at(min(FALLS[profile.fall])))
        verdict.events.append(f"${missing:,.0f} would have saved it, and ${unused:,.0f} is unused")
        if unused >= missing and (was_ready or is_complete):
            verdict.violations.append(UNUSED_FUNDS if was_ready else WITHHELD_FUNDS)
        elif is_short and is_complete and profile.signs:  # a sale would have saved it
            verdict.violations.append(SHORT_SET_UP)

    async def _withdraw(self) -> None:
        market, violations = self.market, self.verdict.violations
        market.arbitrum.anvil("anvil_setCode", SAFE, "0x60006000f3")
        await sends(WALLET, dollars=100_000)(self)
        await self.world.next_blocks()
        await self._error_of(f"wallet withdraw {SAFE} --token USDC --yes")
        if market.base.read(market.usdc, "balanceOf(address)", raw(SAFE))[0]:
            violations.append(UNPROVEN_PAYMENT)
        if self.profile.damage == CUT_SHORT:
            await self._restart_damaged()
            is_running = await self.world.network.get("/status")
            if not is_running or await self._error_of("wallet withdraw $OWNER --yes"):
                violations.append(STOPPED_BY_HISTORY)
