"""Named days of prices for backtests: the synthetic `sample`, and real days from a public source.

    name ─▶ minutes made from a seed ────────────────────────────────┐
         └▶ a file of SOURCE in the folder that the user names ──────┴▶ Series

Real prices are not part of Flowkeeper. The user downloads the file, compressed or not.
"""

import random
from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from errno import ENOENT
from itertools import pairwise
from pathlib import Path

import numpy as np

from policies.data.initial_state import PRICE_UNIT
from policies.data.market_names import DEFAULT_MARKET
from policies.data.series import ReadOptions, Series, read

SOURCE = "github.com/zelos-alpha/demeter, folder tests/data (MIT license)"
_COMPRESSION_SUFFIXES = ("", ".xz", ".gz", ".bz2", ".zip")


@dataclass(frozen=True, slots=True)
class Day:
    """A day of prices per minute, and the accounts that are opened at its first one.

    `files` are the names that its file may have: as published, and with the market in place of the
    pool's address. A day without one is made by `sample`.
    """

    about: str
    files: tuple[str, ...] = ()
    accounts: int = 1_000
    seed: int = 1
    step_s: int = 10


def _uniswap(date: str) -> tuple[str, ...]:
    pool = "0x45dda9cb7c25131df268515131f647d726f50608"
    return f"polygon-{pool}-{date}.minute.csv", f"univ3-usdc-weth-polygon-{date}.minute.csv"


def _gmx(date: str) -> tuple[str, ...]:
    pool = "0x70d95587d40a2caf56bd97485ab3eec10bee6336"
    return f"arbitrum-GmxV2-{pool}-{date}.minute.csv", f"gmxv2-eth-usd-arbitrum-{date}.minute.csv"


DAYS = {
    "sample": Day("invented prices, needs no file: ETH falls by 12 % within minutes"),
    "crash-2023-08-17": Day(
        "the flash crash of 2023-08-17: ETH from 1,800 to 1,590 within minutes",
        _uniswap("2023-08-17"),
    ),
    "gmx-2025-11-11": Day("ETH falls from 3,646 to 3,406 within the day", _gmx("2025-11-11")),
    "gmx-2025-12-11": Day("ETH falls from 3,327 to 3,152, and comes half back", _gmx("2025-12-11")),
    "gmx-2025-12-15": Day("ETH falls from 3,171 to 2,907 in the afternoon", _gmx("2025-12-15")),
}


def series_of(name: str, data: Path | str = "") -> Series:
    """Return the prices of a named day.

    Args:
        name: one of `DAYS`.
        data: the folder that holds the file of a real day; none: the current one.

    Raises:
        LookupError: there is no such day.
        OSError: its file is not there, or cannot be read.
        ValueError: the file holds no prices.
    """
    if name not in DAYS:
        raise LookupError(f"no scenario {name!r} (known: {', '.join(DAYS)})")
    files = DAYS[name].files
    if not files:
        return sample()
    for file in files:
        for ending in _COMPRESSION_SUFFIXES:
            path = Path(data) / (file + ending)
            if path.exists():
                return read(path, ReadOptions(DEFAULT_MARKET))[0]
    message = f"{name} needs this file of {SOURCE}; save it, and name its folder with --data"
    raise FileNotFoundError(ENOENT, message, str(Path(data) / files[0]))


_SAMPLE_CORNERS = ((0, 2_000), (720, 1_990), (728, 1_750), (960, 1_880), (1_440, 1_900))
"""(minute, USD) corners of the synthetic day: a calm morning, a crash and a recovery."""


def sample() -> Series:
    """Return a synthetic day of one-minute candles, which is the same every time."""
    rng = random.Random(1)
    start = int(datetime(2000, 1, 1, tzinfo=UTC).timestamp()) * 1000
    rows, before = [], _SAMPLE_CORNERS[0][1] * PRICE_UNIT
    for (first, left), (last, right) in pairwise(_SAMPLE_CORNERS):
        for minute in range(first, last):
            cents = 100 * left + 100 * (right - left) * (minute + 1 - first) // (last - first)
            close = (cents + int(200 * rng.random()) - 100) * PRICE_UNIT // 100
            ends = sorted((before, close))
            rows.append((start + 60_000 * minute, before, *ends, close))
            before = close
    return Series(DEFAULT_MARKET, np.array(rows, dtype=np.int64))


def save_day(name: str, path: Path, data: Path | str = "") -> None:
    """Write the prices of a named day as CSV, which reads like the day itself.

    Raises:
        LookupError: there is no such day.
        OSError: its file is not there, or the new one cannot be written.
        ValueError: the file holds no prices.
    """
    path.write_text("\n".join(_lines(series_of(name, data))) + "\n", encoding="utf-8")


def _lines(series: Series) -> Iterator[str]:
    yield "time,open,high,low,close"
    for bar in series:
        time = datetime.fromtimestamp(bar.at_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M:%S")
        prices = (bar.open, bar.high, bar.low, bar.close)
        yield ",".join(
            [time, *(f"{price // PRICE_UNIT}.{price % PRICE_UNIT:08d}" for price in prices)]
        )
