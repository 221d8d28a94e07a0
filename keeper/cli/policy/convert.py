"""`keeper policy convert`: convert price files into a record for backtests."""

from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.options import duration_option
from keeper.cli.common.output import JsonFlag, console, print_json, print_rows
from keeper.cli.policy.options import (
    CandlePath,
    PathOption,
    protect_inputs,
    user_errors,
    with_reading,
)
from policies.data import convert as converter
from policies.data.series import ReadOptions, read
from policies.data.sources import accounts_or_count, notes_in
from policies.records.format import head_of


@with_reading
def convert(
    read_options: ReadOptions,
    series: Annotated[
        Path,
        typer.Argument(help="Prices as CSV, JSON, JSON Lines, Parquet or Feather."),
    ],
    out: Annotated[Path, typer.Argument(help="Record to write.")],
    accounts: Annotated[int, typer.Option(help="How many accounts to open.")] = 200,
    seed: Annotated[int, typer.Option(help="Seed of the accounts and of a random path.")] = 1,
    step_s: Annotated[int, duration_option("Time between two views.", minimum=1)] = 10,
    own: Annotated[
        Path | None,
        typer.Option(help="Use the accounts in a CSV, JSON or keeper record file instead."),
    ] = None,
    also: Annotated[
        list[Path] | None, typer.Option(help="More files: other markets, or later days; repeat.")
    ] = None,
    path: PathOption = CandlePath.RANDOM,
    as_json: JsonFlag = False,
) -> None:
    """Convert price series into a record for backtests.

    Rows may be unordered or duplicated, and gaps are removed. Every correction is reported.
    """
    with user_errors():
        files = (series, *(also or ()))
        protect_inputs((out,), (*files, own))  # refuses to overwrite an input file
        merged = converter.merge_by_market(
            [series for file in files for series in read(file, read_options)]
        )
        opening_accounts = accounts_or_count(own or accounts, read_options)
        if not opening_accounts:
            raise ValueError("a backtest needs at least one account")
        # `path` is how the price moves inside a candle: open, low, high, close, or at random.
        path_seed = seed if path is CandlePath.RANDOM else None
        ticks = converter.write(
            merged, out, opening_accounts, seed, step_s * 1000, series.name, path_seed
        )
    notes = notes_in(out)
    facts = {
        "record": str(out),
        "markets": [series.market for series in merged],
        "ticks": ticks,
        "accounts": head_of(out)["accounts"],
        "bytes": out.stat().st_size,
    }
    if as_json:
        print_json({**facts, "notes": notes})
        return
    shown = {**facts, "markets": ", ".join(series.market for series in merged)}
    print_rows("record", list(shown.items()))
    for note in notes:
        console().print(note)
