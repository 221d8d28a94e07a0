"""One life: a seed chooses a loan, its orders, and what the owner and the price do afterwards.

After each event the checker waits for the keeper's promised time. The owner then follows the
advice of the notifications, or sometimes ignores it until later.
"""

import io
import random
import re
import shlex
from collections.abc import Awaitable, Callable
from typing import Any

import trio

from keeper.cli.guard.owner_wallet import DEFAULT_PORT
from tests.support.faults.checker import FALSE_GREEN_S, RECOVERY_S, wait_for_deliveries
from tests.support.faults.circle import ATTESTATION_S
from tests.support.faults.lasting import ADVICE_S, is_same_alert
from tests.support.faults.lives.bridge_faults import BridgeFaults
from tests.support.faults.lives.checker import (
    SALE_TRIGGER,
    LifeChecker,
    LifeOutcome,
    Violated,
    require,
)
from tests.support.faults.lives.inbox import (
    is_danger_notified,
    notified_step,
    split_step,
    without_amounts,
)
from tests.support.faults.lives.market import (
    AAVE,
    MORPHO,
    PLACES,
    REMOTE,
    THRESHOLDS,
    VAULT,
    VENUES,
    WALLET,
    BorrowersMarket,
)
from tests.support.faults.owner import Wallet
from tests.support.faults.stories.loans import CALM_PRICE
from tests.support.faults.story import invoke
from tests.support.faults.world import World
from tests.support.protocols.lending import ETHER

EVENTS = 5
LONG_EVERY = 10
"""Only one life in so many may wait for the hourly search, which takes most of its CPU time."""
UNGUARDED = "not guarded"
MOVED_NOTICE_S, NEW_NOTICE_S = 60, 3_600
REMOTE_FUNDS_S = 150
"""The documented interval at which the guard reads a chain that has only funds."""
OUTAGES_S = {180: 4, 3_600: 4, 6 * 3_600: 1, 2 * 86_400: 1}
"""How long the keeper is off, with weights. The blocks of two days take seconds of CPU time."""
RECHECK_S = 120
"""A failing order is simulated again after a quarter of the time for which it has failed."""
MESSAGE_S = 100
"""The time in which a notification must have an alert's step, also after its fourth change."""
STOP_HEALTHS = 1.2, 1.108
DIP_HEALTH = 1.115
"""A dip to this health factor causes a repayment, and stays above the lower stop price."""
ENDPOINT_OUTAGE_S = 40
COMMAND_S = 180
"""A command that takes longer waits at a page that cannot be signed."""
MAX_ADVICE = 6
"""No state needs more steps than two loans, a stop loss, the funds and two chains' gas."""


