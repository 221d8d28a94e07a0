"""Read the accounts of a backtest from a file.

    CSV, Parquet   one row per holding: account, asset, kind, amount, and a perp's entry price
    JSON           the same rows, or holdings nested in their account
    node's record  every account that the node saw near liquidation, as it first saw it

If a file gives an asset's price, `view_with_accounts` scales its sizes to keep their value, so an
account starts as healthy as it was.

Prices are in 10**-8 USD, so two more decimals are dropped to give a value in µUSD.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from msgspec.structs import replace

from keeper.common.units import symbol_text
from policies.api import DEBT, PERP, Account, Leg, MarketView, legs_of, pack_legs
from policies.backtest.columns import MAX_LEG_UUSD
from policies.backtest.simulators.market import MarketSimulator
from policies.data.holdings import (
    COIN_DECIMALS,
    AccountHolding,
    decimals_of,
    market_of,
    read_holdings,
)
from policies.data.initial_state import (
    CHAIN,
    PERPS,
    POOL,
    PRICE_UNIT,
    USDC,
    name_of,
    open_accounts,
    with_non_dollar_loans,
)
from policies.data.series import ReadOptions
from policies.records.format import StartingBook, Viewed, entries_in, is_record

MAX_ACCOUNTS = 200_000
"""Limit of accounts. Each takes about 300 bytes in each of the parallel simulators."""


@dataclass(frozen=True, slots=True)
class HoldingsFile:
    """The holdings in a file, with the file's name."""

    name: str
    holdings: Sequence[AccountHolding]
    total_rows: Sequence[int] = ()
    """The numbers of the rows that were left out as a spreadsheet's totals."""
    incomplete_rows: Sequence[int] = ()
    columns: str = ""
    """Which of the file's columns was taken for what."""

    def __len__(self) -> int:
        return len({holding.account for holding in self.holdings})


def read_accounts(path: Path, how: ReadOptions | None = None) -> HoldingsFile:
    """Return the accounts of a file. `how` gives its decimal mark and its columns.

    Raises:
        OSError: it cannot be read.
        RecordError: it is a damaged record.
        ValueError: it has no holdings, or an invalid one. The message gives the location.
    """
    total_rows: list[int] = []
    incomplete_rows: list[int] = []
    columns: list[str] = []
    try:
        if is_record(path):
            all_holdings = _recorded_holdings(path)
        else:
            listeners = total_rows.append, incomplete_rows.append, columns.append
            all_holdings = read_holdings(path, how or ReadOptions(), *listeners)
        holdings = [holding for holding in all_holdings if holding.size]
        if not holdings:
            raise ValueError("holds no account")
        holdings_file = HoldingsFile(
            path.name, holdings, total_rows, incomplete_rows, "".join(columns)
        )
        if len(holdings_file) > MAX_ACCOUNTS:
            raise ValueError(f"more than {MAX_ACCOUNTS:,} accounts; use a subset")
    except ValueError as error:
        raise ValueError(f"{path}: {error}") from error
    return holdings_file


