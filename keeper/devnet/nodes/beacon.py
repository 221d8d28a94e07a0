"""Simulate a beacon chain over a local chain, with real SSZ containers and BLS signatures.

    execution block ─▶ beacon block: body ─▶ execution header, or its hash from Gloas on
                                     state ─▶ committees, finalized checkpoint
    the next block's committee signs it ─▶ bootstrap, update, finality update, optimistic update

Devnets use it to test the keeper's Ethereum light client. Committees and epochs here are those of
Ethereum's consensus layer, and Electra and Gloas are its forks.

Only the fields that a light client can see are real. The rest of the state and body is zero, and
the two list roots in the execution header are those of the execution layer. The simulator holds all
keys of a committee, so it signs with their sum. Finality follows two epochs behind the head, as on
a healthy chain. `Faults` makes the chain misbehave.
"""

import hashlib
from dataclasses import dataclass, field, replace
from functools import cached_property
from typing import Any

from py_arkworks_bls12381 import G1Point, G2Point, Scalar

from keeper.chain.evm import codec
from keeper.chain.light_client.bls import DST
from keeper.chain.light_client.merkle import sha256, uint
from keeper.chain.light_client.spec import EXECUTION_HEADER_GINDEX, BeaconSpec
from keeper.chain.light_client.ssz import (
    ELECTRA,
    EXECUTION_SIZE,
    GLOAS,
    MAX_COMMITTEE,
    BeaconHeader,
    Bootstrap,
    ExecutionHeader,
    LightHeader,
    SyncAggregate,
    SyncCommittee,
    Update,
    no_committee,
)

FORK_VERSION = bytes.fromhex("0500007e")
GLOAS_VERSION = bytes.fromhex("0700007e")
KEPT_BLOCKS = 8_192
_ORDER = 0x73EDA753299D7D483339D80809A1D80553BDA402FFFE5BFEFFFFFFFF00000001
"""Order of the BLS12-381 groups."""


@dataclass(slots=True)
class Faults:
    """How the simulated chain misbehaves.

    Args:
        participation: percent of the committee that signs.
        stalled: no new block is made.
        equivocating: every second answer is a different, validly signed header of the same slot.
        strangers: updates are signed by keys that are not in the committee.
        foreign_next: headers name a different next committee than earlier ones did.
    """

    participation: int = 100
    stalled: bool = False
    equivocating: bool = False
    strangers: bool = False
    foreign_next: bool = False


class CommitteeKeys:
    """A sync committee with its secret keys, derived from a seed."""

    def __init__(self, seed: bytes, size: int) -> None:
        self.secrets = [
            int.from_bytes(hashlib.sha256(seed + uint(at, 4)).digest(), "big") % _ORDER
            for at in range(size)
        ]
        points = [G1Point() * Scalar(secret) for secret in self.secrets]
        total = G1Point() * Scalar(sum(self.secrets) % _ORDER)
        self.public = SyncCommittee(
            b"".join([point.to_compressed_bytes() for point in [*points, total]])
        )

    def sign(self, message: bytes, count: int) -> bytes:
        """Return the sum of the signatures of the first `count` members."""
        secret = Scalar(sum(self.secrets[:count]) % _ORDER)
        return (G2Point.hash_to_curve(message, DST) * secret).to_compressed_bytes()


class _SparseTree:
    """A Merkle tree with leaves at given generalized indices and zero in every other subtree."""

    def __init__(self, leaves: dict[int, bytes]) -> None:
        self._nodes = dict(leaves)
        inner = {index >> up for index in leaves for up in range(1, index.bit_length())}
        for index in sorted(inner, reverse=True):
            self._nodes[index] = sha256(self._node(2 * index) + self._node(2 * index + 1))
        self.root = self._nodes[1]

    def _node(self, index: int) -> bytes:
        return self._nodes.get(index, bytes(32))

    def branch(self, index: int) -> tuple[bytes, ...]:
        """Return the siblings of a node, lowest first."""
        return tuple(self._node((index >> up) ^ 1) for up in range(index.bit_length() - 1))


def execution_header(block: dict[str, Any]) -> ExecutionHeader:
    """Return the execution header of a JSON-RPC block."""

    def number(name: str, size: int = 8) -> bytes:
        return uint(codec.quantity(block[name]), size)

    def fixed(name: str) -> bytes:
        return codec.data(block[name])

    return ExecutionHeader(
        fixed("parentHash") + fixed("miner") + fixed("stateRoot") + fixed("receiptsRoot")
        + fixed("logsBloom") + fixed("mixHash")
        + number("number") + number("gasLimit") + number("gasUsed") + number("timestamp")
        + uint(EXECUTION_SIZE, 4) + number("baseFeePerGas", 32) + fixed("hash")
        + fixed("transactionsRoot") + fixed("withdrawalsRoot")
        + number("blobGasUsed") + number("excessBlobGas") + fixed("extraData")
    )  # fmt: skip


