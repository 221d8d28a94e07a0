"""Recorded views keep their bytes, and the rules continue from the states of earlier releases."""

from functools import cache

import pytest

from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.settings.rules import RULE_SET
from keeper.snapshot.competition.payout_state import decode_payouts
from tests.support.pinned.replay import CONTRACTS, FOLDER, path_of, read, replay

EARLIER = sorted(path.name for path in FOLDER.glob("rules-*.xz"))
"""The files that earlier releases recorded. Only their runs' first states and inputs are read."""


@cache
def replayed(contracts):
    """Return the views of a file whose digests differ, and the kinds of all its decisions."""
    changed, kinds = [], set()
    for run in read(path_of(contracts)):
        assert run["rule_set"] == RULE_SET
        for recorded, derived in zip(run["views"], replay(run), strict=True):
            kinds |= derived.kinds
            if derived.digest != recorded["digest"]:
                changed.append((run["source"], recorded["view"]))
    return changed, kinds


@pytest.mark.parametrize("contracts", CONTRACTS)
def test_every_recorded_view_has_its_recorded_digest(contracts):
    changed, kinds = replayed(contracts)
    assert kinds
    assert not changed


def test_the_recorded_views_make_every_kind_of_decision():
    made = (replayed(contracts)[1] for contracts in CONTRACTS)
    assert not set(MAX_IN_FLIGHT).difference(*made)


@pytest.mark.slow
@pytest.mark.parametrize("name", EARLIER)
def test_no_rule_fails_after_a_state_of_an_earlier_release(name):
    for run in read(FOLDER / name):
        state = (snapshot := next(replay(run)).snapshot).state
        assert not snapshot.failures, run["source"]
        is_empty_successor = state.encode() == run["state"]
        assert state.rule_set == RULE_SET or is_empty_successor
        assert (
            is_empty_successor or not decode_payouts(state.rules.get("payout", b"")).views_by_seat
        )
