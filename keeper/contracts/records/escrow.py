"""Read the legs and outcomes of atomic flows from one chain's `Escrow` records.

Prepared(flow, index, leg…, terms…, stage)            the latest one holds the leg's stage
Settled(flow, outcome, late)                          the flow's outcome was applied on this chain
Paid(flow, index, to, token, amount)                  the leg was paid, by an outcome or an escape
Refunded(flow, index, amount)                         the leg's deposit was refunded
Compensated(flow, index, heir, to, token, amount)     leg `heir` got a share of a late leg's deposit

A payer first pledges a deposit, and then locks the leg's amount. A leg is late if it was not locked
in time although all deposits were placed and another payer had locked. An escape refunds a flow
that got no outcome.
"""

from collections.abc import Container, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache

from keeper.common.crypto.merkle import merkle_proof, merkle_root
from keeper.common.hashing import type_hash
from keeper.common.units import ChainId
from keeper.contracts.leaves import flow_id, flow_leg_hash
from keeper.contracts.port import Records
from keeper.contracts.records.events import WORD_BYTES, address_at, rows, unsigned
from keeper.settings.network import ChainSpec

PREPARED_TOPIC = type_hash(
    "Prepared(bytes32,uint256,address,address,uint256,uint256,bytes32,address,bytes32,"
    "uint32,uint32,uint64,uint64,uint8)"
)
SETTLED_TOPIC = type_hash("Settled(bytes32,uint8,uint16)")
PAID_TOPIC = type_hash("Paid(bytes32,uint256,bytes32,address,uint256)")
REFUNDED_TOPIC = type_hash("Refunded(bytes32,uint256,uint256)")
COMPENSATED_TOPIC = type_hash("Compensated(bytes32,uint256,uint256,address,address,uint256)")
STAGE_PLEDGED, STAGE_LOCKED = 1, 2
"""Stages of a leg: its deposit is placed; its amount is locked too."""
ZERO_ADDRESS = bytes(20)
ZERO_WORD = bytes(32)
"""The market of a leg that is a payment."""
SIDE_BITS = 248
"""A trade's side is stored above this many bits of the receiver: 1 long, 2 short, 0 close."""
LEG_CACHE_SIZE = 1 << 15
"""Cache size for decoded and hashed legs, because every view reads all open legs."""


@dataclass(frozen=True, slots=True)
class FlowTerms:
    """The terms that a flow's ID commits to in addition to its legs, as in `Escrow.Terms`.

    Args:
        epoch: committee epoch in which it is opened.
        number: distinguishes flows with identical legs.
        arm_by: last second, by each chain's clock, for a deposit; 0 for a flow without deposits.
        lock_by: last second for a lock.
    """

    epoch: int
    number: int
    arm_by: int
    lock_by: int

    @property
    def struct(self) -> tuple[int, ...]:
        """The ABI tuple."""
        return (self.epoch, self.number, self.arm_by, self.lock_by)

    def flow_id(self, network: bytes, legs: Sequence[bytes]) -> bytes:
        """Return the id of the flow with these leg hashes, in order."""
        return flow_id(
            network,
            legs,
            epoch=self.epoch,
            number=self.number,
            arm_by=self.arm_by,
            lock_by=self.lock_by,
        )


@dataclass(frozen=True, slots=True)
class FlowLeg:
    """One payer's part of a flow on one chain, as in `Escrow.Leg`.

    A leg is a payment or, if it names a market, a trade that changes the payer's position.

    Args:
        chain, escrow: the chain and its escrow contract.
        payer, token, amount: the payment; in a trade `amount` is the size to close or open.
        receiver: 32 bytes: an address, or the account that `vault` credits. In a trade, the index
            of the payer's margin account, with the side to open in the top byte.
        deposit: an amount of the token that the payer forfeits if it does not lock.
        vault: the vault that receives the amount, or `ZERO_ADDRESS`; in a trade, the venue.
        market: the market of the position to change, or `ZERO_WORD`.
        index: the leg's position in the flow.
    """

    chain: ChainId
    escrow: bytes
    payer: bytes
    token: bytes
    amount: int
    receiver: bytes
    deposit: int = 0
    vault: bytes = ZERO_ADDRESS
    market: bytes = ZERO_WORD
    index: int = 0

    @property
    def trades(self) -> bool:
        """Whether it changes a position, instead of making a payment."""
        return self.market != ZERO_WORD

    @property
    def opens(self) -> int:
        """1 if it opens a long, -1 if it opens a short, and 0 otherwise."""
        return {1: 1, 2: -1}.get(self.receiver[0], 0) if self.trades else 0

    @property
    def account(self) -> int:
        """In a trade, the index of the payer's margin account."""
        return int.from_bytes(self.receiver[1:] if self.opens else self.receiver, "big")

    @property
    def due(self) -> int:
        """The token amount that locking takes, in addition to the deposit."""
        return 0 if self.trades else self.amount

    @property
    def struct(self) -> tuple[int | bytes, ...]:
        """The ABI tuple."""
        head = (self.index, self.chain, self.escrow, self.payer, self.token, self.amount)
        return (*head, self.deposit, self.receiver, self.vault, self.market)

    @property
    def hash(self) -> bytes:
        """The leg hash that the flow's ID commits to."""
        return _leg_hash(self)


