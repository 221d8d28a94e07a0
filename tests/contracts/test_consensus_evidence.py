"""The contracts accept the evidence and certificates that a consensus run produces."""

from keeper.common.hashing import keccak
from p2p.consensus.signing import EcdsaSigner, VoteSigner
from p2p.consensus.voting import finality_arguments, slash_arguments
from p2p.types import Committee, Kind, Member
from tests.simulation.byzantine.equivocator import Equivocator
from tests.support.consensus.cluster import Cluster, Keeper, NetworkFaults
from tests.support.contracts import EPOCH, ETHER, NETWORK, ContractEnv

SIZE, BYZANTINE = 4, 1


def secret(index: int) -> bytes:
    return ContractEnv.key(f"keeper {index}")


class BondedKeeper(Keeper):
    """A keeper with the key that its bond is registered under."""

    @property
    def signer(self) -> VoteSigner:
        return EcdsaSigner(secret(self.index))


class BondedEquivocator(Equivocator):
    """An equivocating keeper with its bonded key."""

    @property
    def signer(self) -> VoteSigner:
        return EcdsaSigner(secret(self.index))


def test_equivocation_evidence_slashes_only_the_equivocator(env: ContractEnv) -> None:
    for index in range(SIZE):
        admin = env.actor(f"admin {index}")
        env.call("Bonds", "join", admin, b"peer", sender=f"keeper {index}", value=2 * ETHER)
    members = tuple(
        Member(EcdsaSigner(secret(index)).address, b"peer %d" % index) for index in range(SIZE)
    )
    committee = Committee(NETWORK, EPOCH, members, keccak(b"parameters"))
    cluster = Cluster(
        SIZE, 3, faults=NetworkFaults(calm_at=0.0), committee=committee, keeper=BondedKeeper,
        byzantine_members={BYZANTINE: BondedEquivocator}, scheme=EcdsaSigner(secret(0)),
    )  # fmt: skip
    cluster.run(2.0)
    evidence = cluster.keepers[0].evidence[0]
    assert evidence.culprit == BYZANTINE
    env.actor("reporter")
    env.call("Bonds", "slash_conflict", *slash_arguments(evidence), sender="reporter")
    stakes = [
        env.call("Bonds", "stake", env.actor(f"keeper {index}")).value[0] for index in range(SIZE)
    ]
    assert stakes[BYZANTINE] == 0
    assert [stake for index, stake in enumerate(stakes) if index != BYZANTINE] == [2 * ETHER] * 3


class Operator(Keeper):
    """A keeper with the key that the on-chain committee knows it by."""

    @property
    def signer(self) -> VoteSigner:
        return EcdsaSigner(ContractEnv.key(f"operator {self.index}"))


def test_a_certificate_of_a_run_proves_its_root_on_chain(env: ContractEnv) -> None:
    keys = [ContractEnv.key(f"operator {index}") for index in range(SIZE)]
    members = tuple(Member(EcdsaSigner(key).address, b"peer %d" % i) for i, key in enumerate(keys))
    committee = Committee(NETWORK, EPOCH, members, keccak(b"parameters"))
    object.__setattr__(
        committee, "config", keccak(b"config")
    )  # the config of the deployed committee
    cluster = Cluster(
        SIZE, 3, faults=NetworkFaults(calm_at=0.0), committee=committee, keeper=Operator,
        scheme=EcdsaSigner(keys[0]),
    )  # fmt: skip
    log = cluster.run(1.0).keepers[0].log
    final = log.finals(EPOCH, 0, 9)[2]
    block = log.proposal(EPOCH, final.view, final.digest)
    proof = log.certificate(EPOCH, Kind.FINALIZE, final.view)
    assert block is not None
    assert proof is not None
    arguments = finality_arguments(block, proof)
    assert env.call("Committee", "verify_votes", *arguments).value
    env.call("Snapshots", "ensure_votes", *arguments)
    forged = (*arguments[:2], keccak(b"another root"), *arguments[3:])
    assert not env.call("Committee", "verify_votes", *forged).value
