"""The rules give the figures of the examples in docs/explanation/margin.md and clearing.md."""

import pytest

from keeper.common.units import PPM, symbol
from keeper.margin.latency import latency_haircut, time_to_act
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.network.deploy.plan_parameters import main_set
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing.valuation import covers_in
from tests.support.models.clearing import (
    E8,
    ETH,
    HOUSE,
    INSURANCE,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    trader,
)
from tests.support.shared_data import ROOT

FINALITY_S = 960
TIMINGS = dict.fromkeys((A, B), BlockTiming(block_ms=2_000, final_s=FINALITY_S))
MAIN = with_margin_terms(main_set(Parameters.devnet([A, B]), TIMINGS), [A, B])
ALICE, BOB = trader(1), trader(2)


def assert_says(page, *phrases):
    text = " ".join((ROOT / f"docs/explanation/{page}.md").read_text().split())
    assert [phrase for phrase in phrases if phrase not in text] == []


def dollars(amount, digits=0):
    return f"${amount / USD:,.{digits}f}"


def percent(ppm):
    return f"{100 * ppm / PPM:.2f} %"


def example(ether, size=20):
    """Alice has $10,000 on A, and has bought ether at $2,000 from B's pool of $100,000."""
    env = ClearingEnv(parameters=MAIN)
    env.tick = 2 * FINALITY_S  # the final blocks are this many ticks old
    env.deposit(HOUSE, B, 100_000 * USD)
    env.deposit(INSURANCE, A, 1_500 * USD)
    env.deposit(ALICE, A, 10_000 * USD)
    env.chains[B].set_position(ALICE, ETH, size * UNIT, -size * 2_000 * USD)
    env.prices[ETH] = ether * E8
    return env


def liquidate_and_settle(env):
    keeper = env.addresses[0]
    env.bond(keeper)
    env.view()
    env.auction({keeper: {task.target.subject: task.reserve for task in env.competition.tasks}})
    env.pause(env.competition.awards[0].start - env.chains[B].now)
    for award in (decision for decision in env.sealed if decision.kind == "Award"):
        env.execute(award, keeper)
    env.run(20, ["Transfer"])


def cover_of(env):
    return covers_in(env.view().state.rules)[B]


def is_granted(env, kind):
    decisions = env.view().decisions
    return any(decision.kind == kind and ALICE in decision.fields for decision in decisions)


def test_the_ratios():
    margin = MAIN.margin
    for name in ("ETH", "BTC", "SOL"):
        market = margin.market_of[symbol(f"{name}-USD")]
        underlying = margin.underlying_of[market.underlying]
        haircut = latency_haircut(margin.latency, underlying, time_to_act(margin.chain_of[B], 0))
        ratios = haircut, market.maintenance_ppm + haircut, market.venue_initial_ppm
        assert_says("margin", " | ".join([name, *map(percent, ratios)]))


def test_health_and_liquidation_at_each_price():
    for ether in (2_000, 1_820, 1_700, 1_520, 1_400):
        env = example(ether)
        margin = env.view().margins[ALICE]
        row = [*map(dollars, (ether * USD, margin.equity, margin.requirement))]
        row.append(f"{margin.health_ppm / PPM:.3f}")
        for task in env.competition.tasks:
            row += percent(task.bonus_ppm), dollars(task.value), dollars(task.bonus, 2)
        assert_says("margin", " | ".join(row).replace("$-", "−$").replace("-", "−"))


def test_a_hedge():
    env = example(2_000)
    env.chains[A].set_position(ALICE, ETH, -15 * UNIT, 30_000 * USD)
    assert_says("margin", f"× 0.7 % = {dollars(env.view().margins[ALICE].requirement)}")


def test_the_largest_credit_and_withdrawals():
    for excess in (0, 1):
        env = example(2_000, size=0)
        env.request_credit(ALICE, (9_951 + excess) * USD)
        assert is_granted(env, "Credit") == (not excess)
        for credit, most in ((9_000, 956), (0, 1_842)):
            env = example(2_000)
            env.request_credit(ALICE, credit * USD)
            env.view()
            env.request_withdraw(ALICE, A, (most + excess) * USD)
            assert is_granted(env, "Release") == (not excess)
    assert_says("clearing", "up to $9,951", "956 USDC", "1,842 USDC")


def test_the_largest_credit_on_ether():
    for excess in (0, 1):
        env = example(2_000, size=0)
        env.deposit(ALICE, A, -10_000 * USD)
        env.deposit(ALICE, A, 5 * 10**18, WETH)
        env.request_credit(ALICE, (6_751 + excess) * USD)
        assert is_granted(env, "Credit") == (not excess)
    assert_says("clearing", "$10,000 of WETH back $6,751")


@pytest.mark.slow
def test_who_pays_a_loss():
    env = example(1_820)
    liquidate_and_settle(env)
    assert_says("clearing", f"moves {dollars(10_000 * USD - env.balance(ALICE, A), 2)}")
    env = example(1_400)
    liquidate_and_settle(env)
    assert env.balance(ALICE, A) == env.balance(INSURANCE, A) == 0
    pool_value = cover_of(env).value
    assert_says("clearing", f"| {dollars(112_000 * USD - pool_value, 2)} |")


def test_deleveraging():
    env = example(3_100)
    env.deposit(BOB, A, 30_000 * USD)
    env.chains[B].set_position(BOB, ETH, 50 * UNIT, -50 * 2_200 * USD)
    cover = cover_of(env)
    closed = {task.target.account: dollars(task.value) for task in env.competition.tasks}
    env.prices[ETH] = 4_000 * E8
    assert_says(
        "clearing",
        f"{dollars(cover.value)} / {dollars(cover.requirement)}",
        f"all {closed[ALICE]} of Alice's position, and {closed[BOB]} of Bob's",
        percent(cover_of(env).payable_ppm),
    )
