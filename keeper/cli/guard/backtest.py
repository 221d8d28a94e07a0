"""`keeper guard backtest`: simulate the guard on historical prices.

The trigger is higher for funds that take longer to arrive, and never below the owner's floor. A
pair is two perpetual positions (legs) that hedge each other. Its twin is the same pair without the
guard, and it is reduced if the guard closed part of its positions. A record's notes are the
corrections and warnings about that data.
"""

import random
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Any

import numpy as np
import typer
from rich.progress import Progress

from keeper.cli.common.amounts import parse_percent
from keeper.cli.common.options import PERCENT, duration_option
from keeper.cli.common.output import JsonFlag, console, print_json, print_table
from keeper.cli.guard.options import DailyLimit, Floor, Target
from keeper.cli.policy.backtest import ScenarioOption, source_of
from keeper.cli.policy.options import (
    ColumnOption,
    DataOption,
    DatesOption,
    DecimalOption,
    SkipBad,
    read_options_of,
    user_errors,
)
from keeper.common.amounts import approx_dollars
from keeper.common.errors import ConfigError
from keeper.common.formatting import ratio
from keeper.common.units import PPM
from keeper.guard.loans.backtest import (
    BLOCK_S,
    FIXED_RULE,
    LIQUIDATION_THRESHOLD_PPM,
    BacktestOutcomes,
    ModelLoan,
    highest_trigger,
    random_loan,
    replay,
)
from keeper.guard.margin.backtest import TICK_S, PairOutcome, replay_pairs, summary
from keeper.guard.margin.model_pair import PairTerms
from keeper.guard.rescue import AUTO, GuardSettings
from keeper.guard.setup.options import (
    DEFAULT_DAILY_LIMIT,
    DEFAULT_FLOOR,
    DEFAULT_TARGET,
    parse_millionths,
    settings_of,
)
from policies.api import COLLATERAL, DEBT, MarketView, legs_of
from policies.backtest.trial import load
from policies.data.holdings import market_of
from policies.data.initial_state import USDC
from policies.data.series import ReadOptions, read, usual_step
from policies.data.sources import Opening, as_record, notes_in, prices_in
from policies.lib import sizing

DEFAULT_LEVERAGE, DEFAULT_RESERVE = 10, "10%"
DEFAULT_SEED = 1
SPREAD = 0.25
"""The difference between the lowest and the highest opening health factor."""
MARGIN_PPM = 10_000
"""How far above the trigger the weakest loan opens."""
WANTED_TICKS, MIN_TICKS_PER_CANDLE = 50_000, 30
"""Long candles are replayed in about this many prices, and none more coarsely than a minute is."""
MAX_COARSE_FILE_BYTES = 8 << 20
"""A larger file is not read twice to find the length of its candles. It has short ones."""
PROGRESS_TICKS = 1_000


