"""Bring a state that an earlier release derived into the form that today's rules read.

A network upgrades without a halt at an agreed height, so the parent of a release's first view can
be of any earlier rule set. Every member migrates that parent alike, as part of deriving the view.
The rules themselves read only today's form.

A field that a later release added needs no step here, because the codec gives it its default.
Neither does a field that no rule reads any more: it stays in its place under the name `unused`.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from functools import partial

from keeper.margin.breaker import TripRule
from keeper.margin.feeds import EXCLUSION_PREFIX
from keeper.snapshot.clearing import breakers
from keeper.snapshot.competition import state as auctions
from keeper.snapshot.competition.payout_state import decode_payouts
from keeper.snapshot.decisions import DecisionRule
from keeper.snapshot.state import SnapshotState

MembersOf = Callable[[int], Sequence[bytes]]
"""Returns the members of an epoch in order, or none if they are unknown."""


def migrate(
    state: SnapshotState, rules: Iterable[DecisionRule], members_of: MembersOf
) -> SnapshotState:
    """Return an older state in today's form. A rule that it lacks starts from its initial state."""
    states = {rule.name: rule.initial() for rule in rules} | dict(state.rules)
    steps: tuple[tuple[int, str, Callable[[bytes], bytes]], ...] = (
        # The last rule set that wrote the old form, the rule, and the step.
        (3, "award", _oldest_award_first),
        (4, "breakers", _without_paused_feeds),
        (5, "payout", partial(_views_by_address, members_of)),
    )
    for last, name, step in steps:
        if state.rule_set <= last and states.get(name):
            states[name] = step(states[name])
    return replace(state, rules=states)


def _oldest_award_first(raw: bytes) -> bytes:
    """Open awards were sorted by task id."""
    before = auctions.decode(raw)
    return replace(before, awards=tuple(sorted(before.awards, key=lambda at: at.start))).encode()


def _without_paused_feeds(raw: bytes) -> bytes:
    """The scope that now excludes a feed counted as a pause."""
    memory = breakers.decode(raw)
    board = tuple(
        trip
        for trip in memory.board
        if trip.rule is not TripRule.PAUSE or not trip.scope.startswith(EXCLUSION_PREFIX)
    )
    return replace(memory, board=board).encode()


def _views_by_address(members_of: MembersOf, raw: bytes) -> bytes:
    """The views that earn the next payout were counted by seat."""
    payouts = decode_payouts(raw)
    members, counts = members_of(payouts.epoch), payouts.views_by_seat
    views = zip(members, counts, strict=True) if len(members) == len(counts) else ()
    return replace(payouts, views_by_seat=(), views=dict(sorted(views))).encode()
