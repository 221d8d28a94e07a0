"""How the plan follows an owner's loans and funds."""

import random
import time
from dataclasses import replace
from decimal import Decimal

import pytest
from msgspec import structs

from keeper.common.errors import ConfigError
from keeper.guard.orders.model import OrderAction
from keeper.guard.planner import PlannedAccount, plan
from keeper.guard.port import FundingSource
from keeper.guard.rescue import RescueMethod
from keeper.guard.setup.adoption import adopted, from_options
from keeper.guard.setup.comparison import OrderChange
from keeper.guard.setup.difference import plan_orders
from keeper.guard.setup.drafts import forget_draft
from keeper.guard.setup.intent import Intent, LoanIntent
from keeper.guard.setup.signing.grant import resumed
from keeper.guard.setup.signing.page import sale_warnings
from keeper.guard.setup.text import order_title
from tests.unit.guard.setup.owner import Owner, signed
from tests.unit.guard.setup.sample_funds import (
    ARBITRUM,
    BASE,
    KEEPER,
    OWNER,
    USD,
    WBTC,
    held,
    in_vault,
)

STOP = Decimal(1_650)


def titles(orders):
    return list(map(order_title, orders))


def test_interest_and_further_funds_ask_for_no_signature():
    owner = signed(held("USDC", 9_000))
    owner.borrow(18_000, USDC=12_500)
    owner.funds = in_vault(90_000), held("USDC", 8_000)
    assert not owner.plan().differences
    assert len(owner.plan(funds=("auto",)).ending) == 1, "a given option signs anew"


