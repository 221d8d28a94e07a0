"""Tokens that a forged transfer moved return to their owner."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.common.hashing import keccak
from keeper.common.legs import LegKind
from keeper.contracts.records.ledger import LossLedger
from keeper.snapshot.clearing.recovery import collateral_corrections, recovery_entries
from keeper.snapshot.forgery import RECOVERY_S, Forgery, SealEffect
from tests.support.models.clearing import (
    ETH,
    HOUSE,
    INSURANCE,
    NETWORK,
    USD,
    USDC,
    WETH,
    A,
    B,
    ClearingEnv,
    address,
    trader,
)

VICTIM, THIEF = trader(1), trader(2)
LEAF = keccak(b"forged")


def run(env, views):
    for _ in range(views):
        for decision in env.view().decisions:
            if decision.kind == "Transfer":
                env.bring(decision)


def wealth(env, account):
    return env.balance(account, A) + env.balance(account, B)


def robbed(amount, asset=USDC):
    """Return a model in which a forged transfer has just moved all of the victim's tokens."""
    env = ClearingEnv()
    env.chains[A].table = replace(env.chains[A].table, folded=LEAF)  # keeps terminal events
    env.deposit(VICTIM, A, amount, asset)
    env.deposit(INSURANCE, A, 5_000 * USD)
    run(env, 2)
    chain, token = env.chains[A], env.token(A, asset)
    chain.set_balance(VICTIM, token, 0)
    chain.set_balance(THIEF, token, amount)
    signature = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)"
    types = ["uint32", "bytes32", "address", "uint256"]
    chain.log("Vault", signature, [LEAF, THIEF], types, 1, VICTIM, token, amount)
    return env


def test_a_forged_transfer_is_paid_back():
    env = robbed(1_000 * USD)
    run(env, 30)
    assert [wealth(env, account) for account in (VICTIM, THIEF, HOUSE)] == [1_000 * USD, 0, 0]


def test_insurance_replaces_tokens_that_are_gone_only_after_the_recovery_period():
    env = robbed(10**18 // 2, WETH)
    env.chains[A].set_balance(THIEF, env.token(A, WETH), 0)
    run(env, 20)
    assert (wealth(env, VICTIM), wealth(env, INSURANCE)) == (0, 5_000 * USD)
    for chain in env.chains.values():
        chain.halted_s += RECOVERY_S
    run(env, 30)
    assert (wealth(env, VICTIM), wealth(env, INSURANCE)) == (1_000 * USD, 4_000 * USD)


@pytest.mark.parametrize("forged_credit", [False, True])
def test_insurance_pays_no_trading_loss_of_a_suspect_during_the_recovery_period(forged_credit):
    env = robbed(1)
    if forged_credit:  # it moves no token, and blocks releases for a week
        signature = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)"
        types, topics = ["uint32", "bytes32", "address", "uint256"], [keccak(b"credit"), THIEF]
        env.chains[A].log("Vault", signature, topics, types, 1, bytes(32), bytes(20), 0)
    env.chains[B].log("Perps", "Funding(bytes32,int256)", [ETH], ["int256"], 0)
    env.chains[B].add_realised(THIEF, -300 * USD)
    env.chains[B].add_realised(HOUSE, 300 * USD)
    run(env, 20)
    assert wealth(env, INSURANCE) == 5_000 * USD
    for chain in env.chains.values():
        chain.halted_s += RECOVERY_S
    run(env, 30)
    assert wealth(env, INSURANCE) == pytest.approx(4_700 * USD, abs=1)


@pytest.mark.parametrize(("source", "changes"), [(VICTIM, {VICTIM: 7, THIEF: -7}), (bytes(32), {})])
def test_margin_counts_moved_tokens_for_their_owner_until_the_ledger_has_them(source, changes):
    env = ClearingEnv()
    env.deposit(THIEF, A, 7)
    effect = SealEffect(A, address(A, "Vault"), LEAF, THIEF, 1, source, env.token(A), 7)
    corrections = collateral_corrections(NETWORK, {A: env.chains[A].table}, Forgery((effect,)), {})
    assert {account: leg.size for account, (leg,) in corrections.items()} == changes
    assert all(
        (leg.kind, leg.market) == (LegKind.COLLATERAL, USDC) for (leg,) in corrections.values()
    )


@pytest.mark.parametrize(('version', 'gain', 'loss', 'owed'), [
(0, 0, 0, 0),
(0, 90, 0, 0),
(0, 0, 90, 0),
(0, 70, 90, 70),
(0, 200, 200, 100),
(4, 0, 0, 100)])  # fmt: skip
def test_bonuses_of_an_older_contract_count_as_far_as_the_venue_confirms_them(
    version, gain, loss, owed
):
    chain, venue = ClearingEnv().chains[B], address(B, "Perps")
    chain.add_realised(THIEF, 1_000 + gain)
    chain.add_realised(VICTIM, -loss)
    effect = SealEffect(B, address(B, "Awards"), LEAF, THIEF, 1, VICTIM, bytes(20), 50)
    chains = tuple(replace(spec, version=version) for spec in NETWORK.chains)
    context = SimpleNamespace(
        network=replace(NETWORK, chains=chains),
        tables={B: chain.table},
        forgery=Forgery((effect, effect)),
        vaults_at_cut=tuple,
    )
    entries = recovery_entries(context, LossLedger({(B, venue, THIEF): 1_000}))
    assert sum(amount for key, amount in entries if key[2] == THIEF) == owed
    assert sum(amount for _, amount in entries) == 0
