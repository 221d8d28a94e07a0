"""A lender gains nothing from knowing trades that are not final yet."""

import pytest

from keeper.contracts.records.ledger import decode
from tests.support.clearing_model import E8, ETH, HOUSE, UNIT, USD, A, B, World, trader
from tests.unit.snapshot.clearing.test_small_amounts import run

ALICE, LENA = trader(1), trader(3)


def shares_of(world):
    return decode(world.snapshot.book.rules["transfer"]).pool_shares[B]


@pytest.mark.parametrize(("rule_set", "dollars"), [(1, 105_263), (2, 100_000)])
def test_shares_are_priced_when_the_lenders_knowledge_is_final(rule_set, dollars):
    world = World(rule_set=rule_set)
    for account, amount in ((HOUSE, 100_000), (ALICE, 30_000), (LENA, 100_000)):
        world.deposit(account, A, amount * USD)
    world.request_credit(ALICE, 10_500 * USD)
    run(world, 12)
    world.increase(ALICE, 100 * UNIT)
    world.request_pool(LENA, lend=100_000 * USD)
    world.chains[B].elapse(2)
    world.chains[A].elapse(780)  # the venue's chain lags by its finality
    world.close(ALICE)  # in a block that is not final
    world.prices[ETH] = 2_100 * E8  # keepers take this for a loss of the pool
    for _ in range(6):
        for decision in world.view(mine=False).decisions:
            if decision.chain == A:
                world.bring(decision)
    world.chains[B].elapse(790)
    run(world, 30)
    shares = shares_of(world)
    assert abs(200_000 * shares.lenders[LENA].shares // shares.total - dollars) <= 1


def test_a_request_to_leave_waits_behind_the_loan_that_it_follows():
    world = World()
    world.deposit(LENA, A, 1_000 * USD)
    world.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    world.request_pool(LENA, lend=1_000 * USD)
    world.request_pool(LENA, part=10**6)
    run(world, 4)
    assert shares_of(world).joining(LENA) == 1_000 * USD
    run(world, 40)
    assert (shares_of(world).committed, dict(shares_of(world).lenders)) == ((), {})
    assert world.balance(LENA, A) >= 1_000 * USD - 1


@pytest.mark.parametrize(("cents", "joining"), [(60, 0), (100, USD)])
def test_a_dust_account_cannot_lend(cents, joining):
    world = World()
    for chain in (A, B):
        world.deposit(LENA, chain, cents * USD // 100)
    world.request_pool(LENA, lend=USD)
    run(world, 4)
    assert shares_of(world).joining(LENA) == joining
