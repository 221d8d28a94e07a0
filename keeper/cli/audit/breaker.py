"""`keeper audit breaker list | explain`: tripped circuit breakers, their restrictions and causes.

`list` reads a state dump (`TickFile`) of accounts, prices and breakers at one moment. A trip's
`grades` give the level of its restriction for each action. A trip's scope is its subject, such as
one chain or the whole network.
"""

from dataclasses import replace
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.audit.risk import Depth, report_of_tick
from keeper.cli.common.options import amount_option
from keeper.cli.common.output import JsonFlag, print_json, print_table
from keeper.common.units import PPM
from keeper.margin.audit import dump
from keeper.margin.audit.report import cascade_reading
from keeper.margin.breaker import LEVELS_BY_RULE, Board, TripRule, explain, next_board, scope_text
from keeper.margin.readings import AgeReading, ExposureReading, Reading

app = typer.Typer(no_args_is_help=True, help="Show the tripped circuit breakers and their causes.")


def evaluate_breakers(tick: dump.TickFile, depth: int | None, insurance: int | None) -> Board:
    """Return a state dump's recorded breaker trips, plus those that its figures would cause.

    `depth` is the market depth in dollars, and `insurance` is the insurance fund in µUSD.
    """
    limits = tick.parameters.breakers
    report = report_of_tick(tick, depth)
    readings: list[Reading] = [
        AgeReading(chain, max(0, age - tick.usual_ages.get(chain, 0))) for chain, age in report.ages
    ]
    readings.append(ExposureReading(report.exposure))  # collateral by the trust model of its bridge
    if tick.ignores_cascade_multiplier:
        report = replace(report, multiplier_ppm=0)
    if insurance is not None:
        readings.append(cascade_reading(report, insurance))
    return next_board(tick.board, readings, max((t.since for t in tick.board), default=0), limits)


@app.command("list")
def list_(
    tick: Annotated[
        Path, typer.Argument(help="The file HOME/tick, which a keeper in a network writes.")
    ],
    depth: Depth = None,
    insurance: Annotated[
        int | None,
        amount_option("Insurance fund in dollars; enables the check for a liquidation cascade."),
    ] = None,
    as_json: JsonFlag = False,
) -> None:
    """List the circuit breakers that have tripped. TICK is the state file HOME/tick."""
    insurance_uusd = None if insurance is None else insurance * PPM
    active_trips = evaluate_breakers(dump.read(tick), depth, insurance_uusd)
    if as_json:
        rows = [
            {
                "rule": trip.rule.value,
                "scope": scope_text(trip.scope),
                "grades": {a.name.lower(): g.name.lower() for a, g in trip.grades},
                "until": trip.until,
                "why": trip.why,
            }
            for trip in active_trips
        ]
        print_json(rows)
    elif not active_trips:
        typer.echo("no breaker is tripped")
    else:
        cells = [
            (
                trip.rule.value,
                scope_text(trip.scope),
                ", ".join(f"{a.name.lower()} {g.name.lower()}" for a, g in trip.grades),
                trip.why,
            )
            for trip in active_trips
        ]
        print_table(("breaker", "scope", "restricts", "why"), cells)


@app.command("explain")
def explain_(
    rule: Annotated[TripRule | None, typer.Argument(help="One breaker; all by default.")] = None,
    as_json: JsonFlag = False,
) -> None:
    """Explain a breaker's purpose, the actions that it restricts, and when it resets."""
    rules = list(TripRule) if rule is None else [rule]
    if as_json:
        print_json(
            {
                rule.value: {
                    "text": explain(rule),
                    "grades": {a.name.lower(): g.name.lower() for a, g in LEVELS_BY_RULE[rule]},
                }
                for rule in rules
            }
        )
        return
    typer.echo("\n\n".join(explain(rule) for rule in rules))
