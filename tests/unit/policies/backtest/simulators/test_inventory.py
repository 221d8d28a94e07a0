"""A filler's backtest auctions its orders, and says what it cannot judge."""

import pytest

import policies
from policies.backtest.trial import Settings
from policies.data.sources import Opening


def backtest(*names, **settings):
    return policies.run(
        "sample",
        *names,
        opening=Opening(accounts=1, step_s=60),
        settings=Settings(ticks=100, **settings),
        in_process=True,
    )


def test_the_highest_rebate_wins_and_pays_the_second_highest():
    ((alone,),) = backtest("filling", rival_ppm=0).scores
    (keen,), (modest,) = backtest("filling", "filling@least_profit_ppm=2000").scores
    assert alone.rebates == 0
    assert keen.rebates == pytest.approx(alone.net / 2, rel=0.01)
    assert keen.net == pytest.approx(alone.net / 2, rel=0.01)
    assert 0 < modest.net < keen.net
    ((outbid,),) = backtest("filling", rival_ppm=1_000_000).scores
    assert outbid.net == 0


@pytest.mark.parametrize("policy", ["filling", "routing"])
def test_the_report_says_what_it_cannot_judge(policy):
    assert "cannot judge" in backtest(policy).caveats[-1]
