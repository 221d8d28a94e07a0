"""This release derives the same bytes as the release that recorded each pinned view."""

from dataclasses import asdict
from functools import cache
from hashlib import sha256

import pytest

from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.settings.rules import RULES
from tests.support.pinned.replay import PAIRS, path_of, read, replay

RELEASED = {
    1: "459e787b43380114",
    2: "da2a5f234f13cf2d",
    3: "75252831f01ba496",
    4: "22f80e483ee5406b",
    5: "8b39a86820b05e99",
    6: "46456d1e25e6c424",
    7: "6e061b81f4dc2edc",
}
"""Rule set → the digest of its fields that are neither false nor 0."""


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


@pytest.mark.parametrize("rule_set", [3, 4, 5, 6, 7])
def test_the_recorded_views_make_every_kind_of_decision(rule_set):
    made = (replayed(*pair)[1] for pair in PAIRS if pair[0] == rule_set)
    assert not set(MAX_IN_FLIGHT).difference(*made)


@pytest.mark.parametrize("rule_set", sorted({number for number, _ in PAIRS}))
def test_a_released_rule_set_keeps_the_value_of_every_field(rule_set):
    """The diff of docs/reference/rule-sets.md names a field that has changed."""
    in_force = sorted((name, value) for name, value in asdict(RULES[rule_set]).items() if value)
    assert sha256(repr(in_force).encode()).hexdigest()[:16] == RELEASED[rule_set]
