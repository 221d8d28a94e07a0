"""Read a backtest's account holdings from a file, with the column names of exchanges and wallets.

A row is either one deposit, debt or perp (account, asset, kind, amount, entry price), or a whole
loan (collateral asset and amount, debt asset and amount). JSON may hold the same rows, or nest the
holdings in their account. Column names are recognised in English and German.
"""

import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from decimal import Decimal
from hashlib import blake2b
from pathlib import Path
from typing import Any

from keeper.common.storage.files import parse_json, read_text
from keeper.common.units import symbol
from policies.api import COLLATERAL, DEBT, PERP
from policies.data import table_reader
from policies.data.columns import ACCOUNT_ROLES, PRICE_ROLES, ColumnChoices, normalized, taken_text
from policies.data.initial_state import PRICE_UNIT, USDC
from policies.data.json_rows import MAX_JSON
from policies.data.market_names import USD_ASSETS, base_of_pair, dollar_market, words_of
from policies.data.parsing import DECIMAL_MARKS, decimal_mark, number
from policies.data.series import ReadOptions
from policies.data.table import TextTable, cell_text, cells_of, check_size

MAX_AMOUNT = 10**15
"""Limit of an amount. A larger one is probably given in the asset's smallest unit."""
COIN_DECIMALS, DOLLAR_DECIMALS = 18, 6

_ACCOUNTS = [
    "account", "accountid", "address", "wallet", "owner", "user", "trader", "borrower", "client",
    "subaccount", "konto",
]  # fmt: skip
_ASSETS = [
    "asset", "market", "symbol", "coin", "token", "currency", "pair", "instrument", "ticker",
    "contract", "reserve", "position", "währung",
]  # fmt: skip
_AMOUNTS = [
    "amount", "size", "quantity", "qty", "balance", "units", "contracts", "positionsize",
    "positionamt", "volume", "menge", "betrag", "anzahl",
]  # fmt: skip
_ENTRY_PRICES = [
    "entry", "entryprice", "avgprice", "avgentryprice", "averageprice", "openprice",
    "averageentryprice", "einstiegskurs",
]  # fmt: skip
_PRICES = ["price", "markprice", "mark", "indexprice", "currentprice", "lastprice", "kurs"]
_KINDS = ["kind", "type", "positiontype", "art", "typ"]
_SIDES = ["side", "direction", "positionside", "richtung"]
_MARGINS = ["margin", "isolatedmargin", "isolatedwallet", "initialmargin"]

_KIND_BY_LABEL = {
    **dict.fromkeys(["perp", "perpetual", "future", "swap", "linear", "position"], (PERP, 0)),
    **dict.fromkeys(["long", "buy", "kauf"], (PERP, 1)),
    **dict.fromkeys(["short", "sell", "verkauf"], (PERP, -1)),
    **dict.fromkeys(
        ["collateral", "deposit", "deposited", "supply", "supplied", "supplie", "lend", "cash",
         "balance", "margin", "spot", "holding", "sicherheit", "guthaben"],
        (COLLATERAL, 0),
    ),
    **dict.fromkeys(
        ["debt", "borrow", "borrowed", "borrowing", "loan", "owed", "liability", "liabilitie",
         "variabledebt", "stabledebt", "schuld", "schulden", "kredit"],
        (DEBT, 0),
    ),
}  # fmt: skip
"""(kind, sign of a perp or 0) by label. A final "s" is removed first, hence "liabilitie"."""
_CONTRACT_ENDING = re.compile(r"(?<=.)(?: ?(?:PERPETUAL|PERP|SWAP)){1,2}$")


@dataclass(frozen=True, slots=True)
class AccountHolding:
    """One holding of an account.

    Args:
        account: the account id, 32 bytes.
        market: the market or asset, 32 bytes.
        kind: COLLATERAL, DEBT or PERP; only a perp's size is signed.
        size: in 10**-18 of a volatile asset, or 10**-6 of a dollar.
        quote: µUSD that a perp was opened for, negative for a long; None: it opens now.
        price: the asset's price in the file, in 10**-8 USD; 0: unknown.
    """

    account: bytes
    market: bytes
    kind: int
    size: int
    quote: int | None = None
    price: int = 0


