"""Turn any source of a backtest into a record.

A day is a named price series from `datasets.py`.

    a record · a node's folder of them · any price file · the name of a day ─▶ one record

Prices are converted into a temporary record. A caller that needs no accounts reads one market's
prices from it with `prices_in`.
"""

from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from tempfile import TemporaryDirectory

from keeper.common.units import symbol_text
from policies.backtest.records.recorded import is_recorded
from policies.backtest.trial import load
from policies.data.accounts import HoldingsFile, read_accounts
from policies.data.convert import NeededPrices, merge_by_market, write, write_ticks
from policies.data.datasets import DAYS, series_of
from policies.data.holdings import market_of
from policies.data.initial_state import USDC
from policies.data.series import ReadOptions, read
from policies.records.format import (
    ACCOUNTS_SOURCE_KEY,
    NOTES_KEY,
    RecordedMarket,
    Viewed,
    entries_in,
    head_of,
    is_record,
)


@dataclass(frozen=True, slots=True)
class Opening:
    """How prices become a record: the number of accounts, their seed, and seconds per tick."""

    accounts: int = 200
    seed: int = 1
    step_s: int = 10


@contextmanager
def as_record(
    source: Path | str,
    how: ReadOptions | None = None,
    opening: Opening | None = None,
    data: Path | str = "",
    accounts: int | Path | str = 0,
    path_seed: int | None = None,
    needed: NeededPrices | None = None,
) -> Iterator[Path]:
    """Yield the path of a record: the source itself, or one made of its prices.

    Args:
        source: a file, folder or day. If a file has a day's name, a `Path` selects the file and a
            `str` the day.
        how: resolves ambiguities of a price file or a file of accounts.
        opening: how its prices become a record.
        data: the folder with the files of real days.
        accounts: how many to open, or a file of accounts; 0: those of `opening` or the record.
        path_seed: draws the path inside each candle at random; None: the fixed path. A record
            has its own.
        needed: the part of a price file to convert; None: all of it.

    Raises:
        OSError: the source cannot be read.
        ValueError: it is not a record, a price file or a day, or `accounts` does not apply to it.
    """
    custom_accounts = accounts_or_count(accounts, how)
    path = Path(source)
    day = DAYS.get(str(source)) if isinstance(source, str) or not path.exists() else None
    if day is None and path.exists() and is_record(path):
        if not custom_accounts:
            yield path
            return
        with TemporaryDirectory(prefix="flowkeeper-") as folder:
            out = Path(folder) / path.name
            _rewrite_with_accounts(path, out, custom_accounts)
            yield out
        return
    with TemporaryDirectory(prefix="flowkeeper-") as folder:
        out = Path(folder) / f"{path.name.partition('.')[0] or 'series'}.fkrec"
        if day is not None:
            opening = opening or Opening(day.accounts, day.seed, day.step_s)
            series = [series_of(str(source), data)]
        elif path.exists():
            series = merge_by_market(read(path, how or ReadOptions()))
        else:
            names = ", ".join(DAYS)
            raise ValueError(f"there is no file {source}, and no scenario of that name ({names})")
        opening = opening or Opening()
        write(
            series,
            out,
            custom_accounts or opening.accounts,
            opening.seed,
            opening.step_s * 1000,
            path.name,
            path_seed,
            needed,
        )
        yield out


def accounts_or_count(
    accounts: int | Path | str, how: ReadOptions | None = None
) -> int | HoldingsFile:
    """Return `accounts` as a number, or the accounts in the file that it names.

    `how` gives the file's decimal mark and its columns.

    Raises:
        OSError: there is no such file.
        ValueError: it holds no accounts, or the number is below 0.
    """
    count = str(accounts).strip()
    if not count.removeprefix("-").isdecimal():
        return read_accounts(Path(accounts), how)  # type: ignore[arg-type]
    if int(count) < 0:
        raise ValueError(f"the number of accounts must not be negative, but is {count}")
    return int(count)


def notes_in(record: Path) -> tuple[str, ...]:
    """Return the corrections and warnings about a record's prices and accounts."""
    notes = head_of(record).get(NOTES_KEY)
    return tuple(map(str, notes)) if isinstance(notes, list) else ()


def _rewrite_with_accounts(record: Path, out: Path, accounts: int | HoldingsFile) -> None:
    """Write the ticks of a record again, with other accounts at its first prices."""
    # `is_recorded`: a running keeper wrote the record; it was not converted from prices.
    if record.is_dir() or is_recorded(record):
        raise ValueError(
            f"{record}: --accounts needs a price file or converted record, not a node's record"
        )
    _, ticks = load(record)
    head = {
        key: value
        for key, value in head_of(record).items()
        if key not in (ACCOUNTS_SOURCE_KEY, NOTES_KEY)
    }
    write_ticks(ticks, out, accounts, {"seed": 1, **head})


def prices_in(record: Path | str, market: str = "") -> Iterator[tuple[int, int]]:
    """Yield (unix seconds, price in 10**-8 USD) of one market of a record, by time.

    A lending venue's record uses token symbols, so the market ETH also matches WETH.

    Raises:
        RecordError: the record is damaged.
        ValueError: it has no such market, or several and none is named.
    """
    selected = b""
    last, prices = -1, dict[bytes, int]()
    for entry in entries_in(record):
        if isinstance(entry, RecordedMarket):  # one tick of a converted record
            at_ms, prices = entry.at_ms, dict(entry.prices)
        elif isinstance(entry, Viewed):  # the input that a running policy received
            at_ms = entry.view.now_ms
            prices = {price.market: price.price for price in entry.view.prices}
        else:
            continue
        selected = selected or (_find_market(market, prices) if market else _single_market(prices))
        if at_ms > last and prices.get(selected, 0) > 0:
            last = at_ms
            yield at_ms // 1000, prices[selected]
    if last < 0:
        raise ValueError(
            f"the source has no prices for {market or 'any market'}; its markets: {_names(prices)}"
        )


def _find_market(market: str, prices: Mapping[bytes, int]) -> bytes:
    """Return the name under which a record has a market, or empty bytes if it has none."""
    names = {symbol_text(market_id): market_id for market_id in prices}
    same = (market_id for name, market_id in names.items() if market_of(name) == market_of(market))
    return names.get(market) or next(same, b"")


def _single_market(prices: Mapping[bytes, int]) -> bytes:
    markets = [market_id for market_id in prices if market_id != USDC]
    if len(markets) > 1:
        raise ValueError(
            f"the source has several markets ({_names(prices)}); name one with --market"
        )
    return markets[0] if markets else b""


def _names(prices: Mapping[bytes, int]) -> str:
    return (
        ", ".join(sorted(symbol_text(market_id) for market_id in prices if market_id != USDC))
        or "none"
    )
