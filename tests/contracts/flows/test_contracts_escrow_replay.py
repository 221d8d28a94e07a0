"""An outcome cannot be replayed on a chain with identical addresses, or in the next epoch."""

from collections.abc import Iterator

import pytest
from coincurve import PrivateKey

from keeper.common.abi import word
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import leaves
from keeper.contracts.records.escrow import Flow, FlowLeg, FlowTerms
from tests.support.contracts import EPOCH, NETWORK, ContractEnv, seat
from tests.support.flows.net import FIRST, rolled_back, small_env

COMMIT, ABORT = 1, 2
NEXT = PrivateKey(keccak(b"next committee"))


@pytest.fixture(scope="module")
def built() -> tuple[ContractEnv, ContractEnv]:
    """Two chains with identical contract addresses, as is common for one deployer."""
    here, there = small_env(FIRST), small_env(FIRST + 1, pads=False)
    assert here.at == there.at
    return here, there


@pytest.fixture
def twins(built: tuple[ContractEnv, ContractEnv]) -> Iterator[tuple[ContractEnv, ContractEnv]]:
    with rolled_back(built):
        yield built


def prepared_flow(envs: tuple[ContractEnv, ...], number: int = 0) -> Flow:
    """Alice pays bob 10 on each chain; every leg is locked."""
    legs = [
        FlowLeg(
            chain=ChainId(env.chain),
            escrow=env.at["Escrow"],
            payer=env.actor("alice"),
            token=env.at["DevToken"],
            amount=10,
            receiver=word(env.actor("bob")),
        )
        for env in envs
    ]
    flow = Flow.of(NETWORK, FlowTerms(EPOCH, number, 0, envs[0].now + 600), legs)
    for at, env in enumerate(envs):
        env.call("Escrow", "prepare", *flow.entry(at), sender="alice")
    return flow


def leaf_of(env: ContractEnv, flow: Flow, outcome: int = COMMIT, epoch: int = EPOCH) -> bytes:
    place = env.place("Escrow", epoch)
    return leaves.FLOW_OUTCOME.leaf(*place, flow=flow.id, outcome=outcome, late=0)


def test_an_outcome_for_the_other_chain_is_rejected(twins: tuple[ContractEnv, ContractEnv]) -> None:
    here, there = twins
    flow = prepared_flow(twins)
    leaf = leaf_of(there, flow)
    sealed = here.seal(leaf)
    with here.reverts("escrow: invalid Merkle proof"):
        here.call("Escrow", "settle", sealed.seal, sealed.proof(leaf), flow.id, COMMIT, 0)
    there.call("Escrow", "settle", sealed.seal, sealed.proof(leaf), flow.id, COMMIT, 0)
    assert here.call("Escrow", "outcome", flow.id).value == 0
    # The other chain's leg is rejected too.
    with here.reverts("escrow: wrong chain or payer"):
        here.call("Escrow", "prepare", *flow.entry(1), sender="alice")


def hand_over(env: ContractEnv) -> None:
    """Install the next epoch's committee. The previous key stays valid for a while."""
    seat(env, NEXT, 40)


def test_a_leaf_is_valid_only_in_its_own_epoch(twins: tuple[ContractEnv, ContractEnv]) -> None:
    """A seal of one epoch cannot carry a leaf of the other, in either direction."""
    here = twins[0]
    flow = prepared_flow((here,))
    hand_over(here)
    old, new = leaf_of(here, flow), leaf_of(here, flow, ABORT, EPOCH + 1)
    for leaf, sealed in (
        (old, here.seal(old, epoch=EPOCH + 1, key=NEXT)),
        (new, here.seal(new)),
    ):
        for outcome in (COMMIT, ABORT):
            with here.reverts("escrow: invalid Merkle proof"):
                here.call("Escrow", "settle", sealed.seal, sealed.proof(leaf), flow.id, outcome, 0)
    leaf = leaf_of(here, flow, epoch=EPOCH + 1)
    with here.reverts("seal: not valid"):  # the old key for the new epoch
        here.call("Escrow", "settle", *here.proven(leaf, epoch=EPOCH + 1), flow.id, COMMIT, 0)
    here.call("Escrow", "settle", *here.proven(leaf, epoch=EPOCH + 1, key=NEXT), flow.id, COMMIT, 0)


def test_a_seal_of_an_expired_epoch_settles_nothing(twins: tuple[ContractEnv, ContractEnv]) -> None:
    here = twins[0]
    flows = [prepared_flow((here,), number) for number in range(2)]
    hand_over(here)
    proofs = [(leaf, here.seal(leaf)) for leaf in (leaf_of(here, flow) for flow in flows)]
    calls = [
        ("Escrow", "settle", sealed.seal, sealed.proof(leaf), flow.id, COMMIT, 0)
        for flow, (leaf, sealed) in zip(flows, proofs, strict=True)
    ]
    here.call(*calls[0])
    here.mine(41)
    with here.reverts("seal: not valid"):
        here.call(*calls[1])