class Life:
    """`command` is the `keeper` command."""

    has_bridge_faults = True

    def __init__(self, seed: int, market: BorrowersMarket, world: World) -> None:
        self._market, self._world = market, world
        self._random, self.outcome = random.Random(seed), LifeOutcome(seed)
        self._checker = LifeChecker(market, world)
        self._wallet = Wallet(market.owner, market.key, {one.id: one for one in world.chains})
        self._place = self._random.choice(PLACES)
        self._bridge = BridgeFaults(market, world, self._checker, self.outcome)
        self._is_as_signed = True
        """Nothing has changed since the set-up."""

    async def run(self) -> LifeOutcome:
        """Live until the end or the first violation."""
        try:
            await self._live()
        except Violated as violated:
            name, evidence = violated.args
            self.outcome.violations[name] = f"at {self._world.elapsed():.0f} s, {evidence}"
        self.outcome.rescues = self._checker.rescues
        return self.outcome

    async def _live(self) -> None:
        await self._set_up()
        for _ in range(EVENTS):
            if self.has_bridge_faults and await self._bridge.strike():
                self._is_as_signed = False
            await (await self._next_event())()
            self._is_as_signed = False
            await self._checker.check_truth()
            if self._random.random() < 0.7:
                await self._follow_advice()
        await self._follow_advice()
        await self._fall()
        dollars = await wait_for_deliveries(self._world)
        require(not dollars, "delivery", f"${dollars:,.0f} is still in a bridge")

    def _note(self, text: str) -> None:
        self.outcome.events.append(f"{self._world.elapsed():.0f} s: {text}")
        self._world.log(f"life: {text}")

    async def _mined(self) -> None:
        await self._world.next_blocks()
        reverted = [selector for chain in self._world.chains for selector in chain.reverted]
        require(not reverted, "harness", f"the owner's calls {reverted} reverted")
        self._checker.accept_state()

    async def _wait(self, seconds: float) -> None:
        await trio.sleep(seconds)
        if "rescuing" in (await self._checker.states()).values():
            await trio.sleep(RECOVERY_S + ATTESTATION_S)
        self._checker.check_safety()

    async def _after_change(self, seconds: float = FALSE_GREEN_S) -> None:
        await self._mined()
        await self._wait(seconds)

    # The owner's commands

    async def _set_up(self) -> None:
        venue, choice = self._random.choice(VENUES), self._random.random()
        await self._borrow(venue, debt := self._random.randrange(10_000, 150_000))
        self._market.add_funds(self._place, debt * self._random.uniform(1, 3))
        await self._mined()
        self._note(f"has ${self._checker.funds():,.0f} in {self._place}")
        options = ""
        if choice < 0.25:
            options, self._checker.may_sell = " --sell WETH", True
        elif choice < 0.7:
            health = STOP_HEALTHS[choice > 0.55]
            self._checker.allow_stop(venue, stop := round(self._price_at(venue, health)))
            self._checker.unused_stops[venue] = self._market.loan(venue).ether
            options = f" --stop-loss {stop}"
        if not 0.12 < choice < 0.5:  # on a free plan, the search of the logs can miss a vault
            options += " --funds auto" * (bool(options) or self._place == VAULT)
            options += f" --funds base:{self._market.vault}" * (self._place == VAULT)
        await self._run(f"keeper guard add {self._market.owner} --browser{options}")
        await self._wait(FALSE_GREEN_S)
        verdict = await self._checker.verdict()
        require(verdict["state"] == "fine", "advice", f"after the set-up: {verdict}")

    async def _run(self, line: str) -> str:
        """Run a command, sign what it asks for, and return its output."""
        self._note(line)
        output, page = io.StringIO(), self._world.network.at_port(DEFAULT_PORT)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._wallet.visit_all, page, output)
            failed = True
            with trio.move_on_after(COMMAND_S):
                failed = await invoke(self._world, shlex.split(line)[1:], output)
            nursery.cancel_scope.cancel()
        require(not failed, "advice", f"`{line}` failed: {output.getvalue()[-600:]}")
        return output.getvalue()

    async def _follow_advice(self) -> None:
        """Take the notified step of the most urgent alert, until there is none."""
        for _ in range(MAX_ADVICE):
            await self._until(self._is_fine, 20)  # an alert stays in view briefly after its end
            verdict, step = await self._notified()
            if not step:
                return
            self.outcome.advice_followed += 1
            wait_s = await self._take(*split_step(step))

            async def has_ended(old: Any = verdict) -> bool:
                return not is_same_alert(old, await self._checker.verdict())

            is_over = await self._until(has_ended, wait_s)
            require(is_over, "advice", f"the alert stays: {await self._checker.verdict()}")
            self.outcome.advice_ended += 1
            await self._wait(0)
        raise Violated("advice", f"the alerts do not end: {await self._checker.verdict()}")

    async def _notified(self) -> tuple[Any, str]:
        """Return the verdict, and the step of its notification once that is up to date."""
        end = trio.current_time() + MESSAGE_S
        while (verdict := await self._checker.verdict())["state"] != "fine":
            step, shown = notified_step(self._world, verdict), verdict["todo"][0]
            if without_amounts(step) == without_amounts("{text} {command}".format(**shown)):
                self._note("is told: {title} {why} {todo[0][text]}".format(**verdict))
                return verdict, step
            require(trio.current_time() < end, "notice", f"the message says {step!r}: {verdict}")
            await trio.sleep(5)
        return verdict, ""

    async def _take(self, text: str, command: str) -> float:
        """Do what a step says, and return the time in which its alert must end."""
        market, wait_s = self._market, ADVICE_S
        if gas := re.match(r"Send ([\d.]+) ETH as gas on (\w+)", text):
            chain = market.base if gas[2] == "Base" else market.arbitrum
            chain.send(market.owner, command, wei=int(float(gas[1]) * ETHER))
            return wait_s + REMOTE_FUNDS_S
        require(command.startswith("keeper "), "advice", f"no command: {text} {command}")
        missing = re.match(r"Add \$([\d,.]+) of USDC to \w+ on Base", text)
        if missing and ("leave out --sell" not in text or self._random.random() < 0.6):
            self._note(f"adds ${missing[1]}")
            market.add_funds(WALLET, float(missing[1].replace(",", "")))
            await self._mined()
            command = command.replace(" --sell WETH", "")
        checker, venue = self._checker, MORPHO if "/0x" in command else AAVE
        checker.may_sell |= "--sell" in command
        if checker.unused_stops.keys() - checker.loans().keys():  # the command may cancel it
            checker.unused_stops.clear()
        if "--stop-loss none" in command:
            checker.stops.clear()
            checker.signed_stops.clear()
        elif renewed := re.search(r"--stop-loss ([\d.]+)", command):
            checker.allow_stop(venue, float(renewed[1]))
        elif " confirm " in command:
            checker.allow_stop(venue, checker.signed_stops[venue])
            self.outcome.confirmations += 1
        await self._run(command)
        return wait_s

    async def _is_fine(self) -> bool:
        return bool((await self._checker.verdict())["state"] == "fine")

    async def _until(self, holds: Callable[[], Awaitable[bool]], seconds: float) -> bool:
        end = trio.current_time() + seconds
        while not await holds():
            if trio.current_time() >= end:
                return False
            await trio.sleep(5)
        return True

    # The events

    async def _next_event(self) -> Callable[[], Awaitable[None]]:
        count = len(self._checker.loans())
        weights = {self._fall: 4, self._move_funds: 2, self._open: (6, 4, 0)[count]}
        if count == len(await self._checker.states()) == 1 and self.outcome.seed % LONG_EVERY != 1:
            del weights[self._open]
        if count:
            weights |= {self._grow: 3, self._repay: 1, self._close: 2, self._move: 3}
            weights |= {self._spend: 1, self._withdraw_approvals: 1, self._outage: 5}
        sells = self._checker.may_sell or AAVE in self._checker.stops
        if sells and list(self._checker.loans()) == [AAVE] and await self._is_fine():
            weights[self._fall_without_sales] = 6
        if count == 1 and await self._is_fine():
            (venue,) = self._checker.loans()
            stop = self._checker.stops.get(venue, 0)
            if self._price_at(venue, SALE_TRIGGER) < stop < self._price_at(venue, DIP_HEALTH):
                weights[self._dip_before_stop] = 20
        return self._random.choices(list(weights), list(weights.values()))[0]

    def _any_loan(self) -> str:
        return self._random.choice(list(self._checker.loans()))

    def _price_at(self, venue: str, health: float) -> float:
        return self._market.price * health / self._market.loan(venue).health

    async def _borrow(self, venue: str, dollars: float) -> None:
        """Borrow, with as much new collateral as a healthy loan needs."""
        market, health = self._market, self._random.uniform(1.3, 1.7)
        self._note(f"borrows ${dollars:,.0f} at {venue}")
        loan = market.loan(venue)
        ether = (loan.debt + dollars) * health / THRESHOLDS[venue] / market.price
        if ether > loan.ether:
            market.supply(venue, ether - loan.ether)
            await self._mined()
        market.borrow(venue, dollars)

    async def _grow(self) -> None:
        debt = self._market.loan(venue := self._any_loan()).debt
        await self._borrow(venue, min(debt * self._random.uniform(0.1, 3), 200_000))
        await self._after_change()

    async def _repay(self) -> None:
        self._repay_part(self._any_loan())
        await self._after_change()

    def _repay_part(self, venue: str) -> None:
        share = self._random.choice((0.2, 0.5, 0.7))
        self._note(f"repays {share:.0%} at {venue}")
        self._market.repay(venue, share)

    async def _outage(self) -> None:
        """Stop the keeper. Meanwhile a loan stays, shrinks, or is replaced by a similar one."""
        market, venue, choice = self._market, self._any_loan(), self._random.random()
        (seconds,) = self._random.choices(list(OUTAGES_S), list(OUTAGES_S.values()))
        self._note(f"stops the keeper for {seconds} s")
        self.outcome.outages += 1
        self._world.machine.kill(seconds)
        start_at = trio.current_time() + seconds
        await trio.sleep(seconds / 2)
        if choice < 0.3:
            self._repay_part(venue)
        elif choice < 0.75:
            debt = market.loan(venue).debt
            self._note(f"repays all at {venue}")
            market.repay(venue, 1)
            await self._mined()
            await self._borrow(venue, debt * self._random.uniform(0.6, 1.3))
        await self._mined()
        await trio.sleep_until(start_at - 3)
        market.set_price(market.price)  # a new block shows the interest
        await self._after_change(2 * FALSE_GREEN_S)
        if self._random.random() < 0.5:  # before the owner has read any message
            self._is_as_signed = False
            await self._fall()

    async def _dip_before_stop(self) -> None:
        """The endpoint fails during the guard's repayment. The stop loss must still sell later."""
        market = self._market
        venue = self._any_loan()
        self._note("ether dips, and the endpoint fails after the next transaction")
        market.endpoint.outage_after_send_s = ENDPOINT_OUTAGE_S
        market.set_price(self._price_at(venue, DIP_HEALTH))
        await self._after_change(ENDPOINT_OUTAGE_S + 2 * RECOVERY_S + ATTESTATION_S)
        self.outcome.interrupted_rescues += not market.endpoint.outage_after_send_s
        market.endpoint.outage_after_send_s = 0
        self._note("ether falls below the stop price")
        market.set_price(self._checker.stops[venue] - 5)
        await self._after_change(RECOVERY_S)
        self._checker.check_rescue(venue)
        market.set_price(CALM_PRICE)
        await self._after_change()

    async def _fall_without_sales(self) -> None:
        """The notified steps must save a loan whose collateral cannot be withdrawn."""
        self._note("Aave's ether is lent out")
        self._market.lend_out_ether()
        await self._after_change(2 * FALSE_GREEN_S)
        for _ in range(MAX_ADVICE):
            text, command = split_step((await self._notified())[1])
            if not command or " explain " in command:
                break
            await self._wait(await self._take(text, command))
        self._is_as_signed = False
        await self._fall(savable=AAVE)
        self._market.return_ether()
        await self._after_change(RECHECK_S)

    async def _close(self) -> None:
        self._note(f"repays all at {(venue := self._any_loan())}, and leaves the collateral")
        self._market.repay(venue, 1)
        await self._after_change()

    async def _move(self) -> None:
        old, states = self._any_loan(), await self._checker.states()
        (new,), debt = set(VENUES) - {old}, self._market.loan(old).debt
        self._note(f"repays and withdraws all at {old}")
        self._market.repay(old, 1)
        await self._mined()
        ended_at = self._world.elapsed() if old in states else 0
        self._market.withdraw(old)
        await self._mined()
        await trio.sleep(self._random.choice((0, 0, 20)))
        await self._open_at(new, debt, ended_at)

    async def _open(self) -> None:
        venue = self._random.choice([one for one in VENUES if one not in self._checker.loans()])
        await self._open_at(venue, self._random.randrange(10_000, 150_000))

    async def _open_at(self, venue: str, dollars: float, ended_at: float = 0) -> None:
        """Borrow, and wait for the notification if the keeper does not know the loan.

        `ended_at` is when the guarded debt ended that this one replaces.
        """
        world, outcome = self._world, self.outcome
        is_known = venue in self._checker.loans() or venue in await self._checker.states()
        await self._borrow(venue, dollars)
        await self._mined()
        began, limit_s = ended_at or world.elapsed(), MOVED_NOTICE_S if ended_at else NEW_NOTICE_S

        def notices() -> list[tuple[float, str]]:
            texts = ((at, "{title} {message}".format(**one), one) for at, one in world.messages)
            return [
                (at - began, one["type"])
                for at, text, one in texts
                if venue in text and UNGUARDED in text
            ]

        async def is_told() -> bool:
            return bool(notices()) and notices()[-1][0] >= 0

        if not is_known and UNGUARDED not in str(await self._checker.verdict()):
            is_in_time = await self._until(is_told, limit_s) and notices()[-1][0] <= limit_s
            require(is_in_time, "notice", f"no message names the loan within {limit_s} s")
            times = outcome.moved_notice_s if ended_at else outcome.new_notice_s
            times.append(round(notices()[-1][0], 1))
        await self._wait(FALSE_GREEN_S)

    async def _change_funds(self, change: Callable[[], None], *, is_remote: bool = False) -> None:
        is_remote |= self._market.funds(REMOTE) > 0
        change()
        await self._after_change(FALSE_GREEN_S + REMOTE_FUNDS_S * is_remote)

    async def _move_funds(self) -> None:
        dollars = self._checker.funds() + 1_000
        self._place = self._random.choice([one for one in PLACES if one != self._place])
        self._note(f"moves ${dollars:,.0f} to {self._place}")

        def move() -> None:
            self._market.spend_funds()
            self._market.add_funds(self._place, dollars)

        await self._change_funds(move, is_remote=self._place == REMOTE)

    async def _spend(self) -> None:
        self._note("spends all funds")
        await self._change_funds(self._market.spend_funds)

    async def _withdraw_approvals(self) -> None:
        self._note("withdraws the approvals")
        await self._change_funds(self._market.withdraw_approvals)

    async def _fall(self, savable: str = "") -> None:
        """Take the weakest loan below its triggers at crash fees, and let the price recover."""
        checker, world, loans = self._checker, self._world, self._checker.loans()
        health, states = self._random.uniform(1.07, SALE_TRIGGER - 0.005), await checker.states()
        price = max((self._price_at(venue, health) for venue in loans), default=CALM_PRICE / 2)
        self._note(f"ether falls to ${price:,.0f} with {states}")
        has_stop = bool(checker.stops)
        known_messages = len(world.messages)
        for world.crash_fees, dollars in ((True, price), (False, CALM_PRICE)):
            world.update_fees()
            self._market.set_price(dollars)
            saved = [venue for venue in loans if venue == savable or checker.can_stop_save(venue)]
            await self._after_change(RECOVERY_S + ATTESTATION_S * world.crash_fees)
            for venue in loans if world.crash_fees else ():
                if states.get(venue) == "protected":
                    checker.check_rescue(venue)
                elif venue in saved:
                    loan = self._market.loan(venue)
                    require(loan.health >= SALE_TRIGGER, "recovery", f"{loan} could be saved")
                elif venue in states and self._market.loan(venue).health < SALE_TRIGGER:
                    self.outcome.emergencies += 1
                    is_told = is_danger_notified(world, known_messages)
                    require(is_told, "notice", f"no message names the danger at {venue}")
            if self._is_as_signed and not has_stop:
                is_fine = await self._until(self._is_fine, 20)
                require(is_fine, "advice", f"after one rescue: {await checker.verdict()}")
