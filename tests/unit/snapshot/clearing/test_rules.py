"""The credit, release and transfer rules, on small simulated networks."""

import pytest

from keeper.common.units import symbol
from keeper.margin.cover import CHARGE_AFTER_S
from keeper.snapshot.decisions import Decision
from tests.support.models.clearing import (
    CREDIT_LIFE_S,
    ETH,
    HOUSE,
    INSURANCE,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    Refused,
    trader,
)

ALICE, BOB, CAROL = trader(1), trader(2), trader(3)


def kinds(decisions: tuple[Decision, ...]) -> list[str]:
    return [decision.kind for decision in decisions]


def with_position(env: ClearingEnv, account: bytes, size: int, limit: int) -> None:
    """Give the account a position on B that its collateral on A secures."""
    env.request_credit(account, limit)
    (credit,) = env.view().decisions
    env.bring(credit)
    env.increase(account, size)


def test_collateral_on_one_chain_opens_a_position_on_the_other(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    with_position(env, ALICE, 2 * UNIT, 300 * USD)
    snapshot = env.view()
    assert snapshot.margins[ALICE].healthy
    assert {leg.chain for leg in snapshot.legs[ALICE]} == {A, B}


def test_credit_counts_until_it_expires_also_before_it_arrives(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_credit(ALICE, 500 * USD)
    assert kinds(env.view().decisions) == ["Credit"]
    env.request_withdraw(ALICE, A, 900 * USD)
    for _ in range(5):
        assert env.view().decisions == ()
    env.chains[B].elapse(CREDIT_LIFE_S)
    assert kinds(env.view().decisions) == ["Release"]


def test_no_second_credit_for_the_same_request(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_credit(ALICE, 100 * USD)
    (credit,) = env.view().decisions
    assert env.view().decisions == ()
    env.bring(credit)
    assert env.view().decisions == ()
    with pytest.raises(Refused, match="decision used"):
        env.bring(credit)


def test_too_large_a_request_waits_for_collateral(env) -> None:
    env.deposit(ALICE, A, 100 * USD)
    env.request_credit(ALICE, 500 * USD)
    assert env.view().decisions == ()
    env.deposit(ALICE, B, 1_000 * USD)
    assert kinds(env.view().decisions) == ["Credit"]


def test_release_leaves_what_positions_need(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    with_position(env, ALICE, 2 * UNIT, 300 * USD)
    env.request_withdraw(ALICE, A, 900 * USD)
    assert env.view().decisions == ()
    env.request_withdraw(ALICE, A, 400 * USD)
    (release,) = env.view().decisions
    assert release.kind == "Release"
    env.bring(release)
    assert env.view().decisions == ()
    assert env.balance(ALICE, A) == 600 * USD


def test_a_balance_in_flight_is_not_released_twice(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_withdraw(ALICE, A, 800 * USD)
    (first,) = env.view().decisions
    env.request_withdraw(ALICE, A, 700 * USD)
    env.view()
    assert kinds(env.snapshot.state.outstanding) == ["Release"]
    with pytest.raises(Refused, match="no such request"):
        env.bring(first)
    env.chains[A].elapse(env.parameters.clearing.release_blocks + 1)
    assert kinds(env.view().decisions) == ["Release"]


def settle(env: ClearingEnv, views: int = 12) -> list[Decision]:
    """Decide views, and deliver every transfer at once."""
    seen = []
    for _ in range(views):
        for decision in env.view().decisions:
            if decision.kind == "Transfer":
                seen.append(decision)
                env.bring(decision)
    return seen


def test_loss_on_one_chain_is_paid_from_collateral_on_the_other(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    with_position(env, ALICE, 2 * UNIT, 300 * USD)
    env.view()
    env.prices[ETH] = 1_900 * 10**8
    loss = -env.close(ALICE)
    assert loss == 200 * USD
    before = env.view().margins[ALICE].equity
    settle(env)
    assert env.balance(ALICE, A) == 800 * USD
    assert env.balance(HOUSE, A) == 200 * USD
    after = env.view().margins[ALICE].equity
    assert abs(after - before) <= before // 100


@pytest.mark.slow
def test_profit_is_paid_from_the_pools_balance(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    with_position(env, ALICE, 2 * UNIT, 300 * USD)
    env.prices[ETH] = 2_100 * 10**8
    profit = env.close(ALICE)
    assert settle(env) == []
    env.deposit(HOUSE, A, 50 * USD)
    settle(env)
    assert env.balance(ALICE, A) == (1_000 + 0) * USD
    env.deposit(HOUSE, B, 1_000 * USD)
    settle(env)
    assert env.wealth(ALICE) == 1_000 * USD + profit


def test_stable_asset_pays_first_then_the_other_at_a_discount(env) -> None:
    env.deposit(ALICE, A, 100 * USD)
    env.deposit(ALICE, A, 10**18, WETH)
    with_position(env, ALICE, 2 * UNIT, 300 * USD)
    env.prices[ETH] = 1_850 * 10**8
    env.close(ALICE)
    settle(env)
    assert env.balance(ALICE, A) == 0
    paid = 10**18 - env.balance(ALICE, A, WETH)
    assert paid == -(-200 * 10**18 * 10**6 // (2_000 * 990_000))
    assert env.balance(HOUSE, A, WETH) == paid


@pytest.mark.slow
def test_a_loss_beyond_the_collateral_falls_on_insurance_and_then_on_profits(env) -> None:
    env.deposit(ALICE, A, 200 * USD)
    env.deposit(BOB, A, 1_000 * USD)
    env.deposit(INSURANCE, A, 30 * USD)
    with_position(env, ALICE, UNIT, 100 * USD)
    with_position(env, BOB, -UNIT, 100 * USD)
    env.prices[ETH] = 1_700 * 10**8
    env.close(ALICE)
    env.close(BOB)
    settle(env)
    assert env.balance(INSURANCE, A) == 30 * USD  # Alice still has credit, so she may gain
    (revoked,) = [
        decision for decision in env.sealed if decision.kind == "Credit" and not decision.fields[1]
    ]
    assert revoked.fields[0] == ALICE
    env.bring(revoked)
    with pytest.raises(Refused, match="above the credit"):
        env.increase(ALICE, UNIT // 100)
    settle(env, 24)
    assert env.balance(ALICE, A) == 0
    assert env.balance(INSURANCE, A) == 0
    env.pause(CHARGE_AFTER_S)
    settle(env)
    # 300 lost, 200 + 30 paid: the winner bears the rest of 70
    assert env.balance(BOB, A) == 1_230 * USD
    assert env.balance(HOUSE, A) == 0


def test_a_transfer_that_expires_is_made_again(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    with_position(env, ALICE, 2 * UNIT, 300 * USD)
    env.prices[ETH] = 1_900 * 10**8
    env.close(ALICE)
    lost = [d for _ in range(6) for d in env.view().decisions if d.kind == "Transfer"]
    assert len(lost) == 1
    env.chains[A].elapse(env.parameters.clearing.transfer_blocks + 1)
    again = settle(env)
    assert kinds(tuple(again)) == ["Transfer"]
    assert again[0].leaf != lost[0].leaf
    with pytest.raises(Refused, match="expired"):
        env.bring(lost[0])
    assert env.balance(ALICE, A) == 800 * USD


@pytest.mark.parametrize("scope", [bytes(32), symbol(f"chain:{A}")])
def test_a_breaker_stops_credit_or_release_until_it_ends(scope: bytes, env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    env.request_withdraw(ALICE, A, 100 * USD)
    model = env.chains[A]
    begun = model.now
    model.log(
        "Breaker",
        "Graded(bytes32,uint8,uint8,uint64,uint64)",
        [scope, (2).to_bytes(32, "big")],
        ["uint8", "uint64", "uint64"],
        2,
        1,
        model.now + 5,
    )
    while model.now < begun + 5:
        assert env.view().decisions == ()
    model.elapse(1)
    assert kinds(env.view().decisions) == ["Release"]


def test_no_credit_for_an_account_that_is_leaving(env) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    env.chains[A].log("Vault", "Exit(bytes32,uint64)", [ALICE], ["uint64"], 500)
    env.request_credit(ALICE, 100 * USD)
    assert env.view().decisions == ()
    env.chains[A].log("Vault", "Exit(bytes32,uint64)", [ALICE], ["uint64"], 0)
    assert kinds(env.view().decisions) == ["Credit"]


@pytest.mark.parametrize(("limit", "answered"), [(400, True), (600, False)])
def test_collateral_with_a_stale_price_neither_secures_nor_blocks_a_credit(
    limit: int, answered: bool, env
) -> None:
    env.deposit(ALICE, A, 1_000 * USD)
    env.deposit(ALICE, B, 10**18, WETH)
    env.view()
    del env.prices[WETH]
    env.request_credit(ALICE, limit * USD)
    assert (kinds(env.view().decisions) == ["Credit"]) is answered


@pytest.mark.parametrize(("asked", "answered"), [(4_800, True), (4_890, False)])
def test_a_retired_feed_locks_only_the_worst_loss_of_its_positions(
    asked: int, answered: bool, env
) -> None:
    env.deposit(ALICE, A, 5_000 * USD)
    with_position(env, ALICE, UNIT // 100, 100 * USD)  # twenty dollars, and the minimum capital
    env.view()
    del env.prices[ETH]  # the feed is stale from now on
    env.chains[B].elapse(CREDIT_LIFE_S + 1)
    env.request_withdraw(ALICE, A, asked * USD)
    assert (kinds(env.view(skip=1_000).decisions) == ["Release"]) is answered


@pytest.mark.parametrize(("each", "released"), [(400, 2), (600, 1)])
def test_two_withdrawals_in_one_view_count_against_each_other(each, released, env):
    env.chains[B].set_position(ALICE, ETH, 5 * UNIT, -10_000 * USD)  # it needs $900
    for chain in (A, B):
        env.deposit(ALICE, chain, 1_000 * USD)
        env.request_withdraw(ALICE, chain, each * USD)
    assert kinds(env.view().decisions).count("Release") == released


@pytest.mark.parametrize(("pool", "counted"), [(1_000, 900), (400, 360), (0, 0)])
def test_initial_equity_has_nine_tenths_of_the_gain_that_the_pool_can_pay(pool, counted, env):
    env.deposit(HOUSE, B, pool * USD)
    env.chains[B].set_position(ALICE, ETH, UNIT, -1_000 * USD)
    assert env.view().margins[ALICE].initial_equity == counted * USD
