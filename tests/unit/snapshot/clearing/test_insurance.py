"""Insurance pays only an account's unrecoverable net loss over all venues."""

import pytest

from keeper.contracts.records.ledger import decode
from keeper.contracts.records.positions import LEDGER_STATE, pool_account
from keeper.snapshot.decisions import Decision
from tests.support.clearing_model import ETH, INSURANCE, NETWORK, UNIT, USD, A, B, World, trader

ALICE = trader(1)
HOUSE_A, HOUSE_B = pool_account(NETWORK, A), pool_account(NETWORK, B)
FUND = 5_000 * USD


def bring_all(world: World, views: int) -> None:
    """Decide views and bring what moves tokens at once."""
    for _ in range(views):
        for decision in world.view().decisions:
            if decision.kind in ("Transfer", "Release"):
                world.bring(decision)


def wealth(world: World, account: bytes) -> int:
    return world.balance(account, A) + world.balance(account, B)


def hedged(world: World, won: int = 2_000) -> None:
    """Let alice win at A's venue and lose 2,000 at B's, with 100 of collateral left."""
    world.deposit(ALICE, A, 1_000 * USD)
    world.deposit(INSURANCE, A, FUND)
    for chain in (A, B):
        world.request_credit(ALICE, 220 * USD, chain)
    for decision in world.view().decisions:
        world.bring(decision)
    world.increase(ALICE, 2 * UNIT, chain=A)
    world.increase(ALICE, -2 * UNIT, chain=B)
    for model in world.chains.values():
        model.elapse(world.parameters.clearing.credit_blocks + 1)
    world.request_withdraw(ALICE, A, 900 * USD)  # a hedge needs next to nothing
    bring_all(world, 3)
    assert wealth(world, ALICE) == 100 * USD
    world.prices[ETH] = (2_000 + won // 2) * 10**8
    assert world.close(ALICE, chain=A) == won * USD
    world.prices[ETH] = 3_000 * 10**8
    assert world.close(ALICE, chain=B) == -2_000 * USD


def test_a_loss_is_paid_with_what_other_venues_owe_the_loser() -> None:
    world = World()
    hedged(world)
    bring_all(world, 24)  # A's pool is still empty, so Alice's gain is not paid
    assert world.balance(INSURANCE, A) == FUND
    ledger = decode(world.snapshot.book.rules[LEDGER_STATE])
    assert [key for key in ledger.settled if key[2] == HOUSE_B and key[0] == A]
    world.deposit(HOUSE_A, A, 10_000 * USD)  # others lose at A later
    bring_all(world, 24)
    assert world.balance(INSURANCE, A) == FUND
    assert wealth(world, ALICE) == 100 * USD  # she won as much as she lost
    assert wealth(world, HOUSE_B) == 2_000 * USD


def test_a_gain_that_is_on_its_way_is_waited_for() -> None:
    world = World()
    world.deposit(HOUSE_A, B, 10_000 * USD)  # a well-funded pool, in the other vault
    hedged(world)
    late: list[Decision] = []
    for _ in range(24):  # B finalizes minutes after A, so its transfers do not show yet
        for decision in world.view().decisions:
            if decision.kind == "Transfer" and decision.chain == B:
                late.append(decision)
            elif decision.kind == "Transfer":
                world.bring(decision)
    assert world.balance(INSURANCE, A) == FUND
    for decision in late:
        world.bring(decision)
    bring_all(world, 24)
    assert world.balance(INSURANCE, A) == FUND
    assert wealth(world, ALICE) == 100 * USD


@pytest.mark.parametrize("won", [0, 1_500])
def test_insurance_pays_what_was_lost_over_all_venues_together(won: int) -> None:
    world = World()
    world.deposit(HOUSE_A, A, 10_000 * USD)
    hedged(world, won)
    bring_all(world, 40)
    assert wealth(world, ALICE) == 0
    assert FUND - world.balance(INSURANCE, A) == (1_900 - won) * USD
    assert wealth(world, HOUSE_B) == 2_000 * USD
