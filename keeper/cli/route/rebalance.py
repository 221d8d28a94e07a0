"""`keeper route rebalance`: the cheapest transfers that give every chain the funds it needs.

An intent here is a requested transfer, which may be netted against an opposite one.
"""

from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.amounts import with_chain_ids
from keeper.cli.common.options import amount_option, duration_option, percent_option
from keeper.cli.common.output import JsonFlag, print_json, print_rows, print_table
from keeper.common.errors import ConfigError
from keeper.common.hex_input import read_bytes
from keeper.common.units import PPM, ChainId, symbol
from keeper.route.files import read_graph
from keeper.route.netting import TransferRequest, net
from keeper.route.quote import name_of
from keeper.route.rebalance import Rebalance, RebalancingProblem, exposure_of, rebalance
from keeper.route.risk import cvar, hazards_of, scenarios

Amounts = tuple[tuple[ChainId, int], ...]


def plan(
    graph: Annotated[Path, typer.Option(help="The lanes, as JSON.")],
    asset: Annotated[str, typer.Option(help="Symbol of the asset to move.")],
    surplus: Annotated[
        list[str] | None, typer.Option(help="Funds that may leave a chain: CHAIN=AMOUNT.")
    ] = None,
    need: Annotated[
        list[str] | None, typer.Option(help="Funds that a chain needs: CHAIN=AMOUNT.")
    ] = None,
    intent: Annotated[
        list[str] | None,
        typer.Option(help="A requested transfer, netted first: FROM:TO=AMOUNT."),
    ] = None,
    gas: Annotated[
        list[str] | None, typer.Option(help="Cost of a send, in the asset: CHAIN=AMOUNT.")
    ] = None,
    deadline: Annotated[int, duration_option("Time until delivery; 0: none.")] = 0,
    limit: Annotated[
        list[str] | None, typer.Option(help="Maximum exposure to a verifier: 0x…=AMOUNT.")
    ] = None,
    cvar_limit: Annotated[
        int, amount_option("Maximum mean tail loss (CVaR); 0: no limit.", dollars=False)
    ] = 0,
    alpha_ppm: Annotated[
        int, percent_option("Confidence level of the CVaR, as 95% or in ppm.", maximum=PPM - 1)
    ] = 950_000,
    as_json: JsonFlag = False,
) -> None:
    """Find the transfers with the lowest sum of fees, gas, fixed charges and expected loss.

    Amounts are in the asset's smallest unit. Opposite intents are netted, and only the remainder is
    moved. The tail loss (CVaR) treats all lanes of one verifier as one risk.
    """
    route_graph = read_graph(graph)
    try:
        asset_symbol = symbol(asset)
        exposure = tuple(parse_limit(text) for text in limit or ())
    except ValueError as error:
        raise ConfigError(str(error)) from error
    lanes = [lane for lane in route_graph.lanes if lane.asset == asset_symbol]
    intents = [_intent(text) for text in intent or ()]
    netted = net(intents)
    remainders = [
        replace(move, amount=move.amount - part) for move, part in zip(intents, netted, strict=True)
    ]
    problem = RebalancingProblem(
        _add_amounts(
            parse_amounts(surplus or ()), [(move.origin, move.amount) for move in remainders]
        ),
        _add_amounts(
            parse_amounts(need or ()), [(move.destination, move.amount) for move in remainders]
        ),
        deadline * 1000,
        parse_amounts(gas or ()),
        exposure,
        scenarios(hazards_of(lanes)),  # the combinations of failed verifiers, with probabilities
        alpha_ppm,
        cvar_limit,
    )
    solution = rebalance(lanes, problem)
    tail_loss = cvar(exposure_of(solution.moves), problem.cases, problem.alpha_ppm)
    if as_json:
        print_json({**_rebalance_json(solution, tail_loss), "netted": sum(netted)})
        return
    rows = [
        (
            ", ".join(map(name_of, move.path)),
            move.amount,
            move.arrives,
            f"{move.latency_ms / 1000:g} s",
        )
        for move in solution.moves
    ]
    print_table(("through", "amount", "received", "arrives after"), rows, "Moves")
    facts: list[tuple[str, object]] = [("netted", sum(netted)), ("result", solution.status)]
    if solution.moves:
        facts += [
            ("cost", solution.cost),
            ("no plan costs less than", solution.bound),
            (f"mean tail loss (CVaR), {alpha_ppm / 10_000:g} %", tail_loss),
        ]
    print_rows("", facts)


def parse_amounts(texts: Sequence[str]) -> Amounts:
    """Parse options of the form CHAIN=AMOUNT."""
    by_chain = {}
    for text in texts:
        chain, _, amount = with_chain_ids(text).partition("=")
        try:
            by_chain[ChainId(int(chain))] = int(amount)
        except ValueError as error:
            raise ConfigError(
                f"{text!r} is not an amount; write CHAIN=AMOUNT, as 10=500"
            ) from error
    if any(amount < 0 for amount in by_chain.values()) or len(by_chain) != len(texts):
        raise ConfigError("amounts must not be negative, and each chain may appear only once")
    return tuple(sorted(by_chain.items()))


def _intent(text: str) -> TransferRequest:
    ends, _, amount = with_chain_ids(text).partition("=")
    origin, _, destination = ends.partition(":")
    try:
        move = TransferRequest(ChainId(int(origin)), ChainId(int(destination)), int(amount))
    except ValueError as error:
        raise ConfigError(
            f"{text!r} is not an intent; write FROM:TO=AMOUNT, as 1:10=500"
        ) from error
    if move.amount <= 0 or move.origin == move.destination:
        raise ConfigError(f"{text!r} needs a positive amount and two different chains")
    return move


def _add_amounts(amounts: Amounts, more: Sequence[tuple[ChainId, int]]) -> Amounts:
    """Add two lists of amounts, per chain."""
    totals = dict(amounts)
    for chain, amount in more:
        totals[chain] = totals.get(chain, 0) + amount
    return tuple(sorted(totals.items()))


def parse_limit(text: str) -> tuple[bytes, int]:
    """Return the verifier and the maximum exposure of a `--limit`."""
    verifier, _, amount = text.partition("=")
    try:
        return read_bytes(verifier, 32), int(amount)
    except ValueError as error:
        raise ConfigError(f"{text!r} is not a limit; write 0x…=AMOUNT") from error


def _rebalance_json(solution: Rebalance, tail_loss: int) -> dict[str, Any]:
    return {
        "status": solution.status,
        "cost": solution.cost,
        "bound": solution.bound,
        "cvar": tail_loss,
        "moves": [
            {
                "bridges": ["0x" + lane.bridge.hex() for lane in move.path],
                "chains": [move.path[0].origin, *(lane.destination for lane in move.path)],
                "amount": move.amount,
                "arrives": move.arrives,
                "latency_ms": move.latency_ms,
            }
            for move in solution.moves
        ],
    }
