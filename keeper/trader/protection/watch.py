"""Keep an account's health above a floor: deposit from the wallet, then reduce positions.

This is the "monitor" step of the trader's client (`keeper trade intent protect`).
It also closes a position at its stop loss or take profit (price_exits.py), and follows hedges
whose triggers fire apart (hedge_watch.py).
Margin spans all chains, so a deposit on any chain helps and no bridge is needed.

Health is equity divided by the maintenance margin requirement.
"""

import math
import time
from collections.abc import Callable, Hashable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from keeper.common.amounts import dollars
from keeper.common.errors import FlowkeeperError
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, ceil_div, symbol
from keeper.flows.migration import collateral_shortfall
from keeper.trader.account.closing import close_risk
from keeper.trader.account.figure_text import health_text
from keeper.trader.account.logs import AccountLogs
from keeper.trader.account.newest import vaults
from keeper.trader.account.order_queue import fill_oldest, read_queue
from keeper.trader.account.sealed import Missing, unknown_text
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection
from keeper.trader.intents.intent import Condition, Report
from keeper.trader.intents.steps import MonitorProgress, MonitorStep
from keeper.trader.protection.closes import PENDING, close_all, has_unmined_order
from keeper.trader.protection.fired_stops import FiredStops
from keeper.trader.protection.hedge_watch import HedgeCheck, HedgeWatch
from keeper.trader.protection.liquidation_watch import AccountLiquidations
from keeper.trader.protection.position_watch import PositionWatch
from keeper.trader.protection.readiness import (
    ActionObstacle,
    deposit_sources,
    hedged_positions,
    obstacles,
)
from keeper.trader.protection.reductions import (
    is_below,
    obstacle_to_sale,
    reduce_unless_busy,
)
from keeper.trader.protection.watch_gaps import GapWatch
from keeper.trader.vault import balances as vault
from keeper.trader.venue import perps
from keeper.trader.venue.feed_checks import at_best_feeds, doubt_text

POLL_S = 3.0
REPEAT_S = 600
"""The least time from a warning to its all-clear, so that a wavering health sends no flood."""
MAX_WARNINGS = 8
"""Warnings with different causes between two all-clears."""
STALE_S = 120
"""The time without a current block after which a chain's prices are not trusted."""
Notification = Callable[[str, str], None]
"""Receives a title and a body. It must not block."""
Problems = dict[Hashable, str]
"""The description of each reason why the account is unprotected, by a key for its cause."""