@dataclass(frozen=True)
class BeaconBlock:
    """One beacon block and the state after it, as far as a light client sees them."""

    slot: int
    parent: bytes
    execution: ExecutionHeader
    current: SyncCommittee
    next: SyncCommittee
    finalized: BeaconBlock | None = field(repr=False)
    spec: BeaconSpec = field(repr=False)

    @cached_property
    def _state(self) -> _SparseTree:
        indices = self.spec.indices(self.slot)
        return _SparseTree(
            {
                indices.finalized_root: self.finalized.root if self.finalized else bytes(32),
                indices.current_committee: self.current.root,
                indices.next_committee: self.next.root,
            }
        )

    @cached_property
    def _body(self) -> _SparseTree:
        if self.spec.is_gloas(self.slot):
            return _SparseTree({self.spec.indices(self.slot).block_hash: self.execution.block_hash})
        fields = [*self.execution.fields(), *[bytes(32)] * 15]
        return _SparseTree(dict(enumerate(fields, EXECUTION_HEADER_GINDEX * len(fields))))

    @cached_property
    def _beacon(self) -> BeaconHeader:
        return BeaconHeader(self.slot, 0, self.parent, self._state.root, self._body.root)

    @property
    def header(self) -> LightHeader:
        """The light-client header of this block, in the layout of its own fork."""
        return self.header_for(self.slot)

    def header_for(self, slot: int) -> LightHeader:
        """Return the light-client header in the layout of a container of the given slot."""
        if not self.spec.is_gloas(slot):
            branch = self._body.branch(EXECUTION_HEADER_GINDEX)
            return LightHeader(self._beacon, self.execution, branch)
        branch = self._body.branch(self.spec.indices(self.slot).block_hash)
        padded = (*GLOAS.no_header.branch[len(branch) :], *branch)
        return LightHeader(self._beacon, self.execution.block_hash, padded)

    @cached_property
    def root(self) -> bytes:
        """The block root."""
        return self._beacon.root()

    def committee_branch(self, *, following: bool) -> tuple[bytes, ...]:
        """Return the branch of the current or the next committee."""
        indices = self.spec.indices(self.slot)
        return self._state.branch(
            indices.next_committee if following else indices.current_committee
        )

    def finality_branch(self) -> tuple[bytes, ...]:
        """Return the branch of the finalized root."""
        return self._state.branch(self.spec.indices(self.slot).finalized_root)


