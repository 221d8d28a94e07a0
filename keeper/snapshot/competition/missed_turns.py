"""Compute the slashing and cooldown of a keeper that misses its turn in an auction.

    a missed turn ─▶ an incident begins ── INCIDENT_S ──▶ the next miss is a new incident
                     └─ all its misses together cost as much as the largest one
    cooldown: COOLDOWN_S after an incident, doubling with each further one
    an award executed in its own turn cancels one incident; a day without any cancels all

A missed turn is an award that the winner did not execute, or a commitment that it did not reveal. A
stalled machine misses many turns at once, as does every keeper in a fast market, and that counts as
one incident. A keeper in cooldown ranks last but is not excluded. It still wins tasks without other
bids, so a network always has an eligible bidder. Provable misbehaviour costs the whole bond instead
(false_heads.py). `OmitDefault` and `BigInt` affect only the encoding.
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from keeper.common.storage.codec import BigInt, OmitDefault

INCIDENT_S = 600
"""Misses within ten minutes are assumed to have one cause."""
COOLDOWN_S = 600
"""Cooldown after a first incident: long enough that a keeper cannot stall auction after auction,
and short enough that a restart costs an honest keeper little.
"""
EXPIRY_S = 86_400
"""A keeper's record is cleared after a day without an incident."""
MAX_DOUBLINGS = 6
"""Keeps the longest cooldown below a day, regardless of governance."""


@dataclass(frozen=True, slots=True)
class MissedTurns:
    """A keeper's last incident.

    Args:
        keeper: its address.
        count: incidents that have not been cancelled.
        began: unix seconds at which the last one began.
        cost: the part of the bond that it has cost, in wei.
    """

    keeper: bytes
    count: int
    began: OmitDefault[int] = 0
    cost: OmitDefault[BigInt] = 0

    def after_miss(self, cost: int, now: int) -> tuple[MissedTurns, int]:
        """Return the record after one more missed turn, and what is to be charged for it."""
        if now >= self.began + INCIDENT_S:
            return MissedTurns(self.keeper, self.count + 1, now, cost), cost
        after = replace(self, count=max(1, self.count), cost=max(cost, self.cost))
        return after, after.cost - self.cost

    def after_success(self) -> MissedTurns:
        """Return the record after an award that was carried out in its own turn."""
        return replace(self, count=max(0, self.count - 1))

    def cooldown_end(self, doublings: int) -> int:
        """Return the unix second at which the keeper's cooldown ends.

        Args:
            doublings: how many times the cooldown can double, a governed parameter (`jail_after`).
        """
        if not self.count:
            return 0
        return self.began + (COOLDOWN_S << min(self.count - 1, doublings, MAX_DOUBLINGS))


def unexpired_records(records: Iterable[MissedTurns], now: int) -> dict[bytes, MissedTurns]:
    """Return keeper → record of those that are not forgotten yet."""
    return {
        record.keeper: record
        for record in records
        if now < record.began + (EXPIRY_S if record.count else INCIDENT_S)
    }


def keepers_in_cooldown(
    records: Mapping[bytes, MissedTurns], doublings: int, now: int
) -> frozenset[bytes]:
    """Return the keepers that are in cooldown now."""
    return frozenset(k for k, record in records.items() if now < record.cooldown_end(doublings))
