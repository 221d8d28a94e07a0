"""What all rules may have in flight together fits into a book."""

from keeper.snapshot.bounds import IN_FLIGHT
from keeper.snapshot.state import MAX_OUTSTANDING
from tests.unit.snapshot.competition.test_bounds import WIDEST


def test_the_bounds_of_all_rules_together_fit_into_a_book() -> None:
    assert sum(IN_FLIGHT.values()) <= MAX_OUTSTANDING
    assert {kind for kind, _, _ in WIDEST.values()} <= set(IN_FLIGHT)
