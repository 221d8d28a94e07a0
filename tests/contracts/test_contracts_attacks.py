"""Every attack on the competition that reaches a contract: refused or punished, beside its twin.

Late and shill bids, freezing and reveals are decided before any chain is asked; their tests are
those of the competition rules. What remains of them here is that a shill or a griefer who wins
pays, and that a penalty for not revealing lands.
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
from tests.support.contracts import (
    E8,
    EPOCH,
    ETH_USD,
    ETHER,
    NETWORK,
    USD,
    Receipt,
    Sealed,
    World,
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
from tests.support.frost import deal, seeded

HOSTILE = Path(__file__).parent / "hostile"
LATER = PrivateKey(keccak(b"second group"))


@pytest.fixture
def arena(world: World) -> World:
    """A trader to be liquidated and four bonded keepers."""
    give_credit(world, "trader", 2_500 * USD)
    trade(world, "trader", 10 * E8)
    set_price(world, "ETH", 1_800)
    for i in range(4):
        admin = world.actor(f"admin {i}")
        world.call("Bonds", "join", admin, b"peer", sender=f"keeper {i}", value=2 * ETHER)
    return world


def award(world: World, **changes: Any) -> tuple[dict[str, Any], Sealed, bytes]:
    fields = award_fields(world, **changes)
    sealed, leaf = seal_award(world, fields)
    return fields, sealed, leaf


def stake(world: World, who: str) -> tuple[int, ...]:
    return tuple(world.call("Bonds", "stake", world.actor(who)).value)


def rotate(world: World) -> None:
    """Install a second committee and let the first one's key expire."""
    seat(world, LATER, 12)
    world.mine(2)


@pytest.mark.parametrize("where", ["network", "epoch", "chain", "contract"])
def test_replay_of_an_award_from_another_place(arena: World, where: str) -> None:
    fields = award_fields(arena)
    place: dict[str, Any] = dict(
        zip(("network", "epoch", "chain", "contract"), arena.place("Awards"), strict=True)
    )
    other = {
        "network": keccak(b"test"),
        "epoch": EPOCH + 1,
        "chain": arena.chain + 1,
        "contract": arena.at["Bonds"],
    }
    leaf = leaves.AWARD.leaf(*{**place, where: other[where]}.values(), **fields)
    sealed = arena.seal(leaf)
    with arena.reverts("awards: not in the root"):
        execute(arena, sealed, leaf, fields, sender="keeper 0")
    sealed, leaf = seal_award(arena, fields)
    execute(arena, sealed, leaf, fields, sender="keeper 0")


def test_replay_of_an_award_for_another_task(arena: World) -> None:
    fields, sealed, leaf = award(arena, max_size=2 * E8)
    execute(arena, sealed, leaf, fields, sender="keeper 0")
    with arena.reverts("awards: task is done"):
        execute(arena, sealed, leaf, fields, sender="keeper 0")
    with arena.reverts("awards: not in the root"):
        execute(arena, sealed, leaf, {**fields, "task": keccak(b"new")}, sender="keeper 0")
    fresh, sealed, leaf = award(arena, max_size=2 * E8, task=keccak(b"new"))
    execute(arena, sealed, leaf, fresh, sender="keeper 0")


