"""Bring a state that an earlier release derived into the form that today's rules read.

A network upgrades without a halt at an agreed height, so the parent of a release's first view can
be of any earlier rule set. Every member migrates that parent alike, as part of deriving the view.
The rules themselves read only today's form.

A field that a later release added needs no step here, because the codec gives it its default.
Neither does a field that no rule reads any more: it stays in its place under the name `unused`.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from keeper.margin.breaker import TripRule
from keeper.margin.feeds import EXCLUSION_PREFIX
from keeper.snapshot.clearing.breakers import BREAKER_STATE, breakers_in
from keeper.snapshot.competition.payout_state import PAYOUT_STATE, payouts_in
from keeper.snapshot.competition.state import AWARD_STATE, auctions_in
from keeper.snapshot.decisions import DecisionRule
from keeper.snapshot.state import SnapshotState

MembersOf = Callable[[int], Sequence[bytes]]
"""Returns the members of an epoch in order, or none if they are unknown."""


def migrate(
    state: SnapshotState, rules: Iterable[DecisionRule], members_of: MembersOf
) -> SnapshotState:
    """Return an older state in today's form. A rule that it lacks starts from its initial state."""
    states = {rule.name: rule.initial() for rule in rules} | dict(state.rules)
    steps: tuple[tuple[int, str, Callable[[Mapping[str, bytes]], bytes]], ...] = (
        # The last rule set that wrote the old form, the rule, and the step.
        (3, AWARD_STATE, _oldest_award_first),
        (4, BREAKER_STATE, _without_paused_feeds),
        (5, PAYOUT_STATE, partial(_views_by_address, members_of)),
    )
    for last, name, step in steps:
        if state.rule_set <= last and states.get(name):
            states[name] = step(states)
    return replace(state, rules=states)


def _oldest_award_first(states: Mapping[str, bytes]) -> bytes:
    """Open awards were sorted by task id."""
    before = auctions_in(states)
    return replace(before, awards=tuple(sorted(before.awards, key=lambda at: at.start))).encode()


def _without_paused_feeds(states: Mapping[str, bytes]) -> bytes:
    """The scope that now excludes a feed counted as a pause."""
    memory = breakers_in(states)
    board = tuple(
        trip
        for trip in memory.board
        if trip.rule is not TripRule.PAUSE or not trip.scope.startswith(EXCLUSION_PREFIX)
    )
    return replace(memory, board=board).encode()


def _views_by_address(members_of: MembersOf, states: Mapping[str, bytes]) -> bytes:
    """The views that earn the next payout were counted by seat."""
    payouts = payouts_in(states)
    members, counts = members_of(payouts.epoch), payouts.views_by_seat
    views = zip(members, counts, strict=True) if len(members) == len(counts) else ()
    return replace(payouts, views_by_seat=(), views=dict(sorted(views))).encode()
