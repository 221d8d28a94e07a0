"""`keeper guard close`. `keeper.guard.margin` defines the terms."""

from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.keeper_api import is_running
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.options import amount_option
from keeper.cli.common.output import (
    Home,
    JsonFlag,
    console,
    print_json,
    print_rows,
)
from keeper.cli.guard.groups import GroupName
from keeper.common.amounts import approx_dollars
from keeper.common.errors import ConfigError
from keeper.common.formatting import duration
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, ceil_div
from keeper.guard.margin.closing import default_limit, estimate
from keeper.guard.margin.group_status import CostLimit
from keeper.guard.margin.groups import (
    HedgeGroup,
)
from keeper.guard.margin.matching import REVERSED, HedgeInputs
from keeper.guard.margin.prices import priced_sides
from keeper.guard.margin.rule import MIN_ORDER, SLICES
from keeper.guard.margin.store import MarginStore
from keeper.guard.portfolio.view import micro, size_text
from keeper.guard.service import Guard
from keeper.guard.setup.context import GuardContext, read_status
from keeper.guard.setup.pairs import named_group

SLICE_S = 9
"""The usual time of one slice: an order and a reading on each side."""


def _closing_plan(
    running: Guard, group: HedgeGroup, slice_uusd: int, max_cost: int
) -> dict[str, Any]:
    """Return the slices, the estimated cost and the cost limit of closing a group.

    Raises:
        ConfigError: a leg cannot be reduced.
    """
    accounts = {}
    for account in running.accounts:
        if any(leg.account == account.key for leg in group.legs):
            planned = read_status(running, account).planned
            reading = running.hedging.reading(account.key)
            assert planned is not None
            accounts[account.key] = replace(
                planned, sources=(*reading.sources, *reading.reductions)
            )
    readings = {key: running.hedging.reading(key) for key in accounts}
    limits = {group.id: CostLimit(max_cost, 0)} if max_cost else {}
    inputs = HedgeInputs(CLOCK.unix_s(), readings, accounts, cost_limits=limits)
    _, *sides = priced_sides(group, accounts, inputs)
    legs = [state for side in sides for state in side.legs if state.value]
    for state in (state for side in sides for state in side.legs):
        if not state.value and micro(abs(state.size) * state.price) > MIN_ORDER:
            raise ConfigError(f"{group.leg_name(state.leg)} cannot be reduced: {REVERSED}")
    for state in legs:
        if state.obstacle:
            is_costly = state.obstacle == state.off_price
            remedy = "wait, or allow more with --max-cost" if is_costly else ""
            raise ConfigError(
                f"{group.leg_name(state.leg)} cannot be reduced: {state.obstacle}", remedy=remedy
            )
    small, large = sorted(sides, key=lambda side: side.scale)
    delta = large.value(large.scale - small.scale, large.price)
    if delta > group.band and any(state.no_balances for state in small.legs):
        remedy = "check that account; if its coins are gone, close the other side yourself"
        raise ConfigError("a spot leg's venue lists no balance at all", remedy=remedy)
    value = max(sum(state.value for state in side.legs) for side in sides)
    slice_uusd = slice_uusd or max(ceil_div(value, SLICES), 100 * PPM)
    smallest = min([slice_uusd, *(state.depth for state in legs if state.depth)])
    count, rows = ceil_div(value, smallest), []
    for state in legs:
        cost = estimate(state, smallest)
        size = size_text(state.size / state.leg.ratio, group.asset_of(state.leg))
        name = group.leg_name(state.leg)
        rows.append({"leg": name, "size": size, "value_uusd": state.value, "cost_uusd": cost})
    estimated = sum(estimate(state, smallest) for state in legs)
    return {
        "id": group.id.hex(),
        "legs": rows,
        "slices": count,
        "slice_uusd": slice_uusd,
        "max_open_delta_uusd": max(slice_uusd + group.band, delta),
        "cost_uusd": estimated,
        "max_cost_uusd": max_cost or default_limit(estimated, slice_uusd),
        "seconds": count * SLICE_S,
    }


@asynchronous
async def close(
    name: GroupName,
    slice_usd: Annotated[
        int,
        amount_option("Dollars of one side per order. Default: 5% of a side.", "--slice"),
    ] = 0,
    max_cost: Annotated[
        int,
        amount_option("Dollars of fees and slippage at most. Default: about twice the estimate."),
    ] = 0,
    yes: Annotated[bool, typer.Option("--yes", help="Start without asking.")] = False,
    cancel: Annotated[bool, typer.Option("--cancel", help="Stop closing the group.")] = False,
    home: Home = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Close all legs of a group in slices, after showing the plan and its cost.

    The running keeper sends the orders, and continues after a restart. It starts a slice only when
    the sides are matched and the rest fits the cost limit, and deletes the group at the end. With
    --json, only --yes starts it.
    """
    guard = GuardContext(home, session_of)
    with guard.open_database() as store:
        group = named_group(store, name)
        if cancel:
            MarginStore(store.database).set_slice(group, 0)
            if as_json:
                print_json({"id": group.id.hex(), "started": False})
            else:
                console().print(f"the rest of {group.name} stays open and guarded", markup=False)
            return
    if 0 < slice_usd * PPM < 2 * MIN_ORDER:
        smallest = approx_dollars(2 * MIN_ORDER)
        raise ConfigError(f"a slice must be at least {smallest}", where="--slice")

    async def plan_of(running: Guard) -> dict[str, Any]:
        running.hedging.trading = {leg.account for leg in group.legs}
        await running.read_again()  # with the legs' order books
        return _closing_plan(running, group, slice_usd * PPM, max_cost * PPM)

    plan = await guard.inspect(plan_of)
    if not as_json:
        rows = [
            (row["leg"], f"{row['size']} ({approx_dollars(row['value_uusd'])})")
            for row in plan["legs"]
        ]
        max_cost_text = approx_dollars(plan["max_cost_uusd"])
        rows += [
            ("slices", f"{plan['slices']} of {approx_dollars(plan['slice_uusd'])}"),
            ("open delta", f"at most {approx_dollars(plan['max_open_delta_uusd'])}"),
            ("cost", f"about {approx_dollars(plan['cost_uusd'])} in fees and slippage"),
            ("cost limit", f"{max_cost_text}; it stops matched before that"),
            ("time", f"about {duration(plan['seconds'])}"),
        ]
        print_rows("Closing plan", rows)
    if plan["max_cost_uusd"] < plan["cost_uusd"]:
        typer.echo("warning: the estimate exceeds --max-cost, so closing may not start", err=True)
    starts = yes or (not as_json and typer.confirm("Close all of these positions?"))
    if starts:
        if guard.settings.node.mode != "live":
            raise ConfigError("the keeper is not in live mode", remedy="keeper mode live")
        limit = CostLimit(plan["max_cost_uusd"], CLOCK.unix_s())
        with guard.open_database() as store:
            MarginStore(store.database).set_slice(group, plan["slice_uusd"], limit)
    if as_json:
        print_json(plan | {"started": starts})
    elif starts:
        is_closing = is_running(guard.settings.home)
        when = "is closing it" if is_closing else "closes it once `keeper run` starts"
        console().print(f"the keeper {when}; `keeper guard pairs` shows the progress")