def view_with_accounts(
    holdings_file: HoldingsFile, prices: Mapping[bytes, int], at_ms: int, seed: int
) -> tuple[MarketView, list[str]]:
    """Return the accounts at the first prices of a backtest, and the omitted entries.

    Loans are placed at the lending venue `POOL`, and perps and their margin at the venue `PERPS`.

    Raises:
        ValueError: none of them can be opened at these prices.
    """
    all_prices = {USDC: PRICE_UNIT, **prices}
    missing = {
        holding.account: holding.market
        for holding in holdings_file.holdings
        if holding.market not in all_prices
    }
    borrowers = {holding.account for holding in holdings_file.holdings if holding.kind == DEBT}
    accounts: dict[bytes, dict[tuple[bytes, bytes, int], Leg]] = {}
    for holding in holdings_file.holdings:
        if holding.account in missing:
            continue
        price = all_prices[holding.market]
        size = (
            holding.size * (holding.price or price) // price
            if holding.market != USDC
            else holding.size
        )
        quote = holding.quote  # the µUSD exchanged for a perp's size, negative for a long
        if quote is None:
            quote = -size * price // 10 ** (COIN_DECIMALS + 2) if holding.kind == PERP else 0
        if abs(size) * price // 10 ** (decimals_of(holding.market) + 2) > MAX_LEG_UUSD:
            raise ValueError(
                f"{holdings_file.name}: {name_of(holding.account)} has"
                f" {symbol_text(holding.market)} worth"
                f" more than {MAX_LEG_UUSD // 10**6:,} USD; is it in the asset's smallest unit?"
            )
        venue = (
            POOL
            if holding.kind == DEBT or (holding.kind != PERP and holding.account in borrowers)
            else PERPS
        )
        legs = accounts.setdefault(holding.account, {})
        key = (venue, holding.market, holding.kind)
        before = legs.get(key, Leg(CHAIN, *key, size=0, quote=0, funding=0))
        legs[key] = Leg(CHAIN, *key, before.size + size, before.quote + quote, funding=0)
    names = ", ".join(sorted({symbol_text(symbol) for symbol in missing.values()}))
    if not accounts:
        raise ValueError(
            f"{holdings_file.name}: every account holds {names}, of which there are no prices"
        )
    rows = tuple(  # the simulator computes the totals, which are zero here
        Account(name, 0, 0, 0, 0, 0, pack_legs([legs[key] for key in sorted(legs)]))
        for name, legs in accounts.items()
    )
    owed = {key[1] for legs in accounts.values() for key in legs if key[2] == DEBT} - {USDC}
    start = replace(open_accounts(prices, at_ms, accounts=0, seed=seed), accounts=rows)
    start = with_non_dollar_loans(start, sorted(owed))
    unhealthy = {task.account for task in MarketSimulator(start).tick(at_ms, ()).tasks}
    remarks = (
        ("read with", list(filter(None, [holdings_file.columns]))),
        ("left out as totals: row", [str(line) for line in holdings_file.total_rows]),
        (
            "left out, as its amount or asset is empty: the holding in row",
            [str(line) for line in holdings_file.incomplete_rows],
        ),
        (f"left out, as there are no prices of {names}:", sorted(map(name_of, missing))),
        ("liquidatable at the first price:", sorted(map(name_of, unhealthy))),
    )
    return start, [
        f"{holdings_file.name}: {remark} {_abbreviated(items)}"
        for remark, items in remarks
        if items
    ]


def _abbreviated(names: Sequence[str]) -> str:
    """Return the first names, and how many more there are."""
    more = f" and {len(names) - 5} more" if len(names) > 5 else ""
    return ", ".join(names[:5]) + more


def _recorded_holdings(path: Path) -> Iterator[AccountHolding]:
    """Yield the holdings of every account of a record, as they were when first seen with prices."""
    seen: set[bytes] = set()
    for entry in entries_in(path):
        # These entries hold a view: one that a policy received, or the start of a backtest.
        if not isinstance(entry, Viewed | StartingBook):
            continue
        prices = {price.market: price for price in entry.view.prices if price.price > 0}
        for account in entry.view.accounts:
            legs = () if account.account in seen else legs_of(account)
            if not prices.keys() >= {leg.market for leg in legs}:
                continue  # a leg without a price would distort the account's health
            seen.add(account.account)
            for leg in legs:
                price = prices[leg.market]
                size = leg.size * 10 ** decimals_of(_base_asset(leg.market)) // 10**price.decimals
                quote = leg.quote if leg.kind == PERP else None
                yield AccountHolding(
                    account.account, _base_asset(leg.market), leg.kind, size, quote, price.price
                )


def _base_asset(market: bytes) -> bytes:
    return market_of(market.rstrip(b"\0").decode("ascii", "replace"))