def id_of(name: str) -> bytes:
    """Return the 32-byte id of an account: its hex address or id decoded, or else its name."""
    digits = name[2:] if name[:2].lower() == "0x" else ""
    if len(digits) in (40, 64):
        try:
            return bytes.fromhex(digits).ljust(32, b"\0")
        except ValueError:
            pass
    raw = name.encode()
    if len(raw) > 32:  # a hash suffix keeps long names distinct
        raw = raw[:23].decode(errors="ignore").encode() + b"~" + _short_hash(raw)
    return raw.ljust(32, b"\0")


def _short_hash(raw: bytes) -> bytes:
    return blake2b(raw, digest_size=4).hexdigest().encode()


def market_of(text: str) -> bytes:
    """Return the market of an asset or a pair: WETH, ETH/USDT:USDT and ETH-PERP are ETH-USD."""
    pair = _CONTRACT_ENDING.sub("", " ".join(words_of(text.partition(":")[0])))
    name = pair.replace(" ", "")
    if name in USD_ASSETS:
        return USDC
    try:
        return symbol(dollar_market(base_of_pair(pair) or name))
    except ValueError:
        raise ValueError(f"{text[:40]!r} is not an asset name") from None


def _is_header(cells: Sequence[str], _line: int) -> bool:
    names = {normalized(cell) for cell in cells}
    return not (names.isdisjoint(_ASSETS) or names.isdisjoint(_AMOUNTS)) or _is_whole_loan(names)


def _is_whole_loan(names: set[str]) -> bool:
    """Return whether a row describes a whole loan, with both collateral and debt."""
    return any(_columns_of(names, "collateral") + _columns_of(names, "debt"))


def _columns_of(names: Sequence[str] | set[str], prefix: str) -> tuple[str, str]:
    """Return the names of the columns with the asset and the amount of `prefix`, or empty texts."""
    asset = next((f"{prefix}{ending}" for ending in _ASSETS if f"{prefix}{ending}" in names), "")
    amount = next((f"{prefix}{ending}" for ending in _AMOUNTS if f"{prefix}{ending}" in names), "")
    return (asset, amount) if asset and amount else ("", "")


def decimals_of(market: bytes) -> int:
    """Return the decimals that sizes of a market are held in."""
    return DOLLAR_DECIMALS if market == USDC else COIN_DECIMALS


def read_holdings(
    path: Path,
    how: ReadOptions,
    on_total: Callable[[int], None],
    on_incomplete: Callable[[int], None],
    on_columns: Callable[[str], None],
) -> Iterator[AccountHolding]:
    """Yield the holdings that the rows of a table or a JSON file name.

    A spreadsheet's row of totals is left out, and `on_total` receives its number. `on_incomplete`
    receives that of a row with a holding that lacks its amount or asset, and `on_columns` which
    column was taken for what.

    Raises:
        OSError: it cannot be read.
        ValueError: a row is invalid or ambiguous.
    """
    choices = ColumnChoices(how.columns, ACCOUNT_ROLES, PRICE_ROLES)

    def is_header(cells: Sequence[str], line: int) -> bool:
        return _is_header(choices.renamed(cells, ACCOUNT_ROLES), line)

    table = _json(path) or table_reader.read(path, is_header, "assets and amounts")
    choices.check(table.header)
    names = [normalized(title) for title in choices.renamed(table.header, ACCOUNT_ROLES)]
    if not is_header(table.header, 0):
        raise ValueError(
            f"no columns of assets and amounts among {', '.join(table.header)}; name them `asset`"
            " and `amount`"
        )
    on_columns(_columns_text(table.header, names))
    numeric_names = [*_AMOUNTS, *_ENTRY_PRICES, *_PRICES, *_MARGINS]
    numeric_names += [_columns_of(names, prefix)[1] for prefix in ("collateral", "debt")]
    numeric_columns = [index for index, name in enumerate(names) if name in numeric_names]
    mark = DECIMAL_MARKS.get(how.decimal) or decimal_mark(
        (
            (line, row[column])
            for line, row in table.rows()
            for column in numeric_columns
            if column < len(row)
        ),
        table.separator,
    )
    for line, row in table.rows():
        if table_reader.is_total_row(row):
            on_total(line)
        else:
            try:
                cells = {name: cell for name, cell in zip(names, row, strict=False) if cell}
                yield from _holdings(cells, mark, path.stem)
                if _is_incomplete(cells, names):
                    on_incomplete(line)
            except ValueError as error:
                raise ValueError(f"row {line}: {error}") from None