@pytest.mark.parametrize(("limit", "daily"), [(None, [220_000]), (10_000 * USD, [])])
def test_a_grown_loan_raises_only_a_limit_that_the_owner_did_not_choose(limit, daily):
    owner = signed(held("USDC", 200_000), daily_limit=limit)
    owner.borrow(400_000, USDC=220_000)
    step = owner.sign()
    assert [one.order.terms.limits.daily // USD for one in step.orders] == daily
    assert len(step.ending) == len(daily)


@pytest.mark.parametrize(("funds", "units"), [("USDC", 100_000 * USD), ("WETH", 208 * 10**18)])
def test_a_default_order_allows_the_whole_debt_at_the_liquidation_price(funds, units):
    owner = Owner(held(funds, 900_000))
    owner.borrow(500_000, USDC=100_000)  # ether falls from $2,000 to $482
    limits = owner.sign().orders[0].order.terms.limits
    assert limits.daily == limits.total == pytest.approx(units, rel=0.005)


def test_a_limit_that_a_command_has_raised_renews_an_order_that_still_pays_for_a_rescue():
    owner = signed(held("USDC", 200_000))
    owner.borrow(40_000, USDC=15_000)
    assert not owner.plan().differences, "the keeper alone raises nothing"
    owner.change(account=owner.plan(funds=("auto",)).planners[0].account)
    assert [one.order.terms.limits.total for one in owner.sign().orders] == [15_000 * USD]


@pytest.mark.parametrize("health", [1.01, 1.119])
def test_one_rescue_asks_for_no_signature(health):
    owner = Owner(held("USDC", 200_000))
    owner.borrow(200_000, USDC=100_000)
    limits = owner.sign().orders[0].order.terms.limits
    repaid = int(100_000 * (1 - health / 1.5))
    owner.borrow(int(100_000 * health / 0.83), USDC=100_000 - repaid)
    owner.change(spent=repaid * USD)
    owner.change_orders(daily_left=limits.daily - repaid * USD)
    assert not owner.plan().differences


def test_a_collateral_token_can_be_added_twice_or_sold():
    owner = Owner(ether := held("WETH", 500_000))
    owner.borrow(166_667, USDC=100_000)
    supply, swap = owner.sign().orders
    assert (supply.order.action, swap.order.action) == (OrderAction.SUPPLY, OrderAction.REPAY)
    source = FundingSource(
        RescueMethod.REPAY, "", "", ether.asset.value_of(supply.order.terms.limits.daily), 4,
        "ether", threshold_ppm=830_000, asset="WETH",
    )  # fmt: skip
    account = PlannedAccount(supply.account.settings, owner.loans["base"].position, [source])
    (decision,) = plan([account], {"ether": ether.value})
    assert 2 < decision.available / decision.full_rescue < 3.5
    owner.change(signed=owner.loans["base"].signed[:1])  # as release 0.3 signed it
    step = owner.sign()
    assert (titles(step.orders), step.ending) == (["repay with WETH on Base"], [])


def test_only_the_changed_loan_is_signed_for():
    owner = signed(held("USDC", 90_000))
    owner.borrow(20_000, "morpho", USDC=9_000)
    step = owner.sign()
    assert ([one.account.venue for one in step.orders], step.ending) == (["morpho"], [])
    excluded = plan_orders(owner.intent.changed(["morpho"], excluded=True), owner.facts)
    assert [account.venue for account, _ in excluded.ending] == ["morpho"]
    owner.borrow(20_000, USDC=1)  # the interest that a repayment has left
    step = owner.sign()
    assert (step.orders, [account.venue for account, _ in step.ending]) == ([], ["base"])


def test_orders_wait_for_missing_funds_and_follow_moved_ones():
    owner = signed(in_vault(9_000))
    owner.funds = (in_vault(9_000, available=0),)
    assert not owner.plan().differences
    owner.funds += (held("USDC", 9_000, ARBITRUM),)
    assert titles(owner.sign().orders) == ["repay with USDC on Base", "bridge USDC on Arbitrum One"]
    owner.funds = ()
    del owner.epochs[ARBITRUM]
    assert not owner.plan().ending


def test_a_plan_for_one_venue_leaves_other_loans_their_share_of_the_funds():
    owner = signed(in_vault(4_000))
    owner.funds += (held("USDC", 3_000),)
    assert not owner.plan().orders
    shared = plan_orders(owner.intent, replace(owner.facts, other_debt=12_000 * USD))
    assert titles(shared.orders) == ["repay with USDC on Base"]


def test_a_lowered_allowance_needs_no_signature():
    owner = signed(held("USDC", 9_000))
    owner.change_orders(allowance=100 * USD)
    assert [one.change for one in owner.plan().differences] == [OrderChange.APPROVE]


def test_an_expiring_sale_is_renewed_with_its_terms():
    owner = signed(sell="weth", terms={"slippage": 7_000})
    owner.change_orders(left_s=86_400)
    (sale,) = owner.sign().orders
    assert sale.order.slippage_ppm == 7_000
    assert len(owner.sign(sell="none").ending) == 1


def test_a_stop_loss_grows_and_is_suspended_with_its_loan():
    owner = signed(stop_loss=STOP)
    owner.borrow(80_000, USDC=48_000)
    (stop,) = owner.sign().orders
    assert stop.order.terms.limits.total == 41 * 10**18
    for debts in ({"USDC": 40_000, "USDT": 5_000}, {"USDC": 60_000}, {"USDT": 40_000}):
        owner.borrow(80_000, **debts)
        assert [one.change for one in owner.plan().differences] == [OrderChange.CHOOSE]
    owner.borrow(80_000)
    assert len(owner.sign().ending) == 1
    owner.borrow(80_000, USDC=48_000)
    assert not owner.plan().orders
    assert [one.text for one in owner.plan().differences] == [
        "the stop loss for WETH at 1,650 is suspended, because its loan was repaid"
    ]


def test_an_end_that_is_in_doubt_changes_nothing():
    owner = signed(held("USDC", 9_000), funds=("auto",), stop_loss=STOP)
    owner.borrow(20_000)
    owner.change(is_in_doubt=True)
    step = owner.plan()
    assert (step.ending, step.differences, step.intent) == ([], [], owner.intent)


def test_orders_without_an_intent_are_kept_and_renewed_alike():
    terms = {"executors": ["0x" + WBTC.hex()], "fee": 1_000, "days": 30}
    owner = Owner(held("USDC", 9_000, ARBITRUM))
    before = owner.sign(funds=("auto",), stop_loss=STOP, terms=terms).orders
    owner.intent = Intent(OWNER, OWNER, loans={"base": from_options(OWNER, 12_000 * USD, {})})
    owner.intent, owner.now_s = adopted(owner.facts, {}), before[0].order.terms.salt
    assert not owner.plan().differences
    owner.change_orders(left_s=0)
    assert [one.order for one in owner.plan().orders] == [one.order for one in before]
    owner.epochs = {BASE: 1, ARBITRUM: 4}
    owner.intent = adopted(owner.facts, {})
    assert owner.intent.of("base") == LoanIntent(daily_limit=12_000 * USD)
    assert {one.order.terms.executors for one in owner.plan().orders} == {(KEEPER,)}


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(20))
def test_one_step_removes_every_difference(seed):
    rng, owner = random.Random(seed), Owner()
    for _ in range(12):
        size = lambda: rng.choice([0, 300, 9_000, 40_000, 500_000])  # noqa: E731
        owner.funds = (
            held("USDC", size()), held("WETH", size()), held("WBTC", size()), in_vault(size()),
            held("USDC", size(), ARBITRUM),
        )  # fmt: skip
        debts = {rng.choice(["USDC", "USDT"]): debt} if (debt := size()) else {}
        owner.borrow(2 * debt + 10, rng.choice(["base", "morpho"]), **debts)
        owner.sign()
        assert not owner.plan().orders


