"""A pool counts neither its WETH nor a transfer that is not final as dollars that it holds."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import pool_account
from keeper.network.status.pools import pool_statuses
from keeper.settings.parameters import Parameters
from keeper.snapshot.clearing import breakers
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.clearing.valuation import covers_in
from keeper.snapshot.clearing.veto import VetoRule
from keeper.snapshot.queries.account_basis import account_basis
from keeper.snapshot.queries.outcomes import RecentOutcomes
from keeper.snapshot.queries.token_warnings import token_warnings
from keeper.trader.account.rates import volatile_warning
from tests.support.models.clearing import (
    BTC,
    CREDIT_LIFE_S,
    ETH,
    HOUSE,
    INSURANCE,
    NETWORK,
    UNIT,
    USD,
    WETH,
    A,
    B,
    ClearingEnv,
    fields,
    trader,
)

ALICE, LENA, LEO = trader(1), trader(2), trader(3)
ALL, COIN = 10**6, 10**18
STAKE = 1_000_000 * USD


def run_without_transfers(env, views):
    for _ in range(views):
        for decision in env.view().decisions:
            if decision.kind != "Transfer":
                env.bring(decision)


def held_by(env, account):
    return env.balance(account, A) / USD, env.balance(account, A, WETH) / COIN


def set_price(env, dollars):
    env.prices[ETH] = env.prices[WETH] = dollars * 10**8


def last_credit(env, account):
    granted = [fields(one) for one in env.sealed if one.kind == "Credit"]
    return [limit for owner, limit, *_ in granted if owner == account][-1]


def warnings(env, account):
    return list(token_warnings(env.snapshot.cache.context, env.snapshot.state.rules, account))


def large_haircut():
    base = Parameters.devnet([A, B])
    assets = [
        replace(at, haircut_ppm=250_000) if at.symbol == WETH else at for at in base.margin.assets
    ]
    return replace(base, margin=replace(base.margin, assets=tuple(assets)))


def lent_pool(coins, **options):
    """Lena has two thirds of a pool of 30,000 USDC and some WETH, and Leo has the rest."""
    env = ClearingEnv(parameters=large_haircut(), **options)
    for lender, amount in ((LENA, 20_000 * USD), (LEO, 10_000 * USD)):
        lend(env, lender, amount)
    env.run(20)
    env.deposit(HOUSE, A, coins, WETH)
    env.run()
    return env


@pytest.fixture
def env():
    return lent_pool(6 * COIN)


@pytest.mark.slow
def test_the_first_lender_to_leave_takes_its_share_of_each_token(env):
    env.request_pool(LENA, part=ALL)
    env.run(30)
    assert env.balance(LENA, A) / USD == pytest.approx(20_000, abs=0.1)
    assert env.balance(LENA, A, WETH) / COIN == pytest.approx(4, abs=1e-4)


@pytest.mark.slow
def test_lenders_who_leave_together_get_the_same_mix_and_empty_the_pool(env):
    for lender in (LENA, LEO):
        env.request_pool(lender, part=ALL)
    env.run(40)
    held = [held_by(env, at) for at in (LENA, LEO)]
    assert held == [pytest.approx(mix, rel=1e-4) for mix in ((20_000, 4), (10_000, 2))]


@pytest.mark.slow
def test_a_little_weth_in_the_pool_causes_no_second_payment_and_no_warning():
    env = lent_pool(COIN // 100)
    assert warnings(env, LENA) == []
    env.request_pool(LENA, part=ALL)
    env.run(30)
    assert (env.balance(LENA, A) // USD, env.balance(LENA, A, WETH)) == (20_013, 0)


def test_a_lender_is_told_its_part_of_the_pools_weth(env):
    (text,) = warnings(env, LEO)
    assert "$3,999.99" in text
    assert "WETH" in text
    assert warnings(env, ALICE) == []
    pools = {pool.chain: pool for pool in pool_statuses(env.setting, env.snapshot)}
    assert pools[B].volatile_uusd == {"WETH": 12_000 * USD}


def test_a_lender_is_told_if_no_keeper_lists_the_tokens_of_a_pool_that_can_hold_weth():
    text = volatile_warning(SimpleNamespace(spec=NETWORK, api=()), B)
    assert "may hold WETH" in text
    assert "lists no keeper" in text
    in_dollars = tuple(replace(spec, tokens=spec.tokens[:1]) for spec in NETWORK.chains)
    assert not volatile_warning(
        SimpleNamespace(spec=replace(NETWORK, chains=in_dollars), api=()), B
    )


def short_against_weth():
    """Alice is short $20,000 against a pool of $100,000 in WETH, whose haircut is 25 %."""
    env = ClearingEnv(parameters=large_haircut())
    env.bond_members()
    env.deposit(HOUSE, A, 50 * COIN, WETH)
    env.deposit(ALICE, A, 3_000 * USD)
    env.request_credit(ALICE, 1_000 * USD)
    env.run()
    env.increase(ALICE, -10 * UNIT)
    env.run()
    return env


def test_the_pools_limit_is_what_it_has_after_the_price_gap():
    limit = 45_000
    env = short_against_weth()
    assert last_credit(env, HOUSE) == limit * USD
    assert decode(env.snapshot.state.rules["transfer"]).borrowing[B].capacity == pytest.approx(
        limit * USD, rel=1e-4
    )


def test_the_pools_weth_raises_its_requirement_against_shorts_only():
    env = short_against_weth()
    short = covers_in(env.snapshot.state.rules)[B].requirement
    env.close(ALICE)
    env.increase(ALICE, 10 * UNIT)
    env.run()
    assert short == 2 * covers_in(env.snapshot.state.rules)[B].requirement


@pytest.mark.slow
def test_lenders_leave_enough_for_the_gap_of_positions_and_weth_together():
    env = lent_pool(15 * COIN)
    env.deposit(ALICE, A, 9_000 * USD)
    env.request_credit(ALICE, 2_000 * USD)
    env.run()
    env.increase(ALICE, -15 * UNIT)
    for lender in (LENA, LEO):
        env.request_pool(lender, part=ALL)
    env.run(60)
    after_gap = env.balance(HOUSE, A) / USD + env.balance(HOUSE, A, WETH) / COIN * 1_000
    assert after_gap == pytest.approx(15_000, abs=1)


@pytest.mark.slow
@pytest.mark.parametrize("debt", [7_000, 4_000])
def test_a_gain_that_secures_a_debt_is_not_paid_in_weth(debt):
    def keeps_the_difference(skip):
        env = ClearingEnv(parameters=large_haircut())
        env.deposit(INSURANCE, B, 50_000 * USD)
        env.deposit(HOUSE, B, 50_000 * USD)
        env.deposit(pool_account(NETWORK, A), A, 50 * COIN, WETH)
        env.view(skip=skip)
        for chain, result in ((A, 7_800 * USD), (B, -debt * USD)):
            env.chains[chain].add_realised(ALICE, result)
            env.chains[chain].add_realised(pool_account(NETWORK, chain), -result)
        env.run(30)
        return env.balance(ALICE, A, WETH) == (7_800 - debt) * COIN // 2_000

    # The order of the venues changes from one netting to the next.
    assert all(map(keeps_the_difference, range(0, 24, 4)))


def winner(delay):
    """Alice has 3,000 USDC, and realises $10,000 some views after a netting."""
    env = short_against_weth()
    set_price(env, 1_000)
    env.run(4 + delay)
    env.close(ALICE)
    return env


@pytest.mark.slow
def test_the_first_of_a_credit_and_a_payment_in_weth_makes_the_other_wait():
    outcomes = set()
    for delay in range(4):
        env = winner(delay)
        env.request_credit(ALICE, 6_400 * USD)
        env.run()
        assert basis(env)["free_uusd"] >= 0
        is_paid = env.balance(ALICE, A, WETH) > 0
        outcomes.add((is_paid, last_credit(env, ALICE) // USD))
        assert is_paid or "waits" in warnings(env, ALICE)[0]

        env.pause(CREDIT_LIFE_S + 60)
        env.run()
        assert env.balance(ALICE, A, WETH) / COIN == pytest.approx(10, abs=0.01)
    assert outcomes == {(True, 1_000), (False, 6_400)}


def basis(env, account=ALICE):
    context, states = env.snapshot.cache.context, env.snapshot.state.rules
    return account_basis(context, states, account, RecentOutcomes())


def test_a_payment_in_flight_counts_as_the_weth_that_will_arrive():
    env = winner(0)
    run_without_transfers(env, 5)
    in_flight = basis(env)["free_uusd"]
    env.bring([one for one in env.sealed if one.kind == "Transfer"][-1])
    env.run(2)
    assert env.balance(ALICE, A, WETH)
    assert basis(env)["free_uusd"] == pytest.approx(in_flight, abs=USD)


def deliver_transfers(env):
    for decision in env.snapshot.state.outstanding:
        if decision.kind == "Transfer":
            env.bring(decision)
    env.run(2)


@pytest.mark.slow
@pytest.mark.parametrize(("price", "loan"), [(700, 0), (1_000, 2_000), (900, 2_000)])
def test_the_arrival_of_weth_changes_neither_the_budget_nor_the_pools_cover(price, loan):
    env = winner(0)
    run_without_transfers(env, 5)
    set_price(env, price)
    if loan:
        env.request_pool(ALICE, lend=loan * USD)
    run_without_transfers(env, 12)

    def figures():
        return basis(env)["free_uusd"], covers_in(env.snapshot.state.rules)[B].value

    in_flight = figures()
    deliver_transfers(env)
    assert env.balance(ALICE, A, WETH)
    assert figures() == pytest.approx(in_flight, abs=10 * USD)  # the haircut of the lent USDC


@pytest.mark.slow
@pytest.mark.parametrize("price", [1_800, 2_200])
def test_a_lender_bears_no_price_move_of_the_weth_that_another_is_being_paid(price, env):
    env.request_pool(LENA, part=ALL)
    run_without_transfers(env, 20)
    set_price(env, price)
    env.request_pool(LEO, part=ALL)
    run_without_transfers(env, 20)
    deliver_transfers(env)
    assert held_by(env, LEO) == pytest.approx((10_000, 2), rel=1e-4)


@pytest.mark.slow
def test_an_expired_payment_to_a_lender_is_made_again_in_the_same_tokens(env):
    env.request_pool(LENA, part=ALL)
    run_without_transfers(env, 20)
    env.pause(600)
    env.run(20)
    assert held_by(env, LENA) == pytest.approx((20_000, 4), rel=1e-4)
    assert not decode(env.snapshot.state.rules["transfer"]).owed_in_kind


@pytest.mark.slow
@pytest.mark.parametrize("views_in_queue", [0, 2])
def test_a_stopped_payment_to_a_lender_is_made_again_in_the_same_tokens(views_in_queue):
    env = lent_pool(6 * COIN, rules=(*ClearingEnv.rules, VetoRule()))
    env.request_pool(LENA, part=ALL)
    run_without_transfers(env, 20)
    share, *dollars = (one for one in env.snapshot.state.outstanding if one.kind == "Transfer")
    for transfer in dollars:
        env.bring(transfer)
    chain, (_, _, token, amount, *_) = env.chains[A], fields(share)
    chain.use("Vault", share.leaf)
    env.deposit(HOUSE, A, -amount, WETH)
    event = "Queued(bytes32,bytes32,address,uint256,uint64)"
    types = ["address", "uint256", "uint64"]
    chain.log("Vault", event, [share.leaf, HOUSE], types, token, amount, chain.now + 3_600)
    env.run(views_in_queue)
    chain.log("Vault", "Stopped(bytes32)", [share.leaf], [])
    env.deposit(HOUSE, A, amount, WETH)
    env.run()
    assert held_by(env, LENA) == pytest.approx((20_000, 4), rel=1e-4)


@pytest.mark.slow
def test_lenders_leave_enough_if_the_pools_weth_also_backs_open_gains():
    env = lent_pool(50 * COIN)
    env.deposit(HOUSE, A, -30_000 * USD)
    env.deposit(ALICE, A, 30_000 * USD)
    env.request_credit(ALICE, 4_000 * USD)
    env.run()
    env.increase(ALICE, -20 * UNIT)
    env.run()
    set_price(env, 1_500)
    for lender in (LENA, LEO):
        env.request_pool(lender, part=ALL)
    env.run(80)
    assert env.balance(LENA, A, WETH)
    set_price(env, 750)
    env.run(1)
    assert 0 <= covers_in(env.snapshot.state.rules)[B].value < USD


@pytest.mark.slow
def test_an_expired_share_of_weth_never_counts_as_dollars(env):
    env.request_pool(LENA, part=ALL)
    run_without_transfers(env, 20)
    in_flight = basis(env, LENA)["free_uusd"]
    expiry = max(one.expiry for one in env.sealed if one.kind == "Transfer")
    env.pause(expiry - env.chains[A].now - 3)
    was_owed = False
    for _ in range(8):
        was_owed |= bool(decode(env.view().state.rules["transfer"]).owed_in_kind)
        assert basis(env, LENA)["free_uusd"] <= in_flight + USD
    assert was_owed


def test_a_pools_own_limit_does_not_delay_a_payment_to_it():
    env = ClearingEnv(parameters=large_haircut())
    other = pool_account(env.network, A)
    env.deposit(HOUSE, A, 50 * COIN, WETH)
    env.deposit(other, A, 100_000 * USD)
    env.run()
    env.chains[B].add_realised(other, 4_000 * USD)
    env.run()
    assert env.balance(other, A, WETH) == 2 * COIN


def without_weth_price(env):
    del env.prices[WETH]
    env.run()
    return env


@pytest.mark.slow
def test_an_expired_payment_of_a_stale_token_is_made_again_in_that_token():
    env = without_weth_price(lent_pool(6 * COIN))
    env.request_pool(LENA, part=ALL)
    run_without_transfers(env, 20)
    env.pause(600)
    env.run(20)
    assert held_by(env, LENA) == pytest.approx((20_000, 4), rel=1e-4)


@pytest.mark.slow
def test_lenders_leave_a_pool_that_has_only_a_stale_token(env):
    env.deposit(HOUSE, A, -30_000 * USD)
    without_weth_price(env).request_pool(LENA, part=ALL)
    env.run(40)
    assert env.balance(LENA, A, WETH) / COIN == pytest.approx(4, rel=1e-4)


@pytest.mark.slow
def test_no_winner_is_paid_in_a_stale_token():
    env = without_weth_price(lent_pool(6 * COIN))
    env.chains[B].add_realised(ALICE, 35_000 * USD)
    env.chains[B].add_realised(HOUSE, -35_000 * USD)
    env.run(20)
    assert (env.balance(ALICE, A), env.balance(ALICE, A, WETH)) == (30_000 * USD, 0)


def run(env, *, transfers=True):
    """Decide some views, and return the transfers that were not delivered."""
    held = []
    for _ in range(12):
        for decision in env.view().decisions:
            if decision.kind == "Transfer" and not transfers:
                held.append(decision)
            elif decision.kind in ("Transfer", "Credit"):
                env.bring(decision)
    return held


def lend(env, account, amount=STAKE):
    env.deposit(account, A, amount)
    env.request_pool(account, lend=amount)


def funded_pool(has_traded, *rules):
    env = ClearingEnv(rules=(*rules, TransferRule()))
    if has_traded:
        env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    lend(env, LENA)
    run(env)
    return env


@pytest.mark.parametrize("has_traded", [False, True])
def test_a_deposit_in_flight_buys_only_its_own_value(has_traded):
    env = funded_pool(has_traded)
    lend(env, LEO, STAKE * 99 // 100)
    assert run(env, transfers=False)
    shares = decode(env.snapshot.state.rules["transfer"]).pool_shares[B]
    assert shares.unqueued_value(LENA, STAKE * 199 // 100) == pytest.approx(STAKE, abs=9)
    assert LEO in shares.lenders


@pytest.mark.slow
@pytest.mark.parametrize("has_traded", [False, True])
@pytest.mark.parametrize("in_flight", ["deposit", "withdrawal"])
def test_a_leaving_lender_gets_its_share_whatever_is_in_flight(has_traded, in_flight):
    env = funded_pool(has_traded)
    lend(env, LEO)
    if in_flight == "withdrawal":
        run(env)
        env.request_pool(LEO, part=ALL)
    held = run(env, transfers=False)
    env.request_pool(LENA, part=ALL // 2)
    for transfer in held + run(env, transfers=False):
        env.bring(transfer)
    run(env)
    assert env.balance(LENA, A) == pytest.approx(STAKE // 2, abs=9)


def test_lending_a_whole_balance_trips_no_breaker():
    env = funded_pool(True, breakers.BreakerRule())
    lend(env, LEO)
    run(env, transfers=False)
    assert env.snapshot.margins[LEO].equity < -env.parameters.breakers.bad_debt_begin
    assert not breakers.decode(env.snapshot.state.rules["breakers"]).board


def test_lenders_wait_until_some_market_has_a_price():
    env = ClearingEnv(rules=(TransferRule(),))
    prices = {market: env.prices.pop(market) for market in (ETH, BTC)}
    lend(env, LENA)
    assert not run(env, transfers=False)
    env.prices |= prices
    assert run(env, transfers=False)
