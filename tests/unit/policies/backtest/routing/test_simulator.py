"""A backtest on orders has a node's rounds, auctions and limits, and names each miss's cause."""

import pytest
from msgspec.structs import replace

from keeper.common.routing_limits import RoutingLimits
from keeper.snapshot.competition.orders import MIN_INPUT_UUSD
from policies.api import USD, Defer, FillingPolicy, Kind, RoutingPolicy
from policies.backtest.in_process import LocalPolicies
from policies.backtest.routing import auctions, simulator
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.routing.results import BUILT_IN
from policies.backtest.routing.world import FUNDS, OrderSetUp
from policies.backtest.trial import Settings
from policies.data.orders import INVENTED_CHAINS, INVENTED_START_MS, PastOrder, invent
from policies.routing import Routing
from policies.sandbox.discovery import spec_of

A, B = INVENTED_CHAINS


class Idle(RoutingPolicy):
    def targets(self, view):
        return {}


class ForOrders(RoutingPolicy):
    max_security, refill_ppm = 3, 1_000_000

    def targets(self, view):
        return {(B, "USDC"): sum(order.asked_amount for order in view.orders)}


class Patient(ForOrders):
    """Keeps a timer in its memory."""

    def targets(self, view):
        since_ms = self.memory.setdefault("since", view.now_ms)
        return {(B, "USDC"): 58_000 * USD} if view.now_ms - since_ms >= 4_325_000 else {}


class Hourly(ForOrders):
    """Has no memory, and acts only in one round an hour."""

    def targets(self, view):
        return {(B, "USDC"): 70_000 * USD} if view.now_ms % 3_600_000 == 1_800_000 else {}


class Counting(ForOrders):
    def targets(self, view):
        self.memory["rounds"] = self.memory.get("rounds", 0) + 1
        return {(B, "USDC"): 58_000 * USD} if self.memory["rounds"] > 777 else {}


class Deferring(ForOrders):
    AT_MS = INVENTED_START_MS + 1_525_000

    def decide(self, view, state):
        if view.now_ms == self.AT_MS:
            return super().decide(view, state)
        return [Defer(b"move", self.AT_MS, "not yet")], state

    def targets(self, view):
        return {(B, "USDC"): 58_000 * USD}


class Generous(FillingPolicy):
    def bid(self, quote, view):
        return quote.fee


def order(at_s, dollars, origin=A, fee_ppm=2_000, life_s=3_600):
    at_ms = INVENTED_START_MS + at_s * 1000
    ends = origin, A + B - origin
    return PastOrder(at_ms, *ends, dollars * USD, dollars * fee_ppm, at_ms + life_s * 1000)


@pytest.fixture
def run(tmp_path):
    def score_of(policy, *orders, against="none", kind=Kind.ROUTING, home=None, **terms):
        set_up, local = (
            OrderSetUp(RoutingOptions(limits=home), Settings(), against),
            LocalPolicies(),
        )
        replace(set_up.flow(orders, orders), **terms).save(path := tmp_path / "flow")
        if isinstance(policy, str):
            local.import_spec(spec := spec_of(policy))
        else:
            spec = local.add_class(policy)
        return local.run(set_up.run(spec, kind), path, 100)

    return score_of


def outcomes(score):
    ends = sorted((one.task, one.result) for one in score.closes if one.kind == "order")
    return [result for _, result in ends]


def test_a_payment_arrives_at_the_origin_once_the_fill_is_final(run):
    first = order(0, 50_000)
    assert outcomes(run(Idle, first, order(0, 90_000, B, life_s=1_900)))[1] == simulator.UNPAID
    assert outcomes(run(Idle, first, order(0, 90_000, B, life_s=2_000)))[1] == simulator.FILLED


@pytest.mark.slow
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
    assert score.curves["equity"][-1] == FUNDS + score.gross - score.paid


@pytest.mark.slow
def test_transfers_stay_within_the_limits(run):
    limits = RoutingLimits(transfer_usd=7_000, window_usd=15_000, transfers=64)
    score = run(ForOrders, order(0, 95_000, life_s=4 * 3_600), limits=limits)
    sent = [(one.at_ms, one.volume) for one in score.closes if one.kind == "transfer"]
    assert max(amount for _, amount in sent) == 7_000 * USD
    in_window = (sum(v for at, v in sent if 0 <= at - start < 3_600_000) for start, _ in sent)
    assert max(in_window) == 15_000 * USD
    assert outcomes(score) == [simulator.FILLED]


@pytest.mark.slow
def test_a_policy_that_cannot_use_the_bridge_says_why(run):
    (caveat,) = run(Routing, order(0, 45_000), order(600, 20_000)).caveats
    assert "max_security = 3" in caveat