def monitor(
    connection: Connection,
    step: MonitorStep,
    report: Report,
    notify: Notification | None = None,
) -> str:
    """Protect the account until the step's end, and return a summary.

    A failed round is reported and retried, because giving up would leave the account unprotected.

    Raises:
        RefusedError: the account was liquidated. Or at the end the health was below the floor or
            unknown, a close was still due or had been missed, or keepers could still liquidate it.
    """
    terms, progress = step.terms, step.progress
    if progress.until is None:
        progress.until = CLOCK.unix_s() + terms.duration_s
    step.record.state = "sent"
    watch, logs = AccountLiquidations(connection, progress), AccountLogs(connection)
    read = partial(read_statement, connection, logs, with_requests=False)
    notices = _Notices(notify or (lambda *_: None), progress)
    began, position = CLOCK.unix_s(), PositionWatch(logs, step)
    held_back = ""
    gaps = GapWatch(connection, step)
    fired = FiredStops(connection, step)
    inputs: Statement | None = None

    def act(condition: Condition, detail: str) -> None:
        gaps.acted()
        report(condition, detail)

    hedges = HedgeWatch(logs, step, partial(act, "acting"))
    while True:
        doubt = unknown = ""
        hedge, limits = HedgeCheck(), list[ActionObstacle]()
        closing = ""
        checked_at = CLOCK.unix_s()
        is_last = CLOCK.unix() >= progress.until
        had_exit = bool(progress.exit)
        try:
            watch.begin(inputs := read())
            gaps.saw(checked_at, POLL_S)
            exit_error = held_back = position.check(inputs)
            if not held_back:
                exit_error, inputs = _exit(connection, step, inputs, act)
                if exit_error and (closing := fired.closing_text(inputs.state)):
                    exit_error = ""
                    is_last = False  # the outcome is awaited, like that of an own close
            health_error, inputs = _round(connection, step, inputs, act)
            problems = (
                _problem("exit", exit_error)
                or _problem(_health_cause(inputs), health_error)
                or _problem("feeds", doubt_text(inputs))
            )
            if not problems and inputs.state.positions:
                final_error, doubt = _judge_final(inputs, terms.floor_ppm)
                if terms.floor_ppm > PPM or Missing.COINS in inputs.unknown:
                    unknown = unknown_text(inputs.unknown)
                problems = _problem("keepers", final_error)
            problems |= _problem("lag", _lag(inputs, began))
            hedge = hedges.check(inputs, time.monotonic())
            problems |= _problem("hedge", hedge.problem)
            found = obstacles(connection, step, inputs)
            problems |= {one.cause: one.text for one in found if one.is_blocking}
            limits = [one for one in found if not one.is_blocking]
            if unexplained := watch.check(inputs.state, is_last=is_last):
                doubt = unexplained
                if not (had_exit or progress.is_filled):  # the endpoint may only lag
                    progress.exit = None
            # With only price limits, nothing is left to do once the position is closed.
            has_hedge = hedge.text or hedge.problem or hedged_positions(inputs.state)
            has_more = terms.floor_ppm > PPM or (terms.closes_other_side and has_hedge)
            is_last |= bool(progress.exit) and not (has_more or doubt)
        except FlowkeeperError as failure:
            problems = _problem(type(failure).__name__, str(failure))
            if inputs and step.open_exits and not held_back:
                with suppress(FlowkeeperError):
                    _exit_during_outage(connection, step, inputs, report)
        error = "; ".join(problems.values())
        progress.unprotected_checks += bool(error)
        lost = "".join(f"LIQUIDATED ({text}); " for text in watch.liquidations.values())
        gap_title = gaps.judge(is_last=is_last)
        missed = "" if progress.exit else progress.missed or ""
        gap = missed or (progress.gap or "" if gaps.is_recent and not progress.exit else "")
        limited = (one.text for one in limits)
        doubts = "; ".join(filter(None, (hedge.text, *limited, gap, doubt, unknown)))
        summary = _summary(progress, error, doubts)
        is_above_level = terms.floor_ppm > PPM and not doubts
        detail = f"the health is above the level; {summary}" if is_above_level else summary
        detail = f"{closing}; {summary}" if closing else detail
        detail = lost + (f"NOT PROTECTED: {error}" if error else detail)
        detail += f"; {hedge.text}" if error and hedge.text else ""
        detail += f"; {progress.exit}" if error and progress.exit else ""
        report(_condition(error, lost, doubts, closing), detail)
        notices.send(detail, problems, doubt or closing)
        notices.warn("Hedge is open", hedge.announced, detail)
        notices.warn("Protection is limited", [] if error else [at.cause for at in limits], detail)
        if gap_title and notify:
            notify(gap_title, progress.gap or "")
        if is_last:
            if error or lost or missed:
                raise RefusedError(lost + (f"{error}; {summary}" if error else summary))
            return summary
        time.sleep(POLL_S if closing else min(POLL_S, max(0.0, progress.until - CLOCK.unix())))


def _problem(cause: Hashable, text: str) -> Problems:
    return {cause: text} if text else {}


def _health_cause(inputs: Statement) -> Hashable:
    """Return a cause that changes with the health's whole part, so that a fall is notified."""
    health = inputs.state.health_ppm
    return "health", None if health is None else health // PPM


def _condition(error: str, lost: str, doubt: str, closing: str) -> Condition:
    if error:
        return "unprotected"
    if lost:
        return "liquidated"
    if doubt:
        return "unconfirmed"
    return "acting" if closing else "protected"


def _lag(inputs: Statement, began: int) -> str:
    """Name the chains that have shown no current block for too long since the command began."""
    now = CLOCK.unix_s()
    return "; ".join(
        f"chain {chain} has halted, or its endpoint lags: it is over {STALE_S} s behind"
        for chain, head in inputs.heads.items()
        if now - max(began, head.timestamp) > STALE_S
    )


def _summary(progress: MonitorProgress, error: str, doubt: str) -> str:
    parts = [f"NOT CONFIRMED: {doubt}"] if doubt else []
    parts += filter(None, (progress.exit, progress.hedge))
    parts.append(f"deposited {dollars(progress.deposited_uusd)}; reductions: {progress.reductions}")
    parts += [progress.gap] if progress.gap and progress.gap not in doubt else []
    if progress.unprotected_checks and not error:
        parts.append(f"unprotected at {progress.unprotected_checks} earlier checks")
    return "; ".join(parts)


