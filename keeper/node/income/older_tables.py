"""Move the earnings that releases up to 0.4.0 stored into the income ledger.

`earned` has single amounts, and `earned_before` sums of older ones. Both are net of the gas in
their column `gas_gwei`, and have no times. `policy_results` has the liquidations' profit by hour.
"""

import sqlite3
from collections import Counter
from dataclasses import dataclass, field

from keeper.common.storage.store import Store
from policies.api import Kind
from policies.records.income import IncomeEntry, IncomeKind

OLDER_LABELS: dict[str, str] = {
    IncomeKind.LIQUIDATIONS: "Liquidations, after their gas",
    IncomeKind.OTHER_WORK: "Other work",
    IncomeKind.PENALTIES: "Fines",
    IncomeKind.FILL_FEES: "Fees for filling orders",
    IncomeKind.MEMBER_REWARDS: "Member rewards",
    IncomeKind.AWARD_REWARDS: "Rewards for executed awards",
    IncomeKind.GAS_REFUNDS: "Gas refunds",
    IncomeKind.GUARD_BRIDGE_FEES: "Bridge fees of the guard, at most",
    IncomeKind.RPC_CALLS: "RPC calls, at the configured price",
}
"""The first releases stored these texts in place of codes. They are the row ids in `/overview`."""
_KINDS = {name: kind for kind in IncomeKind for name in (kind, OLDER_LABELS.get(kind))}
_POLICIES: dict[str, str] = {
    IncomeKind.LIQUIDATIONS: Kind.LIQUIDATION,
    IncomeKind.AWARD_REWARDS: Kind.LIQUIDATION,
    IncomeKind.ROUTING_BRIDGE_FEES: Kind.ROUTING,
    IncomeKind.STANDBY_FEES: Kind.PROTECTION,
    IncomeKind.PREMIUMS: Kind.PROTECTION,
    IncomeKind.GUARD_BRIDGE_FEES: "guard",
}
_EARNINGS = {
    "earned": "SELECT key, what, uusd, chain, 1, gas_gwei FROM earned",
    "earned_before": "SELECT CAST(what || chain AS BLOB), what, uusd, chain, times, gas_gwei"
    " FROM earned_before",
}
_FEES = {
    "tx_task": "SELECT chain, 1, (CAST(fee AS INTEGER) + 999999999) / 1000000000 FROM tx_task"
    " WHERE fee IS NOT NULL",
    "tx_paid": "SELECT chain, times, gwei FROM tx_paid",
}


@dataclass(slots=True)
class OlderIncome:
    """Entries, rows of `income_hours`, and the transaction ledger's last event that they cover."""

    entries: list[IncomeEntry] = field(default_factory=list)
    hours: list[tuple[str, int, int]] = field(default_factory=list)
    last_event: int = 0


def has_older_earnings(store: Store) -> bool:
    """Return whether `take_older_income` would delete tables."""
    return any(name in _EARNINGS for (name,) in store.read("SELECT name FROM sqlite_master"))


def take_older_income(rows: sqlite3.Connection) -> OlderIncome:
    """Return the older earnings and all other gas that was paid so far, and delete the earnings."""
    tables = {name for (name,) in rows.execute("SELECT name FROM sqlite_master")}
    older, counts, gas = OlderIncome(), Counter[int](), Counter[int]()
    for table in sorted(tables & _FEES.keys()):
        for chain, count, gwei in rows.execute(_FEES[table]):
            counts[chain] += count
            gas[chain] += gwei
    for table in sorted(tables & _EARNINGS.keys()):
        for key, what, uusd, chain, count, gwei in rows.execute(_EARNINGS[table]):
            kind = _KINDS.get(what, IncomeKind.OTHER_WORK)
            policy = _POLICIES.get(kind, "")
            older.entries.append(IncomeEntry(kind, key, uusd, policy, chain, count=count))
            counts[chain] -= count
            gas[chain] -= gwei
        rows.execute(f"DROP TABLE {table}")
    older.entries += [
        IncomeEntry(
            IncomeKind.GAS, chain.to_bytes(8), None, "", chain, -max(0, gas[chain]), count=count
        )
        for chain, count in (+counts).items()
    ]
    if "tx_event" in tables:
        (older.last_event,) = rows.execute("SELECT coalesce(max(id), 0) FROM tx_event").fetchone()
    if "policy_results" in tables:
        realised = "FROM policy_results WHERE name = 'realised'"
        older.hours = rows.execute(f"SELECT kind, hour, value {realised}").fetchall()
        rows.execute(f"DELETE {realised}")
    return older