@lru_cache(maxsize=LEG_CACHE_SIZE)
def _leg_hash(leg: FlowLeg) -> bytes:
    return flow_leg_hash(
        leg.index,
        leg.chain,
        leg.escrow,
        payer=leg.payer,
        token=leg.token,
        amount=leg.amount,
        deposit=leg.deposit,
        receiver=leg.receiver,
        vault=leg.vault,
        market=leg.market,
    )


@dataclass(frozen=True, slots=True)
class Flow:
    """A flow's terms, its legs in order, and its id, which is a hash of both."""

    terms: FlowTerms
    legs: tuple[FlowLeg, ...]
    id: bytes

    @staticmethod
    def of(network: bytes, terms: FlowTerms, legs: Sequence[FlowLeg]) -> Flow:
        """Return the flow of these legs, numbered in their order."""
        numbered = tuple(replace(leg, index=at) for at, leg in enumerate(legs))
        return Flow(terms, numbered, terms.flow_id(network, [leg.hash for leg in numbered]))

    def entry(self, index: int) -> tuple[object, ...]:
        """Return the arguments of `pledge` and `prepare` for one leg, with its Merkle proof."""
        hashes = [leg.hash for leg in self.legs]
        path = merkle_proof(hashes, index)
        return (self.terms.struct, merkle_root(hashes), path, self.legs[index].struct)


@dataclass(frozen=True, slots=True)
class EscrowedLeg:
    """The on-chain state of a leg.

    Args:
        flow: the flow's id.
        leg, terms: the values that the ID commits to.
        stage: `STAGE_PLEDGED` or `STAGE_LOCKED`.
        paid_out: whether the amount has left the escrow again.
    """

    flow: bytes
    leg: FlowLeg
    terms: FlowTerms
    stage: int
    paid_out: bool = False

    @property
    def index(self) -> int:
        """The leg's position in its flow."""
        return self.leg.index


def escrowed_legs(
    spec: ChainSpec, records: Records, skip: Container[bytes] = ()
) -> Iterator[EscrowedLeg]:
    """Yield the legs ever pledged or locked on a chain, sorted by flow and index.

    The flows in `skip` are not decoded.
    """
    escrow = spec.contract("Escrow")
    for (flow, index), data in rows(records, escrow, PREPARED_TOPIC, topics=2, words=12):
        if escrow is not None and flow not in skip:
            leg = decoded(spec.id, escrow, flow, index, data)
            paid_out = records.get(escrow, PAID_TOPIC, flow, index) is not None
            yield replace(leg, paid_out=True) if paid_out else leg


@lru_cache(maxsize=LEG_CACHE_SIZE)
def decoded(chain: ChainId, escrow: bytes, flow: bytes, index: bytes, data: bytes) -> EscrowedLeg:
    """Return the leg of one `Prepared` event."""
    return EscrowedLeg(
        flow=flow,
        leg=FlowLeg(
            index=int.from_bytes(index, "big"),
            chain=chain,
            escrow=escrow,
            payer=address_at(data, 0),
            token=address_at(data, 1),
            amount=unsigned(data, 2),
            deposit=unsigned(data, 3),
            receiver=data[4 * WORD_BYTES : 5 * WORD_BYTES],
            vault=address_at(data, 5),
            market=data[6 * WORD_BYTES : 7 * WORD_BYTES],
        ),
        terms=FlowTerms(*(unsigned(data, at) for at in range(7, 11))),
        stage=unsigned(data, 11),
    )


def outcomes(spec: ChainSpec, records: Records) -> dict[bytes, tuple[int, int]]:
    """Return flow → (1 commit or 2 abort, bitmap of late legs) of a chain's settled flows."""
    settlements = rows(records, spec.contract("Escrow"), SETTLED_TOPIC, topics=1, words=2)
    return {flow: (unsigned(data, 0), unsigned(data, 1)) for (flow,), data in settlements}


def outcome(spec: ChainSpec, records: Records, flow: bytes) -> tuple[int, int]:
    """Return a flow's outcome on a chain (1 commit, 2 abort, 0 none yet) and its late legs."""
    escrow = spec.contract("Escrow")
    data = None if escrow is None else records.get(escrow, SETTLED_TOPIC, flow)
    return (0, 0) if data is None else (unsigned(data, 0), unsigned(data, 1))
