"""A few seeds of the economic properties, which `scripts/bench campaign` checks whole."""

import pytest

from keeper.settings.rules import RULE_SET
from tests.support.campaign_economy import SLOW_S, SMALL
from tests.support.campaign_equal_lenders import EqualLendersRun
from tests.support.campaign_open_gains import OpenGainRun
from tests.support.campaign_paths import CRASH_DAYS, crash_day, through
from tests.support.campaign_small_lenders import SmallLendersRun
from tests.support.campaign_solvency import SolvencyRun, UpgradeRun
from tests.support.campaign_waiting import WaitingRun
from tests.support.contracts import USD

pytestmark = pytest.mark.slow

NEWEST = RULE_SET


def test_a_hedge_at_a_tiny_pool_takes_other_lenders_money_under_rule_set_3_only():
    rise = through([3_400], SLOW_S)
    assert set(SolvencyRun(0, rise).play()) == {"pool value", "no subsidy"}
    run = SolvencyRun(0, rise)
    assert not run.play()
    assert any(award.task.pool for award in run.net.awards)


def test_a_pool_is_worth_its_tokens_after_jumps_that_it_cannot_pay():
    run = SolvencyRun(11)
    assert not run.play()
    assert run.net.read(SMALL, "realised", run.net.pool_id(SMALL)) < -run.lent[SMALL] * USD


@pytest.mark.parametrize("seed", [5, 8], ids=["opposite positions", "a long after a fall"])
def test_a_lender_waits_without_pay_under_rule_set_3_only(seed):
    assert set(WaitingRun(seed).play()) == {"paid to wait"}
    run = WaitingRun(seed)
    assert not run.play()
    assert run.rate
    assert run.net.counts["told why"]


def test_the_change_of_rules_liquidates_nobody_at_solvent_pools():
    assert not UpgradeRun(2).play()


@pytest.mark.long
def test_pools_are_worth_their_tokens_after_a_real_crash():
    assert not SolvencyRun(1, crash_day(CRASH_DAYS[0])).play()


def test_a_lender_is_paid_to_wait_for_the_risk_that_the_venue_logged_before_a_fall():
    run = WaitingRun(13)
    assert (run.play(), bool(run.rate)) == ({}, True)


def test_an_owner_spends_an_open_gain_twice_under_rule_set_4_only():
    assert set(OpenGainRun(2).play()) == {"spent once"}
    run = OpenGainRun(2)
    assert not run.play()
    assert run.round_trips > 100


def test_small_lenders_set_the_rate_under_rule_set_4_only():
    assert set(SmallLendersRun(0).play()) == {"small lenders"}
    assert not SmallLendersRun(0).play()


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_lenders_get_different_values_at_a_stopped_feed_under_rule_set_6_only(seed):
    assert set(EqualLendersRun(seed).play()) == {"equal lenders"}
    assert not EqualLendersRun(seed).play()


def test_an_owner_spends_an_open_gain_once_with_early_credit():
    run = OpenGainRun(0)
    assert not run.play()
    assert run.round_trips
