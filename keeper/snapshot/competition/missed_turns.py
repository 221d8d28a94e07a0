"""Missed turns: what they cost a keeper, and how long it comes behind the others.

    a turn missed ─▶ an incident begins ── INCIDENT_S ──▶ the next one is another incident
                     └─ all that is missed in it costs as much as the largest of it
    behind the others: REST_S after an incident, twice as long after each further one
    an award carried out in its own turn takes one incident back, a day without any takes all

A turn is an award that the winner let pass, or a commitment that it did not open. A machine that
stands still for a moment misses many turns at once, and so does every keeper in a fast market: that
is one incident. Being behind excludes nobody: who is behind wins what nobody else bids for, so a
network always has somebody who may compete. Proven lies cost the whole bond instead
(false_heads.py).
"""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace

from keeper.common.codec import Later, Wide

INCIDENT_S = 600
"""What is missed within ten minutes has one cause."""
REST_S = 600
"""Behind the others after a first incident: long enough that nobody stalls one auction after the
other, short enough that a restart costs an honest keeper little."""
FORGOTTEN_S = 86_400
"""A day without an incident, and all is forgotten."""
MOST_DOUBLINGS = 6
"""The longest rest is below a day, whatever governance says."""


@dataclass(frozen=True, slots=True)
class Missed:
    """A keeper's last incident.

    Args:
        keeper: who.
        count: incidents that nothing has taken back yet.
        began: unix seconds at which the last one began.
        cost: bond units that it has cost.
    """

    keeper: bytes
    count: int
    began: Later[int] = 0
    cost: Later[Wide] = 0

    def again(self, cost: int, now: int) -> tuple["Missed", int]:
        """Return the record after one more missed turn, and what is to be charged for it."""
        if now >= self.began + INCIDENT_S:
            return Missed(self.keeper, self.count + 1, now, cost), cost
        after = replace(self, count=max(1, self.count), cost=max(cost, self.cost))
        return after, after.cost - self.cost

    def redeemed(self) -> "Missed":
        """Return the record after an award that was carried out in its own turn."""
        return replace(self, count=max(0, self.count - 1))

    def behind_until(self, doublings: int) -> int:
        """Return the unix second from which the keeper is among the others again.

        Args:
            doublings: incidents up to which each further one doubles the rest (`jail_after`).
        """
        if not self.count:
            return 0
        return self.began + (REST_S << min(self.count - 1, doublings, MOST_DOUBLINGS))


def remembered(records: Iterable[Missed], now: int) -> dict[bytes, Missed]:
    """Return keeper → record of those that are not forgotten yet."""
    return {
        record.keeper: record
        for record in records
        if now < record.began + (FORGOTTEN_S if record.count else INCIDENT_S)
    }


def behind(records: Mapping[bytes, Missed], doublings: int, now: int) -> frozenset[bytes]:
    """Return the keepers that come behind the others now."""
    return frozenset(k for k, one in records.items() if now < one.behind_until(doublings))
