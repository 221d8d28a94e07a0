"""`keeper route check`: verify another party's plan, and its gap to the optimum.

The plan's prices are the dual prices of the optimization problem, which prove that bound.
"""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.options import percent_option
from keeper.cli.common.output import JsonFlag, print_json, print_rows
from keeper.cli.route.gas import GasOption, gas_costs
from keeper.common.errors import ConfigError
from keeper.common.storage.files import read_json
from keeper.route.bound import PPB
from keeper.route.files import read_graph
from keeper.route.plans import plan_to_json, quote_of, read_plan
from keeper.route.quote import check_quote, net_output, quote

DEFAULT_GAP_PPB = 1_000_000


def check(
    plan: Annotated[Path, typer.Argument(help="A plan, as `keeper route quote --json` writes it.")],
    graph: Annotated[Path, typer.Option(help="Your own graph file of lanes and pools.")],
    max_gap_ppb: Annotated[
        int,
        percent_option(
            "Maximum gap to the proven optimum, as 0.1% or in ppb.", "--gap", scale=10**9
        ),
    ] = DEFAULT_GAP_PPB,
    gas: GasOption = None,
    as_json: JsonFlag = False,
) -> None:
    """Verify a plan before you pay for it, without trusting its figures.

    Every hop is recomputed on your own graph, and the bound is proven from the plan's prices. The
    request comes from the plan, so confirm that it is yours. The exit status is 1 on rejection.

    The bound ignores gas and fixed fees. Unless you lower --gap, a plan with a wider gap therefore
    also passes if it is as good as your own quote.
    """
    own_graph = read_graph(graph)
    value = read_json(plan)
    claimed = read_plan(value.get("plan") if isinstance(value, dict) else None, str(plan))
    recomputed = quote_of(own_graph, claimed)
    if isinstance(recomputed, str):
        raise ConfigError(
            recomputed,
            where=str(plan),
            remedy="check that the graph has the plan's lanes and pools",
        )
    certificate, request = recomputed.certificate, plan_to_json(claimed)["request"]
    fault = check_quote(own_graph, recomputed.request, recomputed, max_gap_ppb)
    if fault and max_gap_ppb >= DEFAULT_GAP_PPB and recomputed.delivered:
        wanted, costs = recomputed.request, gas_costs(gas, own_graph, recomputed.request)
        own = quote(own_graph, wanted, costs)
        is_loose = own.certificate.gap_ppb > max_gap_ppb
        if is_loose and net_output(recomputed, costs) >= net_output(own, costs):
            fault = check_quote(own_graph, wanted, recomputed, PPB)
    if as_json:
        print_json({"check": fault or "ok", "gap_ppb": certificate.gap_ppb, "request": request})
    else:
        ends = f"{request['from']} to {request['to']}"
        rows: list[tuple[str, object]] = [("requested", f"{request['amount']} from {ends}")]
        rows += [("within", f"{request['deadline_ms']} ms")] if request["deadline_ms"] else []
        rows += [
            ("max exposure", f"{maximum} to verifier {verifier}")
            for verifier, maximum in request["limits"].items()
        ]
        rows += [("excluded bridge", bridge) for bridge in request["exclude"]]
        rows += [("sent", recomputed.sent)]
        rows += [
            ("delivered, at least", recomputed.delivered),
            ("upper bound for any plan", certificate.bound),
        ]
        rows += [("gap", f"{certificate.gap_ppb} ppb"), ("check", fault or "ok")]
        print_rows("Plan", rows)
    if fault:
        raise typer.Exit(1)