def test_one_bond_behind_two_awards(arena: World) -> None:
    def lock(task: bytes, amount: int) -> Receipt:
        fields, sealed, leaf = award(arena, task=task, lock=amount)
        place = (arena.chain, arena.at["Awards"])
        return arena.call(
            *("Bonds", "lock", sealed.seal, sealed.proof(leaf), *place, award_tuple(fields))
        )

    lock(keccak(b"1"), 3 * ETHER // 2)
    with arena.reverts("bonds: locks exceed the bond"):
        lock(keccak(b"2"), ETHER // 2 + 1)
    lock(keccak(b"2"), ETHER // 2)
    assert stake(arena, "keeper 0")[:2] == (2 * ETHER, 2 * ETHER)


def test_withdrawal_while_locked(arena: World) -> None:
    fields, sealed, leaf = award(arena)
    place = (arena.chain, arena.at["Awards"])
    arena.call("Bonds", "lock", sealed.seal, sealed.proof(leaf), *place, award_tuple(fields))
    keeper, payee = arena.actor("keeper 0"), arena.actor("payee")
    arena.call("Bonds", "leave", keeper, sender="admin 0")
    arena.mine(1, 14 * 86_400)
    with arena.reverts("bonds: locked"):
        arena.call("Bonds", "withdraw", keeper, payee, sender="admin 0")
    arena.call("Bonds", "unlock", fields["task"])
    arena.call("Bonds", "withdraw", keeper, payee, sender="admin 0")


def shared_seal(world: World, root: bytes, signers: int) -> tuple[Any, ...]:
    """Return a seal that some of four real shares of a 3-of-4 group make, as best they can."""
    group, shares = deal(3, 4, seed="attack")
    as_if = replace(group, min_signers=signers)  # thieves ignore how many there should be
    digest = seal_digest(NETWORK, EPOCH, world.view, root)
    chosen = group.identifiers[:signers]
    nonces = [generate_nonces(shares[i], seeded(("attack", signers, i))) for i in chosen]
    package = SigningPackage(digest, sorted_commitments([n.commitments for n in nonces]))
    session = SigningSession(as_if, package)
    made = [
        sign(session, replace(shares[i], group=as_if), nonce)
        for i, nonce in zip(chosen, nonces, strict=True)
    ]
    z = sum(share.z for share in made) % group.suite.group.order
    point = group.suite.normal(session.group_commitment)
    return (EPOCH, world.view, root, *Signature(group.suite, point, z).evm())


def test_one_share_less_than_a_quorum_of_them_makes_no_seal(world: World) -> None:
    group, _ = deal(3, 4, seed="attack")
    key = int.from_bytes(group.x_only, "big")
    world.deploy("Committee", NETWORK, 10, 100, alias="Shared")
    genesis = ("genesis", EPOCH, key, keccak(b"config"), members())
    world.call("Shared", *genesis, sender="deployer")
    root = keccak(b"root")
    for signers, valid in ((1, False), (2, False), (3, True), (4, True)):
        seal = shared_seal(world, root, signers)
        assert world.call("Shared", "verify_seal", *seal).value is valid


def test_too_few_signatures(arena: World) -> None:
    # fewer than t shares make no valid signature at all: any other scalar is as good as theirs
    fields, sealed, leaf = award(arena)
    *rest, s = sealed.seal
    forged = Sealed((*rest, s - 1), sealed.leaves)
    with arena.reverts("seal: not valid"):
        execute(arena, forged, leaf, fields, sender="keeper 0")
    thief = arena.seal(leaf, key=PrivateKey(keccak(b"one share")))
    with arena.reverts("seal: not valid"):
        execute(arena, thief, leaf, fields, sender="keeper 0")
    execute(arena, sealed, leaf, fields, sender="keeper 0")


def test_the_price_stays_unpaid(arena: World) -> None:
    fields, sealed, leaf = award(arena, price=300 * USD)
    pot = arena.call("Perps", "pot").value
    with arena.env.anchor():  # half the position earns 225 of bonus: all of it goes for the price
        execute(arena, sealed, leaf, fields, sender="keeper 0", size=5 * E8)
        assert arena.call("Perps", "realised", pot).value == 225 * USD
    with arena.reverts("awards: not in the root"):
        execute(arena, sealed, leaf, {**fields, "price": 0}, sender="keeper 0")
    execute(arena, sealed, leaf, fields, sender="keeper 0")
    assert arena.call("Perps", "realised", pot).value == 300 * USD


def test_a_rank_acts_early(arena: World) -> None:
    fields, sealed, leaf = award(arena)
    for who in ("keeper 1", "keeper 2", "keeper 3"):
        with arena.reverts("awards: not your turn"):
            execute(arena, sealed, leaf, fields, sender=who)
    arena.mine(3)
    execute(arena, sealed, leaf, fields, sender="keeper 1")


def heal(world: World, task: bytes) -> None:
    leaf = world.attest("Awards", "Healed(bytes32 task)", task)
    sealed = world.seal(leaf)
    world.call("Awards", "void", sealed.seal, sealed.proof(leaf), task)


def test_a_healed_account_is_liquidated_or_its_keeper_slashed(arena: World) -> None:
    fields, sealed, leaf = award(arena)
    heal(arena, fields["task"])
    arena.mine(3)
    with arena.reverts("awards: task is done"):
        execute(arena, sealed, leaf, fields, sender="keeper 1")
    assert stake(arena, "keeper 0")[0] == 2 * ETHER
    fresh, sealed, leaf = award(arena, task=keccak(b"still sick"))
    execute(arena, sealed, leaf, fresh, sender="keeper 0")


def test_heal_then_sicken(arena: World) -> None:
    # the account heals in rank 0's window and is sick again before rank 1's: a new task
    fields, sealed, leaf = award(arena)
    set_price(arena, "ETH", 2_000)
    heal(arena, fields["task"])
    set_price(arena, "ETH", 1_800)
    arena.mine(3)
    with arena.reverts("awards: task is done"):
        execute(arena, sealed, leaf, fields, sender="keeper 1")
    assert stake(arena, "keeper 0")[0] == 2 * ETHER
    again, sealed, leaf = award(arena, task=keccak(b"sick again"))
    arena.mine(3)
    done = execute(arena, sealed, leaf, again, sender="keeper 1")
    assert [one["amount"] for one in arena.events(done, "Awards", "NoShow")] == [again["lock"]]


def test_a_reorg_of_the_target_chain(arena: World) -> None:
    fields, sealed, leaf = award(arena)
    with arena.env.anchor():  # this branch is abandoned
        execute(arena, sealed, leaf, fields, sender="keeper 0")
        with arena.reverts("awards: task is done"):
            execute(arena, sealed, leaf, fields, sender="keeper 0")
    # on the branch that stays the award is worth as much as before, and no more
    execute(arena, sealed, leaf, fields, sender="keeper 0")
    with arena.reverts("awards: task is done"):
        execute(arena, sealed, leaf, fields, sender="keeper 0")


def test_copied_calldata(arena: World) -> None:
    fields, sealed, leaf = award(arena)
    calldata = (
        *("Awards", "execute", sealed.seal, sealed.proof(leaf), award_tuple(fields)),
        *(10 * E8, account_id(arena.actor("keeper 0"))),
    )
    for copyist in ("stranger", "keeper 1", "keeper 3"):
        with arena.reverts("awards: not your turn"):
            arena.call(*calldata, sender=copyist)
    arena.call(*calldata, sender="keeper 0")


def test_tokens_with_a_fee(world: World) -> None:
    world.deploy_source("FeeToken", HOSTILE / "FeeToken.vy", 1)
    fee_token, alice = world.at["FeeToken"], world.actor("alice")
    world.call("FeeToken", "mint", alice, 100)
    world.call("FeeToken", "approve", world.at["Vault"], 100, sender="alice")
    with world.reverts("vault: token takes a fee"):
        world.call("Vault", "deposit", 0, fee_token, 100, sender="alice")
    fund(world, "alice", 100)
    assert world.call("Vault", "balance_of", account_id(alice), world.at["DevToken"]).value == 100


def test_bidding_high_and_not_showing(arena: World) -> None:
    # a griefer or a shill that wins must execute at the price it drove up, or lose the lock
    fields, sealed, leaf = award(arena, price=440 * USD, lock=ETHER)
    with arena.env.anchor():
        execute(arena, sealed, leaf, fields, sender="keeper 0")
        assert arena.call("Perps", "realised", account_id(arena.actor("keeper 0"))).value == (
            10 * USD
        )
    arena.mine(3)
    done = execute(arena, sealed, leaf, fields, sender="keeper 1")
    (missed,) = arena.events(done, "Awards", "NoShow")
    penalise(arena, amount=missed["amount"], beneficiary=arena.actor("keeper 1"))
    assert stake(arena, "keeper 0")[0] == ETHER
    assert arena.call("Bonds", "claimable", arena.actor("keeper 1")).value == ETHER // 2


def test_selective_non_reveal_costs_its_penalty(arena: World) -> None:
    fields: dict[str, Any] = {
        "task": keccak(b"commitment of view 7"),
        "keeper": arena.actor("keeper 0"),
        "amount": ETHER // 4,
        "beneficiary": bytes(20),
        "nonce": 1,
        "expiry": arena.now + 99,
    }
    leaf = leaves.PENALTY.leaf(*arena.place("Bonds"), **fields)
    sealed = keep_root(arena, arena.seal(leaf))
    call = ("Bonds", "penalise", sealed.seal, sealed.proof(leaf))
    with arena.reverts("bonds: not in the root"):
        arena.call(*call, *{**fields, "keeper": arena.actor("keeper 1")}.values())
    arena.call(*call, *fields.values())
    assert stake(arena, "keeper 0")[0] == 2 * ETHER - ETHER // 4
    assert arena.call("Bonds", "insurance").value == ETHER // 4


def test_a_sybil_below_the_floor(arena: World) -> None:
    fields, sealed, leaf = award(arena)
    arena.mine(9)
    with arena.reverts("bonds: below the minimum"):
        arena.call("Bonds", "join", arena.actor("a"), b"", sender="sybil", value=ETHER - 1)
    with arena.reverts("awards: not bonded"):
        execute(arena, sealed, leaf, fields, sender="sybil")
    arena.call("Bonds", "join", arena.actor("a"), b"", sender="sybil", value=ETHER)
    execute(arena, sealed, leaf, fields, sender="sybil")


def test_a_jailed_or_leaving_keeper_acts_as_a_bonded_one(arena: World) -> None:
    fields, sealed, leaf = award(arena)
    arena.mine(9)
    arena.call("Bonds", "leave", arena.actor("keeper 3"), sender="admin 3")
    with arena.reverts("awards: not bonded"):
        execute(arena, sealed, leaf, fields, sender="keeper 3")


def test_a_seal_of_an_expired_epoch(arena: World) -> None:
    fields, sealed, leaf = award(arena)
    fund(arena, "trader", 500)
    source, to = account_id(arena.actor("trader")), keccak(b"thief")
    move: dict[str, Any] = {
        "source": source,
        "to": to,
        "token": arena.at["DevToken"],
        "amount": 5,
        "nonce": 1,
        "expiry": arena.now + 99,
    }
    credit: dict[str, Any] = {
        "account": source,
        "limit": 10**12,
        "nonce": 2,
        "expiry": arena.now + 99,
    }
    moving = leaves.TRANSFER.leaf(*arena.place("Vault"), **move)
    crediting = leaves.CREDIT.leaf(*arena.place("Perps"), **credit)
    old = arena.seal(moving, crediting)
    kept = keep_root(arena, old).seal
    rotate(arena)
    arena.call("ETH feed", "set_answer", 1_800 * E8, sender="deployer")
    with arena.reverts("seal: not valid"):
        execute(arena, sealed, leaf, fields, sender="keeper 1")
    for seal, reason in (
        (old.seal, "seal: not valid"),
        (kept, "snapshots: expired epoch"),
    ):
        with arena.reverts(reason):
            arena.call("Vault", "transfer", seal, old.proof(moving), *move.values())
        with arena.reverts(reason):
            arena.call("Perps", "apply_credit", seal, old.proof(crediting), *credit.values())
    place = (NETWORK, EPOCH + 1, arena.chain, arena.at["Vault"])
    moving = leaves.TRANSFER.leaf(*place, **move)
    new = arena.seal(moving, epoch=EPOCH + 1, key=LATER)
    arena.call("Vault", "transfer", new.seal, new.proof(moving), *move.values())


def test_the_whole_network_is_down(arena: World) -> None:
    # no certificate, no committee: an ordinary account liquidates after `public_after` seconds
    lose_keepers(arena)
    rotate(arena)
    account, purse = account_id(arena.actor("trader")), account_id(arena.actor("passer-by"))
    arena.call("Perps", "flag", account, sender="passer-by")
    call = ("Perps", "liquidate_public", account, ETH_USD, 10 * E8, purse)
    with arena.reverts("perps: not public yet"):
        arena.call(*call, sender="passer-by")
    arena.mine(20)
    arena.call(*call, sender="passer-by")
    assert arena.call("Perps", "realised", purse).value == 450 * USD
