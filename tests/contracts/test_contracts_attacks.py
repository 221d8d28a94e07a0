"""Each on-chain attack on the auctions is rejected or penalised, next to an honest control.

Late and shill bids, freezing and reveals are handled off chain and tested with the auction rules.
Here, a shill or griefer that wins must pay, and the penalty for not revealing is applied.
"""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from coincurve import PrivateKey

from keeper.common.hashing import keccak
from keeper.contracts import leaves
from p2p.frost.aggregate import Signature
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.signer import seal_digest
from tests.contracts.auction_calls import award, join, lock, void_task
from tests.support.contracts import (
    E8,
    EPOCH,
    ETH_USD,
    ETHER,
    NETWORK,
    USD,
    ContractEnv,
    account_id,
    award_fields,
    award_tuple,
    execute,
    fund,
    give_credit,
    keep_root,
    lose_keepers,
    members,
    penalise,
    seal_award,
    seat,
    set_price,
    trade,
)
from tests.support.signing.keys import deal, seeded

HOSTILE = Path(__file__).parent / "hostile"
LATER = PrivateKey(keccak(b"second group"))


@pytest.fixture
def auction(env: ContractEnv) -> ContractEnv:
    """A trader to be liquidated and four bonded keepers."""
    give_credit(env, "trader", 2_500 * USD)
    trade(env, "trader", 10 * E8)
    set_price(env, "ETH", 1_800)
    for i in range(4):
        join(env, i)
    return env


def stake(env: ContractEnv, actor: str) -> tuple[int, ...]:
    return tuple(env.call("Bonds", "stake", env.actor(actor)).value)


def rotate(env: ContractEnv) -> None:
    """Install a second committee and let the first one's key expire."""
    seat(env, LATER, 12)
    env.mine(2)


@pytest.mark.slow
@pytest.mark.parametrize("where", ["network", "epoch", "chain", "contract"])
def test_an_award_for_another_chain_epoch_or_contract_is_refused(
    auction: ContractEnv, where: str
) -> None:
    fields = award_fields(auction)
    place: dict[str, Any] = dict(
        zip(("network", "epoch", "chain", "contract"), auction.place("Awards"), strict=True)
    )
    other = {
        "network": keccak(b"test"),
        "epoch": EPOCH + 1,
        "chain": auction.chain + 1,
        "contract": auction.at["Bonds"],
    }
    leaf = leaves.AWARD_WITH_PRICE_LEAF.leaf(*{**place, where: other[where]}.values(), **fields)
    sealed = keep_root(auction, auction.seal(leaf))
    with auction.reverts("awards: invalid Merkle proof"):
        execute(auction, sealed, leaf, fields, sender="keeper 0")
    sealed, leaf = seal_award(auction, fields)
    execute(auction, sealed, leaf, fields, sender="keeper 0")


@pytest.mark.slow
def test_replay_of_an_award_for_another_task(auction: ContractEnv) -> None:
    fields, sealed, leaf = award(auction, max_size=2 * E8)
    execute(auction, sealed, leaf, fields, sender="keeper 0")
    with auction.reverts("awards: task is done"):
        execute(auction, sealed, leaf, fields, sender="keeper 0")
    with auction.reverts("awards: invalid Merkle proof"):
        execute(auction, sealed, leaf, {**fields, "task": keccak(b"new")}, sender="keeper 0")
    fresh, sealed, leaf = award(auction, max_size=2 * E8, task=keccak(b"new"))
    execute(auction, sealed, leaf, fresh, sender="keeper 0")


