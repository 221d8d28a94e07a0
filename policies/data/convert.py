"""Convert published price series into records, so that a backtest needs no node.

    series ─▶ accounts opened at the first prices ─▶ one tick of all markets every step

The ticks follow a path inside each candle (paths.py), which keeps a flash crash within a minute.
Gaps are cut out, not interpolated. Several markets tick together while all of them have prices.
"""

import heapq
import math
from collections import deque
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from itertools import chain, islice, repeat
from pathlib import Path
from random import Random
from typing import Any

import numpy as np

from keeper.common.units import symbol, symbol_text
from policies.data.accounts import MAX_ACCOUNTS, HoldingsFile, view_with_accounts
from policies.data.initial_state import ETH, PRICE_UNIT, USDC, open_accounts
from policies.data.paths import random_path, straight_path
from policies.data.series import Rows, Series, usual_step
from policies.records.format import (
    ACCOUNTS_SOURCE_KEY,
    MAX_BODY,
    NOTES_KEY,
    PATH_SEED,
    RecordedMarket,
    RecordError,
    RecordWriter,
    StartingBook,
    head_of,
)

ACCOUNT_BYTES = 64
"""Bytes of an account in a record, without its legs."""
MAX_TICKS = 20_000_000
"""About 2 GB, or six years at ten seconds. More indicates a wrong time or too short a step."""
LONG_CANDLE_MS = 15 * 60_000
"""A win locks its bond for about this long, so a backtest must see the moves within that time."""


@dataclass(frozen=True, slots=True)
class NeededPrices:
    """The part of a price file that a backtest plays, in unix ms.

    `histories` has (number, seconds apart) of the earlier prices that each policy asks for.
    """

    since_ms: float = -math.inf
    until_ms: float = math.inf
    histories: tuple[tuple[int, int], ...] = ()

    def rows_of(self, rows: Rows, step_ms: int) -> slice:
        """Return the candles of the range, those of the histories, and one more at each end."""
        history_ms = max(((n + 2) * max(1000 * s, step_ms) for n, s in self.histories), default=0)
        first, last = np.searchsorted(rows[:, 0], (self.since_ms, self.until_ms)).tolist()
        elapsed_ms = np.cumsum(_candle_durations(rows))  # gaps hold no history
        since_ms = elapsed_ms[max(0, first - 2)] - history_ms - 2 * step_ms
        return slice(max(0, int(np.searchsorted(elapsed_ms, since_ms)) - 1), last + 1)


