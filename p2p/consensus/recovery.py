"""Decide when a keeper without its vote log may sign, and when a committee skips to unused views.

    lost log ─┬─ a block of a later slot is final ─────────────────────▶ it votes again
              └─ stalled ─▶ quorum of Z in a skip view ─▶ first block ─▶ it votes again
                                                   needs enough witnesses, or the operator's consent

A witness is another member that votes for the first block after a skip. The safety argument is in
docs/explanation/decisions/0006-lost-vote-logs.md.
"""

from p2p.consensus.voting import VoteTally
from p2p.types import Committee, Kind

SLOT_TICKS = 10
"""The length of a slot, which is also the tolerated difference between honest clocks."""
SLOT_VIEWS = 100_000
"""The distance between skip views: far more views than a committee can pass in one slot."""


def is_skip_view(view: int) -> bool:
    """Return whether a nullify certificate of this view also ends all views below it."""
    return view > 0 and view % SLOT_VIEWS == 0


def is_reserved(view: int) -> bool:
    """Return whether members vote only to nullify this view."""
    return is_skip_view(view) or is_skip_view(view - 1)


def witnesses_needed(committee: Committee) -> int:
    """Return how many members always include an honest signer of any given certificate."""
    return committee.size - committee.quorum + committee.faults + 1


class Skips:
    """One keeper's part in skipping views: its progress, the votes, and the operator's consent."""

    def __init__(self, committee: Committee) -> None:
        self.votes = VoteTally(committee)
        """The nullify votes in the skip views of the current slot and its neighbours."""
        self.tick = 0
        self._final_tick = self._view_tick = 0
        self._consent_tick: int | None = None
        self._skipped_since_consent = False

    def start(self) -> None:
        """Count the time without progress from now."""
        self._final_tick = self._view_tick = self.tick

    def set_tick(self, tick: int) -> None:
        """Follow the clock, in either direction."""
        if tick != self.tick:
            self.tick = tick
            self._final_tick = min(self._final_tick, tick)
            self._view_tick = min(self._view_tick, tick)
            self.votes.prune(self.view - SLOT_VIEWS)

    @property
    def view(self) -> int:
        """The skip view of the current slot."""
        return self.tick // SLOT_TICKS * SLOT_VIEWS

    def is_current(self, kind: Kind, view: int) -> bool:
        """Return whether this is a vote or certificate to skip in this slot or a neighbour."""
        return kind is Kind.NULLIFY and is_skip_view(view) and abs(view - self.view) <= SLOT_VIEWS

    def requested(self, by: int) -> set[int]:
        """Return the skip views of this slot and the previous one with at least `by` votes."""
        views = (self.view - SLOT_VIEWS, self.view)
        return {view for view in views if self.votes.count(Kind.NULLIFY, view) >= by}

    @property
    def is_stalled(self) -> bool:
        """Whether no block became final here for a slot."""
        return self.tick - self._final_tick >= SLOT_TICKS

    @property
    def is_view_stuck(self) -> bool:
        """Whether the current view has lasted for a slot."""
        return self.tick - self._view_tick >= SLOT_TICKS

    @property
    def has_consent(self) -> bool:
        """Whether the operator accepts the loss of blocks that this keeper cannot obtain."""
        return self._consent_tick is not None

    @property
    def awaits_skip(self) -> bool:
        """Whether the operator has consented, and no skip has followed."""
        return self.has_consent and not self._skipped_since_consent

    def on_consent(self) -> None:
        """Record the operator's consent. It lasts until a new block is final."""
        self._consent_tick, self._skipped_since_consent = self.tick, False

    def on_skip(self) -> None:
        """Record a current skip certificate."""
        self._skipped_since_consent = True

    def on_view(self) -> None:
        """Record that a view began."""
        self._view_tick = self.tick

    def on_final(self, block_tick: int) -> None:
        """Record that a block became final."""
        self._final_tick = self.tick
        if self._consent_tick is not None and block_tick > self._consent_tick:
            self._consent_tick = None


class LostLog:
    """What a keeper knows about the views of the votes that its log lacks.

    Two bounds must both be passed. One follows from a block that is newer than the loss. The other
    is n views above those that a quorum claims, which needs no clock and gives a second keeper with
    the same key time to show itself. A claim counts only once a certificate proves its view, so
    Byzantine members cannot prolong the wait.

    A tick counts as later than the loss only by this keeper's clock and by those of f + 1 peers,
    because the clock of a new machine may be behind.
    """

    def __init__(self, committee: Committee, tick: int, *, needs_new_block: bool) -> None:
        """`tick` is the present. `needs_new_block` is False in the replay of old recordings."""
        self._committee, self._tick = committee, tick
        self._claims: dict[int, int] = {}
        self._peer_ticks: dict[int, int] = {}
        """Member → the earliest time that it has stated since the loss."""
        self._claimed_bound: int | None = None
        self._proven_bound = None if needs_new_block else 0
        self.skipped_to: int | None = None
        """A certified skip view above all lost votes. The keeper may sign above it."""

    def on_clock_rewind(self, tick: int) -> None:
        """Shorten the wait, because a clock that was ahead has been corrected."""
        self._tick = min(self._tick, tick)

    def is_unused(self, skip_view: int) -> bool:
        """Return whether no honest member can have voted in a skip view before the loss."""
        return self._is_slot_after_loss(skip_view // SLOT_VIEWS * SLOT_TICKS)

    def _is_slot_after_loss(self, tick: int) -> bool:
        peers = sum(tick > stated + SLOT_TICKS for stated in self._peer_ticks.values())
        return tick > self._tick + SLOT_TICKS and peers > self._committee.faults

    def on_skip(self, view: int) -> None:
        """Record a current skip certificate."""
        if self.skipped_to is None and self.is_unused(view):
            self.skipped_to = view

    def on_final(self, view: int, block_tick: int) -> None:
        """Record that a block became final."""
        if self._proven_bound is None and self._is_slot_after_loss(block_tick):
            self._proven_bound = view + 1

    def claim(self, member: int, view: int, tick: int) -> None:
        """Record the view and the time that a member states. Only its first view counts."""
        self._claims.setdefault(member, view)
        self._peer_ticks[member] = min(tick, self._peer_ticks.get(member, tick))

    def is_over(self, highest_certified: int, final_view: int) -> bool:
        """Return whether all lost votes are below the final view."""
        if self._claimed_bound is None:
            proven = [view for view in self._claims.values() if view <= highest_certified + 1]
            if not proven or len(proven) + 1 < self._committee.quorum:
                return False
            self._claimed_bound = max(highest_certified, *proven) + self._committee.size
        if self._proven_bound is None:
            return False
        return final_view > max(self._claimed_bound, self._proven_bound)