class SimulatedBeacon:
    """A beacon chain over an execution chain.

    Args:
        genesis_time: unix seconds of slot 0.
        seed: of all keys.
        size: members of a sync committee.
        slots_per_epoch, epochs_per_period: small values make finality and committees quick.
        seconds_per_slot: length of a slot.
        gloas_epoch: the first epoch of Gloas, or None for a chain that stays before it.
    """

    def __init__(
        self,
        genesis_time: int,
        seed: bytes = b"flowkeeper devnet",
        *,
        size: int = MAX_COMMITTEE,
        slots_per_epoch: int = 4,
        epochs_per_period: int = 64,
        seconds_per_slot: int = 1,
        gloas_epoch: int | None = None,
    ) -> None:
        self.genesis_time, self.seconds_per_slot = genesis_time, seconds_per_slot
        self.faults = Faults()
        self.blocks: list[BeaconBlock] = []
        self.spec = BeaconSpec(
            hashlib.sha256(seed).digest(),
            ((0, FORK_VERSION), *([] if gloas_epoch is None else [(gloas_epoch, GLOAS_VERSION)])),
            size,
            slots_per_epoch,
            epochs_per_period,
            gloas_epoch=gloas_epoch,
        )
        self._seed, self._answers = seed, 0
        self._parents: dict[bytes, bytes] = {}
        self._highest_slot = 0
        self._committees: dict[bytes, CommitteeKeys] = {}

    # the chain -------------------------------------------------------------------------------

    def committee(self, period: int, kind: bytes = b"") -> CommitteeKeys:
        """Return the committee of a period; a non-empty `kind` gives one that was never elected."""
        seed = self._seed + kind + uint(period, 8)
        if seed not in self._committees:
            self._committees[seed] = CommitteeKeys(seed, self.spec.committee_size)
        return self._committees[seed]

    def slot_of(self, timestamp: int) -> int:
        """Return the slot at a unix time."""
        return (timestamp - self.genesis_time) // self.seconds_per_slot

    def add(self, block: dict[str, Any]) -> bool:
        """Add an execution block, and return whether it produced a beacon block.

        Blocks after its newest known ancestor are replaced. The call does nothing while the chain
        is stalled, or if the block has no known ancestor. The committee never signs a slot twice,
        even after a reorg, so further execution blocks wait for the next slot.
        """
        execution = execution_header(block)
        slot = self.slot_of(execution.timestamp)
        if self.faults.stalled:
            return False
        is_known = self.has_block(execution.block_hash)
        parent_hash = execution.raw[:32]
        ancestors = self._blocks_up_to(execution.block_hash if is_known else parent_hash)
        if self.blocks and not ancestors:
            return False
        if is_known:
            self.blocks = ancestors
            return False
        self._parents[execution.block_hash] = parent_hash
        while len(self._parents) > 2 * KEPT_BLOCKS:
            del self._parents[next(iter(self._parents))]
        is_new_slot = slot > self._highest_slot
        self._highest_slot = max(slot, self._highest_slot)
        self.blocks = (
            [*ancestors[-KEPT_BLOCKS:], self._build_block(slot, execution, ancestors)]
            if is_new_slot
            else ancestors
        )
        return is_new_slot

    def has_block(self, block_hash: bytes) -> bool:
        """Return whether an execution block was added."""
        return block_hash in self._parents

    def _blocks_up_to(self, block_hash: bytes) -> list[BeaconBlock]:
        """Return the beacon blocks up to an execution block, which may lie within the last slot."""
        positions = {block.execution.block_hash: index for index, block in enumerate(self.blocks)}
        while block_hash not in positions and block_hash in self._parents:
            block_hash = self._parents[block_hash]
        return self.blocks[: positions[block_hash] + 1] if block_hash in positions else []

    def _build_block(
        self, slot: int, execution: ExecutionHeader, before: list[BeaconBlock]
    ) -> BeaconBlock:
        period, epoch = self.spec.period(slot), slot // self.spec.slots_per_epoch - 2
        boundary = epoch * self.spec.slots_per_epoch
        older = [block for block in reversed(before) if block.slot <= boundary]
        kind = b"foreign" if self.faults.foreign_next else b""
        return BeaconBlock(
            slot,
            before[-1].root if before else bytes(32),
            execution,
            self.committee(period).public,
            self.committee(period + 1, kind).public,
            older[0] if older else None,
            self.spec,
        )

    # what a node serves ----------------------------------------------------------------------

    def finalized(self) -> BeaconBlock | None:
        """Return the block that the newest one makes final."""
        return self.blocks[-1].finalized if self.blocks else None

    def bootstrap(self, root: bytes) -> Bootstrap | None:
        """Return the bootstrap of a block."""
        for block in reversed(self.blocks):
            if block.root == root:
                committee = block.current
                if self.faults.strangers:
                    period = self.spec.period(block.slot)
                    committee = self.committee(period, b"strangers").public
                return Bootstrap(block.header, committee, block.committee_branch(following=False))
        return None

    def newest(self) -> Update | None:
        """Return the update of the newest signed block, including the committee."""
        if len(self.blocks) < 2:
            return None
        attested, signing = self.blocks[-2:]
        self._answers += 1
        if self.faults.equivocating and self._answers % 2 == 0:
            attested = self._conflicting_block(attested)
        return self._update(attested, signing.slot)

    def best(self, period: int) -> Update | None:
        """Return the newest update whose header, finality and signature are of one period."""
        for attested, signing in zip(self.blocks[-2::-1], self.blocks[:0:-1], strict=True):
            slots = [signing.slot, attested.slot]
            slots += [attested.finalized.slot] if attested.finalized else [-1]
            if {self.spec.period(slot) for slot in slots} == {period}:
                return self._update(attested, signing.slot)
        return None

    @staticmethod
    def _conflicting_block(block: BeaconBlock) -> BeaconBlock:
        """Return another block of the same slot, with another state of the execution chain."""
        raw = bytearray(block.execution.raw)
        raw[52:84] = hashlib.sha256(raw[52:84]).digest()  # the state root
        raw[472:504] = hashlib.sha256(raw[472:504]).digest()  # the block hash
        return replace(block, execution=ExecutionHeader(bytes(raw)))

    def _update(self, attested: BeaconBlock, signature_slot: int) -> Update:
        """Return the update for a block, signed in a later slot."""
        size, period = self.spec.committee_size, self.spec.period(signature_slot)
        signers = self.committee(period, b"strangers" if self.faults.strangers else b"")
        count = size * self.faults.participation // 100
        message = sha256(attested.root + self.spec.domain(signature_slot))
        aggregate = SyncAggregate(
            tuple([at < count for at in range(size)]), signers.sign(message, count)
        )
        with_committee, final = self.spec.period(attested.slot) == period, attested.finalized
        layout = GLOAS if self.spec.is_gloas(attested.slot) else ELECTRA
        return Update(
            attested.header,
            attested.next if with_committee else no_committee(size),
            attested.committee_branch(following=True)
            if with_committee
            else layout.no_committee_branch,
            final.header_for(attested.slot) if final else layout.no_header,
            attested.finality_branch() if final else layout.no_finality_branch,
            aggregate,
            signature_slot,
        )
