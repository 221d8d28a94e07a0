"""The reports of `keeper guard add`, `explain` and `rehearse`, as (name, text) rows.

A rescue draws on a funding source: local funds, a bridge transfer, or an unwind, which sells the
loan's own collateral. A source's reserve is the balance that it spends. The rows' names are
released in JSON; some are replaced for display.
"""

from collections.abc import Sequence
from dataclasses import dataclass

from eth_utils.address import to_checksum_address

from keeper.cli.common.keeper_api import ask_if_running, is_running
from keeper.cli.common.output import print_json, print_rows
from keeper.common.amounts import approx_dollars
from keeper.common.condition import Remedy
from keeper.common.formatting import duration, percent, ratio
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, USD
from keeper.guard.dashboard.alerts import permitting_step, remedy_of
from keeper.guard.drafts import draft_of
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.trigger import distance_at
from keeper.guard.planner import (
    AccountPlan,
    Action,
    PlannedAccount,
    Shortage,
    covered_fall,
    needed_limit,
)
from keeper.guard.port import AccountState, FundingSource
from keeper.guard.protection import (
    ProtectionState,
    coverage_text,
    move_text,
    rising_token,
)
from keeper.guard.rescue import GuardedAccount, RescueMethod
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext, read_status
from keeper.guard.setup.review import review_once
from keeper.guard.setup.text import date_text
from keeper.guard.status import FALLS_PPM, AccountStatus, as_reported
from keeper.node.monitoring.notifier import setup_steps
from keeper.venues.loans.gas_reserve import gas_remedy
from keeper.venues.loans.position import Position
from keeper.venues.loans.trigger import VOLATILE_RULE, TriggerRule

Rows = list[tuple[str, str]]
Failures = dict[str, Remedy]
"""Causes, each with the step that removes it."""
_LABELS = {
    "begins at": "acts below",
    "restores": "target",
    "holds for": "time to liquidation",
    "means": "funding source",
}
"""The labels of the report's rows, where they differ from the released names in its JSON."""


def print_reports(reports: Sequence[Rows], *, as_json: bool) -> None:
    """Print the reports of some accounts. In JSON, each begins with its row `account`."""
    if as_json:
        print_json([{"name": name, "says": text} for rows in reports for name, text in rows])
        return
    for rows in reports:
        print_rows("Under guard", [(_LABELS.get(name, name), text) for name, text in rows])


def _cannot_rescue(status: AccountStatus) -> bool:
    """Return whether the guard cannot act for an account, or cannot pay for a loan's rescue."""
    protection, planned, decision = status.protection.basic, status.planned, status.decision
    lacking = [need for need in status.gas if need.is_short]
    if lacking and all(need.balance and need.is_in_spike for need in lacking):
        return False  # the spike passes, and a script that repeated the command would sign anew
    if not (planned and decision and isinstance(planned.state, Position)):
        return protection.state is ProtectionState.UNPROTECTED and protection.is_failing
    if protection.state in (ProtectionState.PROTECTED, ProtectionState.UNKNOWN):
        return False
    is_short = decision.available < decision.full_rescue and decision.sale_cover_ppm < PPM
    is_short |= bool(lacking)
    return protection.state is ProtectionState.UNPROTECTED or (
        is_short and not planned.usage.pending
    )


async def explain_accounts(
    context: GuardContext, accounts: Sequence[GuardedAccount]
) -> tuple[list[Rows], Failures]:
    """Return the accounts' reports, and why a running guard could not rescue some of them."""
    settings = context.settings
    reported = ask_if_running(settings) if is_running(settings.home) else None

    async def explain(guard: Guard) -> tuple[list[Rows], Failures]:
        await review_once(context, guard, accounts)
        statuses = [as_reported(read_status(guard, account), reported) for account in accounts]
        address = guard.venues.funding_address
        live = guard.live
        failing = {
            f"at {one.venue_name}, {one.protection.reason}": remedy_of(one, address, live=live)
            for one in filter(_cannot_rescue, statuses)
        }
        return [explanation_in(context, guard, status) for status in statuses], failing

    return await context.inspect(explain)


def explanation_in(context: GuardContext, guard: Guard, status: AccountStatus) -> Rows:
    """Return an account's `explanation`, with what its home still needs."""
    settings = context.settings
    running, setup = is_running(settings.home), setup_steps(settings.notify)
    return explanation(guard, status, running=running, setup=setup)


