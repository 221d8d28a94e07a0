"""Anyone can stop a decision of a false snapshot, and prove that a member signed a false head."""

from dataclasses import replace
from typing import Any

import pytest

from keeper.chain.index.observation import ObservationBody, SeenHead, encode
from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import leaves
from keeper.snapshot.clearing.challenge import challenge_call
from keeper.snapshot.competition.false_heads import FalseHead, find_false_heads
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.header import SnapshotHeader, Totals
from p2p.consensus.signing import EcdsaSigner, sign_observation
from p2p.types import Committee, Member, SignedObservation
from tests.support.chains.block_history import HISTORY
from tests.support.contracts import (
    EPOCH,
    NETWORK,
    USD,
    ContractEnv,
    Reverted,
    account_id,
    fund,
    make_seal,
    members,
)

BIG = 100_000 * USD
TRUE, FALSE = keccak(b"true"), keccak(b"false")
ZERO = bytes(32)


class Queued:
    """A big transfer out of alice's account, sealed beside a header and waiting in the vault."""

    def __init__(self, env: ContractEnv, *, block: int, block_hash: bytes, chain: int = 0) -> None:
        self.env = env
        fund(env, "alice", 2 * BIG)
        place = ChainId(chain or env.chain)
        cut = (
            CutBlock(ChainId(0), 7, keccak(b"elsewhere"), ZERO, 1),
            CutBlock(place, block, block_hash, keccak(b"accounts"), 1_700_000_000),
        )
        env.view += 1
        self.header = SnapshotHeader(
            1, EPOCH, env.view, 9, ZERO, ZERO, cut, ZERO, ZERO, ZERO, ZERO, Totals(-5, 1, 2, 3)
        )
        move: dict[str, Any] = {
            "source": account_id(env.actor("alice")),
            "to": account_id(env.actor("thief")),
            "token": env.at["DevToken"],
            "amount": BIG + 1,
            "nonce": 1,
            "expiry": env.now + 10,
        }
        self.leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), **move)
        self.leaves = [self._top(self.header), self.leaf, keccak(b"another")]
        self.seal = make_seal(env.group, EPOCH, env.view, merkle_root(self.leaves))
        proof = merkle_proof(self.leaves, 1)
        env.call("Vault", "transfer", self.seal, proof, *move.values())
        assert self.balance() == BIG - 1

    @staticmethod
    def _top(header: SnapshotHeader) -> bytes:
        return leaves.header_leaf(NETWORK, header.epoch, header.view, header.hash())

    def balance(self) -> int:
        account = account_id(self.env.actor("alice"))
        return int(self.env.call("Vault", "balance_of", account, self.env.at["DevToken"]).value)

    def challenge(self, **changes: Any) -> None:
        """Submit the challenge, optionally with some arguments changed."""
        arguments = {
            "chain": ChainId(self.env.chain),
            "vault": self.env.at["Vault"],
            "header": self.header,
            "leaves": self.leaves,
            "seal": self.seal,
            "leaf": self.leaf,
            **changes,
        }
        call = challenge_call(**arguments)
        self.env.send(call.to, call.data, self.env.actor("anyone"))


@pytest.fixture
def past(env: ContractEnv, py_evm: None) -> ContractEnv:
    """A chain that remembers 256 blocks, all of one hash."""
    env.boa_env.evm.patch.prev_hashes = [TRUE] * 256
    return env


def test_a_false_block_restores_the_balance(past: ContractEnv) -> None:
    queued = Queued(past, block=past.block - 3, block_hash=FALSE)
    queued.challenge()
    assert queued.balance() == 2 * BIG
    past.mine(50)
    with past.reverts("vault: nothing queued"):
        past.call("Vault", "finish", queued.leaf)
    with pytest.raises(Reverted, match="nothing queued"):
        queued.challenge()


def test_a_true_block_cannot_be_challenged(past: ContractEnv) -> None:
    queued = Queued(past, block=past.block - 3, block_hash=TRUE)
    with pytest.raises(Reverted, match="header matches the chain"):
        queued.challenge()
    past.ripen(queued.leaf)
    past.call("Vault", "finish", queued.leaf)


def test_a_block_that_the_chain_does_not_know_proves_nothing(past: ContractEnv) -> None:
    queued = Queued(past, block=past.block + 1_000, block_hash=TRUE)
    past.boa_env.set_code(HISTORY, bytes.fromhex("5f5ffd"))
    with pytest.raises(Reverted, match="block outside the history"):
        queued.challenge()


def test_the_history_contract_proves_a_block_that_is_too_old_for_blockhash(
    past: ContractEnv,
) -> None:
    queued = Queued(past, block=past.block - 900, block_hash=FALSE)
    past.boa_env.set_code(HISTORY, b"\x7f" + TRUE + bytes.fromhex("5f5260205ff3"))
    queued.challenge()
    with past.reverts("vault: nothing queued"):
        past.call("Vault", "finish", queued.leaf)