class _Notices:
    """Notifies the owner of each action and liquidation, and while the account is unprotected."""

    def __init__(self, notify: Notification, progress: MonitorProgress) -> None:
        self._notify = notify
        self._progress = progress
        self._sent = self._events()
        self._causes: set[Hashable] = set()
        self._warned_at = -math.inf
        self._seen_at: dict[Hashable, float] = {}

    def _events(self) -> dict[str, object]:
        return {
            "Account liquidated": len(self._progress.liquidations),
            "Position closed": self._progress.exit,
            "Collateral deposited": self._progress.deposited_uusd,
            "Positions reduced": self._progress.reductions,
        }

    def send(self, detail: str, problems: Problems, doubt: str) -> None:
        """Send what has changed since the last round."""
        before, self._sent = self._sent, self._events()
        titles = [title for title, value in self._sent.items() if value != before[title]]
        is_due = time.monotonic() >= self._warned_at + REPEAT_S
        # Each new cause is notified, because a failed request must not hide a later danger.
        if problems.keys() - self._causes and len(self._causes) < MAX_WARNINGS:
            self._causes.update(problems)
            self._warned_at = time.monotonic()
            titles.append("Account not protected")
        elif self._causes and is_due and not (problems or doubt):
            self._causes.clear()
            titles.append("Account protected again")
        for title in titles:
            self._notify(title, detail)

    def warn(self, title: str, causes: Sequence[Hashable], detail: str) -> None:
        """Send a warning unless each of its causes was seen in the last `REPEAT_S`."""
        now = time.monotonic()
        recent = {cause: at for cause, at in self._seen_at.items() if now < at + REPEAT_S}
        self._seen_at = recent | dict.fromkeys(causes, now)
        if any(cause not in recent for cause in causes):
            self._notify(title, detail)


def _read_again(connection: Connection) -> Statement:
    """Read the chains without asking keepers, for which a stop loss must not wait."""
    return read_statement(connection, ask=False, with_requests=False)


def _exit_during_outage(
    connection: Connection, step: MonitorStep, whole: Statement, report: Report
) -> None:
    """Apply the limits on the chains that answer. `whole` is the last reading of all chains."""
    skipped = set()
    for chain in connection.chains:
        try:
            connection.head(chain.id)
            vaults(connection, chain)
        except FlowkeeperError:
            skipped.add(chain.id)
    assert step.terms.exits is not None
    venues = {held.chain for held in step.terms.exits.positions(whole.state)}
    # A feed that was in doubt must not decide alone.
    if skipped and venues - skipped and not whole.doubted:
        rest = replace(connection, skipped=frozenset(skipped))
        _exit(rest, step, _read_again(rest), report, whole)
        if venues & skipped or not step.progress.is_filled:
            step.progress.exit = None


def _exit(
    connection: Connection,
    step: MonitorStep,
    inputs: Statement,
    report: Report,
    whole: Statement | None = None,
) -> tuple[str, Statement]:
    """Close the position if its limit is reached. Return why it is still open, and a reading.

    If the connection skips chains, the earlier reading `whole` shows whether it is a hedge.
    """
    progress, exits = step.progress, step.open_exits
    if exits is None:
        return "", inputs
    if exits.positions(inputs.state) and not (progress.reached or exits.confirmed(inputs)):
        return "", inputs
    is_unmined, problems = has_unmined_order(connection, inputs), []
    inputs = _read_again(connection)  # one answer of an endpoint must not close a position
    progress.reached = limit = progress.reached or exits.confirmed(inputs)
    if limit and (positions := exits.positions(inputs.state)):
        orders = [
            (
                perps.read_market(connection, connection.chain(held.chain), held.market),
                abs(held.size),
            )
            for held in positions
        ]
        queues = [read_queue(connection, market.chain) for market, _ in orders]
        ahead = [one for one in queues if one.is_moving or one.holds_up(symbol(exits.market))]
        if is_unmined or ahead:
            fired = (one for held in positions for one in held.triggers if one.is_fired)
            problems = [queue.cause for queue in ahead if queue.cause]
            problems = problems or [f"{one} is closing it" for one in fired] or [PENDING]
            for queue in () if is_unmined else ahead:  # keepers skip an order that pays too little
                with suppress(RefusedError):
                    fill_oldest(connection, connection.chain(queue.chain))
            inputs = _read_again(connection)
        elif (risk := close_risk(whole or inputs, orders)).is_confirmed:
            problems = [risk.text]
        else:
            warning = risk.text and f"; warning: {risk.text}"
            report("acting", f"the price has reached {limit}; closing the position{warning}")
            problems = close_all(connection, orders)
            progress.is_filled = not problems
            inputs = _read_again(connection)
    if exits.positions(inputs.state):
        return limit and "; ".join([f"the position is still open at {limit}", *problems]), inputs
    progress.exit = f"{exits.market} was closed {f'after {limit}' if limit else 'before any limit'}"
    return "", inputs


