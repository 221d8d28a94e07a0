"""Small amounts cannot block, slow or tax other accounts."""

from dataclasses import replace

import pytest

from keeper.contracts.records.pool import Lender, PoolShares
from keeper.margin.breaker import TripRule
from keeper.network.epoch.member import rules
from keeper.settings.parameters import Parameters
from tests.simulation.margin.breaker_model import BreakerEnv, never_stale_parameters
from tests.support.models.clearing import (
    BTC,
    E8,
    ETH,
    HOUSE,
    INSURANCE,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    fields,
    trader,
)
from tests.unit.snapshot.clearing.delivered_views import run

ALICE, BOB = trader(1), trader(2)


def bankrupt(other_position=0):
    """Return an environment in which Alice has just lost 7,000 dollars on 5,000 of collateral."""
    env = BreakerEnv(rules=rules(), parameters=never_stale_parameters())
    for account, dollars in ((HOUSE, 1_000_000), (BOB, 500_000), (ALICE, 5_000)):
        env.deposit(account, A, dollars * USD)
    env.request_credit(ALICE, 2_200 * USD)
    run(env, 6)
    env.increase(ALICE, 20 * UNIT)
    if other_position:
        env.increase(ALICE, other_position, BTC)
    env.prices[ETH] = 1_650 * E8
    env.close(ALICE)
    return env


@pytest.mark.slow
@pytest.mark.parametrize("dust", ["none", "deposit", "position", "insurance"])
def test_dust_does_not_keep_a_bad_debt_open(dust):
    env = bankrupt(other_position=int(dust == "position"))
    env.request_withdraw(BOB, A, 10**9 * USD)
    for minute in range(15):
        if dust in ("deposit", "insurance"):
            env.deposit(ALICE if dust == "deposit" else INSURANCE, A, 1)
        if minute == 2:
            env.request_withdraw(BOB, A, 10 * USD)
        run(env, 1, 60)
    assert TripRule.NEGATIVE not in env.rules_of()
    assert env.balance(BOB, A) < 500_000 * USD


@pytest.mark.slow
def test_a_position_that_is_worth_liquidating_still_postpones_the_write_off():
    env = bankrupt(other_position=UNIT // 30)  # 1,333 dollars
    env.deposit(INSURANCE, A, 10_000 * USD)
    run(env, 10, 60)
    assert env.balance(INSURANCE, A) == 10_000 * USD
    env.close(ALICE, BTC)
    run(env, 10, 60)
    assert 7_999 * USD < env.balance(INSURANCE, A) <= 8_000 * USD


@pytest.mark.slow
@pytest.mark.parametrize(("minimum", "transfers"), [(0, 20), (USD, 2)])
def test_results_below_the_minimum_of_the_vaults_chain_wait(minimum, transfers):
    base = Parameters.devnet([A, B])
    dear, cheap = base.margin.chains
    chains = (replace(dear, transfer_minimum=minimum), cheap)
    env = ClearingEnv(parameters=replace(base, margin=replace(base.margin, chains=chains)))
    for account in (HOUSE, ALICE):
        env.deposit(account, A, 1_000 * USD)
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.request_credit(ALICE, 100 * USD)  # without a credit, each loss would be her last
    run(env, 1)
    for _ in range(10):  # Alice pays her own second account a fill fee
        env.chains[B].add_realised(ALICE, -USD // 10)
        env.chains[B].add_realised(BOB, USD // 10)
        run(env, 4)
    decided = [fields(decision)[3] for decision in env.sealed if decision.kind == "Transfer"]
    assert decided == [2 * USD // transfers] * transfers


@pytest.mark.parametrize("junk", [0, 256])
def test_requests_of_empty_accounts_do_not_block_a_second_answer(env, junk):
    for number in range(junk):
        env.request_withdraw(trader(100 + number), A, USD)
    env.deposit(BOB, A, 100 * USD)
    env.request_withdraw(BOB, A, 100 * USD)
    while not env.view().decisions:
        pass  # the first release is never delivered
    run(env, 4, 120)
    assert env.balance(BOB, A) == 0


def test_a_large_lender_does_not_delay_a_small_one():
    shares = PoolShares(lenders={ALICE: Lender(100, 100), BOB: Lender(999_900, 999_900)})
    worth = 1_000_000 * USD
    after, paid = shares.pay_queue(worth, 200_000 * USD)
    assert (paid, after.lenders) == ({ALICE: 100 * USD}, {BOB: shares.lenders[BOB]})


@pytest.mark.parametrize(("deficit", "stops"), [(10 * USD - 1, False), (10 * USD, True)])
def test_a_deficit_below_ten_dollars_stops_no_withdrawal(deficit, stops):
    limits = replace(never_stale_parameters().breakers, bad_debt_begin=1)
    env = BreakerEnv(rules=rules(), parameters=replace(never_stale_parameters(), breakers=limits))
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.chains[B].add_realised(ALICE, -deficit)
    run(env, 3)
    assert (TripRule.NEGATIVE in env.rules_of()) is stops
