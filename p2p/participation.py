"""Record which members vote for blocks, so that an operator can see whose votes are missing.

Only notarize votes, which accept a block, count. A member that cannot validate blocks still sends
heartbeats and nullify votes, which end a view without a block. A quorum certificate cannot show who
is missing, because it holds only the first votes to arrive. The record is informational: signatures
are not checked, and consensus does not use it.
"""

from enum import IntEnum

from p2p.consensus.recovery import is_skip_view
from p2p.types import Heartbeat, Kind, Message, Vote

MISSING_S = 10.0
"""A member's votes are missing once this keeper has voted for this long without one from it."""
ABSTENTION_CHAIN = 0
"""A heartbeat carries an `Abstention` as the height of this chain."""


class Abstention(IntEnum):
    """Why a member votes for no block, according to itself."""

    LOST_LOG = 1
    CANNOT_VALIDATE = 2


class Participation:
    """The newest notarize vote and chain heights of each member of one committee."""

    def __init__(self, size: int, me: int) -> None:
        self._me = me
        self._views = dict.fromkeys(range(size), 0)
        self._voted_at = 0.0
        self._unanswered: dict[int, float] = {}
        """Member → the time of this keeper's first vote after that member's last."""
        self.heads: dict[int, dict[int, int]] = {}
        """Member → chain → the newest indexed block, according to its last heartbeat."""
        self._any_vote_at = dict.fromkeys(range(size), 0.0)
        self._nullifying = (0, 0.0)
        """The view of this keeper's newest nullify vote, and when it first sent that vote."""
        self._unjoined: dict[int, tuple[float, float]] = {}
        """Member → the times of its first and last notarize votes since this keeper's last."""

    def on_message(self, sender: int, message: Message, now: float) -> None:
        """Record a message that this keeper received or sent."""
        if isinstance(message, Heartbeat):
            self.heads[sender] = dict(message.heads)
        if isinstance(message, Vote) and message.signer == sender:
            self._any_vote_at[sender] = now
            is_own_nullify = sender == self._me and message.kind is Kind.NULLIFY
            if (
                is_own_nullify
                and message.view > self._nullifying[0]
                and not is_skip_view(message.view)
            ):
                self._nullifying = message.view, now
        if not isinstance(message, Vote) or message.kind is not Kind.NOTARIZE:
            return
        signer, view = message.signer, message.view
        if signer == self._me:
            if sender == signer and view > self._views[signer]:
                self._views[signer], self._voted_at = view, now
                self._unjoined.clear()
                for member in self.without_vote(view):
                    self._unanswered.setdefault(member, now)
        elif signer in self._views and view != self._views[signer]:  # not a repeated vote
            self._views[signer] = view
            self._unanswered.pop(signer, None)
            if view > self.own_view:
                self._unjoined[signer] = self._unjoined.get(signer, (now, now))[0], now

    @property
    def is_left_out(self) -> bool:
        """Whether another member has voted for blocks for a while, and this keeper has not."""
        return any(last - first >= MISSING_S for first, last in self._unjoined.values())

    def abstentions(self) -> dict[int, int]:
        """Return the `Abstention` in each member's last heartbeat, including this keeper's."""
        return {
            member: heads[ABSTENTION_CHAIN]
            for member, heads in self.heads.items()
            if ABSTENTION_CHAIN in heads
        }

    def without_vote(self, view: int) -> tuple[int, ...]:
        """Return the members whose last notarize vote was for an earlier view."""
        return tuple([member for member, voted in self._views.items() if voted < view])

    @property
    def own_view(self) -> int:
        """The view of this keeper's last notarize vote."""
        return self._views[self._me]

    def indexed_height(self, chain: int, faults: int) -> int:
        """Return the highest block that more than `faults` other members have indexed, or -1.

        `faults` is the number of Byzantine members that the committee tolerates.
        """
        heights = [
            heads.get(chain, -1) for member, heads in self.heads.items() if member != self._me
        ]
        return sorted(heights, reverse=True)[faults] if len(heights) > faults else -1

    def missing(self) -> tuple[int, ...]:
        """Return the other members that have stopped voting while this keeper votes."""
        since = self._unanswered.items()
        missing = {member for member, at in since if self._voted_at - at >= MISSING_S}
        (view, began), repeated_at = self._nullifying, self._any_vote_at[self._me]
        if view >= max(self.own_view, 1):  # in a view that does not end, voters repeat their votes
            for member, voted_at in self._any_vote_at.items():
                if repeated_at - max(began, voted_at) >= MISSING_S:
                    missing.add(member)
        return tuple(sorted(missing))
