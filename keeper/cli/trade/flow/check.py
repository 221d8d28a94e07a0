"""`keeper trade flow check`: verify a route plan, and that a flow implements it.

    plan.json   each lane must be able to carry its part, and no unused lane may be better by more
                than the allowed gap
    flow.json   must contain every payment of the plan; other legs are listed

A payer runs this on files from another party. The lane state comes from this node.

Each payer places a security deposit before it locks its payment. The plan's `account` is the margin
account that receives the funds, which must arrive while it is still sure to be healthy.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.options import percent_option
from keeper.cli.common.output import Home, JsonFlag, console, print_json, print_rows, print_table
from keeper.cli.common.state import home_state
from keeper.common.storage.files import read_json
from keeper.common.units import PPM
from keeper.contracts.records.escrow import Flow, FlowLeg
from keeper.flows import planning
from keeper.flows.offers import build_graph, read_offers
from keeper.flows.plans import check_plan, read_planned
from keeper.flows.terms import describe_leg, leg_to_json, read_flow, unlisted_contracts
from keeper.settings import config
from keeper.settings.network import NetworkSpec


def read_with_warnings(spec: NetworkSpec, file: Path) -> Flow:
    """Read a flow that another party may have written, and warn of its unlisted contracts."""
    flow = read_flow(spec, read_json(file), str(file))
    for warning in unlisted_contracts(spec, flow.legs):
        typer.echo(f"WARNING: {warning}", err=True)
    return flow


@asynchronous
async def check(
    file: Annotated[Path, typer.Argument(help="flow.json, the same file for every payer.")],
    plan: Annotated[Path, typer.Option("--plan", help="The planner's plan.json.")],
    offers: Annotated[Path, typer.Option("--offers", help="JSON list of market makers' offers.")],
    home: Home = Path(),
    gap_ppm: Annotated[
        int,
        percent_option(
            "Allowed gap to the proven optimum, as 0.1% or in ppm.", "--gap", maximum=PPM
        ),
    ] = 1_000,
    deposit_ppm: Annotated[
        int,
        percent_option("Security deposit to expect, as 1% or in ppm.", "--deposit", maximum=PPM),
    ] = 10_000,
    as_json: JsonFlag = False,
) -> None:
    """Check the plan behind a flow before you pay a part of it; exit with 1 on any problem.

    The lanes come from the offers and this node's current state: the makers' balances, obligations
    and recent fees, and the circuit breakers. Funds that makers have already committed to this flow
    count as available. Legs outside the plan are listed for you to review.
    """
    state = await home_state(home)
    settings = config.load(home.resolve())
    flow = read_with_warnings(state.spec, file)
    planned = read_planned(read_json(plan), str(plan))
    maker_offers = read_offers(read_json(offers), str(offers))
    destination = planned.plan.request.destination
    states = await planning.offer_states(
        state, session_of(settings), maker_offers, destination, deposit_ppm, flow
    )
    seconds = planning.safe_seconds(state, planned.account)
    result = check_plan(
        state.spec,
        build_graph(state.spec, states),
        planned,
        flow.legs,
        deadline_ms=(seconds or 0) * 1000,
        allowed_ppb=gap_ppm * 1000,
    )
    faults = list(result.faults)
    if planned.deposit_ppm != deposit_ppm:
        expected = f"not {deposit_ppm} ppm: see --deposit"
        faults.append(f"the plan assumes deposits of {planned.deposit_ppm} ppm, {expected}")
    if seconds == 0:
        faults.append("the account may be liquidated before anything arrives")
    value = {
        "flow": flow.id,
        "sound": not faults,
        "faults": faults,
        "payer": planned.owner,
        "account": planned.account,
        "sent": planned.plan.sent,
        "delivered": planned.plan.delivered,
        "bound": planned.plan.bound,
        "within_s": seconds or 0,
        "beyond": [{"index": leg.index, **leg_to_json(leg)} for leg in result.extra_legs],
    }
    print_json(value) if as_json else _show(value, result.extra_legs, seconds)
    if faults:
        raise typer.Exit(1)


def _show(value: dict[str, Any], extra_legs: Sequence[FlowLeg], seconds: int | None) -> None:
    names = ("flow", "payer", "account")
    rows = [(name, "0x" + value[name].hex()) for name in names]
    rows += [(name, str(value[name])) for name in ("sent", "delivered", "bound")]
    rows += [("account is safe for", planning.safe_time_text(seconds))]
    print_rows("Plan", rows)
    if extra_legs:
        cells = [
            (leg.index, leg.chain, leg.payer, leg.amount, describe_leg(leg)) for leg in extra_legs
        ]
        columns = ("leg", "chain", "payer", "amount", "effect")
        print_table(columns, cells, "Legs outside the plan")
    for fault in value["faults"]:
        console().print(f"[red]wrong[/]: {fault}", soft_wrap=True)
    if not value["faults"]:
        console().print("the plan is valid, and the flow implements it")
