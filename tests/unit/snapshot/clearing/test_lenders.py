"""Liquidity providers share a pool's gains and losses, and can withdraw their share."""

import pytest

from keeper.contracts.records.ledger import decode
from keeper.snapshot.clearing.lenders import BAD_DEBT_WAIT_S
from keeper.snapshot.clearing.pool_credit import LIFETIME_S
from tests.support.clearing_model import (
    ETH,
    HOUSE,
    INSURANCE,
    UNIT,
    USD,
    WETH,
    A,
    B,
    Refused,
    World,
    trader,
)

ALICE, LENA, LEO = trader(1), trader(2), trader(3)
ALL = 10**6


def live(world: World, views: int = 12) -> None:
    """Decide some views and deliver all their decisions."""
    for _ in range(views):
        for decision in world.view().decisions:
            world.bring(decision)


def elapse(world: World, seconds: int) -> None:
    for chain in (A, B):
        world.chains[chain].elapse(seconds)


def with_position(world: World, size: int) -> None:
    world.deposit(ALICE, A, 2_000 * USD)
    world.request_credit(ALICE, 1_000 * USD)
    live(world)
    world.increase(ALICE, size)


def lenders(world: World) -> set[bytes]:
    return set(decode(world.snapshot.book.rules["transfer"]).pool_shares[B].lenders)


def own(world: World, account: bytes) -> int:
    return world.balance(account, A) + world.balance(account, B)


def test_a_lender_gets_back_what_it_lent_to_the_unit() -> None:
    world = World()
    world.deposit(HOUSE, A, 3_000 * USD + 7)
    world.deposit(LENA, A, 1_000 * USD)
    world.request_pool(LENA, lend=700 * USD)
    live(world)
    assert own(world, LENA) == 300 * USD
    assert own(world, HOUSE) == 3_700 * USD + 7
    world.request_pool(LENA, part=ALL)
    live(world, 30)
    assert own(world, LENA) == 1_000 * USD - 1  # rounded against the withdrawing lender
    assert lenders(world) == set()


