"""Cross-chain orders for a backtest: read from a file, or invented from a seed.

A row of a file has a time, an origin, a destination, an amount and a fee in dollars, and may have
a deadline. A payment, which is the amount and the fee, can stand for the fee. A missing value is
assumed only if no unread column may hold it, and the notes say so.
"""

import math
import random
import re
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path

import msgspec

from keeper.common.formatting import CHAINS, count
from keeper.common.units import PPM
from policies.data import table_reader
from policies.data.columns import ABSENT, ORDER_ROLES, ColumnChoices, listed, normalized, taken_text
from policies.data.market_names import USD_ASSETS
from policies.data.parsing import DECIMAL_MARKS, day_first, decimal_mark, number, parse_time
from policies.data.series import ReadOptions
from policies.data.table import TextTable
from policies.interface.units import USD

MAX_ORDERS = 200_000
"""A backtest of this many takes about ten minutes for each policy."""
MAX_CHAINS = 8
"""Every view lists a lane for each pair of chains."""
MAX_DOLLARS = 10**9
"""A larger amount is probably given in the token's smallest unit."""
DAY_MS = 86_400_000
LIFE_MS, MAX_LIFE_MS = 3_600_000, 30 * DAY_MS
"""The time until an order's deadline if the file has none, and the longest that a client allows."""
FEE_PPM = 2_000
"""The fee of an order that names none."""

_ORIGINS = "origin", "orig", "from", "source", "src", "von"
_DESTINATIONS = "destination", "dest", "dst", "to", "target", "nach"
_TIMES = (
    "time", "timestamp", "blocktimestamp", "blocktime", "evtblocktime", "datetime", "date",
    "opened", "created", "createdat", "zeit",
)  # fmt: skip
_CHAIN_ENDINGS = "chainid", "chain", "chainname", "network", "blockchain", ""
_COLUMNS: Mapping[str, Sequence[str]] = {
    "time": [start + name for start in ("", *_ORIGINS, "deposit") for name in _TIMES],
    "origin": [name + ending for ending in _CHAIN_ENDINGS for name in _ORIGINS],
    "destination": [name + ending for ending in _CHAIN_ENDINGS for name in _DESTINATIONS],
    "amount": ("amount", "outputamount", "amountout", "dollars", "usd", "value", "size", "betrag"),
    "fee": ("fee", "fees", "relayerfee", "relayfee", "totalfee", "feeamount", "gebühr"),
    "payment": ("payment", "inputamount", "amountin"),
    "deadline": ("deadline", "filldeadline", "expires", "expiresat", "expiry", "frist"),
}
"""The names of each role's column, the preferred ones first."""
_MAY_HOLD = {
    "destination": re.compile(""),
    "fee": re.compile("fee|gebühr|cost|commission|charge|spread|reward|tip|paid|received|profit"),
    "deadline": re.compile("deadline|expir|until|valid|ttl|timeout|frist"),
}
"""The names of unread columns that may hold a value which would otherwise be assumed."""
_TOKEN = re.compile("token|asset|symbol|ticker|currency|coin")
_UNIT = re.compile(r"(?<=.)(?:in)?(?:usd[ct]?|utc|bps?|ppm|percent|pct)$")
_SHARE = re.compile(r"%|(?:bps?|ppm|percent|pct)\W*$", re.IGNORECASE)
_UNKNOWN_CHAINS = 1_000_001
"""The first id of the chains that a file names and this release does not know."""

INVENTED_CHAINS = (31501, 31502)
"""Those of a devnet."""
INVENTED_START_MS = 1_704_067_200_000  # 2024-01-01
# The shape of 4,156 transfers of dollar tokens over the Nomad bridge, January to July 2022.
_ORDERS_A_DAY, _DAILY_SIGMA = 20.6, 0.9
_FOLLOWS_SOON, _SOON_DAYS = 0.25, 150 / 86_400
"""This share of the orders follows the previous one within minutes."""
_FIRST_ORIGIN_SHARE, _REPEATED_DIRECTION = 0.6, 0.29
"""With the chance `_REPEATED_DIRECTION`, an order copies the direction of the previous one."""
_SIZE_QUANTILES = (
    1, 8, 29, 100, 200, 450, 670, 1_000, 1_100, 1_670, 2_400, 5_600, 10_000, 20_000, 30_000,
    50_000, 73_000, 106_000, 194_000, 400_000, 3_000_000,
)  # fmt: skip
"""Dollars, in steps of 5 % of the orders."""


