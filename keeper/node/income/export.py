"""Write the own account of the income ledger as CSV."""

import csv
from collections import Counter
from collections.abc import Iterator, Sequence
from datetime import UTC, datetime
from decimal import Decimal
from typing import TextIO

from keeper.node.income.ledger import IncomeLedger, IncomeTotal
from policies.records.income import IncomeEntry, IncomeKind

COLUMNS = "time", "policy_kind", "policy", "kind", "chain", "usd", "native", "price_usd", "id"


def write_csv(income: IncomeLedger, file: TextIO) -> None:
    """Write one row for each entry. The column `usd` adds up to the ledger's net result."""
    entries, writer = income.own_entries(), csv.writer(file, lineterminator="\n")
    writer.writerow(COLUMNS)
    writer.writerows(map(_row, (*_pruned(income.totals(), entries), *entries)))


def _pruned(totals: Sequence[IncomeTotal], kept: Sequence[IncomeEntry]) -> Iterator[IncomeEntry]:
    """Yield the sums of the entries that are no longer stored."""
    uusd, gwei = Counter[tuple[str, str, int]](), Counter[tuple[str, str, int]]()
    for sign, rows in ((1, totals), (-1, kept)):
        for row in rows:
            uusd[row.kind, row.policy, row.chain] += sign * (row.uusd or 0)
            gwei[row.kind, row.policy, row.chain] += sign * row.gwei
    for group, amount in uusd.items():
        if amount or gwei[group]:
            kind, policy, chain = group
            yield IncomeEntry(IncomeKind(kind), b"", amount, policy, chain, gwei[group])


def _row(entry: IncomeEntry) -> tuple[object, ...]:
    time, name = datetime.fromtimestamp(entry.at_ms // 1000, UTC), entry.policy_name
    return (
        f"{time:%Y-%m-%dT%H:%M:%SZ}" if entry.at_ms else "",
        entry.policy,
        f"'{name}" if name.lstrip().startswith(tuple("=+-@")) else name,  # not a formula
        entry.kind,
        entry.chain or "",
        "" if entry.uusd is None else _decimal(entry.uusd, 6),
        _decimal(entry.gwei, 9) if entry.gwei else "",
        _decimal(entry.price, 6) if entry.price else "",
        f"0x{entry.key.hex()}" if entry.key else "",
    )


def _decimal(units: int, decimals: int) -> str:
    return f"{Decimal(units).scaleb(-decimals):f}"
