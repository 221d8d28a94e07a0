"""Record which members vote for blocks, so that an operator can see whose votes are missing.

Only notarize votes, which accept a block, count. A member that cannot validate blocks still sends
heartbeats and nullify votes, which end a view without a block. A quorum certificate cannot show who
is missing, because it holds only the first votes to arrive. The record is informational: signatures
are not checked, and consensus does not use it.
"""

from p2p.types import Heartbeat, Kind, Message, Vote

MISSING_S = 10.0
"""A member's votes are missing once this keeper has voted for this long without one from it."""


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

    def on_message(self, sender: int, message: Message, now: float) -> None:
        """Record a message that this keeper received or sent."""
        if isinstance(message, Heartbeat):
            self.heads[sender] = dict(message.heads)
        if not isinstance(message, Vote) or message.kind is not Kind.NOTARIZE:
            return
        signer, view = message.signer, message.view
        if signer == self._me:
            if sender == signer and view > self._views[signer]:
                self._views[signer], self._voted_at = view, now
                for member in self.without_vote(view):
                    self._unanswered.setdefault(member, now)
        elif signer in self._views and view != self._views[signer]:  # not a repeated vote
            self._views[signer] = view
            self._unanswered.pop(signer, None)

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
        since = sorted(self._unanswered.items())
        return tuple([member for member, at in since if self._voted_at - at >= MISSING_S])
