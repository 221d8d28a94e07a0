"""The entries of a keeper's income ledger, which its record repeats for backtests."""

from collections.abc import Iterable
from enum import StrEnum

import msgspec

OWN = b""
"""In place of a keeper's address: the complete account of the keeper that keeps the ledger."""


class IncomeKind(StrEnum):
    """The stored code of an income or a cost."""

    LIQUIDATIONS = "liquidations"
    DELIVERIES = "deliveries"
    GAS = "gas"
    OTHER_WORK = "other_work"
    PENALTIES = "penalties"
    FILL_FEES = "fill_fees"
    MEMBER_REWARDS = "member_rewards"
    AWARD_REWARDS = "award_rewards"
    GAS_REFUNDS = "gas_refunds"
    GUARD_BRIDGE_FEES = "guard_bridge_fees"
    ROUTING_BRIDGE_FEES = "routing_bridge_fees"
    RPC_CALLS = "rpc_calls"
    STANDBY_FEES = "standby_fees"
    PREMIUMS = "premiums"


class IncomeEntry(msgspec.Struct, frozen=True, omit_defaults=True):
    """An income, or a cost with a negative amount. It replaces an entry of the same `identity`.

    Args:
        kind: what was earned or paid.
        key: the id of its award, order, transaction or payout.
        uusd: its value at the time, or None while the native token has no price.
        policy: the kind of policy that caused it, `guard`, or empty.
        chain: where it is paid, or 0.
        gwei: the amount, if it is paid in the chain's native token.
        price: the auction's price or rebate in µUSD, which `uusd` already lacks.
        keeper: `OWN`, or an address for what the final views show of any keeper, also this one.
        count: the payments that it stands for. 0 cancels an entry, as after a reorg.
        at_ms, policy_name: when it was first booked, and the policy that ran then.
    """

    kind: IncomeKind
    key: bytes
    uusd: int | None
    policy: str = ""
    chain: int = 0
    gwei: int = 0
    price: int = 0
    keeper: bytes = OWN
    count: int = 1
    at_ms: int = 0
    policy_name: str = ""

    @property
    def identity(self) -> tuple[bytes, IncomeKind, bytes]:
        """The keeper, the kind and the key."""
        return self.keeper, self.kind, self.key


class Booked(msgspec.Struct, frozen=True, tag="booked"):
    """In a record: the ledger's new and changed entries."""

    entries: tuple[IncomeEntry, ...]


def income_in(record: Iterable[object]) -> list[IncomeEntry]:
    """Return the ledger's entries among those of a record, without replaced or cancelled ones."""
    batches = (batch for batch in record if isinstance(batch, Booked))
    latest = {entry.identity: entry for batch in batches for entry in batch.entries}
    return [entry for entry in latest.values() if entry.count]