def _columns_text(header: Sequence[str], names: Sequence[str]) -> str:
    """Return which column was taken for what, and what is assumed without one."""
    lists = _ACCOUNTS, _ASSETS, _AMOUNTS, _KINDS, _SIDES, _ENTRY_PRICES, _PRICES, _MARGINS
    spellings: dict[str, Sequence[str]] = dict(zip(ACCOUNT_ROLES, lists, strict=True))
    for prefix in ("collateral", "debt"):
        asset, amount = _columns_of(names, prefix)
        spellings |= {f"{prefix} asset": [asset], f"{prefix} amount": [amount]}
    found = {
        role: [one for one in known if one and one in names] for role, known in spellings.items()
    }
    positions = {role: names.index(known[0]) for role, known in found.items() if known}
    assumed = "" if "account" in positions else "; without a column `account`, it is one account"
    return taken_text(header, positions) + assumed


def _is_incomplete(row: Mapping[str, str], names: Sequence[str]) -> bool:
    """Return whether a row's non-empty cells name only one of a holding's asset and amount."""
    pairs = (_columns_of(names, prefix) for prefix in ("collateral", "debt"))
    if any((asset in row) != (amount in row) for asset, amount in pairs):
        return True
    lacks_amount = row.keys().isdisjoint(_AMOUNTS) and not _is_whole_loan(set(row))
    return lacks_amount and not row.keys().isdisjoint(_ASSETS)


def _holdings(
    row: Mapping[str, str], decimal_separator: str, default_account: str
) -> Iterator[AccountHolding]:
    """Yield a row's holdings: one asset, a loan and its collateral, or a perp and its margin."""

    def text(names: Sequence[str]) -> str:
        return next((row[name] for name in names if name in row), "")

    def number_in(names: Sequence[str], label: str) -> Decimal:
        cell = text(names)
        try:
            value = number(cell, decimal_separator) if cell else Decimal()
        except ValueError as error:
            raise ValueError(f"its {label} {error}") from None
        if abs(value) >= MAX_AMOUNT:
            raise ValueError(f"its {label} is {cell[:40]}; is it in the asset's smallest unit?")
        return value

    account = id_of(text(_ACCOUNTS) or default_account)
    if _is_whole_loan(set(row)):
        for label, kind in (("collateral", COLLATERAL), ("debt", DEBT)):
            asset, amount = _columns_of(tuple(row), label)
            if size := number_in([amount], amount):
                yield _make_holding(account, market_of(row[asset]), kind, size)
        return
    size, asset_name = number_in(_AMOUNTS, "amount"), text(_ASSETS)
    if not size:
        return
    if not asset_name:
        raise ValueError("names no asset")
    kind, sign = _kind(text(_KINDS), text(_SIDES), has_entry_price=bool(text(_ENTRY_PRICES)))
    market, price = market_of(asset_name), number_in(_PRICES, "price")
    if kind != PERP:
        yield _make_holding(account, market, kind, size, price=price)
        return
    if market == USDC:
        raise ValueError(f"{asset_name} is a dollar token and cannot be a perp")
    size = abs(size) * sign if sign else size
    yield _make_holding(account, market, kind, size, number_in(_ENTRY_PRICES, "entry price"), price)
    if margin := number_in(_MARGINS, "margin"):
        yield _make_holding(account, USDC, COLLATERAL, margin)


