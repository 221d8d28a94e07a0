"""The constants of a beacon chain, the proof positions of each fork, and update verdicts.

The Ethereum light client uses them. Electra, Fulu and Gloas are successive hard forks.
A generalized index (gindex) numbers a Merkle tree's nodes: the root is 1, and node i has the
children 2i and 2i + 1.
"""

from dataclasses import dataclass

from keeper.chain.light_client.merkle import is_valid_branch, sha256
from keeper.chain.light_client.ssz import MAX_COMMITTEE, LightHeader
from keeper.common.reasons import Reason

DOMAIN_SYNC_COMMITTEE = bytes.fromhex("07000000")
EXECUTION_HEADER_GINDEX = 25
"""The position of the whole execution header in a block body before Gloas."""


@dataclass(frozen=True, slots=True)
class ProofIndices:
    """The generalized indices of one fork: three in the beacon state, one in the block body."""

    current_committee: int
    next_committee: int
    finalized_root: int
    block_hash: int


ELECTRA_INDICES = ProofIndices(
    current_committee=86, next_committee=87, finalized_root=169, block_hash=812
)
"""Fulu uses the same indices."""
GLOAS_INDICES = ProofIndices(
    current_committee=2945, next_committee=2946, finalized_root=735, block_hash=2856
)


@dataclass(frozen=True, slots=True)
class BeaconSpec:
    """The constants of one beacon chain.

    Args:
        genesis_validators_root: identifies the chain in every signature.
        forks: (first epoch, fork version) from Electra on, ascending.
        committee_size: members of a sync committee.
        slots_per_epoch, epochs_per_period: lengths; a committee serves one period.
        trusting_slots: the maximum age of the finalized header that updates may build on.
        gloas_epoch: the first epoch of Gloas, or None if the fork is not scheduled.
        gloas_trusting_slots: replaces `trusting_slots` from that epoch on.
    """

    genesis_validators_root: bytes
    forks: tuple[tuple[int, bytes], ...]
    committee_size: int = MAX_COMMITTEE
    slots_per_epoch: int = 32
    epochs_per_period: int = 256
    trusting_slots: int = 14 * 7_200
    gloas_epoch: int | None = None
    gloas_trusting_slots: int = 5 * 7_200

    def __post_init__(self) -> None:
        if not self.forks or self.forks != tuple(sorted(self.forks)):
            raise ValueError("forks must be ascending, at least one")
        if self.committee_size % 8 or not 0 < self.committee_size <= MAX_COMMITTEE:
            raise ValueError(
                f"the committee size must be a multiple of 8 from 8 to {MAX_COMMITTEE}, "
                f"not {self.committee_size}"
            )

    @property
    def period_slots(self) -> int:
        """The length of a sync committee period, in slots."""
        return self.slots_per_epoch * self.epochs_per_period

    def period(self, slot: int) -> int:
        """Return the sync committee period of a slot."""
        return slot // self.period_slots

    def is_gloas(self, slot: int) -> bool:
        """Return whether a slot is at or after the Gloas fork."""
        return self.gloas_epoch is not None and slot // self.slots_per_epoch >= self.gloas_epoch

    def indices(self, slot: int) -> ProofIndices:
        """Return the proof positions in the block and state of a slot."""
        return GLOAS_INDICES if self.is_gloas(slot) else ELECTRA_INDICES

    def max_age(self, now: int) -> int:
        """Return the trusting period at the current slot."""
        return self.gloas_trusting_slots if self.is_gloas(now) else self.trusting_slots

    def validate_header(self, header: LightHeader, name: str) -> None:
        """Check that the header's execution block is part of its beacon block.

        Raises:
            ForbiddenUpdate: the proof fails, or the chain is at Gloas and the settings are not.
        """
        slot, body, execution = header.beacon.slot, header.beacon.body_root, header.execution
        if isinstance(execution, bytes):  # from Gloas on, only the block hash
            require(
                self.gloas_epoch is not None,
                Reason.MALFORMED,
                "the beacon node serves Gloas data: add the fork to `forks` and set `gloas_epoch`",
            )
            valid = is_valid_branch(execution, header.branch, self.indices(slot).block_hash, body)
        else:
            valid = not self.is_gloas(slot) and is_valid_branch(
                execution.root, header.branch, EXECUTION_HEADER_GINDEX, body
            )
        require(valid, Reason.BAD_PROOF, f"invalid execution branch in the {name} of slot {slot}")

    def fork_version(self, epoch: int) -> bytes:
        """Return the version in force; before the first known fork, the first one."""
        reached = [version for first, version in self.forks if first <= epoch]
        return reached[-1] if reached else self.forks[0][1]

    def domain(self, signature_slot: int) -> bytes:
        """Return the signature domain of a slot (compute_domain)."""
        epoch = (max(signature_slot, 1) - 1) // self.slots_per_epoch
        data = self.fork_version(epoch).ljust(32, b"\0") + self.genesis_validators_root
        return DOMAIN_SYNC_COMMITTEE + sha256(data)[:28]


@dataclass(frozen=True, slots=True)
class UpdateVerdict:
    """The result of processing an update.

    Args:
        reason: why the update was rejected or finalized nothing; None on success.
        detail: the values behind the reason.
        finalized: the finalized header moved.
        optimistic: the newest signed header moved.
    """

    reason: Reason | None = None
    detail: str = ""
    finalized: bool = False
    optimistic: bool = False


class ForbiddenUpdate(ValueError):
    """A bootstrap or update breaks the protocol. For an update it becomes the verdict."""

    def __init__(self, reason: Reason, detail: str) -> None:
        super().__init__(f"{reason.value}: {detail}")
        self.reason, self.detail = reason, detail


def require(condition: bool, reason: Reason, detail: str) -> None:
    """Raise `ForbiddenUpdate` unless the condition holds."""
    if not condition:
        raise ForbiddenUpdate(reason, detail)


def supermajority(participants: int, size: int) -> bool:
    """Return whether at least two thirds of the committee signed."""
    return participants * 3 >= size * 2