class PastOrder(msgspec.Struct, frozen=True, array_like=True):
    """A user's offer of `amount + fee` µUSD on one chain for `amount` on another."""

    at_ms: int
    origin: int
    destination: int
    amount: int
    fee: int
    deadline_ms: int


def invent(
    seed: int, days: int, fee_ppm: int = FEE_PPM, chains: Sequence[int] = INVENTED_CHAINS
) -> list[PastOrder]:
    """Return orders between two chains, whose number varies from day to day."""
    rng, orders, side = random.Random(f"orders {seed}"), [], 0
    for day in range(days):
        a_day = _ORDERS_A_DAY * rng.lognormvariate(-(_DAILY_SIGMA**2) / 2, _DAILY_SIGMA)
        moment = float(day)
        while (moment := moment + _gap_days(rng, a_day)) < day + 1:
            if rng.random() >= _REPEATED_DIRECTION:
                side = int(rng.random() >= _FIRST_ORIGIN_SHARE)
            part, step = math.modf(rng.random() * (len(_SIZE_QUANTILES) - 1))
            low, high = _SIZE_QUANTILES[int(step) : int(step) + 2]
            amount = round(low * (high / low) ** part) * USD
            at_ms = INVENTED_START_MS + int(moment * 86_400) * 1000
            ends = chains[side], chains[1 - side]
            orders.append(PastOrder(at_ms, *ends, amount, amount * fee_ppm // PPM, at_ms + LIFE_MS))
    return orders


def _gap_days(rng: random.Random, a_day: float) -> float:
    is_soon = rng.random() < _FOLLOWS_SOON
    return rng.expovariate(1 / _SOON_DAYS if is_soon else a_day * (1 - _FOLLOWS_SOON))


def read(
    path: Path, how: ReadOptions | None = None, fee_ppm: int | None = None
) -> tuple[list[PastOrder], list[str]]:
    """Return a file's orders, oldest first, and notes on what was assumed or left out.

    Args:
        path: the file.
        how: resolves ambiguities.
        fee_ppm: replaces the file's fees.

    Raises:
        OSError: the file cannot be read.
        ValueError: it holds no orders, too many, or a bad row.
    """
    how = how or ReadOptions()
    choices = ColumnChoices(how.columns, ORDER_ROLES)

    def is_header(cells: Sequence[str], _line: int) -> bool:
        return len(_positions(cells, choices).keys() & {"time", "origin", "amount"}) > 1

    try:
        table = table_reader.read(path, is_header, "orders (time, origin, destination, amount)")
        return _OrderTable(table, choices, how, fee_ppm).read()
    except ValueError as error:
        raise ValueError(f"{path.name}: {error}") from error


def _positions(header: Sequence[str], choices: ColumnChoices) -> dict[str, int]:
    """Return the position of each role's column. One whose name ends with USD comes first."""
    chosen = choices.positions(header)
    names = [_UNIT.sub("", normalized(cell)) for cell in header]
    free: dict[str, list[int]] = {name: [] for name in names}
    for at, name in enumerate(names):
        if at not in chosen.values():
            free[name].append(at)
    tokens = sorted(filter(_TOKEN.search, free), key=lambda name: "symbol" not in name)
    of_fee = [name for name in tokens if "fee" in name]
    of_amount = [name for name in tokens if "fee" not in name]
    positions = {}
    for role, spellings in {**_COLUMNS, "token": of_amount, "fee_token": of_fee}.items():
        found = [at for name in spellings for at in free.get(name, ())]
        if role in chosen:
            positions[role] = chosen[role]
        elif found and role not in choices.names:
            positions[role] = min(found, key=lambda at: not _names_dollars(header[at]))
    if "token" in positions and "token" not in chosen:  # a swap has a second token
        first = names[positions["token"]]
        seconds = (
            at
            for name in of_amount
            if ("symbol" in name) == ("symbol" in first) or ("out" in name) != ("out" in first)
            for at in free[name]
        )
        if (other := next((at for at in seconds if at != positions["token"]), None)) is not None:
            positions["other_token"] = other
    return positions


def _names_dollars(name: str) -> bool:
    return "$" in name or normalized(name).endswith(("usd", "usdc", "usdt", "dollars"))


def _may_be_a_swap(header: Sequence[str], positions: Mapping[str, int]) -> bool:
    """Return whether the amount is an output in no named unit. The payment then checks it."""
    name = header[positions["amount"]] if "amount" in positions else ""
    return normalized(name) in ("outputamount", "amountout")


def _used_columns(header: Sequence[str], choices: ColumnChoices, has_fee: bool) -> dict[str, int]:
    """Return the position of each column to read. With `has_fee`, the user has given the fee.

    Raises:
        ValueError: one is missing or not in dollars, or an unread one may hold an assumed value.
    """
    choices.check(header, may_lack=(*_MAY_HOLD, "payment", "token", "fee_token"))
    positions = _positions(header, choices)
    if has_fee:
        positions.pop("fee", None)
    if "amount" not in positions and "payment" in positions:
        positions["amount"] = positions.pop("payment")
    if (has_fee or "fee" in positions) and not _may_be_a_swap(header, positions):
        positions.pop("payment", None)
    unread = [cell for at, cell in enumerate(header) if cell and at not in positions.values()]
    if role := next((one for one in ("time", "origin", "amount") if one not in positions), None):
        raise ValueError(f"no {role} among {listed(header)}; name it with --column {role}=NAME")
    known = {*positions, *choices.names, *(["fee"] if has_fee or "payment" in positions else [])}
    for role, pattern in _MAY_HOLD.items():
        candidates = [name for name in unread if pattern.search(normalized(name))]
        if candidates and role not in known:
            raise ValueError(
                f"the {role} may be in {listed(candidates)}; name its column with --column"
                f" {role}=NAME, or pass --column {role}={ABSENT}"
            )
    money = {
        one: header[positions[one]] for one in ("amount", "fee", "payment") if one in positions
    }
    if share := next(filter(_SHARE.search, money.values()), None):
        raise ValueError(f"the column {share!r} is not in dollars; convert it, or use --fee-ppm")
    in_tokens = {role for role, name in money.items() if not _names_dollars(name)}
    if "fee" not in in_tokens:
        positions.pop("fee_token", None)
    if not in_tokens - ({"fee"} if "fee_token" in positions else set()):
        positions.pop("token", None)
        positions.pop("other_token", None)
    return positions


class _OrderTable:
    """The rows of a file of orders, with the formats of its columns."""

    def __init__(
        self, table: TextTable, choices: ColumnChoices, how: ReadOptions, fee_ppm: int | None
    ) -> None:
        positions = _used_columns(table.header, choices, has_fee=fee_ppm is not None)
        unread = [name for at, name in enumerate(table.header) if at not in positions.values()]
        note = f"The backtest reads {taken_text(table.header, positions)}."
        if unread := list(filter(None, unread)):
            note += f" It ignores {listed(unread)}."
        self._how, self._notes = how, [note]
        is_in_dollars = _names_dollars(table.header[positions["amount"]])
        paid = "fee" if is_in_dollars else "amount"
        self._units = ("token", paid), ("other_token", paid), ("fee_token", "fee")
        self._rows: list[tuple[int, dict[str, str]]] = []
        for line, cells in table.rows():
            if len(self._rows) == MAX_ORDERS:
                raise ValueError(f"more than {MAX_ORDERS:,} orders; split the file")
            if not table_reader.is_total_row(cells):
                padded = [*cells, *[""] * len(table.header)]
                self._rows.append((line, {name: padded[at] for name, at in positions.items()}))
        if fee_ppm is None and positions.keys().isdisjoint(("fee", "payment")):
            fee_ppm = FEE_PPM
            self._notes.append(f"The file has no fees, so each is {FEE_PPM / 10_000:g} %.")
        if "deadline" not in positions:
            self._notes.append("The file has no deadlines, so each order expires after an hour.")
        self._fee_ppm = fee_ppm
        amounts = self._cells("amount", "fee", "payment")
        self._mark = DECIMAL_MARKS.get(how.decimal) or decimal_mark(amounts, table.separator)
        self._is_day_first = (
            how.dates == "day-first" if how.dates else day_first(self._cells("time", "deadline"))
        )
        self._chains = self._chain_ids()
        if "destination" not in positions:
            if len(set(self._chains.values())) != 2:
                raise ValueError(
                    "it needs a column `destination`, unless it has exactly two origins"
                )
            self._notes.append("The file has no destinations, so each is the other origin.")

    def read(self) -> tuple[list[PastOrder], list[str]]:
        """Return the orders and the notes."""
        orders, bad = [], []
        for line, row in self._rows:
            try:
                orders.append(self._order(row))
            except ValueError as error:
                bad.append(f"row {line}: {error}")
                if not self._how.skip_bad:
                    raise ValueError(f"{bad[0]}; --skip-bad leaves such rows out") from None
        if not orders:
            raise ValueError("it has no orders" + "".join(f"; {text}" for text in bad[:1]))
        if bad:
            self._notes.append(f"The backtest leaves out {count(len(bad), 'row')}, as {bad[0]}.")
        return sorted(orders, key=lambda order: order.at_ms), self._notes

    def _cells(self, *columns: str) -> list[tuple[int, str]]:
        return [(line, row[name]) for line, row in self._rows for name in columns if name in row]

    def _chain_ids(self) -> dict[str, int]:
        """Return the id of each chain by its normalized name."""
        known = {"optimism": 10}
        for chain, (title, _) in CHAINS.items():
            known |= {normalized(title): chain, normalized(title.split()[0]): chain}
        names = {_chain_key(cell) for _, cell in self._cells("origin", "destination")} - {""}
        ids = {
            name: int(name) if name.isdecimal() and len(name) < 16 else known.get(name)
            for name in sorted(names)
        }
        unknown = [name for name, chain in ids.items() if chain is None]
        invented = {name: _UNKNOWN_CHAINS + at for at, name in enumerate(unknown)}
        chains = {name: invented[name] if chain is None else chain for name, chain in ids.items()}
        if len(set(chains.values())) > MAX_CHAINS:
            raise ValueError(f"it names more than {MAX_CHAINS} chains; keep those that you serve")
        self._notes += [f"Policies see {name[:40]} as chain {at}." for name, at in invented.items()]
        return chains

    def _order(self, row: Mapping[str, str]) -> PastOrder:
        def cell[T](column: str, parse: Callable[[str], T]) -> T:
            try:
                return parse(row[column])
            except ValueError as error:
                raise ValueError(f"the {column} {error}") from None

        at_ms, origin = cell("time", self._time), cell("origin", self._chain)
        if "destination" in row:
            destination = cell("destination", self._chain)
        else:
            (destination,) = set(self._chains.values()) - {origin}
        if destination == origin:
            raise ValueError("the origin is also the destination")
        for role, what in self._units:
            token = row.get(role, "")
            is_unknown = not token or (role == "other_token" and token.startswith("0x"))
            if not is_unknown and normalized(token).upper() not in USD_ASSETS:
                raise ValueError(
                    f"the {what} is in {token[:20]}; name a column of dollars {what}_usd"
                )
        if not (amount := cell("amount", self._dollars)):
            raise ValueError("the amount is 0")
        payment = cell("payment", self._dollars) if "payment" in row else amount
        if payment < amount:
            raise ValueError("the payment is below the amount")
        if payment > 2 * amount:
            raise ValueError("the payment is over twice the amount; both must be in dollars")
        if self._fee_ppm is not None:
            fee = amount * self._fee_ppm // PPM
        else:
            fee = cell("fee", self._dollars) if "fee" in row else payment - amount
        deadline_ms = cell("deadline", self._time) if row.get("deadline") else at_ms + LIFE_MS
        if not at_ms < deadline_ms <= at_ms + MAX_LIFE_MS:
            raise ValueError("the deadline is not within 30 days after the time")
        return PastOrder(at_ms, origin, destination, amount, fee, deadline_ms)

    def _time(self, text: str) -> int:
        return parse_time(text, self._is_day_first)

    def _chain(self, text: str) -> int:
        if (chain := self._chains.get(_chain_key(text))) is None:
            raise ValueError("is empty")
        return chain

    def _dollars(self, text: str) -> int:
        value = number(text, self._mark)
        if not 0 <= value <= MAX_DOLLARS:
            raise ValueError(f"is not between 0 and {MAX_DOLLARS:,} dollars: {text[:40]!r}")
        return int(value * USD)


def _chain_key(text: str) -> str:
    """Return a chain's name or number without the format that a spreadsheet may have given it."""
    return normalized(re.sub(r"(?<=\d)[.,]0{1,2}$", "", text))