def _candle_durations(rows: Rows) -> Rows:
    """Return each candle's duration: until the next one, or the usual step before a gap."""
    intervals = np.diff(rows[:, 0])
    usual = usual_step(rows)
    lengths = np.where(intervals > usual * 3 // 2, usual, intervals)
    return np.append(lengths, lengths[-1:])


def path_of(
    series: Series, step_ms: int, seed: int | None = None, needed: NeededPrices | None = None
) -> Iterator[tuple[int, int]]:
    """Yield (time, price) every `step_ms` along the candles.

    Without a seed, the path runs straight through open, low, high and close. With a seed it is a
    random walk, and a series of single prices holds each price until the next one. `needed`
    leaves candles out, and changes no price of the others.
    """
    rng = Random(f"{seed} {series.market}")
    single_prices = series.straight  # its file has one price per row instead of candles
    rows = series.rows
    lengths = _candle_durations(rows)  # a row is (time, open, low, high, close)
    part = slice(0, None) if needed is None else needed.rows_of(rows, step_ms)
    # The walk depends on all earlier draws, unless the file is too long to be played whole.
    if seed is not None and not single_prices and _tick_count(lengths, step_ms) <= MAX_TICKS:
        for _, corners, length in _candles(rows[: part.start], lengths[: part.start]):
            deque(random_path(corners, -(-length // step_ms), rng), maxlen=0)
    for at_ms, corners, length in _candles(rows[part], lengths[part]):
        times = range(at_ms, at_ms + length, step_ms)
        prices: Iterator[int]
        if seed is None:
            prices = straight_path(corners[::3] if single_prices else corners, length, step_ms)
        else:
            prices = repeat(corners[3]) if single_prices else random_path(corners, len(times), rng)
        yield from zip(times, prices, strict=False)


def _candles(rows: Rows, lengths: Rows) -> Iterator[tuple[int, list[int], int]]:
    """Yield (time, prices, duration), without converting all rows at once."""
    for at in range(0, len(rows), 4_096):
        window = slice(at, at + 4_096)
        chunk = zip(rows[window].tolist(), lengths[window].tolist(), strict=True)
        yield from ((at_ms, corners, length) for (at_ms, *corners), length in chunk)


def _tick_count(lengths: Rows, step_ms: int) -> int:
    return int(np.sum(-(-lengths // step_ms)))


def ticks_of(
    series: Sequence[Series],
    step_ms: int,
    seed: int | None = None,
    needed: NeededPrices | None = None,
) -> Iterator[RecordedMarket]:
    """Yield the prices of all markets whenever one of them changes and none is in a gap."""
    starts, ends = zip(*(_span(market_series) for market_series in series), strict=True)
    start, end = max(starts), min(ends)
    paths = [
        map(_with_index, path_of(market_series, step_ms, seed, needed), repeat(index))
        for index, market_series in enumerate(series)
    ]
    names = [symbol(market_series.market) for market_series in series]
    latest, updated_at = [0] * len(series), [0] * len(series)
    last = -1
    for at_ms, index, price in chain(heapq.merge(*paths), [(-1, 0, 0)]):
        if at_ms != last and start <= last < end and last - min(updated_at) < step_ms:
            yield RecordedMarket(last, (*zip(names, latest, strict=True), (USDC, PRICE_UNIT)))
        latest[index], updated_at[index] = price, at_ms
        last = at_ms


def _needed_ticks(
    series: Sequence[Series], step_ms: int, seed: int | None, needed: NeededPrices
) -> Iterator[RecordedMarket]:
    """Yield the first tick, at whose prices a user's accounts are opened, and the needed ones."""
    for first in islice(ticks_of(series, step_ms, seed), 1):
        yield first
        later = ticks_of(series, step_ms, seed, needed)
        yield from (tick for tick in later if tick.at_ms > first.at_ms)


def _check_range(series: Sequence[Series], step_ms: int, needed: NeededPrices) -> None:
    starts, ends = zip(*map(_span, series), strict=True)
    first, last = max(starts), min(ends) - step_ms
    in_gap = any(
        not np.any(
            (one.rows[:, 0] < needed.until_ms)
            & (one.rows[:, 0] + _candle_durations(one.rows) > needed.since_ms)
        )
        for one in series
    )
    if in_gap:
        times = " to ".join(_format_time(at_ms).replace(" ", "T") for at_ms in (first, last))
        raise ValueError(f"the range holds no prices; they run from {times} UTC")


def _with_index(tick: tuple[int, int], index: int) -> tuple[int, int, int]:
    at_ms, price = tick
    return at_ms, index, price


def _span(series: Series) -> tuple[int, int]:
    return int(series.rows[0, 0]), int(series.rows[-1, 0] + _candle_durations(series.rows)[-1])


def merge_by_market(series: Sequence[Series]) -> list[Series]:
    """Concatenate the series of each market in time order.

    Raises:
        ValueError: a market has one row, two of its files overlap, or markets share no time.
    """
    merged: dict[str, Series] = {}
    for market_series in sorted(
        series, key=lambda market_series: (market_series.market, market_series.rows[0, 0])
    ):
        before = merged.get(market_series.market)
        if before is None:
            merged[market_series.market] = market_series
            continue
        if market_series.rows[0, 0] <= before.rows[-1, 0]:
            day = _format_time(int(market_series.rows[0, 0]))
            raise ValueError(f"two files of {market_series.market} cover {day}; remove the overlap")
        rows = np.concatenate((before.rows, market_series.rows))
        merged[market_series.market] = Series(
            market_series.market,
            rows,
            before.notes + market_series.notes,
            before.straight and market_series.straight,
            "; ".join(dict.fromkeys((*before.columns.split("; "), market_series.columns))),
        )
    for market_series in merged.values():
        if len(market_series) < 2:
            raise ValueError(
                f"{market_series.market} needs at least two rows, has {len(market_series)}"
            )
    spans = [_span(series) for series in merged.values()]
    if max(start for start, _ in spans) >= min(end for _, end in spans):
        raise ValueError(f"{' and '.join(merged)} have no time in common")
    return list(merged.values())


def _format_time(at_ms: int) -> str:
    return datetime.fromtimestamp(at_ms / 1000, UTC).strftime("%Y-%m-%d %H:%M")


def notes_of(series: Sequence[Series]) -> list[str]:
    """Return the corrections and warnings of the series, its long candles and its gaps."""
    columns = dict.fromkeys(one.columns for one in series if one.columns)
    notes = [f"The prices were read with {text}." for text in columns]
    for market_series in series:
        intervals = np.diff(market_series.rows[:, 0])
        lengths = _candle_durations(market_series.rows)[:-1]
        gaps = np.flatnonzero(intervals > lengths)
        notes += [f"{market_series.market}: {note}" for note in market_series.notes]
        if (usual_ms := usual_step(market_series.rows)) >= LONG_CANDLE_MS:
            notes.append(
                f"{market_series.market}: its prices are {usual_ms // 60_000:,} minutes apart,"
                " which hides fast falls and the scarce bonds in them; results can differ"
                " severalfold from those with candles of one minute"
            )
        if len(gaps):
            longest = gaps[np.argmax(intervals[gaps])]
            notes.append(
                f"{market_series.market}: {len(gaps)} gaps cut out, the longest from"
                f" {_format_time(int(market_series.rows[longest, 0]))} to"
                f" {_format_time(int(market_series.rows[longest + 1, 0]))} UTC"
            )
    return notes


def write(
    series: Sequence[Series],
    out: Path,
    accounts: int | HoldingsFile,
    seed: int,
    step_ms: int,
    name: str,
    path_seed: int | None = None,
    needed: NeededPrices | None = None,
) -> int:
    """Write the record of series, merged by market, and return its number of ticks.

    `accounts` is a file's accounts, or how many to draw from `seed`. A `path_seed` makes the path
    within each candle a random walk. With `needed`, most other prices are left out.

    Raises:
        ValueError: it would be too long, `out` exists and is not a record, the range holds no
            prices, or none of the accounts can be opened.
    """
    needed = needed or NeededPrices()
    _check_range(series, step_ms, needed)
    count = max(
        _tick_count(_candle_durations(one.rows)[needed.rows_of(one.rows, step_ms)], step_ms)
        for one in series
    )
    if count > MAX_TICKS:
        min_step_s = -(-step_ms * count // MAX_TICKS // 1000)
        raise ValueError(
            f"{name} would become {count:,} ticks, more than {MAX_TICKS:,}; choose a range with"
            " --from and --to of `keeper policy backtest`, run `keeper policy convert` with a step"
            f" of at least {min_step_s} s, or check its first and last timestamps"
        )
    if out.exists() and out.stat().st_size:
        try:
            head_of(out)
        except RecordError:
            raise ValueError(
                f"{out} is not a record and would be overwritten; name another file"
            ) from None
    head: dict[str, object] = {"series": name, "seed": seed, "step_ms": step_ms}
    markets = [symbol(market_series.market) for market_series in series]
    if markets != [ETH]:
        head["markets"] = [symbol_text(market) for market in markets]
    if path_seed is not None:
        head[PATH_SEED] = path_seed
    ticks = _needed_ticks(series, step_ms, path_seed, needed)
    return write_ticks(ticks, out, accounts, head, notes_of(series))


def write_ticks(
    price_ticks: Iterator[RecordedMarket],
    out: Path,
    accounts: int | HoldingsFile,
    head: Mapping[str, Any],
    notes: Sequence[str] = (),
) -> int:
    """Write a record of ticks with accounts opened at the first one; return how many there are.

    `head` is the metadata at the start of the record.

    Raises:
        ValueError: there is no tick, none of the accounts can be opened, or they are too many.
    """
    if isinstance(accounts, int) and accounts > MAX_ACCOUNTS:
        raise ValueError(f"{accounts:,} accounts are too many; the limit is {MAX_ACCOUNTS:,}")
    first = next(price_ticks, None)
    if first is None:
        raise ValueError("there is no time at which all markets have prices")
    prices = {market: price for market, price in first.prices if market != USDC}
    if isinstance(accounts, HoldingsFile):
        start, account_notes = view_with_accounts(accounts, prices, first.at_ms, head["seed"])
        head, notes = {**head, ACCOUNTS_SOURCE_KEY: accounts.name}, [*notes, *account_notes]
    else:
        start = open_accounts(prices, first.at_ms, accounts, head["seed"])
    if sum(len(account.legs) + ACCOUNT_BYTES for account in start.accounts) > MAX_BODY:
        raise ValueError(
            f"{len(start.accounts):,} accounts are too many for a record; use a subset"
        )
    head = {**head, "accounts": len(start.accounts)} | ({NOTES_KEY: list(notes)} if notes else {})
    temporary = out.with_name(out.name + ".part")
    temporary.unlink(missing_ok=True)
    ticks = 0
    try:
        with RecordWriter(temporary, head) as record:
            record.append(StartingBook(start))
            for tick in chain([first], price_ticks):
                record.append(tick)
                ticks += 1
        temporary.replace(out)
    finally:
        temporary.unlink(missing_ok=True)
    return ticks
