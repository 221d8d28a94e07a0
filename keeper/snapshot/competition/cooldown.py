"""Report a keeper's auction cooldown to its operator.

A keeper that missed its turn to execute an award or reveal a bid ranks last for a time
(missed_turns.py).
"""

from dataclasses import dataclass
from datetime import UTC, datetime

from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.committee import governance
from keeper.snapshot.committee.governance import governance_in
from keeper.snapshot.competition.missed_turns import unexpired_records
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.state import SnapshotState


@dataclass(frozen=True, slots=True)
class Cooldown:
    """A cooldown, in which a keeper ranks last: its end in unix seconds, and its cause."""

    until: int
    reason: str

    @property
    def text(self) -> str:
        """The cooldown as a clause for status messages."""
        until = datetime.fromtimestamp(self.until, UTC)
        return f"it ranks last in auctions until {until:%Y-%m-%d %H:%M} UTC: it {self.reason}"


def cooldown_of(
    network: NetworkSpec, agreed: SnapshotState, keeper: bytes, now: int
) -> Cooldown | None:
    """Return the cooldown of an operator address at a time in Unix seconds, or None."""
    record = unexpired_records(auctions_in(agreed.rules).missed, now).get(keeper)
    if record is None:
        return None
    initial = Parameters.decode(network.parameters)
    rules = governance.in_force(initial, governance_in(agreed.rules)).competition
    # Each repeated miss doubles the cooldown, at most `jail_after` times.
    until = record.cooldown_end(doublings=rules.jail_after)
    if now >= until:
        return None
    times = "once" if record.count == 1 else f"{record.count} times"
    return Cooldown(until, f"missed its turn {times}; it wins only tasks without other bids")
