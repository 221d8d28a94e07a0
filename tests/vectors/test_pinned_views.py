"""This release derives the same bytes as the release that recorded each pinned view."""

import pytest

from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from tests.support.pinned.replay import PAIRS, path_of, read, replay


@pytest.mark.parametrize(("rule_set", "contracts"), PAIRS)
def test_every_recorded_view_has_its_recorded_digest(rule_set, contracts):
    runs = read(path_of(rule_set, contracts))
    changed = [
        (run["source"], recorded["view"])
        for run in runs
        for recorded, derived in zip(run["views"], replay(run), strict=True)
        if derived.digest != recorded["digest"]
    ]
    assert runs
    assert not changed


def test_the_recorded_views_make_every_kind_of_decision():
    missing = set(MAX_IN_FLIGHT)
    runs = (run for pair in reversed(PAIRS) for run in read(path_of(*pair)))
    while missing and (run := next(runs, None)):
        missing -= {kind for view in replay(run) for kind in view.kinds}
    assert not missing