def _kind(kind: str, side: str, *, has_entry_price: bool) -> tuple[int, int]:
    """Return the kind of a holding, and its sign if the row gives one."""
    matches = [
        _KIND_BY_LABEL.get(
            normalized(label).removesuffix("s"), _KIND_BY_LABEL.get(normalized(label))
        )
        for label in (kind, side)
        if label and normalized(label) != "both"
    ]
    if None in matches:
        raise ValueError(f"{(kind or side)[:40]!r} is neither perp, collateral nor debt")
    known = [match for match in matches if match is not None]
    if known:
        return known[0][0], next((sign for _, sign in known if sign), 0)
    if not has_entry_price:
        raise ValueError("is it a perp, collateral or debt? say so in a column `kind`")
    return PERP, 0


def _make_holding(
    account: bytes,
    market: bytes,
    kind: int,
    size: Decimal,
    entry: Decimal = Decimal(),
    price: Decimal = Decimal(),
) -> AccountHolding:
    if kind != PERP and size < 0:
        size = -size if kind == DEBT else size
        if size < 0:
            raise ValueError("collateral must be positive; enter a loan as debt")
    if entry < 0 or price < 0:
        raise ValueError("a price must be positive")
    units = int(size * 10 ** decimals_of(market))
    quote = -int(size * entry * 10**DOLLAR_DECIMALS) if entry else None
    return AccountHolding(account, market, kind, units, quote, int(price * PRICE_UNIT))


def _json(path: Path) -> TextTable | None:
    """Return the flattened rows of a JSON file, or None if the file is not JSON."""
    with path.open("rb") as file:
        head = file.read(64)
    if not head.decode(json.detect_encoding(head), "replace").lstrip().startswith(("[", "{")):
        return None
    text = read_text(path, MAX_JSON)
    try:
        value = parse_json(text, str)
    except ValueError as error:
        try:  # JSON Lines
            value = [parse_json(line, str) for line in text.splitlines() if line.strip()]
        except ValueError:
            raise ValueError(f"cannot be read as JSON: {error}") from None
    names = tuple(dict.fromkeys(name for row in _flatten(value, {}) for name in row))
    check_size(columns=len(names))

    def rows() -> Iterator[tuple[int, Sequence[str]]]:
        for line, row in enumerate(_flatten(value, {}), 1):
            yield line, [row.get(name, "") for name in names]

    return TextTable(tuple(cells_of(names)) or ("nothing",), rows)


def _flatten(value: Any, inherited: Mapping[str, str]) -> Iterator[dict[str, str]]:
    """Yield the rows of a JSON value. A row inherits the fields of the objects around it."""
    if isinstance(value, list):
        for child in value:
            yield from _flatten(child, inherited)
        return
    if not isinstance(value, dict):
        raise ValueError(f"expected a holding, found {str(value)[:40]!r}")
    scalars = {
        name: cell_text(child)
        for name, child in value.items()
        if not isinstance(child, dict | list)
    }
    check_size(columns=len(scalars))
    nested = {name: child for name, child in value.items() if isinstance(child, dict | list)}
    if not nested:
        yield {**inherited, **scalars}
    elif titles := [name for name in scalars if normalized(name) in ("name", "id", "label")]:
        scalars["account"] = scalars.get("account") or scalars.pop(titles[0])
    for name, child in nested.items():
        folded_key = normalized(name).removesuffix("s")
        fields = {**inherited, **scalars}
        if folded_key in _KIND_BY_LABEL and folded_key not in ("position", "balance", "holding"):
            fields["kind"] = folded_key
            child = _by_asset(child)
        elif folded_key not in (
            "position",
            "balance",
            "holding",
            "account",
            "leg",
            "data",
            "result",
        ):
            fields["account"] = cell_text(name)
        yield from _flatten(child, fields)


def _by_asset(value: Any) -> Any:
    """Return {ETH: 30} as rows, and everything else as it is."""
    if (
        not isinstance(value, dict)
        or not {normalized(name) for name in value}.isdisjoint([*_ASSETS, *_AMOUNTS])
        or any(isinstance(child, dict | list) for child in value.values())
    ):
        return value
    return [{"asset": asset, "amount": amount} for asset, amount in value.items()]