def test_lenders_share_the_gains_and_losses_of_the_pool() -> None:
    world = World()
    world.deposit(LENA, A, 3_000 * USD)
    world.deposit(LEO, A, 1_000 * USD)
    world.request_pool(LENA, lend=3_000 * USD)
    live(world)
    with_position(world, 2 * UNIT)
    world.prices[ETH] = 2_200 * 10**8  # the pool has an unrealised loss of 400
    world.request_pool(LEO, lend=1_000 * USD)
    live(world)
    world.prices[ETH] = 2_000 * 10**8
    world.close(ALICE)
    live(world)
    for who in (LENA, LEO):
        world.request_pool(who, part=ALL)
    live(world, 30)
    assert abs(own(world, LEO) - 4_000 * USD * 1_000 // 3_600) < 9
    assert (
        own(world, LENA) + own(world, LEO) <= 4_000 * USD <= own(world, LENA) + own(world, LEO) + 9
    )


def test_a_request_waits_until_every_cut_has_passed_its_time() -> None:
    world = World()
    world.deposit(LENA, A, 1_000 * USD)
    live(world)
    world.request_pool(LENA, lend=1_000 * USD)
    for _ in range(20):
        world.chains[B].mine()  # the other chain is stalled
        assert not [one for one in world.view(mine=False).decisions if one.kind == "Transfer"]
    live(world)
    assert own(world, LENA) == 0


def test_an_account_cannot_lend_more_than_its_free_funds() -> None:
    world = World()
    world.deposit(INSURANCE, A, 5_000 * USD)
    world.deposit(LENA, A, 1_000 * USD)
    world.request_pool(LENA, lend=1_000 * USD)
    world.request_pool(LENA, lend=1)
    world.request_pool(LEO, lend=1_000 * USD)
    live(world)
    assert lenders(world) == {LENA}
    with_position(world, 9 * UNIT)
    world.request_pool(ALICE, lend=1_900 * USD)  # her position needs them
    live(world)
    assert lenders(world) == {LENA}
    assert own(world, INSURANCE) == 5_000 * USD


def test_the_same_funds_cannot_be_lent_to_two_pools() -> None:
    world = World()
    world.deposit(INSURANCE, A, 5_000 * USD)
    world.deposit(LENA, A, 1_000 * USD)
    for chain in (A, B):
        world.request_pool(LENA, lend=1_000 * USD, chain=chain)
    live(world)
    assert len(decode(world.snapshot.book.rules["transfer"]).pool_shares[A].lenders) == 1
    assert lenders(world) == set()
    assert own(world, INSURANCE) == 5_000 * USD


def test_money_that_is_asked_back_or_for_credit_is_not_lent_as_well() -> None:
    """Both would be granted in one view, on the same money."""
    world = World()
    for who in (LENA, LEO):
        world.deposit(who, A, 1_000 * USD)
        world.request_pool(who, lend=900 * USD)
    for _ in range(3):  # no window yet
        world.view()
    world.request_credit(LENA, 500 * USD)
    world.request_withdraw(LEO, B, 1)
    live(world)
    assert world.chains[B].credits[LENA][0] == 500 * USD
    assert {own(world, who) for who in (LENA, LEO)} == {1_000 * USD}


def test_a_withdrawal_waits_for_capital_that_open_positions_need() -> None:
    world = World()
    world.deposit(LENA, A, 4_000 * USD)
    world.request_pool(LENA, lend=4_000 * USD)
    live(world)
    with_position(world, 2 * UNIT)
    world.chains[B].log("Perps", "AtRisk(uint256)", [], ["uint256"], 2_000 * USD)
    world.request_pool(LENA, part=ALL)
    live(world, 40)
    assert abs(own(world, LENA) - 2_000 * USD) < 9
    assert world.chains[B].credits[HOUSE][0] == 0, "queued withdrawals back no credit"
    world.close(ALICE)
    world.chains[B].log("Perps", "AtRisk(uint256)", [], ["uint256"], 0)
    live(world, 20)
    assert own(world, LENA) >= 4_000 * USD - 2


def test_requests_wait_while_a_price_is_stale() -> None:
    world = World()
    world.deposit(LENA, A, 4_000 * USD)
    world.request_pool(LENA, lend=4_000 * USD)
    live(world)
    with_position(world, UNIT)
    price = world.prices.pop(ETH)
    live(world)
    world.request_pool(LENA, part=ALL)
    live(world, 30)
    assert own(world, LENA) == 0
    world.prices[ETH] = price
    live(world, 30)
    assert own(world, LENA) > 3_000 * USD


@pytest.mark.parametrize(("ether", "waits", "least"), [(1, False, 3_990), (500, True, 3_199)])
def test_a_pool_token_with_a_retired_feed_does_not_trap_lenders(
    ether: int, waits: bool, least: int
) -> None:
    world = World()
    world.deposit(LENA, A, 4_000 * USD)
    world.request_pool(LENA, lend=4_000 * USD)
    world.deposit(HOUSE, A, ether * 10**15, WETH)  # thousandths: losers pay with what they have
    live(world)
    del world.prices[WETH]
    live(world)
    world.request_pool(LENA, part=ALL)
    live(world, 30)
    assert (own(world, LENA) == 0) is waits
    elapse(world, BAD_DEBT_WAIT_S)
    live(world, 30)
    assert own(world, LENA) > least * USD, "her part of what is sure"


def test_lenders_get_no_share_of_the_pools_initial_funds() -> None:
    world = World()
    world.deposit(HOUSE, B, 9_000 * USD)
    world.deposit(LENA, A, 1_000 * USD)
    world.request_pool(LENA, lend=1_000 * USD)
    live(world)
    world.deposit(HOUSE, B, 5_000 * USD)  # a gift to all alike
    world.request_pool(LENA, part=ALL)
    live(world, 30)
    assert abs(own(world, LENA) - 1_500 * USD) < 9


def test_lenders_bear_an_uninsured_loss_before_winning_traders() -> None:
    world = World()
    bob = trader(4)
    world.deposit(LENA, A, 4_000 * USD)
    world.request_pool(LENA, lend=4_000 * USD)
    live(world)
    with_position(world, 10 * UNIT)
    world.deposit(bob, A, 2_000 * USD)
    world.request_credit(bob, 1_000 * USD)
    live(world)
    world.increase(bob, -10 * UNIT)
    world.prices[ETH] = 1_700 * 10**8  # alice lost 3,000 of the 2,000 that she has
    world.close(ALICE)
    world.close(bob)
    live(world, 8)
    elapse(world, LIFETIME_S)
    live(world, 30)
    assert own(world, ALICE) == 0
    assert own(world, bob) == 5_000 * USD
    assert own(world, HOUSE) == 3_000 * USD


def test_a_withdrawal_waits_until_insurance_has_paid() -> None:
    world = World()
    world.deposit(INSURANCE, A, 5_000 * USD)
    world.deposit(LENA, A, 4_000 * USD)
    world.request_pool(LENA, lend=4_000 * USD)
    live(world)
    with_position(world, 10 * UNIT)
    world.prices[ETH] = 1_700 * 10**8
    world.close(ALICE)
    world.request_pool(LENA, part=ALL)
    live(world, 5)
    assert own(world, LENA) == 0
    elapse(world, world.parameters.clearing.credit_blocks)
    live(world, 60)
    assert own(world, INSURANCE) == 4_000 * USD
    assert own(world, LENA) >= 7_000 * USD - 2


def test_a_withdrawal_waits_two_hours_for_a_bad_debt_and_then_bears_its_share() -> None:
    world = World()
    world.deposit(INSURANCE, A, 5_000 * USD)
    for who in (LENA, LEO):
        world.deposit(who, A, 4_000 * USD)
    world.request_pool(LENA, lend=4_000 * USD)
    live(world)
    with_position(world, 10 * UNIT)
    world.prices[ETH] = 1_700 * 10**8  # alice lost 3,000 of the 2,000 that she has, and stays
    world.request_pool(LENA, part=ALL)
    world.request_pool(LEO, lend=4_000 * USD)
    live(world)
    elapse(world, BAD_DEBT_WAIT_S - 60)
    live(world)
    assert own(world, LENA) == 0
    elapse(world, 60)
    live(world)
    assert own(world, LENA) == 4_000 * USD, "all of the pool's tokens"
    world.close(ALICE)
    elapse(world, world.parameters.clearing.credit_blocks)
    live(world, 60)
    assert 5_990 * USD < own(world, LENA) <= 6_000 * USD, "the debt was lost for her"
    assert own(world, INSURANCE) == 4_000 * USD
    assert own(world, LEO) == 4_000 * USD, "nobody buys a debt that may be lost"


def test_a_loan_request_is_served_only_once() -> None:
    world = World()
    world.deposit(LENA, A, 1_000 * USD)
    world.request_pool(LENA, lend=300 * USD)
    live(world, 60)
    assert own(world, LENA) == 700 * USD
    with pytest.raises(Refused):
        world.bring(next(one for one in world.sealed if one.kind == "Transfer"))
