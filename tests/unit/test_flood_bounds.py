"""Every bound between the outside and a member's action is flooded, or excused with a reason."""

from collections import Counter
from itertools import chain

from tests.support.floods.bounds import FLOODED, NOT_FILLABLE, NOT_FLOODED, declared_bounds

DECLARED = dict(declared_bounds())
FILLABLE = [*{run.bound for run in FLOODED}, *chain(*NOT_FLOODED.values())]


def test_each_bound_is_listed_once():
    listed = Counter([*FILLABLE, *chain(*NOT_FILLABLE.values())])
    assert sorted(DECLARED.keys() - listed.keys()) == [], "add it to tests/support/floods/bounds.py"
    assert sorted(listed.keys() - DECLARED.keys()) == [], "it no longer exists"
    assert [bound for bound, times in listed.items() if times > 1] == []


def test_a_bound_that_others_can_fill_says_who_can_and_what_is_dropped():
    assert sorted(bound for bound in FILLABLE if "Flood:" not in DECLARED[bound]) == []
