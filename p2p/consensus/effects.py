"""The effects that the consensus core returns to its driver, and its timing parameters.

Persist                          must be durable before any later effect is performed
Broadcast, Send                  messages to members (by index)
Finalized, Jumped, Equivocated   results for the node
Refused, Noted                   rejected messages, and events for `keeper audit view`

The driver is the loop that does the I/O for the pure core.
"""

from dataclasses import dataclass, field
from typing import Final

from keeper.common.reasons import Reason
from p2p.consensus.voting import Evidence
from p2p.consensus.wal import Record
from p2p.types import Certificate, Message, SignedObservation

_ROUNDING = 1e-6
"""Tolerance in ticks, so that `tick_at(start_of(k))` is k despite a float's 0.2 µs resolution."""


@dataclass(frozen=True, slots=True)
class Timing:
    """Consensus timing, in seconds. `genesis` is the unix time at which tick 0 starts."""

    genesis: float
    tick_s: float = 1.0
    bound_s: float = 0.4
    """D, the bound within which a message usually arrives."""
    grace_s: float = 0.05
    """How long a leader with a quorum of observations waits for the rest."""
    skip_s: float = 3.0
    """A leader that has been silent for this long is skipped."""
    heartbeat_s: float = 1.0
    beat_s: float = 0.0
    """Heartbeats are sent when the clock is a multiple of this, so that a member reads them all in
    one wake-up. If it is 0, as in old recordings, each is sent `heartbeat_s` after the last one.
    """
    max_steps: int = 14
    """How often failed views may multiply D by 1.5. From 0.15 s, a view may then take 131 s."""
    skips: bool = True
    """Whether a keeper may skip views in order to recover. It is False only in the replay of a
    recording from release 0.4.0 or earlier.
    """
    active_grace_s: float = 0.0
    """The leader waits this long instead of `grace_s`, if that is longer, while it lacks the
    observation of a member that is not silent. It is 0 in recordings up to release 0.5.0.
    """
    rest_ticks: int = 1
    """While nothing changes, members observe only the ticks that are multiples of this. It is 1 in
    recordings up to release 0.7.0.
    """

    @property
    def longest_grace_s(self) -> float:
        """The most by which a missing observation delays a view."""
        return max(self.grace_s, self.active_grace_s)

    def tick_at(self, now: float) -> int:
        """Return the number of the tick that `now` is in; 0 before the genesis."""
        return max(0, int((now - self.genesis) / self.tick_s + _ROUNDING))

    def start_of(self, tick: int) -> float:
        """Return when a tick starts."""
        return self.genesis + tick * self.tick_s

    def beat_after(self, now: float) -> float:
        """Return when the next heartbeat is due."""
        if not self.beat_s:
            return now + self.heartbeat_s
        return (now // self.beat_s + 1) * self.beat_s


@dataclass(frozen=True, slots=True)
class Persist:
    """Write these to the log, durably, before any later effect."""

    records: tuple[Record, ...]


@dataclass(frozen=True, slots=True)
class Broadcast:
    """Send to every other member."""

    message: Message


@dataclass(frozen=True, slots=True)
class Send:
    """Send to one member."""

    member: int
    message: Message


@dataclass(frozen=True, slots=True)
class Finalized:
    """A finalized block. Blocks are reported in chain order, once each.

    `root` is the Merkle root of its decisions. `certificate` holds a quorum's finalize votes for
    this block, or for the descendant that finalized it.
    """

    epoch: int
    view: int
    digest: bytes
    parent: bytes
    tick: int
    root: bytes
    payload: bytes
    observations: tuple[SignedObservation, ...]
    certificate: Certificate


@dataclass(frozen=True, slots=True)
class Jumped:
    """The final block skipped ahead to `digest`, past blocks that this keeper never received."""

    from_view: int
    view: int
    digest: bytes


@dataclass(frozen=True, slots=True)
class Equivocated:
    """A member signed two conflicting votes; both signatures were verified."""

    evidence: Evidence


@dataclass(frozen=True, slots=True)
class Refused:
    """A member's message was rejected."""

    member: int
    reason: Reason
    detail: str = ""
    view: int | None = field(default=None, repr=False)
    """The message's view, if it matters. It is not in the `repr`, which 0.1.0 records hash."""


class ViewEvent:
    """The codes of `Noted.event`. They are stored, hashed and used as metric labels.

    They are plain strings and not an enum, because 0.1.0 records hash their `repr`.
    """

    ENTERED: Final = "entered"
    LEADER_INACTIVE: Final = "leader silent"
    PROPOSAL: Final = "proposal"
    TIMEOUT: Final = "deadline"
    VOTES_MISSING: Final = "votes missing"
    NOT_VOTING: Final = "not voting"
    DATA_MISSING: Final = "not yet"
    NOTARIZED: Final = "notarized"
    NULLIFIED: Final = "nullified"
    FINALIZED: Final = "finalized"
    EQUIVOCATION: Final = "equivocation"
    PROPOSAL_TOO_LARGE: Final = "proposal too large"
    STATE_MISSING: Final = "state missing"
    VOTING_RESUMED: Final = "signing again"
    OWN_VOTE_UNKNOWN: Final = "own vote unknown"
    INVALID_BLOCK: Final = "wrong"
    """A prefix, which a colon and the reason code follow."""


@dataclass(frozen=True, slots=True)
class Noted:
    """A `ViewEvent` in a view; `members` are those involved."""

    view: int
    event: str
    members: tuple[int, ...] = ()
    detail: str = ""


Effect = Persist | Broadcast | Send | Finalized | Jumped | Equivocated | Refused | Noted
EFFECT_CODES: dict[type[Effect], str] = {
    Persist: "persist",
    Broadcast: "broadcast",
    Send: "send",
    Finalized: "finalized",
    Jumped: "jumped",
    Equivocated: "equivocated",
    Refused: "refused",
    Noted: "noted",
}
"""The names of the effects in digests and in the output of `keeper audit replay`."""
