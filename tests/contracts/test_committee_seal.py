"""Committee.vy accepts valid FROST seals and finality certificates, and rejects all others."""

import csv
import json
from collections.abc import Iterator
from typing import Any

import pytest

from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.hashing import abi_hash, keccak
from keeper.contracts import artifact, leaves
from p2p.frost.aggregate import Signature, aggregate
from p2p.frost.group import SECP256K1_GROUP
from p2p.frost.keys import GroupKey, KeyShare
from p2p.frost.round1 import generate_nonces, sorted_commitments
from p2p.frost.round2 import SigningPackage, SigningSession, sign
from p2p.frost.signer import seal_digest
from p2p.frost.suite import TAPROOT_SUITE, Identifier
from tests.support.contracts import (
    NETWORK,
    ContractEnv,
    address_of,
    members,
    voted,
)
from tests.support.shared_data import shared_path
from tests.support.signing.keys import deal, seeded

N = SECP256K1_GROUP.order
P = SECP256K1_GROUP.field
ROOT = keccak(b"root")
CONFIG = keccak(b"config")
TIMELOCK, GRACE = 10, 100


def frost_sign(
    group: GroupKey, shares: dict[Identifier, KeyShare], message: bytes, seed: object = 0
) -> Signature:
    chosen = list(shares)[: group.min_signers]
    nonces = [generate_nonces(shares[i], seeded((seed, i))) for i in chosen]
    package = SigningPackage(message, sorted_commitments([n.commitments for n in nonces]))
    session = SigningSession(group, package)
    signature_shares = {i: sign(session, shares[i], n) for i, n in zip(chosen, nonces, strict=True)}
    signature = aggregate(session, signature_shares)
    assert isinstance(signature, Signature)
    return signature


class CommitteeFixture:
    """A deployed committee with a FROST group of 3 of 4."""

    def __init__(self) -> None:
        self.env = ContractEnv(exact=True)
        self.env.boa_env.evm.patch.timestamp = 1_000
        self.env.deploy("Committee", NETWORK, TIMELOCK, GRACE)
        self.group, self.shares = deal(3, 4)
        self.next, self.next_shares = deal(5, 7, seed="next")

    def call(self, *arguments: Any, **options: Any) -> Any:
        return self.env.call("Committee", *arguments, **options)

    def genesis(self, sender: str = "deployer") -> None:
        key = int.from_bytes(self.group.x_only, "big")
        self.call("genesis", 1, key, CONFIG, members(4), sender=sender)

    def seal(
        self, epoch: int = 1, view: int = 5, root: bytes = ROOT, network: bytes = NETWORK
    ) -> tuple[Any, ...]:
        digest = seal_digest(network, epoch, view, root)
        return (epoch, view, root, *frost_sign(self.group, self.shares, digest).evm())

    def accepts(self, seal: tuple[Any, ...]) -> bool:
        return bool(self.call("verify_seal", *seal).value)

    def change(self, **other: Any) -> tuple[Any, ...]:
        fields = {
            "next_epoch": 2,
            "group_key": int.from_bytes(self.next.x_only, "big"),
            "config": keccak(b"next config"),
            "members_hash": abi_hash(("address[]",), (members(7),)),
            "old_expiry": 1_050,
        }
        return tuple({**fields, **other}.values())

    def change_leaf(self, change: tuple[Any, ...], **place: Any) -> bytes:
        at = {
            "network": NETWORK,
            "epoch": 1,
            "chain": self.env.chain,
            "contract": self.env.at["Committee"],
        }
        names = ("next_epoch", "group_key", "config", "members_hash", "old_expiry")
        return leaves.COMMITTEE_CHANGE.leaf(
            *{**at, **place}.values(), **dict(zip(names, change, strict=True))
        )

    def under_votes(self, leaf: bytes, view: int = 5, **other: Any) -> tuple[Any, ...]:
        """Return certificate, signatures and proof of a leaf that the members voted for."""
        rows = (leaf, keccak(b"other"))
        return (*voted(merkle_root(rows), view=view, **other), merkle_proof(rows, 0))

    def propose(self, change: tuple[Any, ...], view: int = 5, **place: Any) -> Any:
        arguments = self.under_votes(self.change_leaf(change, **place), view)
        return self.call("propose_change_by_votes", *arguments, change)

    def rotate(self, **other: Any) -> None:
        self.propose(self.change(**other))
        self.env.mine(TIMELOCK)
        self.call("activate", members(7))

    def revoke(self, revoked: int = 1, **other: Any) -> Any:
        place = (NETWORK, other.get("epoch", 1), self.env.chain, self.env.at["Committee"])
        arguments = self.under_votes(leaves.REVOCATION_LEAF.leaf(*place, revoked), **other)
        return self.call("revoke", *arguments, revoked)


