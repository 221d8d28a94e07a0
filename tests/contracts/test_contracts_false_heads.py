"""The chain confirms that a member signed a false head, and rejects other accusations."""

from typing import Any

import pytest

from keeper.chain.index.observation import ObservationBody, SeenHead, encode
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.snapshot.competition.false_heads import FalseHead, find_false_heads
from p2p.consensus.signing import EcdsaSigner, sign_observation
from p2p.types import Committee, Member, SignedObservation
from tests.support.contracts import EPOCH, NETWORK, ContractEnv, members

TRUE, FALSE = keccak(b"true"), keccak(b"false")


@pytest.fixture
def past(env: ContractEnv, py_evm: None) -> ContractEnv:
    """A chain that remembers 256 blocks, all of one hash."""
    env.boa_env.evm.patch.prev_hashes = [TRUE] * 256
    return env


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
