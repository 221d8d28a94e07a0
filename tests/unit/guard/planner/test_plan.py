"""The planner and the protection states, by example and by property."""

import random
from dataclasses import replace

import pytest

from keeper.common.units import NO_DEBT, PPM, USD, ChainId
from keeper.guard.history import Usage
from keeper.guard.planner import ANY_OWN_FUNDS, PlannedAccount, Shortage, plan
from keeper.guard.port import FundingSource
from keeper.guard.protection import ProtectionState, assess
from keeper.guard.rescue import AUTO, GuardSettings
from keeper.venues.loans.position import Position, TokenPosition
from keeper.venues.loans.trigger import CORRELATED_RULE, VOLATILE_RULE, WORST_FALLS
from tests.unit.guard.planner.sample_loans import (
    AUTOMATIC,
    DEBT,
    FAR,
    FLOOR,
    HERE,
    PENDING,
    RICH,
    SELL,
    TRANSFER,
    actions,
    decide,
    loan,
    mixed_loan,
    token,
)

SLOW = FundingSource(TRANSFER, "slow", "slow USDC", DEBT, 900, "slow", USD)


@pytest.mark.parametrize(
    ("health", "sources", "usage", "expected", "why"),
    [
        (1_300_000, [HERE, FAR], Usage(), [], "starts below 1.250"),
        (1_200_000, [FAR, HERE], Usage(), [("here", 2_500)], "repay $2,500 with local USDC"),
        (1_200_000, [SLOW, FAR], Usage(), [("far", 2_500)], "transfer $2,500"),
        (1_200_000, [FAR], Usage(incoming=USD), [], "on its way"),
        (1_200_000, [HERE], Usage(acting=True), [], "pending"),
        (1_200_000, [HERE], Usage(incoming=DEBT, incoming_repayment=DEBT), [], "on its way"),
        (1_040_000, [HERE], Usage(incoming=DEBT, incoming_repayment=DEBT), [("here", 3_500)], ""),
        (1_200_000, [HERE], Usage(spent=100_000 * USD), [], "daily limit of $100,000 is used up"),
        (1_200_000, [HERE], Usage(spent=99_000 * USD), [("here", 1_000)], ""),
        (1_200_000, [FAR], Usage(unused=99_000 * USD), [("far", 997)], ""),
        (1_200_000, [HERE], Usage(unused=100_000 * USD), [("here", 2_500)], ""),
        (1_200_000, [replace(HERE, fixed_cost=600 * USD)], Usage(), [], "more than a liquidation"),
        (1_200_000, [replace(FAR, unusable="no gas")], Usage(), [], "cannot be used: no gas"),
        (1_200_000, [], Usage(), [], "no funds"),
        (1_120_000, [SELL], Usage(), [], "there are no funds; collateral is sold only below 1.100"),
        (1_120_000, [SELL], Usage(incoming=USD), [], "on its way; collateral is sold only below"),
        (1_090_000, [replace(SELL, whole=True)], Usage(), [("sell", 10_000)], "(no debt remains,"),
        (1_090_000, [SELL], Usage(incoming=DEBT), [("sell", 1_892)], ""),
        (1_090_000, [SELL, HERE], Usage(), [("here", 3_188)], ""),
        (1_090_000, [SELL, FAR], Usage(), [("sell", 1_892), ("far", 3_188)], ""),
        (1_090_000, [replace(SELL, whole=True)], Usage(), [("sell", 10_000)], ""),
        (1_090_000, [replace(SELL, fixed_cost=500 * USD)], Usage(), [], "more than a liquidation"),
        (800_000, [replace(SELL, capacity=DEBT // 2)], Usage(), [], "would not raise"),
    ],
)
def test_the_planner_chooses_the_expected_actions(health, sources, usage, expected, why):
    decision = decide(health, sources, usage)
    assert actions(decision) == expected, decision.why
    assert why in decision.why


@pytest.mark.parametrize(("own_dollars", "warns"), [(0, True), (20, True), (5_000, False)])
def test_a_late_order_is_reported_unless_other_funds_cover_a_rescue(own_dollars, warns):
    late = replace(HERE, id="order", reserve="far", below_ppm=1_050_000)
    decision = decide(1_500_000, [HERE, late], reserves=RICH | {"here": own_dollars * USD})
    assert any("act only below 1.050" in text for text in decision.warnings) is warns


def test_timely_funds_do_not_wait_for_a_late_order():
    late = replace(HERE, id="a", reserve="slow", below_ppm=1_030_000)
    for timely in (HERE, FAR):
        assert actions(decide(1_200_000, [late, timely])) == [(timely.id, 2_500)]
    assert not decide(1_200_000, [late, replace(FAR, destination="slow")]).actions
    sources = [replace(late, reserve="here"), SLOW], [SLOW]
    both, alone = (decide(1_500_000, some, settings=AUTOMATIC) for some in sources)
    assert both.trigger_ppm == alone.trigger_ppm


def test_the_largest_of_equally_expensive_sales_goes_first():
    small = replace(SELL, id="small", capacity=100 * USD)
    assert actions(decide(1_090_000, [small, SELL])) == [("sell", 1_892)]


@pytest.mark.parametrize("unused", [0, 1_000, 2_900])
@pytest.mark.parametrize("here", [0, 500, 2_900])
@pytest.mark.parametrize("retained", [0, 1_500])
def test_the_available_amount_is_what_a_rescue_gets(unused, here, retained):
    sources = [HERE, replace(FAR, retained=retained * USD, minimum=retained * USD)]
    settings = GuardSettings(1_250_000, 1_600_000, 3_000 * USD)
    reserves = RICH | {"here": here * USD}
    calm, crash = (
        decide(health, sources, Usage(unused=unused * USD), settings, reserves)
        for health in (1_300_000, 1_249_999)
    )
    arrives = sum(action.amount - action.source.retained for action in crash.actions)
    assert min(calm.available, calm.full_rescue) == pytest.approx(arrives, abs=10 * USD)


def test_local_funds_and_a_transfer_share_one_need():
    decision = decide(1_200_000, [HERE, FAR], reserves=RICH | {"here": 1_000 * USD})
    assert actions(decision) == [("here", 1_000), ("far", 1_500)]
    nearly = decide(1_200_000, [HERE, FAR], reserves=RICH | {"here": 2_400 * USD})
    assert actions(nearly) == [("here", 2_400)], "no transfer for the last $100"


@pytest.mark.parametrize(
    ("sources", "here", "levels"),
    [
        ([HERE, SLOW], 1_000, (1_120_000, 1_220_000)),
        ([FAR], 0, (1_120_000, 1_220_000)),
        ([replace(FAR, seconds=120)], 0, (1_160_000, 1_260_000)),
        ([HERE, SLOW], 500, (1_250_000, 1_350_000)),
        ([replace(SLOW, unusable="down")], 0, (1_120_000, 1_220_000)),
    ],
)
def test_the_slowest_needed_source_sets_the_trigger(sources, here, levels):
    decision = decide(2_000_000, sources, None, AUTOMATIC, RICH | {"here": here * USD})
    assert (decision.trigger_ppm, decision.target_ppm) == levels


def test_a_floor_or_a_target_never_lowers_the_automatic_levels():
    assert GuardSettings(1_050_000, 1_100_000, 0).trigger_and_target(VOLATILE_RULE, 0) == (
        1_120_000,
        1_220_000,
    )
    assert GuardSettings(1_300_000, AUTO, 0).trigger_and_target(VOLATILE_RULE, 0) == (
        1_300_000,
        1_400_000,
    )
    assert GuardSettings(PPM, 1_500_000, 0).trigger_and_target(VOLATILE_RULE, 0) == (
        1_120_000,
        1_500_000,
    )


def test_a_correlated_pair_is_left_alone_at_its_usual_health_factor():
    def at(health):
        return plan([PlannedAccount(AUTOMATIC, loan(health, 950_000, "sUSDe"), [HERE])], RICH)[0]

    assert not at(1_040_000).actions
    assert (at(1_019_000).trigger_ppm, at(1_019_000).target_ppm) == (1_020_000, 1_040_000)
    assert at(1_019_000).actions
    looped = loan(1_040_000, 950_000, "sUSDe")
    dust, real = (TokenPosition(b"x", "X", 6, n * USD, 10**8, 600_000) for n in (1, 500))
    assert replace(looped, collaterals=(*looped.collaterals, dust)).rule is CORRELATED_RULE
    assert replace(looped, collaterals=(*looped.collaterals, real)).rule is CORRELATED_RULE


@pytest.mark.parametrize(
    ("dollars", "trigger"), [(1, 1_020_000), (200, 1_022_000), (5_000, 1_070_000)]
)
def test_the_levels_are_weighted_by_the_uncorrelated_debt(dollars, trigger):
    debts = token("WETH", 10_000 - dollars), token("USDC", dollars)
    assert mixed_loan(debts, [token("wstETH", 12_000, 950_000)]).rule.level(0) == trigger


@pytest.mark.slow
def test_more_collateral_never_raises_a_level_or_causes_a_rescue():
    rng, symbols = random.Random(1), ("wstETH", "WETH", "USDC", "cbBTC", "PT-sUSDE")
    for _ in range(500):
        debts = [token(rng.choice(symbols), rng.randint(1, most)) for most in (9_000, 500)]
        held = [
            token(rng.choice(symbols), rng.randint(1, most), rng.choice((780_000, 950_000)))
            for most in (9_000, 3_000, rng.choice((200, 20_000)))
        ]
        loans = mixed_loan(debts, held[:2]), mixed_loan(debts, held)
        before, after = (plan([PlannedAccount(AUTOMATIC, one, [HERE])], RICH)[0] for one in loans)
        assert after.trigger_ppm <= before.trigger_ppm
        assert after.target_ppm <= before.target_ppm
        assert loans[1].rule.unwind_below_ppm <= loans[0].rule.unwind_below_ppm
        assert before.actions or not after.actions


@pytest.mark.parametrize("staked", range(0, 11_000, 1_500))
def test_a_mixed_loan_at_its_trigger_survives_the_worst_fall(staked):
    rule = mixed_loan([token("WETH", 10_000)], [token("wstETH", staked, 950_000)]).rule
    for seconds, fall in WORST_FALLS:
        tracking, level = staked * 95, rule.level(seconds)
        assert level - (tracking // 10 + level - tracking) * fall // PPM > PPM


@pytest.mark.parametrize(
    ("held", "debt", "trigger"),
    [
        ("cbBTC", "WETH", 1_120_000),
        ("wstETH", "USDC", 1_120_000),
        ("USDC", "WBTC", 1_120_000),
        ("wstETH", "WETH", 1_020_000),
        ("LBTC", "cbBTC", 1_020_000),
        ("PT-sUSDE-25SEP2025", "USDC", 1_020_000),
    ],
)
def test_a_high_threshold_does_not_make_unrelated_assets_a_correlated_pair(held, debt, trigger):
    account = PlannedAccount(AUTOMATIC, loan(1_200_000, 915_000, held, debt), [HERE])
    assert plan([account], RICH)[0].trigger_ppm == trigger


@pytest.mark.parametrize(
    ("held", "price", "debt", "debt_price", "trigger"),
    [
        ("PAXG", 2_000, "USDC", 1, 1_120_000),
        ("USDC", 1, "XAUt", 2_000, 1_120_000),
        ("PAXG", 2_000, "WETH", 2_100, 1_120_000),
        ("LINK", 15, "newUSD", 1, 1_120_000),
        ("newUSD", 1.15, "USDC", 1, 1_020_000),
        ("PT-new", 0.8, "newUSD", 1, 1_020_000),
        ("PT-weETH-26JUN2025", 1_900, "WETH", 2_000, 1_020_000),
        ("PAXG", 2_000, "XAUt", 2_010, 1_020_000),
    ],
)
def test_an_unknown_token_is_correlated_only_on_evidence(held, price, debt, debt_price, trigger):
    owed = TokenPosition(b"d", debt, 6, int(10_000 * USD / debt_price), int(debt_price * 10**8))
    part = TokenPosition(b"c", held, 6, int(12_000 * USD / price), int(price * 10**8), 915_000)
    assert mixed_loan([owed], [part]).rule.level(0) == trigger


def test_short_funds_raise_the_lowest_health_factors_to_one_level():
    healths = 1_100_000, 1_200_000, 1_260_000, 1_550_000
    accounts = [PlannedAccount(FLOOR, loan(health), [HERE]) for health in healths]
    low, middle, third, high = plan(accounts, {"here": 4_000 * USD})
    after = [
        account.state.after(ANY_OWN_FUNDS, decision.actions[0].amount) // 1_000
        for account, decision in zip(accounts, (low, middle), strict=False)
    ]
    assert after == [1_369, 1_369], "the third account's share is held back for it"
    assert not third.actions
    assert not high.actions


def test_no_plan_exceeds_a_reserve_a_limit_or_a_target():
    rng = random.Random(1)
    for _ in range(200):
        reserves = {name: rng.choice((0, 500, 3_000, 50_000)) * USD for name in RICH}
        accounts = [
            PlannedAccount(
                GuardSettings(1_250_000, 1_600_000, rng.choice((800, 9_000)) * USD),
                loan(rng.randrange(900_000, 1_500_000)),
                rng.sample([HERE, FAR, SLOW], rng.randint(0, 3)),
                Usage(spent=rng.choice((0, 700)) * USD),
            )
            for _ in range(rng.randint(1, 6))
        ]
        for account, decision in zip(accounts, plan(accounts, dict(reserves)), strict=True):
            total = sum(action.amount for action in decision.actions)
            assert total <= account.settings.daily_limit - account.usage.spent
            assert total <= account.state.needs(ANY_OWN_FUNDS, decision.target_ppm)
            for action in decision.actions:
                reserves[action.source.reserve] -= action.amount
        assert min(reserves.values()) >= 0


def test_the_liquidation_price_is_where_the_health_factor_reaches_one():
    owed = TokenPosition(b"u", "USDC", 6, 12_000 * USD, 10**8)
    collateral = TokenPosition(b"w", "WETH", 18, 10 * 10**18, 2_000 * 10**8, 830_000)
    position = Position(b"", ChainId(1), 1_383_333, (owed,), (collateral,))
    assert position.liquidation_price == "WETH at $1,445.78, after a fall of 27 %"
    assert replace(position, health_ppm=NO_DEBT, debts=()).liquidation_price == ""


@pytest.mark.parametrize(
    ("health", "sources", "usage", "facts", "state", "reason"),
    [
        (1_400_000, [HERE], Usage(spent=96_000 * USD), {}, "protected", "fall of 57 %"),
        (1_400_000, [SELL], Usage(), {}, "protected", "collateral can be sold"),
        (1_400_000, [HERE], Usage(spent=99_000 * USD), {}, "degraded", "$1,000 of the daily"),
        (1_400_000, [HERE, replace(FAR, unusable="403")], Usage(), {}, "degraded", "403"),
        (1_400_000, [], Usage(), {}, "unprotected", "a fall of 28 % liquidates it"),
        (1_400_000, [HERE], Usage(spent=100_000 * USD), {}, "unprotected", "$0.00 of the daily"),
        (1_400_000, [HERE], Usage(), {"live": False}, "unprotected", "not in live mode"),
        (1_400_000, [HERE], Usage(), {"age_s": 16, "error": "503"}, "unknown", "16 s old: 503"),
        (1_200_000, [HERE], Usage(), {}, "rescuing", "repay $2,500"),
        (1_400_000, [HERE], Usage(True, pending=PENDING), {}, "rescuing", "pending for 5 s"),
        (1_200_000, [HERE], Usage(True, pending=PENDING), {"now_s": 1_016}, "overdue", "16 s"),
        (990_000, [HERE], Usage(True, pending=PENDING), {}, "overdue", "0.990"),
    ],
)
def test_the_protection_state_has_its_reason(health, sources, usage, facts, state, reason):
    account = PlannedAccount(FLOOR, loan(health), sources, usage)
    facts = {"age_s": 0, "now_s": 1_005, "live": True} | facts
    protection = assess(account, plan([account], RICH)[0], {}, **facts)
    assert protection.state is ProtectionState(state), protection.reason
    assert reason in protection.reason


def test_the_shortage_names_what_the_owner_can_change():
    assert decide(1_200_000, [HERE], Usage(spent=100_000 * USD)).shortage is Shortage.LIMIT
    assert decide(1_200_000, [HERE], reserves={"here": 0}).shortage is Shortage.FUNDS
    assert decide(1_200_000, [replace(FAR, unusable="403")]).shortage is Shortage.SOURCE


def test_the_gas_of_a_repayment_does_not_count_against_the_daily_limit():
    sources, reserves = [replace(HERE, fixed_cost=20 * USD), FAR], RICH | {"here": 1_000 * USD}
    decision = decide(1_200_000, sources, Usage(spent=98_000 * USD), reserves=reserves)
    assert actions(decision) == [("here", 1_000), ("far", 997)], "the transfer's $3 do count"


def test_a_source_without_a_proportional_fee_costs_the_same_for_any_amount():
    assert HERE.cost(USD) == HERE.cost(1_000_000 * USD) == USD


def test_collateral_is_sold_between_the_documented_health_factors():
    rule = VOLATILE_RULE
    assert (rule.unwind_below_ppm, rule.unwind_to_ppm) == (1_100_000, 1_150_000)


UNFINISHED = Usage(unfinished=PENDING.changed(partial=True))


@pytest.mark.parametrize(
    ("health", "sources", "expected"),
    [
        (1_300_000, [HERE], [("here", 1_875)]),
        (1_300_000, [FAR], [("far", 1_875)]),
        (1_400_000, [HERE], [("here", 1_250)]),
        (1_400_000, [FAR], []),
        (1_400_000, [replace(HERE, fixed_cost=13 * USD)], []),
        (1_595_000, [HERE], []),
    ],
)
def test_a_rescue_that_has_begun_continues_above_the_trigger(health, sources, expected):
    assert actions(decide(health, sources, UNFINISHED)) == expected
    assert actions(decide(health, sources)) == []


def test_a_transfer_that_repays_on_arrival_still_does_so_after_the_local_repayment():
    sources = [HERE, replace(FAR, repays_on_arrival=True)]
    local, transfer = decide(1_200_000, sources, reserves=RICH | {"here": 1_000 * USD}).actions
    assert (local.partial, transfer.partial) == (True, False)
    assert loan(1_200_000).after(HERE, local.amount) < transfer.below_ppm < 1_600_000


ORDERED = replace(HERE, id="order", reserve="far", below_ppm=1_150_000, above_ppm=1_300_000)


def test_an_orders_bounds_limit_the_trigger_and_the_target():
    assert not decide(1_200_000, [ORDERED]).actions
    decision = decide(1_100_000, [ORDERED])
    assert (decision.trigger_ppm, decision.target_ppm) == (1_150_000, 1_295_000)
    assert loan(1_100_000).after(ORDERED, decision.actions[0].amount) // 1_000 == 1_295
    assert decide(1_200_000, [ORDERED, HERE]).actions[0].source == HERE


def test_funds_that_wait_for_their_orders_bound_are_not_bridged_again():
    usage = Usage(unfinished=PENDING)
    assert not decide(1_160_000, [ORDERED, replace(FAR, reserve="slow")], usage, AUTOMATIC).actions


def test_a_keepers_earned_fees_do_not_delay_the_rescue():
    fees, order = replace(HERE, fixed_cost=0), replace(ORDERED, cost_ppm=1_000)
    (action,) = decide(1_100_000, [fees, order], reserves=RICH | {"here": 20 * USD}).actions
    assert action.source == order


def test_added_collateral_counts_by_its_threshold():
    supply = replace(HERE, threshold_ppm=800_000)
    (action,) = decide(1_200_000, [supply]).actions
    assert action.amount == 5_000 * USD
    assert decide(1_200_000, [supply], reserves={"here": 1_600 * USD}).available == 800 * USD


def test_a_stop_loss_acts_at_any_health_factor_unless_a_transaction_is_pending():
    stop = replace(SELL, due="the price is reached")
    assert decide(3_000_000, [stop, HERE]).actions[0].amount == DEBT
    assert not decide(3_000_000, [stop], Usage(acting=True)).actions


def test_an_allowance_that_two_loans_or_two_routes_share_is_counted_once():
    far, slow = (replace(one, shared_limits=(("allowance", 3_000 * USD),)) for one in (FAR, SLOW))
    account = PlannedAccount(FLOOR, loan(1_500_000), [far, slow], Usage())
    (alone,) = plan([account], RICH)
    assert (alone.available, alone.shortage) == (3_000 * USD, Shortage.NONE)
    for decision in plan([account, account], RICH):
        assert (decision.available, decision.shortage) == (1_500 * USD, Shortage.FUNDS)


@pytest.mark.parametrize(
    ("other", "here", "state", "why"),
    [
        ([replace(FAR, unusable="no approval")], 0, ProtectionState.UNPROTECTED, "has nothing"),
        ([replace(FAR, unusable="no approval")], 12, ProtectionState.UNPROTECTED, "has only $12"),
        ([replace(FAR, unusable="no approval")], 1_000, ProtectionState.DEGRADED, "no approval"),
        ([replace(FAR, unusable="no approval"), SELL], 12, ProtectionState.DEGRADED, "be sold"),
        ([], 12, ProtectionState.DEGRADED, "a full rescue needs"),
    ],
)
def test_earned_fees_do_not_hide_that_an_account_is_cut_off_from_its_funds(other, here, state, why):
    account = PlannedAccount(FLOOR, loan(1_500_000), [HERE, *other])
    decision = plan([account], RICH | {"here": here * USD})[0]
    protection = assess(account, decision, {}, age_s=0, now_s=0, live=True)
    assert (protection.state, protection.is_failing) == (state, state == "unprotected")
    assert why in protection.reason


@pytest.mark.parametrize(
    ("here", "expected"),
    [(0, [("far", 500)]), (200, [("here", 200), ("far", 300)]), (900, [("here", 500)])],
)
def test_sources_that_repay_one_token_share_its_debt(here, expected):
    debts = token("USDT", 9_500), token("USDC", 500)
    sources = [replace(one, capacity=500 * USD, repays=b"USDC") for one in (HERE, FAR, SLOW)]
    account = PlannedAccount(FLOOR, mixed_loan(debts, [token("WETH", 15_000, 800_000)]), sources)
    (decision,) = plan([account], RICH | {"here": here * USD})
    assert (actions(decision), decision.available) == (expected, 500 * USD)


SMALL_SALE = replace(SELL, asset="WETH", capacity=1_800 * USD)


@pytest.mark.parametrize(
    ("sources", "state", "why"),
    [
        ([replace(SELL, capacity=20 * USD)], "unprotected", "can sell only $20"),
        ([SMALL_SALE, SMALL_SALE], "degraded", "needs $1,577, and its orders can sell only $900"),
        ([SMALL_SALE, replace(SMALL_SALE, asset="wstETH")], "protected", "can be sold"),
        ([replace(SMALL_SALE, backing=DEBT)], "protected", "can be sold"),
        ([replace(SELL, whole=True, capacity=DEBT // 2)], "unprotected", "needs $10,000"),
        ([replace(SELL, below_ppm=1_015_000)], "degraded", "acts only below 1.015"),
        ([replace(SELL, below_ppm=1_015_000), HERE], "protected", ""),
    ],
)
def test_sales_replace_funds_only_if_they_are_large_and_early_enough(sources, state, why):
    account = PlannedAccount(FLOOR, loan(2_200_000, 800_000), sources)
    protection = assess(account, plan([account], RICH)[0], {}, age_s=0, now_s=0, live=True)
    assert protection.state == state, protection.reason
    assert why in protection.reason


@pytest.mark.parametrize(("asset", "dollars"), [("wstETH", 1_500), ("USDT", 3_000)])
def test_funds_that_fall_with_the_collateral_count_at_the_trigger(asset, dollars):
    decision = decide(2_500_000, [replace(HERE, asset=asset)], reserves={"here": 3_000 * USD})
    assert round(decision.available / USD) == dollars
