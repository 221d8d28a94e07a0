"""`keeper guard backtest`: what the guard would have saved over past prices."""

import random
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.output import JsonFlag, console, print_json, print_rows
from keeper.cli.guard.options import FLOOR, MOST, TARGET, Floor, Most, Target, number_of, wish_of
from keeper.cli.policy.backtest import ScenarioOption
from keeper.cli.policy.options import (
    DataOption,
    DatesOption,
    DecimalOption,
    SkipBad,
    plain_errors,
    reading,
)
from keeper.common.errors import ConfigError
from keeper.common.units import PPM
from keeper.guard.backtest import THRESHOLD_PPM, BacktestOutcomes, Case, draw, earliest, replay
from keeper.guard.decision import dollars, ratio
from keeper.guard.volatility import Volatility
from policies.api import COLLATERAL, DEBT, MarketView, legs_of
from policies.backtest.trial import load
from policies.data.holdings import market_of
from policies.data.initial_state import USDC
from policies.data.sources import Opening, as_record, prices_in
from policies.lib import sizing

SPREAD = 0.25
"""Between the least and the highest health that positions begin with."""
MARGIN_PPM = 10_000
"""Health above where the guard acts at the latest, for the weakest position of a run."""


def backtest(
    record: Annotated[Path, typer.Argument(metavar="SERIES", help="Any price file, or a record.")],
    scenario: ScenarioOption = "",
    data: DataOption = Path(),
    accounts: Annotated[
        str,
        typer.Option(help="A file with loans of your own: CSV, JSON, or a node's record."),
    ] = "",
    market: Annotated[
        str, typer.Option(help="Whose prices the collateral has, where there are several.")
    ] = "",
    decimal: DecimalOption = None,
    dates: DatesOption = None,
    skip_bad: SkipBad = False,
    floor: Floor = FLOOR,
    target: Target = TARGET,
    most: Most = MOST,
    health: Annotated[
        str,
        typer.Option(
            help="Least health that a position begins with, the highest is 0.25 more; if not"
            " given, just above where the guard acts."
        ),
    ] = "",
    positions: Annotated[int, typer.Option(min=1, max=10_000, help="How many.")] = 100,
    seed: Annotated[int, typer.Option(help="Of their health, funds and lanes.")] = 1,
    as_json: JsonFlag = False,
) -> None:
    """Run the guard over past prices, beside the same positions without a guard."""
    wish = wish_of(floor, target, most)
    acts = earliest(wish, Volatility())
    least = number_of(health, "--health", "1.01", "10") if health else acts + MARGIN_PPM
    if least < wish.floor_ppm:
        raise ConfigError(
            f"positions would begin at {ratio(least)}, below the floor {ratio(wish.floor_ppm)}",
            where="--health",
            remedy="choose a lower floor, or a health above it",
        )
    how = reading(market, decimal, dates, skip_bad)
    chance = random.Random(seed)
    cases = [draw(chance, least / PPM, least / PPM + SPREAD) for _ in range(positions)]
    with (
        plain_errors(),
        as_record(scenario or record, how, Opening(1), data, accounts or 0) as found,
    ):
        if accounts:
            cases = loans_of(load(found)[0], market, chance)
            least = min(case.health_ppm for case in cases)
        ended = replay(cases, wish, prices_in(found, market))
    if as_json:
        print_json(_plain(ended))
        return
    rows: list[tuple[str, object]] = [
        ("positions", f"{ended.positions}, of a health from {ratio(least)} on"),
        ("liquidated without the guard", ended.unguarded_lost),
        ("liquidated with it", ended.lost),
        ("of these, funds and lanes could have saved", ended.lost_though_savable),
    ]
    rows += [
        (way.value, f"{one.count} times, moved {dollars(one.amount)}, cost {dollars(one.cost)}")
        for way, one in ended.moved.items()
    ]
    if ended.lost < ended.positions:
        rows.append(("worst health of those that it kept", ratio(ended.worst_ppm)))
    print_rows(f"{scenario or record.name}, with and without the guard", rows)
    if not ended.unguarded_lost:
        console().print("these prices threaten none of them: try a lower --floor and --health")


def loans_of(start: MarketView, market: str, chance: random.Random) -> list[Case]:
    """Return the loans of dollars against one coin, with funds drawn in proportion to them.

    Raises:
        ValueError: no account has one.
    """
    prices = {price.market: price for price in start.prices}
    coin = market_of(market) if market else None
    found = []
    for account in start.accounts:
        worth = debt = 0
        for leg in legs_of(account):
            if leg.kind == DEBT and leg.market == USDC:
                debt += leg.size
            elif leg.kind == COLLATERAL and leg.market != USDC and coin in (None, leg.market):
                price = prices[leg.market]
                worth += sizing.value_floor(leg.size, price.price, price.decimals)
        if debt and worth:
            case = draw(chance, 1, 2)
            here, elsewhere = (part * debt // case.debt for part in (case.here, case.elsewhere))
            health = worth * THRESHOLD_PPM // debt
            found.append(Case(health, here, elsewhere, case.latency, case.order, debt))
    if not found:
        raise ValueError("no account owes dollars against that coin, which is what the guard keeps")
    return found


def _plain(ended: BacktestOutcomes) -> dict[str, Any]:
    return {
        "positions": ended.positions,
        "liquidated_without_guard": ended.unguarded_lost,
        "liquidated": ended.lost,
        "liquidated_though_savable": ended.lost_though_savable,
        "rescues": {
            way.value: {"count": one.count, "moved_uusd": one.amount, "cost_uusd": one.cost}
            for way, one in ended.moved.items()
        },
        "worst_health_ppm": ended.worst_ppm if ended.lost < ended.positions else None,
    }