@pytest.mark.slow
def test_one_bond_behind_two_awards(auction: ContractEnv) -> None:
    lock(auction, task=keccak(b"1"), lock=3 * ETHER // 2)
    with auction.reverts("bonds: locks exceed the bond"):
        lock(auction, task=keccak(b"2"), lock=ETHER // 2 + 1)
    lock(auction, task=keccak(b"2"), lock=ETHER // 2)
    assert stake(auction, "keeper 0")[:2] == (2 * ETHER, 2 * ETHER)


def test_withdrawal_while_locked(auction: ContractEnv) -> None:
    task = keccak(b"task")
    lock(auction, task=task)
    keeper, payee = auction.actor("keeper 0"), auction.actor("payee")
    auction.call("Bonds", "leave", keeper, sender="admin 0")
    auction.mine(1, 14 * 86_400)
    with auction.reverts("bonds: locked"):
        auction.call("Bonds", "withdraw", keeper, payee, sender="admin 0")
    auction.call("Bonds", "unlock", task)
    auction.call("Bonds", "withdraw", keeper, payee, sender="admin 0")


def shared_seal(env: ContractEnv, root: bytes, signers: int) -> tuple[Any, ...]:
    """Return the seal that `signers` of the four shares of a 3-of-4 group produce."""
    group, shares = deal(3, 4, seed="attack")
    as_if = replace(group, min_signers=signers)  # attackers ignore the threshold
    digest = seal_digest(NETWORK, EPOCH, env.view, root)
    chosen = group.identifiers[:signers]
    nonces = [generate_nonces(shares[i], seeded(("attack", signers, i))) for i in chosen]
    package = SigningPackage(digest, sorted_commitments([n.commitments for n in nonces]))
    session = SigningSession(as_if, package)
    signature_shares = [
        sign(session, replace(shares[i], group=as_if), nonce)
        for i, nonce in zip(chosen, nonces, strict=True)
    ]
    z = sum(share.z for share in signature_shares) % group.suite.group.order
    point = group.suite.normalize(session.group_commitment)
    return (EPOCH, env.view, root, *Signature(group.suite, point, z).evm())


def test_fewer_shares_than_the_threshold_cannot_seal(env: ContractEnv) -> None:
    group, _ = deal(3, 4, seed="attack")
    key = int.from_bytes(group.x_only, "big")
    env.deploy("Committee", NETWORK, 10, 100, alias="Shared")
    genesis = ("genesis", EPOCH, key, keccak(b"config"), members())
    env.call("Shared", *genesis, sender="deployer")
    root = keccak(b"root")
    for signers, valid in ((1, False), (2, False), (3, True), (4, True)):
        seal = shared_seal(env, root, signers)
        assert env.call("Shared", "verify_seal", *seal).value is valid


def test_too_few_signatures(auction: ContractEnv) -> None:
    # Fewer than t shares give an invalid signature, so any wrong scalar can stand in for it.
    task = keccak(b"task")
    leaf = auction.attest("Awards", "Healed(bytes32 task)", task)
    sealed = auction.seal(leaf)
    *rest, s = sealed.seal
    for seal in ((*rest, s - 1), auction.seal(leaf, key=PrivateKey(keccak(b"one share"))).seal):
        with auction.reverts("seal: not valid"):
            auction.call("Awards", "void", seal, sealed.proof(leaf), task)
    auction.call("Awards", "void", sealed.seal, sealed.proof(leaf), task)


@pytest.mark.slow
def test_the_winner_cannot_avoid_paying_the_price(auction: ContractEnv) -> None:
    fields, sealed, leaf = award(auction, price=300 * USD)
    pot = auction.call("Perps", "pot").value
    with auction.reverts("awards: not the awarded size"):
        execute(auction, sealed, leaf, fields, sender="keeper 0", size=5 * E8)
    with auction.reverts("awards: invalid Merkle proof"):
        execute(auction, sealed, leaf, {**fields, "price": 0}, sender="keeper 0")
    execute(auction, sealed, leaf, fields, sender="keeper 0")
    assert auction.call("Perps", "realised", pot).value == 300 * USD


@pytest.mark.slow
def test_a_rank_cannot_execute_before_its_window(auction: ContractEnv) -> None:
    fields, sealed, leaf = award(auction)
    for actor in ("keeper 1", "keeper 2", "keeper 3"):
        with auction.reverts("awards: not your turn"):
            execute(auction, sealed, leaf, fields, sender=actor)
    auction.mine(3)
    execute(auction, sealed, leaf, fields, sender="keeper 1")


@pytest.mark.slow
def test_a_recovered_account_is_not_liquidated_and_its_winner_not_slashed(
    auction: ContractEnv,
) -> None:
    fields, sealed, leaf = award(auction)
    void_task(auction, fields["task"])
    auction.mine(3)
    with auction.reverts("awards: task is done"):
        execute(auction, sealed, leaf, fields, sender="keeper 1")
    assert stake(auction, "keeper 0")[0] == 2 * ETHER
    fresh, sealed, leaf = award(auction, task=keccak(b"still sick"))
    execute(auction, sealed, leaf, fresh, sender="keeper 0")


@pytest.mark.slow
def test_an_account_that_recovers_and_falls_again_needs_a_new_task(auction: ContractEnv) -> None:
    # The account recovers in rank 0's window and is liquidatable again before rank 1's.
    fields, sealed, leaf = award(auction)
    set_price(auction, "ETH", 2_000)
    void_task(auction, fields["task"])
    set_price(auction, "ETH", 1_800)
    auction.mine(3)
    with auction.reverts("awards: task is done"):
        execute(auction, sealed, leaf, fields, sender="keeper 1")
    assert stake(auction, "keeper 0")[0] == 2 * ETHER
    again, sealed, leaf = award(auction, task=keccak(b"sick again"))
    auction.mine(3)
    receipt = execute(auction, sealed, leaf, again, sender="keeper 1")
    assert [event["amount"] for event in auction.events(receipt, "Awards", "NoShow")] == [
        again["lock"]
    ]


@pytest.mark.slow
def test_a_reorg_of_the_target_chain(auction: ContractEnv) -> None:
    fields, sealed, leaf = award(auction)
    with auction.anchor():  # this branch is abandoned
        execute(auction, sealed, leaf, fields, sender="keeper 0")
        with auction.reverts("awards: task is done"):
            execute(auction, sealed, leaf, fields, sender="keeper 0")
    # On the canonical branch, the award can still be executed exactly once.
    execute(auction, sealed, leaf, fields, sender="keeper 0")
    with auction.reverts("awards: task is done"):
        execute(auction, sealed, leaf, fields, sender="keeper 0")


@pytest.mark.slow
def test_copied_calldata(auction: ContractEnv) -> None:
    fields, sealed, leaf = award(auction)
    calldata = (
        *("Awards", "execute", sealed.seal, sealed.proof(leaf), award_tuple(fields)),
        *(10 * E8, account_id(auction.actor("keeper 0"))),
    )
    for copyist in ("outsider", "keeper 1", "keeper 3"):
        with auction.reverts("awards: not your turn"):
            auction.call(*calldata, sender=copyist)
    auction.call(*calldata, sender="keeper 0")


def test_tokens_with_a_fee(env: ContractEnv) -> None:
    env.deploy_source("FeeToken", HOSTILE / "FeeToken.vy", 1)
    fee_token, alice = env.at["FeeToken"], env.actor("alice")
    env.call("FeeToken", "mint", alice, 100)
    env.call("FeeToken", "approve", env.at["Vault"], 100, sender="alice")
    with env.reverts("vault: token takes a fee"):
        env.call("Vault", "deposit", 0, fee_token, 100, sender="alice")
    fund(env, "alice", 100)
    assert env.call("Vault", "balance_of", account_id(alice), env.at["DevToken"]).value == 100


@pytest.mark.slow
def test_bidding_high_and_not_showing(auction: ContractEnv) -> None:
    # a griefer or a shill that wins must execute at the price it drove up, or lose the lock
    fields, sealed, leaf = award(auction, price=440 * USD, lock=ETHER)
    with auction.anchor():
        execute(auction, sealed, leaf, fields, sender="keeper 0")
        assert auction.call("Perps", "realised", account_id(auction.actor("keeper 0"))).value == (
            10 * USD
        )
    auction.mine(3)
    receipt = execute(auction, sealed, leaf, fields, sender="keeper 1")
    (missed,) = auction.events(receipt, "Awards", "NoShow")
    penalise(auction, amount=missed["amount"], beneficiary=auction.actor("keeper 1"))
    assert stake(auction, "keeper 0")[0] == ETHER
    assert auction.call("Bonds", "claimable", auction.actor("keeper 1")).value == ETHER // 2


def test_selective_non_reveal_costs_its_penalty(auction: ContractEnv) -> None:
    fields: dict[str, Any] = {
        "task": keccak(b"commitment of view 7"),
        "keeper": auction.actor("keeper 0"),
        "amount": ETHER // 4,
        "beneficiary": bytes(20),
        "nonce": 1,
        "expiry": auction.now + 99,
    }
    leaf = leaves.PENALTY_LEAF.leaf(*auction.place("Bonds"), **fields)
    sealed = keep_root(auction, auction.seal(leaf))
    call = ("Bonds", "penalise", sealed.seal, sealed.proof(leaf))
    with auction.reverts("bonds: invalid Merkle proof"):
        auction.call(*call, *{**fields, "keeper": auction.actor("keeper 1")}.values())
    auction.call(*call, *fields.values())
    assert stake(auction, "keeper 0")[0] == 2 * ETHER - ETHER // 4
    assert auction.call("Bonds", "insurance").value == ETHER // 4


def test_a_sybil_below_the_floor(auction: ContractEnv) -> None:
    with auction.reverts("bonds: below the minimum"):
        auction.call("Bonds", "join", auction.actor("a"), b"", sender="sybil", value=ETHER - 1)


@pytest.mark.slow
def test_a_seal_of_an_expired_epoch(auction: ContractEnv) -> None:
    fields, sealed, leaf = award(auction)
    fund(auction, "trader", 500)
    source, to = account_id(auction.actor("trader")), keccak(b"thief")
    move: dict[str, Any] = {
        "source": source,
        "to": to,
        "token": auction.at["DevToken"],
        "amount": 5,
        "nonce": 1,
        "expiry": auction.now + 99,
    }
    credit: dict[str, Any] = {
        "account": source,
        "limit": 10**12,
        "nonce": 2,
        "expiry": auction.now + 99,
    }
    moving = leaves.TRANSFER_LEAF.leaf(*auction.place("Vault"), **move)
    crediting = leaves.CREDIT_LEAF.leaf(*auction.place("Perps"), **credit)
    old = auction.seal(moving, crediting)
    kept = keep_root(auction, old).seal
    rotate(auction)
    auction.call("ETH feed", "set_answer", 1_800 * E8, sender="deployer")
    with auction.reverts("snapshots: expired epoch"):
        execute(auction, sealed, leaf, fields, sender="keeper 1")
    for seal, reason in (
        (old.seal, "seal: not valid"),
        (kept, "snapshots: expired epoch"),
    ):
        with auction.reverts(reason):
            auction.call("Vault", "transfer", seal, old.proof(moving), *move.values())
        with auction.reverts(reason):
            auction.call("Perps", "apply_credit", seal, old.proof(crediting), *credit.values())
    place = (NETWORK, EPOCH + 1, auction.chain, auction.at["Vault"])
    moving = leaves.TRANSFER_LEAF.leaf(*place, **move)
    new = auction.seal(moving, epoch=EPOCH + 1, key=LATER)
    auction.call("Vault", "transfer", new.seal, new.proof(moving), *move.values())


@pytest.mark.slow
def test_the_whole_network_is_down(auction: ContractEnv) -> None:
    # no certificate, no committee: an ordinary account liquidates after `public_after` seconds
    lose_keepers(auction)
    rotate(auction)
    account, receiver = account_id(auction.actor("trader")), account_id(auction.actor("passer-by"))
    auction.call("Perps", "flag", account, sender="passer-by")
    call = ("Perps", "liquidate_public", account, ETH_USD, 10 * E8, receiver)
    with auction.reverts("perps: flag delay not over"):
        auction.call(*call, sender="passer-by")
    auction.mine(20)
    auction.call(*call, sender="passer-by")
    assert auction.call("Perps", "realised", receiver).value == 450 * USD
