"""Tables and candidates from which the snapshot application derives a view."""

from keeper.common.hashing import keccak
from p2p.consensus.application import Candidate
from p2p.types import SignedObservation
from tests.support.models.snapshots import CONFIG, MemoryTables, balance_log

ALICE = keccak(b"alice")


def env(blocks: int = 3) -> MemoryTables:
    tables = MemoryTables()
    for number in range(1, blocks + 1):
        tables.add(number, [balance_log(ALICE, number * 1_000_000)])
    return tables


def candidate_of(*observations: SignedObservation) -> Candidate:
    return Candidate(CONFIG, 1, 1, observations)
