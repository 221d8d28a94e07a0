"""This release derives the same bytes as the release that recorded each pinned view."""

from functools import cache

import pytest

from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from tests.support.pinned.replay import PAIRS, path_of, read, replay


@cache
def replayed(rule_set, contracts):
    """Return the views of a file whose digests differ, and the kinds of all its decisions."""
    changed, kinds = [], set()
    for run in read(path_of(rule_set, contracts)):
        for recorded, derived in zip(run["views"], replay(run), strict=True):
            kinds |= derived.kinds
            if derived.digest != recorded["digest"]:
                changed.append((run["source"], recorded["view"]))
    return changed, kinds


@pytest.mark.parametrize(("rule_set", "contracts"), PAIRS)
def test_every_recorded_view_has_its_recorded_digest(rule_set, contracts):
    changed, kinds = replayed(rule_set, contracts)
    assert kinds
    assert not changed


@pytest.mark.parametrize("rule_set", [3, 4])
def test_the_recorded_views_make_every_kind_of_decision(rule_set):
    made = (replayed(*pair)[1] for pair in PAIRS if pair[0] == rule_set)
    assert not set(MAX_IN_FLIGHT).difference(*made)