def backtest(
    record: Annotated[
        Path | None,
        typer.Argument(
            metavar="SERIES", help="Any price file, or a record. Omit it with --scenario."
        ),
    ] = None,
    scenario: ScenarioOption = "",
    data: DataOption = Path(),
    accounts: Annotated[
        str,
        typer.Option(help="A file with loans of your own: CSV, JSON, or a keeper's record."),
    ] = "",
    market: Annotated[
        str, typer.Option(help="The market of the collateral, if the file has several.")
    ] = "",
    decimal: DecimalOption = None,
    dates: DatesOption = None,
    skip_bad: SkipBad = False,
    columns: ColumnOption = None,
    floor: Floor = DEFAULT_FLOOR,
    target: Target = DEFAULT_TARGET,
    daily_limit: DailyLimit = DEFAULT_DAILY_LIMIT,
    health: Annotated[
        str,
        typer.Option(
            help="The lowest opening health factor; the highest is 0.25 more. By default it is"
            " just above the trigger."
        ),
    ] = "",
    positions: Annotated[
        int, typer.Option(min=1, max=10_000, help="How many loans or pairs.")
    ] = 100,
    seed: Annotated[
        int, typer.Option(help="Seed for health factors, funds and delays.")
    ] = DEFAULT_SEED,
    block_time: Annotated[
        int, duration_option("Time per block: 2s on Base, 12s on Ethereum.", minimum=1, maximum=30)
    ] = BLOCK_S,
    pair: Annotated[
        bool, typer.Option("--pair", help="Replay hedged pairs of perpetuals in place of loans.")
    ] = False,
    leverage: Annotated[
        int, typer.Option(min=2, max=25, help="Leverage of each leg of a pair.")
    ] = DEFAULT_LEVERAGE,
    reserve: Annotated[
        str,
        typer.Option(metavar=PERCENT, help="A pair's spare funds, as a share of one leg's value."),
    ] = DEFAULT_RESERVE,
    as_json: JsonFlag = False,
) -> None:
    """Replay past prices for loans with the guard, with a fixed threshold, and with neither."""
    source = source_of(record, scenario)
    for_loans = {
        "--accounts": accounts, "--floor": floor != DEFAULT_FLOOR,
        "--target": target != DEFAULT_TARGET, "--max": daily_limit != DEFAULT_DAILY_LIMIT,
        "--health": health, "--block-time": block_time != BLOCK_S,
    }  # fmt: skip
    for_pairs = {
        "--leverage": leverage != DEFAULT_LEVERAGE,
        "--reserve": reserve != DEFAULT_RESERVE,
    }
    if unused := [name for name, is_set in (for_loans if pair else for_pairs).items() if is_set]:
        raise ConfigError(
            f"a backtest of {'pairs' if pair else 'loans'} does not use {', '.join(unused)}",
            remedy="a pair is described by --leverage and --reserve" if pair else "add --pair",
        )
    read_options = read_options_of(market, decimal, dates, skip_bad, columns)
    if pair:
        terms = PairTerms(leverage, float(parse_percent(reserve, "--reserve", 0, 100)))
        # `Opening` defines the record of these prices: its number of accounts and its time step.
        opening = Opening(accounts=1, step_s=TICK_S)
        with (
            user_errors(),
            as_record(source, read_options, opening, data, accounts=0) as record_file,
        ):
            outcomes = replay_pairs(prices_in(record_file, market), terms, positions)
            notes = notes_in(record_file)
        if seed != DEFAULT_SEED:
            notes = (*notes, "--seed has no effect: a backtest of pairs draws nothing at random.")
        _print_pairs(outcomes, Path(source).name, notes, as_json=as_json)
        return
    settings = settings_of(floor, target, daily_limit)
    lowest = highest_trigger(settings, block_time) + MARGIN_PPM
    lowest = parse_millionths(health, "--health", "1.01", "10") if health else lowest
    if lowest < settings.floor_ppm:
        raise ConfigError(
            f"loans would open at {ratio(lowest)}, below the floor {ratio(settings.floor_ppm)}",
            where="--health",
            remedy="choose a lower floor, or a health factor above it",
        )
    rng = random.Random(seed)
    cases = [random_loan(rng, lowest / PPM, lowest / PPM + SPREAD) for _ in range(positions)]
    with user_errors(), _progress() as progress:
        task = progress.add_task("Reading the prices", total=None)
        opening = Opening(accounts=1, step_s=_tick_s(source, read_options, block_time))
        with as_record(source, read_options, opening, data, accounts or 0) as record_file:
            if accounts:
                cases = loans_of(load(record_file)[0], market, rng)
                lowest = min(case.health_ppm for case in cases)
            ticks = np.fromiter(prices_in(record_file, market), np.dtype((np.int64, 2)))
            notes = notes_in(record_file)
        progress.update(task, description="Replaying", total=3 * len(ticks))

        def prices() -> Iterator[tuple[int, int]]:
            for start in range(0, len(ticks), PROGRESS_TICKS):
                part = ticks[start : start + PROGRESS_TICKS]
                yield from part.tolist()
                progress.advance(task, len(part))

        guarded = replay(cases, settings, prices(), block_time)
        spiking = replay(cases, settings, prices(), block_time, fee_spikes=True)
        # `FIXED_RULE` acts below a health factor of 1.10, and `AUTO` takes its target, 1.20.
        baseline = GuardSettings(floor_ppm=PPM, target_ppm=AUTO, daily_limit=settings.daily_limit)
        fixed = replay(cases, baseline, prices(), block_time, FIXED_RULE)
    if opening.step_s > block_time:
        notes = (
            *notes,
            f"The candles are long, so prices are replayed every {opening.step_s} s. A real crash"
            " is faster than the straight path through such a candle; minute candles show it.",
        )
    if as_json:
        others = {"fixed_threshold": _outcomes_json(fixed), "fee_spikes": _outcomes_json(spiking)}
        print_json(_outcomes_json(guarded) | others | {"notes": notes})
        return
    lines = zip(*map(_rows, (guarded, spiking, fixed)), strict=True)
    rows = [(cells[0][0], *(value for _, value in cells)) for cells in lines]
    headings = ("", "guard", "guard, with fee spikes", "fixed: 1.10 to 1.20")
    print_table(headings, rows, Path(source).name)
    console().print(
        f"{guarded.positions} loans opened at health factors from {ratio(lowest)};"
        f" {guarded.unguarded_lost} are liquidated without any protection."
    )
    if not guarded.unguarded_lost:
        console().print("These prices threaten no loan: lower --health, and --floor if it is set.")
    elif spiking == guarded:
        console().print("No rescue met a fee spike, so that column says nothing about spikes.")
    for note in notes:
        console().print(note, markup=False)


def _progress() -> Progress:
    """Return a progress bar on the standard error stream, which only a terminal shows."""
    errors = console(err=True)
    return Progress(console=errors, transient=True, disable=not errors.is_terminal)


