"""`keeper audit risk`: report liquidations by price move, stress tests, and bridge exposure.

A tick file holds all positions, prices and parameters at one tick, so the command works offline.
Its `book` is the positions, and its `marks` are the prices.
"""

import dataclasses
from itertools import pairwise
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.options import amount_option
from keeper.cli.common.output import Home, JsonFlag, print_json, print_rows, print_table
from keeper.common.bridge_class import BridgeClass
from keeper.common.errors import LocalError
from keeper.common.units import PPM
from keeper.margin.audit import dump
from keeper.margin.audit.plot import compact_dollars, percent, svg
from keeper.margin.audit.report import HEALTH_EDGES, Report, report
from keeper.margin.batch import ENGINES

app = typer.Typer()
Depth = Annotated[
    int | None,
    amount_option(
        "Market depth in dollars: selling 1 % of it lowers prices by about 1 %."
        " By default the network's parameter.",
        minimum=1,
    ),
]


@app.command()
def risk(
    tick: Annotated[
        Path | None,
        typer.Argument(
            help="A file of positions and prices. By default the file `tick` in the home, which a"
            " keeper in a network writes.",
        ),
    ] = None,
    home: Home = Path(),
    depth: Depth = None,
    engine: Annotated[
        str, typer.Option(help="Margin engine: numpy, the default, or python. numba selects numpy.")
    ] = "",
    plot: Annotated[
        Path | None,
        typer.Option("--svg", help="Plot liquidations against price moves in this file."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """Show the liquidations and bad debt that price moves would cause.

    The cascade multiplier is the further liquidations that each liquidated dollar causes by moving
    the price. HHI is the Herfindahl index of the accounts' notional, 10,000 for a single account.
    A bridge class is a bridge's trust model. State age is the age of a chain's agreed block.
    """
    if engine and engine not in ENGINES:
        raise typer.BadParameter(f"{engine} is not one of {', '.join(ENGINES)}")
    risk_report = report_of_tick(dump.read(tick or home / "tick"), depth, engine)
    if plot is not None:
        plot.write_text(svg(risk_report))
    if as_json:
        print_json(dataclasses.asdict(risk_report))
    else:
        _print(risk_report)


def report_of_tick(tick: dump.TickFile, depth: int | None, engine: str = "") -> Report:
    """Return the risk report of a tick.

    Raises:
        LocalError: a position has no price or no parameters.
    """
    try:
        depth_uusd = (depth or 0) * PPM
        # `breakers`, the circuit breakers' parameters, give the price falls to simulate.
        return report(tick.book, tick.marks, tick.parameters.breakers, depth_uusd, engine=engine)
    except ValueError as error:
        remedy = "repeat the command with a tick file in which every market has a price"
        raise LocalError(f"the tick cannot be valued: {error}", remedy=remedy) from error


def _print(risk_report: Report) -> None:
    print_rows(
        "Accounts",
        [
            ("count", risk_report.count),
            ("unhealthy / near liquidation", f"{risk_report.unhealthy} / {risk_report.watched}"),
            ("equity", compact_dollars(risk_report.equity)),
            (
                "initial / maintenance margin",
                f"{compact_dollars(risk_report.imr)} / {compact_dollars(risk_report.mmr)}",
            ),
            ("notional", compact_dollars(risk_report.gross)),
            ("concentration (HHI)", risk_report.hhi),
            ("market depth", compact_dollars(risk_report.depth)),
            (
                "cascade multiplier",
                f"{risk_report.multiplier_ppm / PPM:.2f} (self-sustaining above 1)",
            ),
        ],
    )
    edges = [f"{edge / PPM:g}" for edge in HEALTH_EDGES]
    names = [f"below {edges[0]}", *(f"{a} … {b}" for a, b in pairwise(edges))]
    bins = zip([*names, f"from {edges[-1]}"], risk_report.histogram, strict=True)
    print_table(("health", "accounts"), bins, "Health")
    columns = ("move", "liquidated", "bad debt", "move after the cascade")
    for title, points in (("Prices fall", risk_report.points), ("Prices rise", risk_report.rising)):
        rows = [
            (
                percent(p.fall_ppm),
                compact_dollars(p.liquidated),
                compact_dollars(p.bad_debt),
                percent(p.cascade_ppm),
            )
            for p in points
        ]
        print_table(columns, rows, title)
    stresses = [(s.name, s.unhealthy, compact_dollars(s.bad_debt)) for s in risk_report.stresses]
    print_table(("scenario", "unhealthy", "bad debt"), stresses, "Stress")
    exposed = zip(
        (c.name.lower() for c in BridgeClass),
        map(compact_dollars, risk_report.exposure),
        strict=True,
    )
    print_table(("bridge class", "collateral"), exposed, "Exposure")
    print_table(("chain", "state age"), [(c, f"{age} s") for c, age in risk_report.ages], "Age")