@pytest.fixture(scope="module")
def deployed() -> CommitteeFixture:
    committee = CommitteeFixture()
    committee.genesis()
    return committee


@pytest.fixture
def committee(deployed: CommitteeFixture) -> Iterator[CommitteeFixture]:
    deployed.env.exact = False
    with deployed.env.anchor():
        yield deployed


def test_every_bip340_vector(committee: CommitteeFixture) -> None:
    with (shared_path("vectors") / "bip340.csv").open() as file:
        table = list(csv.DictReader(file))
    assert len(table) == 19
    for row in table:
        message, raw = bytes.fromhex(row["message"]), bytes.fromhex(row["signature"])
        rx, s = (int.from_bytes(half, "big") for half in (raw[:32], raw[32:]))
        root = pow(pow(rx, 3, P) + 7, (P + 1) // 4, P)
        ry = root if root % 2 == 0 else P - root
        px, expected = int(row["public key"], 16), row["verification result"] == "TRUE"
        if len(message) == 32:
            actual = committee.call("verify_bip340", px, message, rx, ry, s).value
            assert actual == expected, row
        actual = committee.call("verify_bip340_bytes", px, message, rx, ry, s).value
        assert actual == expected, row


def test_the_published_taproot_frost_signature(committee: CommitteeFixture) -> None:
    path = shared_path("vectors/frost") / "secp256k1-tr-vectors.json"
    vector = json.loads(path.read_text())
    raw = bytes.fromhex(vector["final_output"]["sig"])
    px = int(vector["inputs"]["verifying_key_key"].removeprefix("02"), 16)
    message = bytes.fromhex(vector["inputs"]["message"])
    rx, ry, s = Signature.decode(TAPROOT_SUITE, raw).evm()
    assert committee.call("verify_bip340_bytes", px, message, rx, ry, s).value


def test_a_frost_seal_is_accepted(committee: CommitteeFixture) -> None:
    for view in range(1, 9):
        assert committee.accepts(committee.seal(view=view))


@pytest.mark.parametrize("seed", range(12))
def test_keys_and_nonces_of_both_parities(committee: CommitteeFixture, seed: int) -> None:
    group, shares = deal(2, 3, seed=("parity", seed))
    digest = keccak(bytes([seed]))
    rx, ry, s = frost_sign(group, shares, digest, seed).evm()
    px = int.from_bytes(group.x_only, "big")
    assert ry % 2 == 0
    assert committee.call("verify_bip340", px, digest, rx, ry, s).value


def test_an_altered_seal_is_rejected(committee: CommitteeFixture) -> None:
    epoch, view, root, rx, ry, s = committee.seal()
    for other in (
        (2, view, root, rx, ry, s),
        (0, view, root, rx, ry, s),
        (epoch, view + 1, root, rx, ry, s),
        (epoch, view, keccak(root), rx, ry, s),
        (epoch, view, root, rx ^ 1, ry, s),
        (epoch, view, root, rx, ry ^ 2, s),
        (epoch, view, root, rx, P - ry, s),
        (epoch, view, root, rx, ry, s ^ 1),
        (epoch, view, root, rx, ry, N - s),
        (epoch, view, root, rx, ry, 0),
        (epoch, view, root, rx, ry, N),
        (epoch, view, root, rx, ry, s + N if s + N < 2**256 else 2**256 - 1),
        (epoch, view, root, P, ry, s),
        (epoch, view, root, rx + P if rx + P < 2**256 else 2**256 - 1, ry, s),
        (epoch, view, root, rx, P, s),
        (epoch, view, root, 0, 0, s),
    ):
        assert not committee.accepts(other), other
    assert not committee.accepts(committee.seal(network=keccak(b"another network")))
    assert committee.accepts((epoch, view, root, rx, ry, s))


def test_a_seal_is_taken_once_by_each_caller(committee: CommitteeFixture) -> None:
    seal = committee.seal()
    committee.call("take", seal, sender="first")
    with committee.env.reverts("committee: seal already used"):
        committee.call("take", seal, sender="first")
    with committee.env.reverts("committee: seal already used"):
        committee.call("take", committee.seal(root=keccak(b"x")), sender="first")
    committee.call("take", seal, sender="second")
    committee.call("take", committee.seal(view=6), sender="first")
    with committee.env.reverts("committee: bad seal"):
        committee.call("take", (*seal[:5], seal[5] ^ 1), sender="third")


def test_keys_out_of_range_verify_nothing(committee: CommitteeFixture) -> None:
    _, _, _, rx, ry, s = committee.seal()
    for px in (0, N, N + 1, P, 2**256 - 1, 5):
        assert not committee.call("verify_bip340", px, ROOT, rx, ry, s).value


def test_genesis_happens_once_and_by_the_deployer() -> None:
    committee = CommitteeFixture()
    with committee.env.reverts("committee: not the deployer"):
        committee.genesis(sender="outsider")
    committee.genesis()
    with committee.env.reverts("committee: not the deployer"):
        committee.genesis()
    assert committee.call("current").value == 1
    assert committee.call("network").value == NETWORK
    actual = committee.call("members", 1).value
    assert [bytes.fromhex(address[2:]) for address in actual] == members(4)
    assert committee.call("quorum", 1).value == 3
    assert committee.call("is_member", 1, members(4)[2]).value
    assert not committee.call("is_member", 1, members(5)[4]).value
    assert not committee.call("is_member", 2, members(4)[2]).value


@pytest.mark.parametrize(
    ("changes", "reason"),
    [
        ({"epoch": 0}, "committee: epoch zero"),
        ({"key": 0}, "committee: bad group key"),
        ({"key": N}, "committee: bad group key"),
        ({"key": 5}, "committee: bad group key"),
        ({"config": bytes(32)}, "committee: empty config"),
        ({"members": []}, "committee: no members"),
        ({"members": [bytes(20)]}, "committee: empty member"),
        ({"members": [b"\x01" * 20, b"\x02" * 20, b"\x01" * 20]}, "committee: repeated member"),
    ],
)
def test_a_bad_genesis_is_refused(changes: dict[str, Any], reason: str) -> None:
    committee = CommitteeFixture()
    fields = {
        "epoch": 1,
        "key": int.from_bytes(committee.group.x_only, "big"),
        "config": CONFIG,
        "members": members(4),
    }
    with committee.env.reverts(reason):
        committee.call("genesis", *{**fields, **changes}.values(), sender="deployer")


# ---- rotation


def test_the_old_committee_names_the_next_after_a_timelock(committee: CommitteeFixture) -> None:
    change = committee.change()
    receipt = committee.propose(change)
    (event,) = committee.env.events(receipt, "Committee", "ChangeProposed")
    assert event["ready_at"] == committee.env.now + TIMELOCK
    (used,) = committee.env.events(receipt, "Committee", "LeafUsed")
    assert used["leaf"] == committee.change_leaf(change)
    committee.env.mine(TIMELOCK - 1)
    with committee.env.reverts("committee: timelocked"):
        committee.call("activate", members(7))
    committee.env.mine(1)
    with committee.env.reverts("committee: members hash mismatch"):
        committee.call("activate", members(4))
    committee.call("activate", members(7))
    assert committee.call("current").value == 2
    assert committee.call("quorum", 2).value == 5
    # Both keys are valid until the old one expires.
    old = committee.seal(view=9)
    digest = seal_digest(NETWORK, 2, 9, ROOT)
    new = (2, 9, ROOT, *frost_sign(committee.next, committee.next_shares, digest).evm())
    assert committee.accepts(old)
    assert committee.accepts(new)
    assert committee.call("expiry", 1).value == 1_050
    committee.env.mine(1_050 - committee.env.now)
    assert not committee.accepts(old)
    assert not committee.call("is_active", 1).value
    assert committee.accepts(new)
    with committee.env.reverts("committee: nothing pending"):
        committee.call("activate", members(7))


def test_an_old_key_cannot_outlive_four_grace_periods(committee: CommitteeFixture) -> None:
    committee.rotate(old_expiry=2**64 - 1)
    assert committee.call("expiry", 1).value == committee.env.now + 4 * GRACE


def test_an_old_committee_cannot_change_the_next(committee: CommitteeFixture) -> None:
    committee.rotate()
    with committee.env.reverts("committee: not the current epoch"):
        committee.propose(committee.change(next_epoch=3), view=99)


def test_a_later_proposal_replaces_a_pending_change(committee: CommitteeFixture) -> None:
    committee.propose(committee.change())
    committee.env.mine(5)
    with committee.env.reverts("committee: older view"):
        committee.propose(committee.change(old_expiry=1_060))
    committee.propose(committee.change(old_expiry=1_060), view=6)
    committee.env.mine(TIMELOCK - 1)
    with committee.env.reverts("committee: timelocked"):
        committee.call("activate", members(7))


def test_bad_changes_are_refused(committee: CommitteeFixture) -> None:
    env, change = committee.env, committee.change()
    for fields, reason in (
        ({"next_epoch": 1}, "committee: not the next epoch"),
        ({"next_epoch": 3}, "committee: not the next epoch"),
        ({"group_key": 5}, "committee: bad group key"),
        ({"config": bytes(32)}, "committee: empty config"),
    ):
        with env.reverts(reason):
            committee.propose(committee.change(**fields))
    for place in (
        {"network": keccak(b"x")},
        {"epoch": 2},
        {"chain": 5},
        {"contract": b"\x01" * 20},
    ):
        with env.reverts("committee: invalid Merkle proof"):
            committee.propose(change, **place)
    *arguments, proof = committee.under_votes(committee.change_leaf(change))
    call = ("Committee", "propose_change_by_votes")
    with env.reverts("committee: invalid Merkle proof"):
        env.call(*call, *arguments, proof, committee.change(old_expiry=7))


def test_a_stolen_group_key_cannot_change_the_committee(committee: CommitteeFixture) -> None:
    """No call that takes a seal installs members, and a seal is not a vote."""
    abi = artifact("Committee").abi
    seal_functions = [
        entry["name"] for entry in abi if any("rx" in str(i) for i in entry.get("inputs", ()))
    ]
    assert sorted(seal_functions) == [
        "retire",
        "take",
        "verify_bip340",
        "verify_bip340_bytes",
        "verify_seal",
    ]
    change = committee.change()
    finality, _, proof = committee.under_votes(committee.change_leaf(change))
    call = ("Committee", "propose_change_by_votes")
    _, _, _, rx, _, s = committee.seal(root=finality[2])
    forged = [(rx.to_bytes(32, "big"), s.to_bytes(32, "big"))] * 3
    with committee.env.reverts("committee: bad certificate"):
        committee.env.call(*call, finality, forged, proof, change)
    with committee.env.reverts("committee: bad certificate"):
        committee.env.call(
            *call, *committee.under_votes(committee.change_leaf(change), signers=(0, 1)), change
        )
    committee.propose(change)


def test_resubmitting_a_change_does_not_restart_its_timelock(committee: CommitteeFixture) -> None:
    committee.propose(committee.change())
    ready = committee.call("ready_at").value
    committee.env.mine(TIMELOCK - 1)
    with committee.env.reverts("committee: proposed already"):
        committee.propose(committee.change(), view=6)
    assert committee.call("ready_at").value == ready


# ---- a stolen key


def test_votes_revoke_a_stolen_key_immediately(committee: CommitteeFixture) -> None:
    seal = committee.seal()
    assert committee.accepts(seal)
    receipt = committee.revoke()
    assert committee.env.events(receipt, "Committee", "KeyRevoked") == [{"epoch": 1}]
    assert not committee.accepts(seal)
    assert not committee.accepts((1, 5, ROOT, 0, 0, 1)), "nothing opens with no key"
    with committee.env.reverts("committee: no such key"):
        committee.revoke()
    fields, sigs = voted(ROOT)
    assert committee.call("verify_votes", *fields, sigs).value, "work goes on"
    committee.rotate()
    digest = seal_digest(NETWORK, 2, 9, ROOT)
    assert committee.accepts(
        (2, 9, ROOT, *frost_sign(committee.next, committee.next_shares, digest).evm())
    )


def test_revocation_needs_a_quorum_of_finalize_votes(committee: CommitteeFixture) -> None:
    seal = committee.seal()
    for few in ((0,), (0, 1), (3, 1)):
        with committee.env.reverts("committee: bad certificate"):
            committee.revoke(signers=few)
    with committee.env.reverts("committee: bad certificate"):
        committee.revoke(kind=1)
    with committee.env.reverts("committee: invalid Merkle proof"):
        committee.call("revoke", *voted(ROOT), (), 1)
    assert committee.accepts(seal)


def test_an_epoch_can_revoke_the_previous_key_but_not_the_next(committee: CommitteeFixture) -> None:
    committee.rotate()
    seal = committee.seal()
    with committee.env.reverts("committee: votes of older epoch"):
        committee.revoke(2)
    later = {"epoch": 2, "config": keccak(b"next config"), "signers": range(5)}
    committee.revoke(1, **later)
    assert not committee.accepts(seal)


# ---- finality certificates


def test_a_quorum_of_votes_is_accepted(committee: CommitteeFixture) -> None:
    for signers in ([0, 1, 2], [0, 2, 3], [1, 2, 3], [0, 1, 2, 3]):
        fields, sigs = voted(ROOT, signers=signers)
        assert committee.call("verify_votes", *fields, sigs).value


def test_votes_that_are_not_a_valid_quorum_are_rejected(committee: CommitteeFixture) -> None:
    def accepted(fields: tuple[Any, ...], sigs: list[tuple[bytes, bytes]]) -> bool:
        return bool(committee.call("verify_votes", *fields, sigs).value)

    fields, sigs = voted(ROOT, signers=[0, 1, 2])
    assert accepted(fields, sigs)
    assert not accepted(*voted(ROOT, signers=[0, 1]))
    assert not accepted(*voted(ROOT, kind=1))
    assert not accepted(*voted(ROOT, config=keccak(b"other")))
    assert not accepted(*voted(ROOT, signers=[0, 1, 4]))
    assert not accepted(fields, sigs[:2])
    assert not accepted(fields, [*sigs, sigs[0]])
    assert not accepted(fields, [sigs[1], sigs[0], sigs[2]])
    assert not accepted(fields, [sigs[0], sigs[0], sigs[0]])
    for at, other in ((0, 2), (1, 6), (2, keccak(b"x")), (3, 5), (4, keccak(b"y")), (5, 78)):
        assert not accepted((*fields[:at], other, *fields[at + 1 :]), sigs)
    assert not accepted((*fields[:7], 0b1111), sigs)
    assert not accepted((*fields[:7], 0b0111 | 1 << 200), sigs)
    r, vs = sigs[0]
    high = (N - int.from_bytes(vs, "big") % 2**255).to_bytes(32, "big")
    assert not accepted(fields, [(r, high), *sigs[1:]])
    assert not accepted(fields, [(bytes(32), bytes(32)), *sigs[1:]])


def test_votes_of_an_expired_committee_are_rejected(committee: CommitteeFixture) -> None:
    committee.rotate(old_expiry=0)
    fields, sigs = voted(ROOT, signers=[0, 1, 2])
    assert not committee.call("verify_votes", *fields, sigs).value


def test_member_addresses_are_those_of_the_operator_keys() -> None:
    assert address_of(ContractEnv.key("operator 0")) == members(4)[0]


@pytest.mark.slow
def test_gas_stays_within_its_goals() -> None:
    from tests.support.gas.committee_gas import gas_figures

    figures = gas_figures()
    for name, (value, limit) in figures.items():
        assert limit is None or value <= limit, f"{name}: {value} > {limit}"
    sizes = {value for name, (value, _) in figures.items() if name.startswith("verify only")}
    assert max(sizes) - min(sizes) <= 100