def explanation(
    guard: Guard, status: AccountStatus, *, running: bool, setup: Sequence[Remedy] = ()
) -> Rows:
    """Return the protection of an account that was read, the plan for lower prices, and steps."""
    # `planned` is the planner's input: the position's `state`, its sources and its daily `usage`.
    # `decision` is the result, with the health factors at which the guard acts (the trigger) and
    # which it restores (the target).
    planned, decision, account = status.planned, status.decision, status.account
    assert planned is not None
    assert decision is not None
    state, limit = planned.state, account.settings.daily_limit
    shown = status if running else status.while_stopped()

    def holdings(*kinds: str) -> str:
        legs = [leg for leg in state.legs if leg.kind in kinds]
        return ", ".join(f"{leg.amount} ({approx_dollars(abs(leg.value))})" for leg in legs)

    rows = [
        ("account", f"{to_checksum_address(account.owner)} at {account.venue}"),
        ("protection", f"{shown.label}: {shown.reason}"),
        ("health", ratio(state.health_ppm)),
        ("debt", holdings("debt")),
        ("collateral", holdings("collateral")),
        ("liquidation price", state.liquidation_price or "none"),
        ("begins at", ratio(decision.trigger_ppm)),
        ("restores", ratio(decision.target_ppm)),
        ("one rescue", rescue_size_text(planned, decision)),
        ("holds for", time_to_liquidation_text(state.rule, state.health_ppm)),
        ("daily limit", f"{approx_dollars(planned.budget.left)} of {approx_dollars(limit)} left"),
        ("now", decision.why),
    ]
    # A margin account is on a derivatives exchange. Its distance is the price move that liquidates
    # it, and a pair is a long and a short that hedge each other.
    if isinstance(state, MarginState):
        now, start, end = (
            f"{distance_at(level):.1%}"
            for level in (state.health_ppm, decision.trigger_ppm, state.rule.unwind_below_ppm)
        )
        plan = f"margin is added below {start}, and a pair is reduced below {end}"
        # These replace the rows "debt" and "collateral".
        rows[3:5] = [
            ("positions", holdings("perp", "spot")),
            ("distance", f"{now} to liquidation; {plan}"),
        ]
        swing = f"for a recent price swing of {state.swing:.1%}; a wider swing raises them"
        rows.append(("levels", swing))
    if status.venue_name != account.venue:
        rows.insert(1, ("market", status.venue_name))
    rows += [
        ("pair", pair_status.text or pair_status.group.name)
        for pair_status in guard.hedging.groups_of(account.key)
    ]
    move = "move" if isinstance(state, MarginState) or rising_token(state) else "fall"
    for fall in FALLS_PPM:
        after, choice = guard.after_fall(account.key, fall)
        sudden = f"liquidated if the {move} is sudden; " if after.state.health_ppm < PPM else ""
        name = (
            f"{percent(fall)} against it" if isinstance(state, MarginState) else f"−{percent(fall)}"
        )
        # The row's name is the fall of the collateral against the debt.
        meaning = f"a {move_text(state, fall)}: " if rising_token(state) else ""
        rows.append((name, meaning + sudden + choice.why))
    rows.append(("funds at", guard.venues.funding_address))
    rows += [("means", _source_text(guard, source)) for source in planned.sources]
    for order in status.orders:
        left = f"{approx_dollars(order.limit_left)} is left of today's limit"
        text = f"{order.name}: {left}, until {date_text(order.until)} ({order.condition})"
        rows.append(("order", f"{text}; {order.unusable}" if order.unusable else text))
    steps = _todo_steps(guard, status, running=running)
    steps += [f"{step.text} {step.command}".rstrip() for step in setup]
    return rows + [("to do", step) for step in steps]


def rescue_size_text(planned: PlannedAccount, decision: AccountPlan) -> str:
    """Return the amount of one rescue, and the daily limit that allows it."""
    if not decision.full_rescue:
        return "none is needed"
    start = min(planned.state.health_ppm, decision.trigger_ppm)
    return (
        f"{approx_dollars(decision.full_rescue)} from {ratio(start)} to"
        f" {ratio(decision.target_ppm)}, which needs --max {needed_limit(planned, decision)}"
    )


