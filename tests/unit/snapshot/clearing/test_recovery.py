"""Tokens that a forged transfer moved return to their owner, and the receivers owe the rest."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.chain.index.table import FOLDING
from keeper.common.hashing import keccak
from keeper.common.legs import LegKind
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.positions import SystemAccount, pot_account, system_account
from keeper.snapshot.clearing.recovery import collateral_corrections, pot_entries, recovery_entries
from keeper.snapshot.clearing.veto import VetoRule
from keeper.snapshot.forgery import RECOVERY_S, Forgery, SealEffect
from tests.support.models.clearing import (
    E8,
    ETH,
    FOURTH_NETWORK,
    HOUSE,
    INSURANCE,
    NETWORK,
    SECOND_NETWORK,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
    ClearingEnv,
    address,
    trader,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    CAROL,
    ETHER,
    NOW,
    token,
)

VICTIM, THIEF = trader(1), trader(2)
LEAF = keccak(b"forged")


def robbed(amount, asset=USDC):
    """Return a model in which a forged transfer has just moved all of the victim's tokens."""
    env = ClearingEnv()
    env.chains[A].table = replace(env.chains[A].table, folded=LEAF)  # keeps terminal events
    env.deposit(VICTIM, A, amount, asset)
    env.deposit(INSURANCE, A, 5_000 * USD)
    env.run(2, ["Transfer"])
    chain, token = env.chains[A], env.token(A, asset)
    chain.set_balance(VICTIM, token, 0)
    chain.set_balance(THIEF, token, amount)
    signature = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)"
    types = ["uint32", "bytes32", "address", "uint256"]
    chain.log("Vault", signature, [LEAF, THIEF], types, 1, VICTIM, token, amount)
    return env


def test_a_forged_transfer_is_paid_back():
    env = robbed(1_000 * USD)
    env.run(30, ["Transfer"])
    assert [env.wealth(account) for account in (VICTIM, THIEF, HOUSE)] == [1_000 * USD, 0, 0]


