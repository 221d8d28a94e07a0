"""The rules' limits on decisions in flight together fit in the agreed state."""

from keeper.snapshot.bounds import MAX_IN_FLIGHT
from keeper.snapshot.state import MAX_OUTSTANDING
from tests.unit.snapshot.competition.test_bounds import WIDEST


def test_the_limits_of_all_rules_fit_in_the_agreed_state() -> None:
    assert sum(MAX_IN_FLIGHT.values()) <= MAX_OUTSTANDING
    assert {kind for kind, _, _ in WIDEST.values()} <= set(MAX_IN_FLIGHT)