def _target_advice(status: AccountStatus) -> str:
    """Return a warning if a correlated pair has a target that is meant for volatile collateral."""
    assert status.planned is not None
    assert status.decision is not None
    decision, account, rule = status.decision, status.account, status.planned.state.rule
    if (
        not rule.is_mostly_correlated
        or decision.target_ppm - decision.trigger_ppm <= VOLATILE_RULE.step_ppm
    ):
        return ""
    return (
        f"Its collateral follows its debt, so a target of"
        f" {ratio(decision.trigger_ppm + rule.step_ppm)} is enough and repays far less:"
        f" keeper guard add 0x{account.owner.hex()} --venue {account.venue} --target auto"
    )


def time_to_liquidation_text(rule: TriggerRule, health_ppm: int) -> str:
    """Return how long an account survives the worst known crash without a rescue."""
    seconds, shortest_s = rule.survives_s(health_ppm), rule.levels[0][0]
    bound = f"at least {duration(seconds)}" if seconds else f"possibly under {duration(shortest_s)}"
    return f"{bound} if the worst known crash began now and nobody acted"


def covered_text(state: AccountState, decision: AccountPlan | None, *, sells: bool) -> str:
    """Compare the price moves that an account survives with and without the guard's funds."""
    if decision and decision.available >= USD:
        text = coverage_text(state, covered_fall(state, decision))
    else:
        move = move_text(state, covered_fall(state))
        text = f"a {move} by the position alone; the guard has no usable funds"
    return text + ("; selling part of the position is not counted" if sells else "")


def _available(guard: Guard, source: FundingSource) -> int:
    reserve = guard.reserves().get(source.reserve)
    return source.capacity if reserve is None else min(source.capacity, reserve.value)


def _source_text(guard: Guard, source: FundingSource) -> str:
    if source.unusable:
        return f"{source.name} cannot be used: {source.unusable}"
    available = approx_dollars(_available(guard, source))
    return f"{source.name}: {available} within {duration(source.seconds)}"


def _todo_steps(guard: Guard, status: AccountStatus, *, running: bool) -> list[str]:
    assert status.planned is not None
    steps = [status.planned.state.advice, _target_advice(status)]
    address = guard.venues.funding_address
    remedies = [gas_remedy(need, address) for need in status.gas if need.is_short]
    if status.advice and status.advice.remedy:
        remedies.append(status.advice.remedy)
    elif status.protection.shortage in (Shortage.FUNDS, Shortage.LIMIT) and not (
        status.orders
        and status.advice
        and status.protection.basic.state is ProtectionState.PROTECTED
    ):
        remedies.append(remedy_of(status, address, live=True))
    if not guard.live and (step := permitting_step(status)):
        remedies.append(step)
    remedies += [step for concern in status.protection.concerns for step in concern.remedies]
    steps += [f"{remedy.text} {remedy.command}".rstrip() for remedy in dict.fromkeys(remedies)]
    if not running:
        steps.append("Start the keeper: keeper run")
    return [step for step in steps if step]


@dataclass(frozen=True, slots=True)
class SourceSimulation:
    """The result of simulating one funding source. `error` is empty if it would work."""

    source: FundingSource
    amount: int
    error: str


async def rehearse(guard: Guard, account: GuardedAccount) -> list[SourceSimulation]:
    """Simulate one rescue from every source that has funds, at the latest block."""
    status = guard.status_of(account.key)
    assert status is not None
    assert status.planned is not None
    assert status.decision is not None
    venue, simulations = guard.venues.for_account(account), []
    limit_left = status.planned.budget.left
    for source in status.planned.sources:
        reserve = guard.reserves().get(source.reserve)
        if reserve is not None and reserve.value < USD:
            continue
        # `full_rescue` is the amount that raises the health factor to the target.
        amount, error = min(status.decision.full_rescue, _available(guard, source)), source.unusable
        if source.method is not RescueMethod.UNWIND:
            amount = min(amount, limit_left)
            error = error or ("" if limit_left >= USD else "the daily limit is used up")
        if not error:
            # `draft_of` builds the rescue's record, to which the venue adds its steps.
            error = await venue.rehearse(draft_of(status, Action(source, amount), CLOCK.unix_s()))
        simulations.append(SourceSimulation(source, amount, error))
    return simulations