def _judge_final(inputs: Statement, floor: int) -> tuple[str, str]:
    """Return an error and a doubt about the margin that keepers see. At least one is empty."""
    if Missing.COINS in inputs.unknown:
        return "", ""
    if isinstance(margin := inputs.keepers_margin(), str):
        return "", "the health that keepers see is unknown, because a final block cannot be read"
    seen = (
        f"keepers see a health of {health_text(margin.health_ppm)} until the latest deposits and"
        " trades are final"
    )
    if not margin.healthy:
        return f"{seen}, and can liquidate the account", ""
    return "", seen if margin.health_ppm < floor else ""


def _round(
    connection: Connection, step: MonitorStep, inputs: Statement, report: Report
) -> tuple[str, Statement]:
    """Restore the health if necessary. Return why it is still too low, and the last reading.

    A deposit follows the lowest reading, and a reduction only a confirmed one.
    """
    terms, floor = step.terms, step.terms.floor_ppm
    if inputs.state.equity_uusd is None:
        return "the health is unknown because a price is missing", inputs
    if not is_below(inputs.lowest(), floor) or (floor == PPM and Missing.COINS in inputs.unknown):
        return "", inputs
    problems = _deposit(connection, step, inputs.lowest(), report)
    # Asked before the account is read, so that an order that is mined meanwhile is seen.
    is_unmined = terms.reduce and has_unmined_order(connection, inputs)
    inputs = read_statement(connection, with_requests=False)
    if terms.reduce and (obstacle := obstacle_to_sale(inputs, floor)):
        problems.append(obstacle)
    elif terms.reduce:
        problems += reduce_unless_busy(connection, step, inputs, report, is_unmined=is_unmined)
        inputs = read_statement(connection, with_requests=False)
    lowest = at_best_feeds(inputs.lowest())
    if not is_below(lowest, floor):
        return "", inputs
    problems = problems or ["the budget or the wallet is exhausted"]
    causes = "; ".join(filter(None, (*problems, unknown_text(inputs.unknown))))
    health = health_text(lowest.state.health_ppm or 0)
    health += " without any bitcoin" if Missing.COINS in inputs.unknown else ""
    return f"the health is {health}: {causes}", inputs


def _deposit(
    connection: Connection, step: MonitorStep, inputs: Statement, report: Report
) -> list[str]:
    """Deposit from the wallets, smallest haircut first, and return the errors."""
    state = inputs.state
    progress = step.progress
    problems = []
    missing = collateral_shortfall(
        state.equity_uusd or 0, state.requirement_uusd or 0, step.terms.target_ppm
    )
    for source in deposit_sources(connection, inputs):
        rate = source.rate
        budget = step.terms.budget_uusd - progress.deposited_uusd
        needed = ceil_div(missing * PPM * rate.divisor, rate.weight * rate.price)
        amount = min(source.amount, needed, budget * rate.divisor // rate.price)
        if amount <= 0:
            continue
        value = ceil_div(amount * rate.price, rate.divisor)
        # Saved before sending: a deposit with an unknown outcome must count against the budget.
        progress.deposited_uusd += value
        report(
            "acting",
            f"the health is {health_text(state.health_ppm or 0)}; depositing {dollars(value)}",
        )
        try:
            vault.deposit(connection, source.chain, source.token, amount)
        except RefusedError as error:
            progress.deposited_uusd -= value
            problems.append(str(error))
            continue
        except FlowkeeperError as error:
            problems.append(str(error))
            continue
        missing -= value * rate.weight // PPM
    return problems
