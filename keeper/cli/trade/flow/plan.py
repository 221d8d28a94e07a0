"""`keeper trade flow plan`: route collateral, and write the legs and the plan to files."""

import json
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.amounts import with_chain_ids
from keeper.cli.common.loop import asynchronous
from keeper.cli.common.onchain import session_of
from keeper.cli.common.options import amount_option, health_ppm_option, percent_option
from keeper.cli.common.output import Home, JsonFlag, print_json, print_rows, print_table
from keeper.cli.common.state import home_state
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_address, read_bytes
from keeper.common.units import PPM
from keeper.flows.planning import CollateralRequest, route_collateral, safe_time_text
from keeper.flows.plans import planned_to_json
from keeper.flows.terms import leg_to_json
from keeper.route.files import parse_place
from keeper.route.quote import Quote, name_of
from keeper.settings import config


@asynchronous
async def plan(
    offers: Annotated[Path, typer.Argument(help="JSON list of makers' offers.")],
    origin: Annotated[str, typer.Option("--from", help="Where the funds are, as chain:SYMBOL.")],
    target: Annotated[str, typer.Option("--to", help="Where they are needed, as chain:SYMBOL.")],
    account: Annotated[str, typer.Option(help="The receiving margin account, 32 bytes.")],
    payer: Annotated[str, typer.Option(help="Address of the funds' owner.")],
    out: Annotated[Path, typer.Option(help="Where to write the legs.")],
    home: Home = Path(),
    amount: Annotated[
        int,
        amount_option("Amount to deliver, in the smallest unit; 0 uses --health.", dollars=False),
    ] = 0,
    health_ppm: Annotated[
        int,
        health_ppm_option("Health factor to reach, instead of an amount.", "--health", minimum=0),
    ] = 0,
    deposit_ppm: Annotated[
        int, percent_option("Security deposit per leg, as 1% or in ppm.", "--deposit", maximum=PPM)
    ] = 10_000,
    plan_out: Annotated[
        Path | None,
        typer.Option("--plan", help="Where to write the plan, which other payers check."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Find the best route for collateral, and write its legs for `keeper trade flow draft`.

    An offer has maker, origin, destination, asset, fee_ppm, p50_ms, p95_ms and optionally
    fee_fixed. Once the escrows show enough deliveries by a maker, its observed fee and times are
    used instead.
    """
    state = await home_state(home)
    settings = config.load(home.resolve())
    try:
        owner = read_address(payer)
        receiver = read_bytes(account, 32)
    except ValueError as error:
        raise ConfigError(f"cannot plan: {error}", where="--payer, --account") from error
    first, last = (parse_place(with_chain_ids(place)) for place in (origin, target))
    request = CollateralRequest(first, last, owner, receiver, amount, health_ppm, deposit_ppm)
    route = await route_collateral(state, session_of(settings), offers, request)
    legs = [leg_to_json(leg) for leg in route.legs]
    out.write_text(json.dumps(legs, indent=2) + "\n")
    if plan_out is not None:
        plan_out.write_text(json.dumps(planned_to_json(route.planned), indent=2) + "\n")
    _show(route.quote, route.seconds, legs, as_json)


def _show(quote: Quote, seconds: int, legs: list[dict[str, Any]], as_json: bool) -> None:
    value = {
        "sent": quote.sent,
        "delivered": quote.delivered,
        "bound": quote.certificate.bound,  # no route can deliver more than this
        "latency_ms": quote.latency_ms,
        "within_s": seconds,
        "left_out": [list(pair) for pair in quote.left_out],
        "legs": legs,
    }
    if as_json:
        print_json(value)
        return
    rows = [(name, value[name]) for name in ("sent", "delivered", "bound", "latency_ms")]
    print_rows("Route", [*rows, ("account is safe for", safe_time_text(seconds or None))])
    hops = [
        (name_of(hop.edge.way), hop.edge.origin.chain, hop.amount, hop.min_out)
        for hop in quote.hops
    ]
    print_table(("through", "from chain", "amount", "arrives"), hops, "Hops")
    if quote.left_out:
        print_table(("left out", "why"), quote.left_out)
