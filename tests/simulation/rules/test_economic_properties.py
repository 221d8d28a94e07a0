"""A few seeds of the economic properties, which `scripts/bench campaign` checks whole."""

import pytest

from tests.support.campaign.economy import SLOW_S, SMALL
from tests.support.campaign.equal_lenders import EqualLendersRun
from tests.support.campaign.open_gains import OpenGainRun
from tests.support.campaign.paths import CRASH_DAYS, crash_day, through
from tests.support.campaign.small_lenders import SmallLendersRun
from tests.support.campaign.solvency import SolvencyRun
from tests.support.campaign.waiting import WaitingRun
from tests.support.contracts import USD

pytestmark = pytest.mark.slow


def test_a_hedge_at_a_tiny_pool_takes_no_money_of_other_lenders():
    rise = through([3_400], SLOW_S)
    run = SolvencyRun(0, rise)
    assert not run.play()
    assert any(award.task.pool for award in run.net.awards)


def test_a_pool_is_worth_its_tokens_after_jumps_that_it_cannot_pay():
    run = SolvencyRun(11)
    assert not run.play()
    assert run.net.read(SMALL, "realised", run.net.pool_id(SMALL)) < -run.lent[SMALL] * USD


@pytest.mark.parametrize("seed", [5, 8], ids=["opposite positions", "a long after a fall"])
def test_a_lender_is_paid_to_wait_and_told_why(seed):
    run = WaitingRun(seed)
    assert not run.play()
    assert run.rate
    assert run.net.counts["told why"]


@pytest.mark.long
def test_pools_are_worth_their_tokens_after_a_real_crash():
    assert not SolvencyRun(1, crash_day(CRASH_DAYS[0])).play()


def test_a_lender_is_paid_to_wait_for_the_risk_that_the_venue_logged_before_a_fall():
    run = WaitingRun(13)
    assert (run.play(), bool(run.rate)) == ({}, True)


def test_an_owner_spends_an_open_gain_once():
    run = OpenGainRun(2)
    assert not run.play()
    assert run.round_trips > 100


def test_small_lenders_do_not_set_the_rate():
    assert not SmallLendersRun(0).play()


@pytest.mark.parametrize("seed", [0, 1, 2])
def test_lenders_get_equal_values_at_a_stopped_feed(seed):
    assert not EqualLendersRun(seed).play()


def test_an_owner_spends_an_open_gain_once_with_early_credit():
    run = OpenGainRun(0)
    assert not run.play()
    assert run.round_trips
