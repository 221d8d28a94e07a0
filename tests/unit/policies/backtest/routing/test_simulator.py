"""A routing backtest pays after finality, keeps the node's limits, and names each miss's cause."""

import pytest

from keeper.common.routing_limits import RoutingLimits
from policies.api import USD, Kind, RoutingPolicy
from policies.backtest.in_process import LocalPolicies
from policies.backtest.parallel import Run
from policies.backtest.rival_policies import RivalPolicy
from policies.backtest.routing import simulator
from policies.backtest.routing.flow import OrderFlow, read_limits
from policies.backtest.trial import Settings
from policies.data.orders import INVENTED_CHAINS, INVENTED_START_MS, PastOrder, invent
from policies.routing import Routing

A, B = INVENTED_CHAINS
FILLER = RivalPolicy("filling", "policies.filling:Filling")
SETTINGS = Settings(kind=Kind.ROUTING, on_orders=True, against=(FILLER,) * 2, funds=100_000 * USD)


class Idle(RoutingPolicy):
    def targets(self, view):
        return {}


class ForOrders(RoutingPolicy):
    max_security, refill_ppm = 3, 1_000_000

    def targets(self, view):
        return {(B, "USDC"): sum(order.asked_amount for order in view.orders)}


class Trusting(Routing):
    def __init__(self, config):
        super().__init__(type(config)(max_security=3))


def order(at_s, dollars, origin=A, fee_ppm=2_000, life_s=3_600):
    at_ms = INVENTED_START_MS + at_s * 1000
    ends = origin, A + B - origin
    return PastOrder(at_ms, *ends, dollars * USD, dollars * fee_ppm, at_ms + life_s * 1000)


@pytest.fixture
def run(tmp_path):
    def score_of(policy, *orders, **terms):
        OrderFlow(orders, (A, B), **terms).save(path := tmp_path / "flow")
        local = LocalPolicies()
        return local.run(Run(local.add_class(policy), SETTINGS), path, 100)

    return score_of


def outcomes(score):
    ends = sorted((one.task, one.result) for one in score.closes if one.kind == "order")
    return [result for _, result in ends]


def test_a_payment_arrives_at_the_origin_once_the_fill_is_final(run):
    first = order(0, 50_000)
    assert outcomes(run(Idle, first, order(0, 90_000, B, life_s=1_900)))[1] == simulator.UNPAID
    assert outcomes(run(Idle, first, order(0, 90_000, B, life_s=2_000)))[1] == simulator.FILLED


@pytest.mark.parametrize(
    ("policy", "missed", "cause"),
    [
        (Idle, order(0, 60_000), simulator.ELSEWHERE),
        (ForOrders, order(0, 60_000, life_s=900), simulator.EXPIRED),
        (ForOrders, order(0, 60_000, life_s=1_500), simulator.LATE),
        (ForOrders, order(0, 95_000, life_s=2_500), simulator.LIMITED + "transfers"),
        (ForOrders, order(0, 150_000), simulator.TOO_LARGE),
        (Idle, order(0, 60_000, fee_ppm=100), simulator.DECLINED),
    ],
)
def test_a_missed_order_names_its_cause(run, policy, missed, cause):
    assert outcomes(run(policy, missed)) == [cause]


def test_a_transfer_serves_an_order_and_its_costs_are_booked(run):
    score = run(ForOrders, order(0, 58_000))
    assert outcomes(score) == [simulator.FILLED]
    sent = score.places[simulator.TRANSFERS].volume
    assert 8_000 * USD < sent < 8_020 * USD
    assert (score.gross, score.paid) == (116 * USD, -(-sent // 10_000))
    assert score.net == score.gross - score.paid - score.gas
    assert score.curves["equity"][-1] == SETTINGS.funds + score.gross - score.paid


def test_transfers_stay_within_the_limits(run):
    limits = RoutingLimits(transfer_usd=7_000, window_usd=15_000, transfers=64)
    score = run(ForOrders, order(0, 95_000, life_s=4 * 3_600), limits=limits)
    sent = [(one.at_ms, one.volume) for one in score.closes if one.kind == "transfer"]
    assert max(amount for _, amount in sent) == 7_000 * USD
    in_window = (sum(v for at, v in sent if 0 <= at - start < 3_600_000) for start, _ in sent)
    assert max(in_window) == 15_000 * USD
    assert outcomes(score) == [simulator.FILLED]


def test_a_policy_that_cannot_use_the_bridge_says_why(run):
    (caveat,) = run(Routing, order(0, 45_000), order(600, 20_000)).caveats
    assert "max_security = 3" in caveat


@pytest.mark.slow
def test_skipped_rounds_do_not_change_the_result_of_a_policy_that_measures_rates(run):
    flow = invent(3, 1)[:15]
    every, some = (run(Trusting, *flow, skips_rounds=skips) for skips in (False, True))
    assert some.ticks * 10 < every.ticks
    assert some.places[simulator.TRANSFERS].tasks > 0
    assert some.net == pytest.approx(every.net, rel=0.02)


def test_the_limits_come_from_a_keepers_settings(tmp_path):
    path = tmp_path / "keeper.toml"
    path.write_text("[routing]\ntransfers = 9\n[bridges.usdc]\nkind = 'cctp'\nfee_ppm = 200\n")
    limits, bridge = read_limits(path)
    assert (limits, bridge.ceiling_ppm) == (RoutingLimits(transfers=9), 200)
    path.write_text("[routing]\ntransfer = 9\n")
    with pytest.raises(ValueError, match=r"keeper\.toml: .*transfer"):
        read_limits(path)
