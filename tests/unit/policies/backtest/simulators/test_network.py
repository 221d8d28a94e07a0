"""Backtests with a bond lock it as a network does."""

import json
from dataclasses import asdict

import pytest
from typer.testing import CliRunner

import policies
from keeper.chain.gas_estimates import CallKind
from keeper.cli.policy.app import app
from keeper.margin.latency import latency_haircut, time_to_act
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.snapshot.competition import award, bids
from keeper.snapshot.competition.tasks import close_plan, standing_bids
from policies.api import USD, LiquidationPolicy
from policies.backtest import network_terms
from policies.backtest.assumptions import UNLIMITED_BOND
from policies.backtest.network_terms import TERMS, bond_value
from policies.backtest.trial import Settings
from tests.support.models.slow_finality import main_parameters
from tests.unit.policies.backtest.simulators.price_record import STEP_MS, record_of

LOW = "closer@bid_share_ppm=100000"
HIGH = "closer@bid_share_ppm=990000"


@pytest.fixture
def crash(tmp_path):
    return record_of(tmp_path / "crash.fkrec", 30, [2_000, 1_820, *[1_650] * 60])


def scores_of(record, *names, ether=1, against=("closer", "closer"), **settings):
    settings = Settings(bond=bond_value(ether), chain="none", **settings)
    results = policies.run(record, *names, settings=settings, against=against, in_process=True)
    return [score for (score,) in results.scores]


def watched(record, **settings):
    """Return the score and the views of a policy that bids its whole profit."""
    views = []

    class Watching(LiquidationPolicy):
        def decide(self, view, state):
            views.append(view)
            return super().decide(view, state)

        def bid(self, quote, view):
            return quote.profit

    (score,) = scores_of(record, Watching, **settings)
    return score, views


def test_the_terms_are_those_of_a_new_network():
    planned = main_parameters(network_terms.FINALITY_S)
    parameters = with_margin_terms(planned, planned.margin.chain_of)
    governed = asdict(parameters.liquidation) | asdict(parameters.competition)
    assert asdict(TERMS).items() <= governed.items()
    margin = parameters.margin
    latency_s = time_to_act(margin.chains[0], 0)
    for symbol, ratio_ppm in network_terms.MAINTENANCE_PPM.items():
        market = margin.market_of[symbol]
        haircut = latency_haircut(
            margin.latency, margin.underlying_of[market.underlying], latency_s
        )
        assert ratio_ppm == round(market.maintenance_ppm + haircut, -2)
    execution = CallKind.AWARD
    assert execution.measured(False) <= network_terms.EXECUTION_GAS <= execution.assumed(False)
    assert network_terms.MAX_BIDS == bids.MAX_BIDS
    assert network_terms.MAX_STANDING == standing_bids.MAX_STANDING
    assert network_terms.MIN_STANDING_PPM == award.MIN_STANDING_PPM
    assert network_terms.MIN_CAPPED_BONUS == close_plan.MIN_HEDGE_BONUS
    assert network_terms.MIN_CAPPED_BONUS_PPM == close_plan.MIN_HEDGE_BONUS_PPM


@pytest.mark.slow
def test_a_win_locks_its_price_and_its_account_until_finality(tmp_path):
    record = record_of(tmp_path / "one.fkrec", 1, [2_000, 1_820, 1_820, *[1_650] * 4])
    score, views = watched(record, finality_s=60)
    first, second = score.closes
    assert first.volume == pytest.approx(5_803 * USD, rel=0.005)
    assert first.profit + first.price == pytest.approx(83 * USD, rel=0.005)
    assert second.at_ms == first.at_ms + 60_000 + STEP_MS
    locked = [2_500 * USD - view.bond_free for view in views]
    assert locked == [0, 0, first.price, first.price, first.price, 0, second.price]
    assert views[2].bond.locks[0].until_ms == first.at_ms + 60_000
    assert score.rewards == score.paid * 15 // 100 + 2 * score.gas


