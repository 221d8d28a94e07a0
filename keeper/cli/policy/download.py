"""`keeper policy download`: save an exchange's candles as a price file."""

import time
from itertools import pairwise
from pathlib import Path
from typing import Annotated

import typer

from keeper.cli.common.output import JsonFlag, print_value
from keeper.cli.policy.options import ProgressCallback, user_errors, with_progress
from keeper.common.storage.files import replace_file
from keeper.venues.exchanges.candles import Candle, CandleSource
from policies.backtest.records.time_range import range_ms
from policies.data.market_names import normalize_market

MAX_CANDLES = 2_000_000
"""Almost four years of minutes, in a file that the reader of prices accepts."""


def download(
    pair: Annotated[str, typer.Argument(help="As ccxt names it: ETH/USDT, or ETH/USDT:USDT.")],
    out: Annotated[Path, typer.Argument(help="The new CSV file.")],
    start: Annotated[str, typer.Option("--from", help="Such as 2024-08-05, in UTC.")],
    end: Annotated[str, typer.Option("--to", help="Stop before this time; default: now.")] = "",
    exchange: Annotated[str, typer.Option(help="As ccxt names it.")] = "binance",
    timeframe: Annotated[str, typer.Option(help="The length of a candle.")] = "1m",
    url: Annotated[str, typer.Option(help="Another host for the exchange's API.")] = "",
    as_json: JsonFlag = False,
) -> None:
    """Download candles for a backtest. It needs the extra `exchanges`, and no API key.

    The unfinished last candle is left out. Gaps are reported, and not filled.
    """
    with user_errors():
        if out.exists() or not out.parent.is_dir():
            raise ValueError(f"{out} must be a new file in an existing folder")
        market = normalize_market(pair.partition(":")[0])
        source = CandleSource(exchange.lower(), pair.upper(), timeframe, url)
        since, until = range_ms(start, end)
        since_ms, until_ms = int(max(0, since)), int(min(until, time.time() * 1000))
        if (expected := (until_ms - since_ms) // source.step_ms) > MAX_CANDLES:
            raise ValueError(f"the range has more than {MAX_CANDLES:,} candles; shorten it")

        def collect(progress: ProgressCallback) -> list[Candle]:
            candles: list[Candle] = []
            for page in source.pages(since_ms, until_ms):
                candles += page
                progress("candles", len(candles))
            return candles

        if not (candles := with_progress(expected, as_json, collect)):
            raise ValueError(f"{exchange} has no finished candles of {pair} in this range")
        lines = (",".join(map(str, (*candle, market))) for candle in candles)
        replace_file(out, "\n".join(("timestamp,open,high,low,close,market", *lines, "")).encode())
    times = [candle[0] for candle in candles]
    gaps = [(after - at) // source.step_ms - 1 for at, after in pairwise(times)]
    facts = {
        "prices": str(out),
        "market": market,
        "candles": len(candles),
        "first": _utc(times[0]),
        "last": _utc(times[-1]),
        "gaps": sum(map(bool, gaps)),
        "candles_in_gaps": sum(gaps),
    }
    print_value("downloaded", facts, as_json=as_json)


def _utc(at_ms: int) -> str:
    return time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime(at_ms // 1000))