def _tick_s(source: Path | str, options: ReadOptions, block_s: int) -> int:
    """Return the time between two prices: one block, or more for a long file of long candles."""
    path = Path(source)
    if not path.is_file() or path.stat().st_size > MAX_COARSE_FILE_BYTES:
        return block_s
    try:
        rows = max(read(path, options), key=len).rows
    except ValueError:  # it is a record, or reading it as prices will report the cause
        return block_s
    if len(rows) < 2:
        return block_s
    candle_s = int(usual_step(rows)) // 1_000
    return max(block_s, min(candle_s * len(rows) // WANTED_TICKS, candle_s // MIN_TICKS_PER_CANDLE))


def _rows(outcomes: BacktestOutcomes) -> list[tuple[str, object]]:
    survived = outcomes.lost < outcomes.positions
    return [
        ("liquidated", outcomes.lost),
        ("of these, savable with their funds", outcomes.lost_though_savable),
        ("of the savable, after a late transfer", outcomes.lost_after_late_transfer),
        *(
            (
                method.value,
                f"{total.count} times, {approx_dollars(total.amount)},"
                f" cost {approx_dollars(total.cost)}",
            )
            for method, total in outcomes.moved.items()
        ),
        ("lowest health factor of a survivor", ratio(outcomes.worst_ppm) if survived else "none"),
    ]


def loans_of(start: MarketView, market: str, rng: random.Random) -> list[ModelLoan]:
    """Return the USDC loans against one asset, with random funds in proportion to their debt.

    Raises:
        ValueError: no account has such a loan.
    """
    prices = {price.market: price for price in start.prices}
    asset = market_of(market) if market else None
    loans = []
    for account in start.accounts:
        collateral_value = debt = 0
        for leg in legs_of(account):
            if leg.kind == DEBT and leg.market == USDC:
                debt += leg.size
            elif leg.kind == COLLATERAL and leg.market != USDC and asset in (None, leg.market):
                price = prices[leg.market]
                collateral_value += sizing.value_floor(leg.size, price.price, price.decimals)
        if debt and collateral_value:
            case = random_loan(rng, 1, 2)  # its health factor is replaced below
            local_funds, remote_funds = (
                part * debt // case.debt for part in (case.local_funds, case.remote_funds)
            )
            health = collateral_value * LIQUIDATION_THRESHOLD_PPM // debt
            loans.append(
                ModelLoan(
                    health, local_funds, remote_funds, case.latency, case.has_unwind_order, debt
                )
            )
    if not loans:
        raise ValueError("no account owes dollars against that asset, so there is nothing to guard")
    return loans


def _outcomes_json(outcomes: BacktestOutcomes) -> dict[str, Any]:
    return {
        "positions": outcomes.positions,
        "liquidated_without_guard": outcomes.unguarded_lost,
        "liquidated": outcomes.lost,
        "liquidated_though_savable": outcomes.lost_though_savable,
        "liquidated_after_late_transfer": outcomes.lost_after_late_transfer,
        "rescues": {
            method.value: {
                "count": total.count,
                "moved_uusd": total.amount,
                "cost_uusd": total.cost,
            }
            for method, total in outcomes.moved.items()
        },
        "worst_health_ppm": outcomes.worst_ppm if outcomes.lost < outcomes.positions else None,
    }


def _print_pairs(
    outcomes: Sequence[PairOutcome], title: str, notes: Sequence[str], *, as_json: bool
) -> None:
    """Print the guarded pairs beside their unguarded twins."""
    totals = summary(outcomes)
    if as_json:
        print_json(totals | {"notes": list(notes)})
        return
    size_kept, cost = totals["size_kept"], totals["cost"]
    twin_survived = totals["unguarded_liquidated"] < totals["pairs"]
    liquidated = totals["guarded_liquidated"], totals["unguarded_liquidated"]
    kept = "none" if size_kept is None else f"{size_kept:.0%}"
    losses = f"{totals['guarded_loss']:.2%}", f"{totals['unguarded_loss']:.2%}"
    rows = [
        (f"liquidated, of {totals['pairs']}", *liquidated),
        ("size kept by survivors", kept, "100%" if twin_survived else "none"),
        ("survivors' cost, of one leg's value", "none" if cost is None else f"{cost:.2%}", "0"),
        ("mean loss, of one leg's value", *losses),
        ("reduced", totals["reduced"], 0),
        ("reduced although the twin survived", totals["reduced_needlessly"], 0),
    ]
    print_table(("", "guarded", "unguarded, same capital"), rows, title)
    console().print(
        "Pairs of $100,000 open during the first fifth of the prices. A loss is penalties, fees,"
        " slippage and the result of open delta. Funding is not included."
    )
    for note in notes:
        console().print(note, markup=False)
