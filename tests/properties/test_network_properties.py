"""A slice of the general properties that `scripts/bench campaign` checks whole."""

import pytest

from tests.support.campaign import abandoned_accounts
from tests.support.general_properties import auctions as property_auctions
from tests.support.general_properties import floods as property_floods
from tests.support.general_properties import health as property_health

pytestmark = pytest.mark.slow


def test_health_is_constant_at_constant_prices():
    ethereum = [timing for timing in property_health.timings() if timing.block_ms == 12_000]
    assert ethereum
    assert property_health.violations(ethereum) == []


@pytest.mark.parametrize(
    "flood",
    [property_floods.PAID_TOTALS, *(flood for flood in property_floods.floods() if flood.listed)],
    ids=str,
)
def test_a_flood_neither_doubles_a_view_nor_crowds_out_a_user(flood):
    assert property_floods.violation(flood, property_floods.measure(flood, 1_000, rounds=0)) == ""


@pytest.mark.parametrize("story", abandoned_accounts.STORIES)
def test_an_abandoned_account_locks_capital_or_costs_no_work(story):
    assert property_floods.abandoned_violation(story, 1_000) == ""


def test_finished_records_do_not_accumulate():
    assert list(property_floods.leftovers(50)) == []


def test_no_deviation_earns_more_than_honest_play():
    assert list(property_auctions.violations(range(80, 81))) == []


def test_a_payout_reads_no_other_accounts_balance():
    few, many = (
        property_floods.measure_abandoned("refused credit", count, rounds=0).calls
        for count in (200, 2_000)
    )
    assert many < 1.1 * few


def test_a_view_does_not_visit_each_pending_close():
    flood = property_floods.Flood("Perps", "Due")
    few, many = (property_floods.measure(flood, count, rounds=0).calls for count in (200, 2_000))
    assert many < 1.1 * few
