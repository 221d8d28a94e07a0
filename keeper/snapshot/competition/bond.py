"""Compute each keeper's free bond, so that the sum of its locks never exceeds its bond.

An award gives a keeper a liquidation to execute, and locks part of its bond until it has done so.

    free = bond − locks of open awards − penalties that the hub has not executed yet

The agreed state tracks every lock and releases it when its award ends. The locks on the hub are
ignored, because anyone can submit an old award there and freeze a bond for a week.

Only bonds that are not being withdrawn compete. That includes a bond that the hub marks as jailed:
the contract counts missed awards over all time, and missed_turns.py applies a cooldown instead.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass

from keeper.common.formulas.bond_locks import free_bond
from keeper.contracts.records.bonds import BondRecord, bonds
from keeper.snapshot.competition.state import Charge, OpenAward
from keeper.snapshot.decision_fields import PenaltyFields, fields_of
from keeper.snapshot.decisions import Context, Decision


@dataclass(frozen=True, slots=True)
class FreeBonds:
    """The free bond per keeper, in wei, as the awards of one view lock it.

    Args:
        free: the amount that each keeper can still lock.
        largest: the largest bond, including its locked part.

    Invariants: no more than the free amount is ever locked.
    """

    free: dict[bytes, int]
    largest: int = 0

    def eligible(self) -> dict[bytes, int]:
        """Return the free bond of the keepers that may bid at all."""
        return {keeper: amount for keeper, amount in self.free.items() if amount > 0}

    def lock(self, keeper: bytes, amount: int) -> None:
        """Lock an amount for one more award."""
        self.free[keeper] -= amount
        assert self.free[keeper] >= 0, "locks exceed the bond"


def free_bonds_of(
    context: Context,
    awards: Iterable[OpenAward],
    charges: Iterable[Charge],
    order_locks: Mapping[bytes, int],
) -> FreeBonds:
    """Return every bonded keeper's free bond.

    `charges` are penalties not yet sealed, and `order_locks` is the bond per keeper that is locked
    for cross-chain orders and duties.
    """
    hub = context.network.hub
    records = context.tables.get(hub)
    bond_records: dict[bytes, BondRecord] = {}
    if records is not None:
        bond_records = bonds(context.network.chain(hub), records)
    return free_bonds_in(bond_records, context.outstanding, awards, charges, order_locks)


def free_bonds_in(
    bond_records: Mapping[bytes, BondRecord],
    outstanding: Iterable[Decision],
    awards: Iterable[OpenAward],
    charges: Iterable[Charge],
    order_locks: Mapping[bytes, int],
) -> FreeBonds:
    """Return `free_bonds_of` for the hub's bonds and the outstanding decisions."""
    locked = dict(order_locks)
    for award in awards:
        keeper = award.ranks[0]  # the winner
        locked[keeper] = locked.get(keeper, 0) + award.lock
    charged = penalties_in_flight(outstanding)
    for charge in charges:
        charged[charge.keeper] = charged.get(charge.keeper, 0) + charge.amount
    active = {
        keeper: bond.amount for keeper, bond in bond_records.items() if bond.status.can_compete
    }
    free = {
        keeper: free_bond(amount, locked.get(keeper, 0), charged.get(keeper, 0))
        for keeper, amount in active.items()
    }
    return FreeBonds(free, max(active.values(), default=0))


def penalties_in_flight(decisions: Iterable[Decision]) -> dict[bytes, int]:
    """Return keeper → Σ penalties that the hub has not taken yet."""
    amounts: dict[bytes, int] = {}
    for decision in decisions:
        if decision.kind == "Penalty":
            penalty = fields_of(decision, PenaltyFields)
            amounts[penalty.keeper] = amounts.get(penalty.keeper, 0) + penalty.amount
    return amounts
