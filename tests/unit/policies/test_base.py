"""Short policies: their length, their settings, and that they act like the built-in ones."""

import runpy
from decimal import Decimal

import msgspec
import pytest

from policies import api
from policies.api import (
    PPM,
    USD,
    Act,
    FillingPolicy,
    Kind,
    LiquidationPolicy,
    RoutingPolicy,
    Skip,
    setting,
)
from policies.authoring import scaffold
from policies.authoring.check import check_policy
from policies.closer import Closer
from policies.data.initial_state import CHAIN
from policies.filling import Filling
from policies.sandbox.discovery import describe, fields_of
from policies.sandbox.process import PolicySpec
from policies.testing import crash_views, decide, make_order, make_task, make_view
from policies.views import ViewFeed

TASK_VIEW = make_view({"ETH-USD": 2_000}, tasks=[make_task("ETH-USD", 5, reserve=USD)])


def acts(policy, view, **settings):
    return {one.task: one for one in decide(policy, view, **settings) if isinstance(one, Act)}


def bidding(base, answer):
    return type("Fixed", (base,), {"bid": lambda self, quote, view: answer})


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "most_lines"), [(Kind.LIQUIDATION, 10), (Kind.FILLING, 20), (Kind.ROUTING, 20)]
)
async def test_a_new_policy_is_short_and_passes_the_checks(tmp_path, kind, most_lines):
    scaffold.write(tmp_path, "brief", kind)
    file = tmp_path / "brief" / "brief.py"
    lines = file.read_text().splitlines()
    assert len(lines) <= most_lines
    assert max(map(len, lines)) <= 100
    spec = PolicySpec("brief", f"{file}:Brief", budget_ms=5_000)
    report = await check_policy(spec, crash_views(kind)[-6:], describe(spec.target)["schema"])
    assert (report.ok, report.findings[-1].detail) == (True, "every act could be carried out")


@pytest.mark.parametrize(("kind", "rival"), [(Kind.LIQUIDATION, Closer), (Kind.FILLING, Filling)])
def test_a_new_policy_outbids_the_default_one_with_the_same_steps(tmp_path, kind, rival):
    scaffold.write(tmp_path, "brief", kind)
    policy = runpy.run_path(str(tmp_path / "brief" / "brief.py"))["Brief"]
    compared = 0
    for view in crash_views(kind):
        orders = [msgspec.structs.replace(one, max_rebate=100 * USD) for one in view.orders]
        view = msgspec.structs.replace(view, orders=tuple(orders))
        own = acts(policy, view)
        for task, theirs in acts(rival, view).items():
            assert theirs.price < own[task].price < own[task].profit
            assert own[task].steps == theirs.steps
            compared += 1
    assert compared > 10


def test_a_quote_has_the_bonus_and_the_gas_cost():
    quotes = []
    api.bid_on_tasks(TASK_VIEW, quotes.append)
    (quote,) = quotes
    assert (quote.value, quote.bonus) == (10_000 * USD, 500 * USD)
    assert quote.gas_cost == 800_000  # 400,000 gas at 1 gwei and 2,000 USD
    assert quote.profit == 500 * USD - 800_000


@pytest.mark.parametrize(
    ("answer", "why"), [(None, "declines"), ("too calm", "too calm"), (5, "below the minimum bid")]
)
def test_a_bid_can_decline(answer, why):
    (decision,) = decide(bidding(LiquidationPolicy, answer), TASK_VIEW)
    assert isinstance(decision, Skip)
    assert why in decision.why


def test_a_fraction_is_rounded_down_and_another_type_is_named():
    assert decide(bidding(LiquidationPolicy, 2_000_000.9), TASK_VIEW)[0].price == 2 * USD
    with pytest.raises(TypeError, match="bid must return a price"):
        decide(bidding(LiquidationPolicy, True), TASK_VIEW)


def test_a_decimal_bid_is_rounded_down():
    assert decide(bidding(LiquidationPolicy, Decimal("2000000.9")), TASK_VIEW)[0].price == 2 * USD


def test_an_init_need_not_call_that_of_its_base_class():
    class Mine(LiquidationPolicy):
        price = setting(2 * USD, "The bid.")

        def __init__(self, config):
            self.doubled = 2 * self.price

        def bid(self, quote, view):
            return self.doubled

    assert decide(Mine, TASK_VIEW, price=3 * USD)[0].price == 6 * USD


@pytest.mark.parametrize("fixed", [False, True])
def test_a_setting_asks_for_fixed_bids(fixed):
    (act,) = decide(bidding(LiquidationPolicy, USD), TASK_VIEW, fixed_bids=fixed)
    assert bool(act.fixed) is fixed


@pytest.mark.slow
async def test_the_checks_reach_the_code_for_a_locked_bond(tmp_path):
    file = tmp_path / "typo.py"
    file.write_text(
        "from policies.api import LiquidationPolicy\n"
        "class Typo(LiquidationPolicy):\n"
        "    def bid(self, quote, view):\n"
        "        if view.bond and view.bond.locks and view.bond.free < quote.profit:\n"
        "            return view.bond.locks[0].untl_ms\n"
        "        return quote.profit\n"
    )
    spec = PolicySpec("typo", f"{file}:Typo", budget_ms=5_000)
    report = await check_policy(spec, crash_views(Kind.LIQUIDATION))
    assert "untl_ms" in report.findings[0].detail