def test_a_block_older_than_the_history_proves_nothing(past: ContractEnv) -> None:
    queued = Queued(past, block=past.block - 900, block_hash=FALSE)
    code = b"\x7f" + bytes(32) + bytes.fromhex("5f5260205ff3")
    past.boa_env.set_code(HISTORY, code)
    with pytest.raises(Reverted, match="block hash unavailable"):
        queued.challenge()


def test_a_snapshot_without_this_chain_cannot_be_challenged_here(past: ContractEnv) -> None:
    queued = Queued(past, block=past.block - 3, block_hash=FALSE, chain=past.chain + 1)
    with pytest.raises(ValueError, match="not in list"):
        queued.challenge()
    with pytest.raises(Reverted, match="wrong chain"):
        queued.challenge(chain=ChainId(past.chain + 1))


def test_the_header_must_be_under_the_same_seal_as_the_decision(past: ContractEnv) -> None:
    queued = Queued(past, block=past.block - 3, block_hash=TRUE)
    (elsewhere, here) = queued.header.cut
    forged = replace(queued.header, cut=(elsewhere, replace(here, hash=FALSE)))
    with pytest.raises(Reverted, match="invalid header proof"):
        queued.challenge(header=forged)
    rows = [Queued._top(forged), queued.leaf]
    own = make_seal(past.group, EPOCH, past.view, merkle_root(rows))
    unsealed = (*own[:5], own[5] - 1)
    with pytest.raises(Reverted, match="seal: not valid"):
        queued.challenge(header=forged, leaves=rows, seal=unsealed)
    other = [queued.leaves[0], keccak(b"another")]
    sealed = make_seal(past.group, EPOCH, past.view, merkle_root(other))
    with pytest.raises(Reverted, match="invalid Merkle proof"):
        queued.challenge(seal=sealed)
    assert queued.balance() == BIG - 1


def signed_observation(
    env: ContractEnv, block_hash: bytes, who: str = "operator 1", config: bytes = b"config"
) -> SignedObservation:
    """Return an observation of three heads, the second of which is of this chain."""
    signer = EcdsaSigner(ContractEnv.key(who))
    committee_members = tuple(Member(address, address) for address in {*members(), signer.address})
    committee = Committee(NETWORK, EPOCH, committee_members, keccak(b"parameters"))
    object.__setattr__(committee, "config", keccak(config))  # the one on the chain, or another
    heads = tuple(
        SeenHead(ChainId(chain), number, hashed, bytes(32), 1_700_000_000)
        for chain, number, hashed in (
            (0, 5, keccak(b"elsewhere")),
            (env.chain, env.block - 3, block_hash),
            (env.chain + 1, 5, keccak(b"elsewhere")),
        )
    )
    body = ObservationBody(9, heads)
    return sign_observation(committee, signer, 9, body.roots(), encode(body))


def false_head_evidence(env: ContractEnv, observation: SignedObservation) -> FalseHead:
    """Return the evidence that a keeper following only this chain would find."""
    (evidence,) = find_false_heads(
        [observation], lambda chain, number: keccak(b"own") if chain == env.chain else None
    )
    return evidence


def accuse(env: ContractEnv, evidence: FalseHead) -> list[dict[str, Any]]:
    receipt = env.call("Committee", "accuse_head", *evidence.arguments())
    return env.events(receipt, "Committee", "FalseHead")


def test_a_false_head_is_found_and_confirmed_by_the_chain(past: ContractEnv) -> None:
    (event,) = accuse(past, false_head_evidence(past, signed_observation(past, FALSE)))
    assert bytes.fromhex(event["member"][2:]) == past.actor("operator 1")
    assert (event["head"], event["number"]) == (FALSE, past.block - 3)


def test_a_correct_head_cannot_be_accused(past: ContractEnv) -> None:
    right = signed_observation(past, TRUE)
    assert list(find_false_heads([right], lambda chain, number: None)) == []
    assert list(find_false_heads([right], lambda c, n: TRUE if c == past.chain else None)) == []
    with past.reverts("heads: head matches the chain"):  # the accuser's own endpoint was wrong
        accuse(past, false_head_evidence(past, right))


def test_only_a_member_is_accused_by_what_it_signed(past: ContractEnv) -> None:
    with past.reverts("committee: not a member"):
        accuse(past, false_head_evidence(past, signed_observation(past, FALSE, who="outsider")))
    with past.reverts("committee: not a member"):
        accuse(
            past,
            false_head_evidence(past, signed_observation(past, FALSE, config=b"another network")),
        )
    evidence = false_head_evidence(past, signed_observation(past, FALSE))
    observation, signature, *rest = evidence.arguments()
    assert isinstance(observation, tuple)
    later = (*observation[:2], 10, *observation[3:])
    with pytest.raises(Exception, match=r"not a member|bad signature"):
        past.call("Committee", "accuse_head", later, signature, *rest)