def test_finishing_one_venue_keeps_the_draft_of_another(tmp_path):
    path, now_s = tmp_path / "draft.json", int(time.time())

    def salt(venue, later_s):
        owner = Owner(held("USDC", 90_000))
        owner.loans, owner.now_s = {}, now_s + later_s
        owner.borrow(200_000, venue, USDC=100_000 + 5_000 * later_s)
        return resumed(owner.plan(), path).orders[0].order.terms.salt - now_s

    assert (salt("a", 0), salt("b", 0)) == (0, 0)
    forget_draft(path, ["b"])
    assert (salt("a", 1), salt("b", 1)) == (0, 1)
    forget_draft(path, ["a", "b"])
    assert not path.exists()


@pytest.mark.parametrize("options", [{}, {"sell": "WETH"}, {"sell": "WETH", "funds": ("auto",)}])
def test_a_renewal_keeps_the_signed_slippage_and_advises_a_wider_one(options):
    owner = signed(held("USDC", 9_000), sell="WETH")
    earlier = replace(owner.loans["base"].signed[0].order, slippage_ppm=10_000)
    owner.change_orders(order=earlier, left_s=86_400)
    renewal = owner.plan(**options)
    assert renewal.orders[-1].order.slippage_ppm == 10_000
    assert "--slippage 3.7%" in sale_warnings(renewal)[0]
    wider = owner.plan(**options, terms={"slippage": 37_000})
    assert (wider.orders[-1].order.slippage_ppm, sale_warnings(wider)) == (37_000, [])


@pytest.mark.parametrize("terms", [{"publish": True}, {"executors": ["anyone"]}])
def test_a_stop_loss_for_anyone_is_refused(terms):
    owner = Owner()
    with pytest.raises(ConfigError, match="anyone may execute"):
        owner.plan(stop_loss=STOP, terms=terms)
    owner.sign(stop_loss=STOP)
    with pytest.raises(ConfigError, match="anyone may execute"):
        owner.plan(terms=terms)


def test_a_stored_stop_loss_for_anyone_stays_until_its_price_replaces_it():
    owner = Owner()
    owner.sign(stop_loss=STOP)
    (sale,) = owner.intent.of("base").sales
    stored = structs.replace(sale, terms=structs.replace(sale.terms, anyone=True, publish=True))
    owner.intent = owner.intent.changed(["base"], sales=(stored,))
    owner.change_orders(left_s=3_600)
    plan = owner.plan()
    assert (len(plan.kept), plan.orders, plan.ending) == (1, [], [])
    assert "anyone may execute" in str(plan.differences)
    plan = owner.sign(stop_loss=STOP)
    assert plan.ending
    assert plan.orders[0].order.terms.executors


def test_a_stop_loss_does_not_inherit_anyone_from_another_sale():
    owner = Owner()
    owner.sign(sell="WETH", terms={"publish": True})
    (planned,) = owner.plan(stop_loss=STOP).orders
    assert planned.order.terms.executors