@pytest.mark.slow
@pytest.mark.parametrize("policy", [Patient, Hourly, Counting, Deferring, BUILT_IN])
def test_no_skipped_round_changes_a_result(run, policy):
    flow = order(0, 30_000), order(7_200, 27_000)
    every, some = (run(policy, *flow, skips_rounds=skips) for skips in (False, True))
    assert some.places[simulator.TRANSFERS].tasks > 0
    assert some.closes == every.closes
    assert policy is Counting or some.ticks * 2 < every.ticks


@pytest.mark.slow
@pytest.mark.parametrize("against", ["none", ()], ids=["alone", "among rivals"])
def test_a_policy_that_never_acts_earns_what_a_keeper_without_routing_earns(run, against):
    flow = invent(1, 3, fee_ppm=1_000)
    idle, observer = (run(policy, *flow, against=against) for policy in (Idle, "observer"))
    without = run("filling", *flow, against=against, kind=Kind.FILLING)
    assert idle.net == observer.net == without.net > 0


def test_the_filler_of_the_baseline_sees_no_bridge(run, tmp_path):
    (tmp_path / "keeper.toml").write_text("[policy.filling]\nreturn_ppm = 3_000\n")
    idle, observer = (run(one, order(0, 9_000), home=tmp_path) for one in (Idle, "observer"))
    assert (outcomes(idle), outcomes(observer)) == ([simulator.FILLED], [simulator.DECLINED])


@pytest.mark.slow
def test_the_highest_rebate_wins_and_pays_the_second_highest(run):
    def score_of(policy, *against):
        return run(policy, order(0, 10_000), against=against, kind=Kind.FILLING)

    won = score_of(Generous, "filling", "filling@least_profit_ppm=500")
    # The best rival keeps 0.01 %, and 0.01 % for the way back, besides gas and interest.
    assert won.rebates == pytest.approx((20 - 1 - 1.01) * USD, abs=0.03 * USD)
    assert won.net == 20 * USD - won.rebates - won.gas
    assert score_of(Generous, "none").rebates == 0
    assert outcomes(score_of("filling@least_profit_ppm=500", "filling")) == [simulator.OUTBID]
    assert auctions.MIN_INPUT == MIN_INPUT_UUSD


@pytest.mark.slow
def test_a_rival_takes_an_order_for_which_funds_are_still_moving(run):
    first, second = order(0, 40_000), order(60, 30_000)
    assert outcomes(run(ForOrders, first, second))[1] == simulator.FILLED
    among = run(ForOrders, first, second, against="filling@least_profit_ppm=500")
    assert outcomes(among) == [simulator.FILLED, simulator.ELSEWHERE]


def test_each_order_pays_the_gas_of_its_destination(run):
    there, back = (
        replace(order(0, 40_000), origin=origin, destination=destination)
        for origin, destination in ((8453, 1), (1, 8453))
    )
    assert (run(Idle, there).gas, run(Idle, back).gas) == (4_050_000, 4_050)


ACROSS = """
[policies]
filling = "filling"
routing = "routing"
[policy.filling]
most_value = 57_000_000_000
[policy.routing]
order_value = 100_000_000_000
[routing]
transfer_usd = 4_000
[bridges.usdc]
kind = "across"
asset = "USDC"
fee_ppm = 300
p95_s = 30
"""


@pytest.mark.slow
@pytest.mark.parametrize(("policy", "kind"), [("routing", Kind.ROUTING), (Generous, Kind.FILLING)])
def test_a_home_gives_the_policies_settings_limits_and_bridges(run, tmp_path, policy, kind):
    (tmp_path / "keeper.toml").write_text(ACROSS)
    score = run(policy, order(0, 56_000, life_s=1_200), home=tmp_path, kind=kind)
    sent = [one.volume for one in score.closes if one.kind == "transfer"]
    assert (outcomes(score), max(sent)) == ([simulator.FILLED], 4_000 * USD)
    assert score.paid == pytest.approx(sum(sent) * 0.0003, abs=9)
    declined = run("routing", order(0, 58_000), home=tmp_path)
    assert outcomes(declined) == [simulator.DECLINED]


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("[routing]\ntransfer = 9\n", r"keeper\.toml: .*transfer"),
        ("[policies]\nrouting = 'routing'\n", "runs no filling policy"),
        ("[http]\nport = 1\n", "it has no policies"),
    ],
)
def test_a_home_that_cannot_be_judged_is_refused(run, tmp_path, text, message):
    (tmp_path / "keeper.toml").write_text(text)
    with pytest.raises(ValueError, match=message):
        run(Idle, order(0, 1_000), home=tmp_path)