@pytest.mark.slow
@pytest.mark.parametrize(
    ("step_ms", "later", "executed_at"),
    [
        (5_000, [], 1_820),
        (5_000, [1_800, 1_750, 1_700], 1_750),
        (5_000, [2_000, 2_000], 2_000),
        (60_000, [1_700], 1_800),
    ],
)
def test_an_award_keeps_its_size_and_closes_at_the_price_of_its_block(
    tmp_path, step_ms, later, executed_at
):
    record = record_of(tmp_path / "one.fkrec", 1, [2_000, 1_820, *later], step_ms)
    score, _ = watched(record)
    (close,) = score.closes
    assert close.at_ms == step_ms + network_terms.EXECUTION_MS
    assert close.volume == pytest.approx(5_803 * USD * executed_at / 1_820, rel=0.005)
    assert score.curves["profit"][-1] == score.net == close.profit


@pytest.mark.slow
def test_a_view_shows_a_liquidation_only_once_it_is_final(tmp_path):
    _, views = watched(record_of(tmp_path / "one.fkrec", 1, [2_000, *[1_820] * 5]), finality_s=60)
    awarded, *unfinal, final = (view.accounts for view in views[1:])
    assert unfinal == [awarded] * 3
    assert final[0].health_ppm == pytest.approx(TERMS.target_health_ppm, rel=0.001)


@pytest.mark.slow
def test_a_winner_pays_at_most_the_bonus_that_it_gets(tmp_path):
    record = record_of(tmp_path / "one.fkrec", 1, [2_000, 1_820, 1_600], step_ms=10_000)
    score, _ = watched(record)
    assert score.paid == score.bonuses > 0


@pytest.mark.slow
def test_tasks_wait_while_every_bond_is_locked(crash):
    score, views = watched(crash, ether=0.1, rival_bond=bond_value(0.2))
    assert score.wait_ms > 0
    assert [rival.total for rival in views[0].rival_bonds] == [500 * USD] * 2
    for view in views:
        for bond in (view.bond, *view.rival_bonds):
            assert bond.free + sum(lock.amount for lock in bond.locks) == bond.total


@pytest.mark.slow
def test_missed_awards_cost_at_most_the_bond(crash):
    score, views = watched(crash, no_show_ppm=1_000_000)
    assert views[-1].bond.total == 2_500 * USD + score.net
    assert 0 <= views[-1].bond.total < 100 * USD


@pytest.mark.slow
def test_the_best_bid_depends_on_the_bond_and_pacing_follows_it(crash):
    low, high, paced = scores_of(crash, LOW, HIGH, "pacing")
    assert min(low.total, paced.total) > 3 * high.total
    low, high, paced = scores_of(crash, LOW, HIGH, "pacing", ether=16)
    assert paced.total >= high.total > low.total == 0


@pytest.mark.slow
def test_tasks_wait_no_longer_when_every_keeper_paces(crash):
    (paced,) = scores_of(crash, "pacing", against=["pacing"] * 2)
    (usual,) = scores_of(crash, "closer")
    assert paced.wait_ms < usual.wait_ms


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "policies_against", "simulated"),
    [
        ("", 2, 0),
        ("--unlimited-bond --rivals one", 0, 1),
        ("--bond 1", 2, 0),
        ("--bond 1 --rivals crowd", 0, 3),
        ("--bond 0.5 --finality 2m --rival-ppm 80%", 0, 1),
    ],
)
def test_with_a_bond_only_named_rivals_are_simulated(crash, options, policies_against, simulated):
    line = ["backtest", str(crash), "--in-process", "--json", *options.split()]
    report = json.loads(CliRunner().invoke(app, line).stdout)
    assert len(report["settings"]["against"]) == policies_against
    assert len(report["settings"]["rivals"]) == simulated
    assert (UNLIMITED_BOND in report["limits"]) == ("unlimited" in options)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("--finality 5m --unlimited-bond", "need a bond"),
        ("--bond 1 --policy protection", "not for protection policies"),
        ("--bond 1 --delay 5", "omit --funds and --delay"),
    ],
)
def test_an_option_without_effect_is_refused(crash, options, message):
    done = CliRunner().invoke(app, ["backtest", str(crash), "--in-process", *options.split()])
    assert message in str(done.exception)


@pytest.mark.slow
def test_a_sweep_takes_the_bond_and_the_rivals_of_a_backtest(crash):
    line = f"sweep {crash} --policy closer --set bid_share_ppm=990000,100000 --test-worlds 0"
    best = json.loads(CliRunner().invoke(app, f"{line} --chain none --json").stdout)["best"]
    scores = scores_of(crash, HIGH, LOW, against=())
    assert [row["total"] for row in best] == [one.total for one in scores]
