"""Which changes of the total debts show that the endpoint left out events."""

import pytest

from keeper.common.storage.store import Store
from keeper.liquidator.coverage import MAX_DOUBT_S, Coverage
from keeper.venues.lending.position_book import TotalDebt


def compare(coverage, block, total, known, now=0.0):
    debts = {1: TotalDebt(total, known, 1.0), 3: TotalDebt(0, 0.0, 2_000.0)}
    coverage.measure(debts)
    coverage.check_events(debts, block, now)
    return coverage.missed and (coverage.missed.first, coverage.missed.last)


@pytest.mark.parametrize(
    ("total", "known", "missed"),
    [
        (12_000, 11_000, None),
        (9_500, 9_000, None),
        (12_000, 9_000, (11, 20)),
        (8_000, 9_000, (11, 20)),
    ],
    ids=["seen loan", "an unknown borrower repays", "unseen loan", "unseen repayment"],
)
def test_only_a_growing_or_negative_gap_starts_a_rescan(total, known, missed):
    coverage = Coverage(Store(":memory:"), "one")
    assert (compare(coverage, 10, 10_000, 9_000), coverage.ppm) == (None, 900_000)
    assert compare(coverage, 20, total, known) == missed


def test_a_gap_that_no_rescan_closes_stays_in_the_coverage():
    coverage = Coverage(Store(":memory:"), "one")
    compare(coverage, 10, 10**6, 10**6)
    assert compare(coverage, 20, 10**6 + 500, 10**6, now=12) == (11, 20)
    assert "left out events" in coverage.problem(scan_ended=True)
    assert compare(coverage, 30, 10**6 + 500, 10**6, now=13 + MAX_DOUBT_S) is None
    assert (coverage.problem(scan_ended=True), coverage.ppm) == ("", 999_500)