def test_an_order_that_loses_money_is_declined_whatever_the_bid():
    order = make_order("USDC", asked=1_000, given=1)
    view = make_view({"USDC": 1}, orders=[order], inventory={(1, "USDC"): 5_000})
    assert "would lose" in decide(bidding(FillingPolicy, 0), view)[0].why


def test_bids_do_not_count_on_the_same_bond_twice():
    tasks = [make_task("ETH-USD", 5, name=name, lock=60_000 * USD) for name in "ab"]
    view = make_view({"ETH-USD": 2_000}, tasks=tasks)
    assert len(acts(bidding(LiquidationPolicy, USD), view)) == 1


def test_settings_and_manifest_come_from_the_class():
    class Mine(LiquidationPolicy, history=30):
        price = setting(2 * USD, "The bid.", ge=0)
        ttl_ms = 700

        def bid(self, quote, view):
            return self.price

    fields = fields_of(msgspec.json.schema(Mine.manifest.config))
    assert (Mine.manifest.history, fields["price"]["updatable"]) == (30, True)
    assert "bid_share_ppm" not in fields
    (act,) = decide(Mine, TASK_VIEW, price=3 * USD)
    assert (act.price, act.ttl_ms) == (3 * USD, 700)
    with pytest.raises(msgspec.ValidationError, match="price"):
        decide(Mine, TASK_VIEW, price=-1)
    with pytest.raises(ValueError, match="the setting share of Wrong"):
        type("Wrong", (Mine,), {"share": setting(2 * PPM, "A share.", le=PPM)})


def test_a_subclass_of_a_built_in_policy_may_have_its_own_method_named_bid():
    class Released(Closer):
        def bid(self):
            raise AssertionError

    assert decide(Released, TASK_VIEW) == decide(Closer, TASK_VIEW)


def test_routing_counts_funds_in_flight_and_names_an_unknown_balance():
    class Stocked(RoutingPolicy):
        def targets(self, view):
            return {(CHAIN, "USDC"): 100_000 * USD, (77, "USDC"): 1}

    view = crash_views(Kind.ROUTING)[-2]
    funds = [
        api.Holding(10, api.symbol("USDC"), api.Wide(500_000 * USD)),
        api.Holding(CHAIN, api.symbol("USDC"), api.Wide(30_000 * USD), api.Wide(20_000 * USD)),
    ]
    view = msgspec.structs.replace(view, inventory=tuple(funds), duties=())
    act, unknown = decide(Stocked, view)
    assert dict(act.steps[0].numbers)["least_out"] == 50_000 * USD
    assert "no balance of USDC on chain 77" in unknown.why


def test_routing_names_the_setting_that_excludes_every_bridge():
    class Stocked(RoutingPolicy):
        def targets(self, view):
            return {(CHAIN, "USDC"): 100_000 * USD}

    view = crash_views(Kind.ROUTING)[-2]
    lanes = tuple(msgspec.structs.replace(lane, security=3) for lane in view.bridges)
    funds = tuple(
        api.Holding(chain, api.symbol("USDC"), api.Wide(amount * USD))
        for chain, amount in ((10, 500_000), (CHAIN, 30_000))
    )
    view = msgspec.structs.replace(view, bridges=lanes, inventory=funds, duties=())
    assert "need max_security = 3" in decide(Stocked, view)[0].why
    assert acts(Stocked, view, max_security=3)


def test_recent_prices_end_with_the_current_one_within_a_step_of_the_history():
    feed, market = ViewFeed(api.Ready(api.API, Kind.LIQUIDATION, 50, 1, history=9)), "ETH-USD"
    seen = [
        api.recent_prices(feed.next(make_view({market: price}, second=second)), api.symbol(market))
        for second, price in ((0, 2_000), (1, 1_760))
    ]
    assert seen == [(2_000 * 10**8,), (2_000 * 10**8, 1_760 * 10**8)]


def test_a_star_import_has_the_base_classes() -> None:
    names: dict[str, object] = {}
    exec("from policies.api import *", names)
    assert {"LiquidationPolicy", "setting", "Act", "USD"} <= names.keys()


def test_a_filler_that_does_not_bridge_back_takes_a_smaller_fee():
    class Netting(FillingPolicy):
        def bid(self, quote, view):
            return quote.profit

    order = make_order("USDC", asked=10_000, given=10_001)
    view = make_view({"USDC": 1}, orders=[order], inventory={(1, "USDC"): 50_000})
    assert isinstance(decide(Netting, view)[0], Skip)
    assert isinstance(decide(Netting, view, bridges_back=False)[0], Act)


@pytest.mark.parametrize("market", ["ETH-USD", b"ETH-USD", api.symbol("ETH-USD")])
def test_recent_prices_takes_a_market_by_its_name(market):
    assert api.recent_prices(TASK_VIEW, market) == (2_000 * 10**8,)