def test_insurance_replaces_tokens_that_are_gone_only_after_the_recovery_period():
    env = robbed(10**18 // 2, WETH)
    env.chains[A].set_balance(THIEF, env.token(A, WETH), 0)
    env.run(20, ["Transfer"])
    assert (env.wealth(VICTIM), env.wealth(INSURANCE)) == (0, 5_000 * USD)
    env.pause(RECOVERY_S)
    env.run(30, ["Transfer"])
    assert (env.wealth(VICTIM), env.wealth(INSURANCE)) == (1_000 * USD, 4_000 * USD)


@pytest.mark.slow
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
    env.run(20, ["Transfer"])
    assert env.wealth(INSURANCE) == 5_000 * USD
    env.pause(RECOVERY_S)
    env.run(30, ["Transfer"])
    assert env.wealth(INSURANCE) == pytest.approx(4_700 * USD, abs=1)


@pytest.mark.parametrize(("source", "changes"), [(VICTIM, {VICTIM: 7, THIEF: -7}), (bytes(32), {})])
def test_margin_counts_moved_tokens_for_their_owner_until_the_ledger_has_them(env, source, changes):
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


def moved(scene, source, receiver, amount, asset=USDC):
    return SealEffect(
        scene.here, scene.vault, bytes(32), receiver, 1, source, token(scene.here, asset), amount
    )


def bonus(scene, amount):
    """Return a forged bonus that Alice pays to Bob."""
    return SealEffect(
        scene.here, address(scene.here, "Awards"), bytes(32), BOB, 1, ALICE, bytes(20), amount
    )


def recovered(scene, *effects):
    return scene.ledger.book(
        recovery_entries(scene.context(forgery=Forgery(effects)), scene.ledger)
    )


@pytest.mark.parametrize(
    ("passed_on", "debts"),
    [
        (60, {ALICE: -100, BOB: 40, CAROL: 60}),
        (99, {ALICE: -100, BOB: 1, CAROL: 99}),
        (130, {ALICE: -100, BOB: -30, CAROL: 130}),
    ],
)
def test_each_receiver_owes_the_dollars_that_it_kept_at_par(scene, passed_on, debts):
    scene.add_bitcoin()
    scene.price(USDC, E8 // 2)
    effects = (
        moved(scene, ALICE, BOB, 100),
        moved(scene, BOB, CAROL, passed_on),
        moved(scene, bytes(32), BOB, 7),
    )
    assert scene.booked(recovered(scene, *effects), A) == debts


def test_other_tokens_are_owed_at_their_price_and_returned_pro_rata(scene):
    effects = (
        moved(scene, ALICE, BOB, 1_000 * ETHER // 3, WETH),
        moved(scene, CAROL, BOB, ETHER, WETH),
    )
    assert scene.booked(recovered(scene, *effects), A) == {
        ALICE: -666_666_666_666,
        CAROL: -2_000 * USD,
        BOB: 668_666_666_666,
    }
    del scene.prices[WETH]
    assert not recovered(scene, *effects).settled


@pytest.mark.parametrize(
    ("network", "profit", "loss", "owed"),
    [
        (SECOND_NETWORK, 0, 0, 0),
        (FOURTH_NETWORK, 0, 0, 100),
        (SECOND_NETWORK, 500, 500, 100),
        (SECOND_NETWORK, 70, 500, 70),
        (SECOND_NETWORK, 500, 51, 51),
        (SECOND_NETWORK, -5, 500, 0),
    ],
)
def test_two_bonuses_of_older_contracts_are_reversed_only_while_unsettled(
    scene, network, profit, loss, owed
):
    scene.network = network
    scene.realise(ALICE, -loss)
    scene.realise(BOB, profit + 13 + 7)
    scene.ledger = scene.ledger.book(((scene.key(BOB), 13),))
    scene.send_result(BOB, 7)
    debts = scene.booked(
        recovered(scene, moved(scene, CAROL, CAROL, 1), bonus(scene, 50), bonus(scene, 50))
    )
    assert (debts[BOB] - 13, debts.get(ALICE, 0)) == (owed, -owed)


@pytest.mark.parametrize(
    ("price", "in_pot", "shares"),
    [
        (1_019, 1_019, [0, 0, 0, 0]),
        (1_019, 2_000, [0, 0, 0, 0]),
        (1, 0, [1, 0, 0, 0]),
        (1_019, 0, [614, 152, 152, 101]),
        (1_019, 19, [600, 150, 150, 100]),
        (-1, 0, [0, 0, 0, 0]),
    ],
)
def test_the_price_of_a_forged_award_is_owed_by_the_pot_and_those_that_split_it(
    scene, price, in_pot, shares
):
    scene.add_bitcoin()
    scene.chains[scene.here].table = FOLDING
    pot = pot_account(scene.network, scene.venue)
    scene.realise(pot, in_pot)
    executed = "Awards.Executed(bytes32,bytes32,address,uint256,bytes32,uint256,uint256,uint256)"
    scene.log(executed, [bytes(32), ALICE, bytes(20)], 0, ETH, UNIT, 300 + price, 0)
    for contract in ("Awards", "Perps", "Vault"):
        scene.log(
            f"{contract}.Given(bytes32,bytes32,uint32,bytes32,address,uint256)",
            [bytes(32), BOB],
            1,
            ALICE,
            bytes(20),
            300,
        )
    context = scene.context(forgery=Forgery((bonus(scene, 300),)))
    debts = scene.booked(scene.ledger.book(tuple(pot_entries(context, scene.ledger))))
    assert [debts.get(system_account(scene.network, which), 0) for which in SystemAccount] == shares
    assert (debts.get(ALICE, 0), sum(debts.values())) == (-max(0, price), 0)
    assert not list(
        pot_entries(scene.context(forgery=Forgery((moved(scene, ALICE, BOB, 1),))), scene.ledger)
    )


def test_a_victim_keeps_the_collateral_of_executed_and_queued_forgeries(scene):
    leaf = b"\1" * 32
    scene.log(
        "Vault.Queued(bytes32,bytes32,address,uint256,uint64)",
        [leaf, ALICE],
        token(scene.here),
        30,
        NOW,
    )
    effects = (
        moved(scene, ALICE, BOB, 100),
        replace(moved(scene, ALICE, BOB, 30), leaf=leaf),
        moved(scene, bytes(32), BOB, 7),
    )
    corrections = collateral_corrections(
        scene.network, scene.context().tables, Forgery(effects), {}
    )
    assert {account: leg.size for account, (leg,) in corrections.items()} == {ALICE: 130, BOB: -100}
    assert scene.booked(recovered(scene, *effects), A) == {ALICE: -100, BOB: 100}


def test_an_agreed_payment_in_the_queue_is_not_given_back(scene):
    rule, leaf = VetoRule(), scene.send_release(ALICE, 30).leaf
    states = {rule.name: rule.derive(scene.context(), rule.initial())[0]}
    scene.log(
        "Vault.Queued(bytes32,bytes32,address,uint256,uint64)",
        [leaf, ALICE],
        token(scene.here),
        30,
        NOW,
    )
    assert collateral_corrections(scene.network, scene.context().tables, Forgery(), states) == {}


def test_a_forgery_is_corrected_only_in_its_vault_if_chains_share_a_tokens_address(scene):
    chains = tuple(replace(spec, tokens=scene.spec.tokens) for spec in scene.network.chains)
    network, forgery = (
        replace(scene.network, chains=chains),
        Forgery((moved(scene, ALICE, BOB, 9),)),
    )
    corrections = collateral_corrections(network, scene.context().tables, forgery, {})
    assert [(leg.chain, leg.size) for leg in corrections[ALICE]] == [(scene.here, 9)]
