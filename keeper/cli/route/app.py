"""`keeper route`: the best route between two chains, its optimality bound, and excluded edges.

The graph's nodes are places (chain, asset). A quote is the solver's result, and a plan is its
portable form. An edge's `way` is its pool or lane.
"""

from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.amounts import with_chain_ids
from keeper.cli.common.options import amount_option, duration_option, with_options
from keeper.cli.common.output import JsonFlag, console, print_json, print_rows, print_table
from keeper.cli.route import check, lanes, pools, rebalance
from keeper.cli.route.gas import GasOption, gas_costs
from keeper.common.errors import ConfigError
from keeper.route.files import parse_place, place_text, read_graph
from keeper.route.graph import Graph, Place
from keeper.route.plans import plan_of, plan_to_json
from keeper.route.quote import Quote, RouteRequest, check_quote, name_of, quote

app = typer.Typer(no_args_is_help=True, help="Quote and check cross-chain routes.")
app.command("lanes")(lanes.lanes)
app.command("pools")(pools.pools)
app.command("check")(check.check)
app.command("rebalance")(rebalance.plan)

_ANY_GAP_PPB = 10**9
"""A gap of 100 %: `explain` verifies the bound, and reports the gap without limiting it."""


def _load_and_quote(
    graph: Annotated[Path, typer.Option(help="The lanes and pools, as JSON.")],
    origin: Annotated[str, typer.Option("--from", help="Where the funds are, as chain:SYMBOL.")],
    target: Annotated[str, typer.Option("--to", help="Where they are wanted, as chain:SYMBOL.")],
    amount: Annotated[
        int,
        amount_option(
            "The amount to send, in the asset's smallest unit.", minimum=1, dollars=False
        ),
    ],
    deadline: Annotated[int, duration_option("Time until delivery; 0: none.")] = 0,
    limit: Annotated[
        list[str] | None, typer.Option(help="Maximum exposure to a verifier: 0x…=amount.")
    ] = None,
    gas: GasOption = None,
) -> tuple[Graph, Quote]:
    own = read_graph(graph)
    start, end = parse_place(with_chain_ids(origin)), parse_place(with_chain_ids(target))
    if start == end:
        raise ConfigError(f"--from and --to are both {origin}")
    exposure = tuple(map(rebalance.parse_limit, limit or ()))
    request = RouteRequest(start, end, amount, deadline * 1000, exposure)
    return own, quote(own, request, gas_costs(gas, own, request))


@app.command("quote")
@with_options(route=_load_and_quote)
def quote_(route: tuple[Graph, Quote], as_json: JsonFlag = False) -> None:
    """Show the best plan, hop by hop; with --json a plan that others can check."""
    route_graph, best = route
    if as_json:
        print_json(_quote_json(route_graph, best))
        return
    rows = [
        (
            name_of(hop.edge.way),
            place_text(hop.edge.origin),
            hop.amount,
            place_text(hop.edge.destination),
            hop.min_out,
            f"{hop.done_ms / 1000:g} s",
        )
        for hop in best.hops
    ]
    print_table(("through", "from", "amount", "to", "min received", "arrives after"), rows, "Route")
    _print_summary(best)


@app.command()
@with_options(route=_load_and_quote)
def explain(route: tuple[Graph, Quote], as_json: JsonFlag = False) -> None:
    """Draw the plan, list the excluded edges with reasons, and verify its optimality bound."""
    route_graph, best = route
    error = check_quote(route_graph, best.request, best, allowed_ppb=_ANY_GAP_PPB)
    if as_json:
        print_json({**_quote_json(route_graph, best), "check": error or "ok"})
        return
    for line in tree_lines(best):
        console().print(line, markup=False)
    if best.left_out:
        print_table(("left out", "why"), best.left_out)
    _print_summary(best)
    console().print(f"independent check: {error or 'ok'}", markup=False)


def _quote_json(graph: Graph, best: Quote) -> dict[str, Any]:
    """Return the plan for `keeper route check`, with additional details for the reader."""
    return {
        "plan": plan_to_json(plan_of(graph, best)),
        # A quote's `certificate` holds its bound and gap.
        "gap_ppb": best.certificate.gap_ppb,
        "latency_ms": best.latency_ms,
        "router": best.solver,
        "through": [{"way": name_of(h.edge.way), "done_ms": h.done_ms} for h in best.hops],
        "left_out": [{"way": way, "why": reason} for way, reason in best.left_out],
    }


def tree_lines(best: Quote) -> list[str]:
    """Return the plan as a tree of lines from the origin to the destination."""
    lines = [f"{place_text(best.request.origin)}  {best.sent}"]

    def draw_from(place: Place, indent: str) -> None:
        hops = [hop for hop in best.hops if hop.edge.origin == place]
        for index, hop in enumerate(hops):
            last = index == len(hops) - 1
            lines.append(
                f"{indent}{'└' if last else '├'}─ {hop.amount} ─▶ {name_of(hop.edge.way)}"
                f" ─▶ {place_text(hop.edge.destination)}  {hop.min_out}"
                f"  by {hop.done_ms / 1000:g} s"
            )
            first = next(
                other for other in best.hops if other.edge.destination == hop.edge.destination
            )
            if first is hop:  # a place that several hops reach is drawn once
                draw_from(hop.edge.destination, indent + ("   " if last else "│  "))

    draw_from(best.request.origin, "")
    return lines


def _print_summary(best: Quote) -> None:
    certificate = best.certificate
    print_rows(
        "",
        [
            ("sent", best.sent),
            ("delivered, at least", best.delivered),
            ("upper bound for any plan", certificate.bound),
            ("gap", f"{certificate.gap_ppb} ppb"),
            ("latency (p95)", f"{best.latency_ms / 1000:g} s"),
            ("solver", best.solver),
        ],
    )
