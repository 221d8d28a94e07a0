"""Tokens that a forged transfer moved return to their owner."""

from dataclasses import replace

import pytest

from keeper.common.hashing import keccak
from keeper.common.legs import LegKind
from keeper.snapshot.clearing.recovery import collateral_corrections
from keeper.snapshot.forgery import RECOVERY_S, Forgery, SealEffect
from tests.support.clearing_model import (
    ETH,
    HOUSE,
    INSURANCE,
    NETWORK,
    USD,
    USDC,
    WETH,
    A,
    B,
    World,
    address,
    trader,
)

VICTIM, THIEF = trader(1), trader(2)
LEAF = keccak(b"forged")


def run(world, views):
    for _ in range(views):
        for decision in world.view().decisions:
            if decision.kind == "Transfer":
                world.bring(decision)


def wealth(world, account):
    return world.balance(account, A) + world.balance(account, B)


def robbed(amount, asset=USDC):
    """Return a world in which a forged transfer has just moved all of the victim's tokens."""
    world = World()
    world.chains[A].table = replace(world.chains[A].table, folded=LEAF)  # keeps terminal events
    world.deposit(VICTIM, A, amount, asset)
    world.deposit(INSURANCE, A, 5_000 * USD)
    run(world, 2)
    chain, token = world.chains[A], world.token(A, asset)
    chain.set_balance(VICTIM, token, 0)
    chain.set_balance(THIEF, token, amount)
    signature = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)"
    types = ["uint32", "bytes32", "address", "uint256"]
    chain.log("Vault", signature, [LEAF, THIEF], types, 1, VICTIM, token, amount)
    return world


def test_a_forged_transfer_is_paid_back():
    world = robbed(1_000 * USD)
    run(world, 30)
    assert [wealth(world, who) for who in (VICTIM, THIEF, HOUSE)] == [1_000 * USD, 0, 0]


def test_insurance_replaces_tokens_that_are_gone_only_after_the_recovery_period():
    world = robbed(10**18 // 2, WETH)
    world.chains[A].set_balance(THIEF, world.token(A, WETH), 0)
    run(world, 20)
    assert (wealth(world, VICTIM), wealth(world, INSURANCE)) == (0, 5_000 * USD)
    for chain in world.chains.values():
        chain.halted_s += RECOVERY_S
    run(world, 30)
    assert (wealth(world, VICTIM), wealth(world, INSURANCE)) == (1_000 * USD, 4_000 * USD)


def test_insurance_pays_no_trading_loss_of_a_suspect_during_the_recovery_period():
    world = robbed(1)
    world.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    world.chains[B].add_realised(THIEF, -300 * USD)
    world.chains[B].add_realised(HOUSE, 300 * USD)
    run(world, 20)
    assert wealth(world, INSURANCE) == 5_000 * USD
    for chain in world.chains.values():
        chain.halted_s += RECOVERY_S
    run(world, 30)
    assert wealth(world, INSURANCE) == pytest.approx(4_700 * USD, abs=1)


@pytest.mark.parametrize(("source", "changes"), [(VICTIM, {VICTIM: 7, THIEF: -7}), (bytes(32), {})])
def test_margin_counts_moved_tokens_for_their_owner_until_the_ledger_has_them(source, changes):
    world = World()
    world.deposit(THIEF, A, 7)
    effect = SealEffect(A, address(A, "Vault"), LEAF, THIEF, 1, source, world.token(A), 7)
    found = collateral_corrections(NETWORK, {A: world.chains[A].table}, Forgery((effect,)), {})
    assert {who: leg.size for who, (leg,) in found.items()} == changes
    assert all((leg.kind, leg.market) == (LegKind.COLLATERAL, USDC) for (leg,) in found.values())
