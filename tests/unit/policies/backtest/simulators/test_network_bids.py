"""A backtest with a bond scales and lowers a bid as a node and the network's rules do."""

from types import SimpleNamespace

import pytest

from keeper.network.deploy.margin_terms import with_margin_terms
from policies.api import USD, Act, Wide
from policies.backtest.network_terms import FINALITY_S, ROUND_MS
from policies.backtest.simulators.network import NetworkSimulator
from policies.backtest.trial import Settings, load_with_settings
from tests.support.models.clearing import E8, ETH, HOUSE, UNIT, A, B, ClearingEnv, trader
from tests.support.models.slow_finality import main_parameters
from tests.support.policies.live_bid import ME, live_auction
from tests.unit.policies.backtest.simulators.price_record import record_of

AMPLE = 10_000


def act_on(task, dollars, fixed=False):
    return Act(task, dollars * USD, Wide(1), 1, "", fixed=fixed)


def live(prices, asked, fixed, bond, rival):
    """Return (whether the keeper won, its bid as it counted, the price) for one trader's task."""
    planned = main_parameters(FINALITY_S)
    env = ClearingEnv(parameters=with_margin_terms(planned, planned.margin.chain_of))
    env.deposit(HOUSE, A, 10**8 * USD)
    env.deposit(trader(1), A, 10_000 * USD)
    env.chains[B].set_position(trader(1), ETH, 20 * UNIT, -40_000 * USD)
    env.prices[ETH] = prices[0] * E8
    env.view()
    *_, auction = live_auction(
        env, lambda task: act_on(task, asked, fixed), rival * USD, bond * USD, prices[1]
    )
    return auction.winner == ME, auction.bid_of(ME).price, auction.price


def backtest(record, asked, fixed, bond, rival):
    """Return the same on a record. Nobody bids before the last tick."""
    settings = Settings(bond=bond * USD, rival_bond=AMPLE * USD, rival_ppm=0)
    start, ticks = load_with_settings(record, settings)
    other = SimpleNamespace(
        name="other", is_sandboxed=False, decide=lambda view: (act_on(view.tasks[0].task, rival),)
    )
    simulator = NetworkSimulator("own", start, settings, [other])
    *_, view = (simulator.view(tick.at_ms, tick.prices) for tick in ticks)
    simulator.apply_decisions(view, (act_on(view.tasks[0].task, asked, fixed),))
    (bid,) = simulator.own_bids
    assert bid.asked == asked * USD
    return bid.won, bid.counted, bid.price


@pytest.mark.slow
@pytest.mark.parametrize("prices", [(1_820, 1_800), (1_800, 1_820), (1_820, 1_820)])
@pytest.mark.parametrize(
    ("asked", "fixed", "bond", "rival"),
    [
        (60, False, AMPLE, 50),
        (60, True, AMPLE, 50),
        (500, False, AMPLE, 50),
        (70, False, 55, 30),
        (70, False, 55, 60),
    ],
)
def test_an_auction_ends_as_on_a_network(tmp_path, prices, asked, fixed, bond, rival):
    record = record_of(tmp_path / "one.fkrec", 1, [2_000, *prices], ROUND_MS)
    won, bid, price = backtest(record, asked, fixed, bond, rival)
    live_won, live_bid, live_price = live(prices, asked, fixed, bond, rival)
    assert (won, price) == (live_won, pytest.approx(live_price, rel=0.01))
    if won and bond < AMPLE:  # a record cannot show that the rules have lowered the winning bid
        live_bid = min(live_bid, bond * USD)
    assert bid == pytest.approx(live_bid, rel=0.01)


@pytest.mark.parametrize(("price", "scales"), [(1_835, True), (1_750, False)])
def test_a_standing_bid_scales_unless_its_task_was_far_smaller(tmp_path, price, scales):
    record = record_of(tmp_path / "one.fkrec", 1, [2_000, price], ROUND_MS)
    won, bid, paid = backtest(record, 20, False, AMPLE, 15)
    assert won
    assert (bid > paid > 20 * USD) if scales else (bid, paid) == (20 * USD, 15 * USD)
