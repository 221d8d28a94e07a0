"""The interface of every bridge: its terms, how to send, and how to detect arrival.

    quote_reads ─▶ results at the heads ─▶ LaneTerms (fee, capacity, fault) ─▶ Lane, for routing
    sends ─▶ BridgeCalls ─▶ receipt logs ─▶ sent ─▶ Transfer (its ID, amount and recipient)
    arrival_reads(transfer) ─▶ results ─▶ Stage              logs of a final block ─▶ delivery

An adapter is pure: it lists the reads (`eth_call`s) and interprets their results. A stage is final
once the block that showed it is. If a bridge's contracts differ from the configuration, its terms
have a `fault` (an error text), and it is not used.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from enum import IntEnum
from typing import Any, Protocol, runtime_checkable

from keeper.chain.port import BlockRef, Call, Log
from keeper.common.abi import calldata
from keeper.common.bridge_class import BridgeClass
from keeper.common.plan import Step, StepKind
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.route.graph import Lane

UNBOUNDED = 1 << 128
"""The capacity of a lane whose bridge has no limit."""
REFUND_S = 6 * 3_600
"""How long a refund may take; Across pays refunds in periodic batches. The lane is not used
meanwhile, because expired transfers could otherwise tie up all funds."""


class Stage(IntEnum):
    """A transfer's progress. READY: proven, not delivered. RETURNED: expired, to be refunded."""

    SENT = 0
    READY = 1
    ARRIVED = 2
    RETURNED = 3


@dataclass(frozen=True, slots=True, order=True)
class Crossing:
    """An asset (its symbol, padded to 32 bytes) with its origin and destination chains."""

    origin: ChainId
    destination: ChainId
    asset: bytes


@dataclass(frozen=True, slots=True)
class BridgeRead:
    """A call to be read on a chain."""

    chain: ChainId
    call: Call

    @classmethod
    def of(cls, chain: ChainId, contract: bytes, signature: str, *values: Any) -> BridgeRead:
        """Return the read of a contract's function."""
        return cls(chain, Call(contract, calldata(signature, *values)))


@dataclass(frozen=True, slots=True)
class BridgeCall:
    """A transaction without gas, nonce, fee or key.

    Args:
        chain, to, data: the call.
        value: native tokens sent with it, in wei.
    """

    chain: ChainId
    to: bytes
    data: bytes
    value: int = 0

    @classmethod
    def approval(cls, chain: ChainId, token: bytes, spender: bytes, amount: int) -> BridgeCall:
        """Return the call that sets a spender's allowance."""
        return cls(chain, token, calldata("approve(address,uint256)", spender, amount))


@dataclass(frozen=True, slots=True)
class LaneTerms:
    """A bridge's current terms for a crossing.

    Args:
        fee_fixed, fee_ppm: deducted from the input amount.
        value: the bridge's fee in native tokens on the origin, in wei, besides gas.
        capacity: the largest input amount.
        fault: why it must not be used, or empty.
        unwraps: a plain transfer would arrive as the native token instead of the ERC-20.
    """

    fee_fixed: int = 0
    fee_ppm: int = 0
    value: int = 0
    capacity: int = UNBOUNDED
    fault: str = ""
    unwraps: bool = False


@dataclass(frozen=True, slots=True)
class Transfer:
    """A transfer in flight.

    Args:
        id: the bridge's ID for it, 32 bytes.
        crossing: its asset, origin and destination.
        recipient: 20 bytes on the destination.
        amount: the least amount that arrives; in a `Delivery`, the amount that has arrived.
        payload: the data that the bridge needs to deliver it.
    """

    id: bytes
    crossing: Crossing
    recipient: bytes
    amount: int
    payload: bytes = b""


@dataclass(frozen=True, slots=True)
class Delivery:
    """Proof that a transfer arrived: the logs of one transaction in one block."""

    transfer: Transfer
    block: BlockRef
    transaction: bytes


@dataclass(frozen=True, slots=True)
class LaneTiming:
    """The advertised time from sending to final delivery, used until enough is measured."""

    p50_ms: int
    p95_ms: int


class Bridge(Protocol):
    """One bridge over the chains it joins."""

    @property
    def name(self) -> str:
        """Short name for an operator."""

    @property
    def security(self) -> BridgeClass:
        """The bridge's trust model."""

    @property
    def verifier(self) -> bytes:
        """The party that secures it, 32 bytes. Bridges with the same verifier are one risk."""

    @property
    def timing(self) -> LaneTiming:
        """Advertised times."""

    def crossings(self) -> tuple[Crossing, ...]:
        """Return every crossing it offers, sorted."""

    def address(self, crossing: Crossing) -> bytes:
        """Return the contract on the origin that identifies the bridge in a plan step."""

    def tokens(self, crossing: Crossing) -> tuple[bytes, bytes]:
        """Return the token it takes on the origin and the one it gives on the destination."""

    def quote_reads(self, crossing: Crossing) -> tuple[BridgeRead, ...]:
        """Return the reads needed to quote a crossing."""

    def quoted(self, crossing: Crossing, answers: Sequence[bytes]) -> LaneTerms:
        """Return the terms from the results of `quote_reads`; an unexpected one sets `fault`."""

    def sends(
        self, crossing: Crossing, amount: int, sender: bytes, recipient: bytes, terms: LaneTerms
    ) -> tuple[BridgeCall, ...]:
        """Return the transactions that send an amount, in order."""

    def sent(self, crossing: Crossing, logs: Sequence[Log]) -> tuple[Transfer, ...]:
        """Return the transfers over this crossing in one origin transaction's logs."""

    def arrival_reads(self, transfer: Transfer) -> tuple[BridgeRead, ...]:
        """Return the reads that show a transfer's progress."""

    def stage(self, transfer: Transfer, answers: Sequence[bytes]) -> Stage:
        """Return a transfer's stage; a malformed result counts as no progress."""

    def delivery_contracts(self, transfer: Transfer) -> tuple[bytes, ...]:
        """Return the contracts on the destination whose logs show a delivery."""

    def delivery(self, transfer: Transfer, logs: Sequence[Log]) -> Delivery | None:
        """Return the proof of delivery in the logs of a block on the destination, if it is there.

        A proof is only as final as its block, so pass the logs of final blocks.
        """


@runtime_checkable
class AttestedBridge(Protocol):
    """A bridge whose sender must fetch a signed proof (the attestation) and deliver it."""

    def proof_url(self, transfer: Transfer) -> str:
        """Return the URL at which the bridge's service publishes the proof as JSON."""

    def proven(self, transfer: Transfer, answer: Any) -> Transfer | None:
        """Return the transfer with its proof, or None while that answer has none."""

    def delivery_call(self, transfer: Transfer) -> BridgeCall:
        """Return the transaction that delivers a proven transfer. Anyone may send it."""

    def renewal_url(self, transfer: Transfer, refusal: str) -> str:
        """Return the URL to POST to for a new proof, or "" if a new one would not help.

        `refusal` is the reason why the delivery failed. The new proof appears at `proof_url` later.
        """


@runtime_checkable
class CallingBridge(Protocol):
    """A bridge that can make calls with the funds as it delivers them."""

    def handler(self, crossing: Crossing) -> bytes:
        """Return the contract that makes the calls on the destination; empty if there is none."""

    def sends_calls(
        self,
        crossing: Crossing,
        amount: int,
        sender: bytes,
        terms: LaneTerms,
        calls: Sequence[tuple[bytes, bytes]],
    ) -> tuple[BridgeCall, ...]:
        """Return the transactions that send an amount and have (contract, data) called with it."""


def crossings_between(chains: Iterable[ChainId], asset: bytes) -> tuple[Crossing, ...]:
    """Return every ordered pair of chains for an asset, sorted."""
    joined = sorted(chains)
    return tuple(Crossing(a, b, asset) for a in joined for b in joined if a != b)


def amount_after_fees(terms: LaneTerms, amount: int) -> int:
    """Return the amount that arrives after fees, rounded down; it may be zero or negative."""
    return amount - ceil_div(amount * terms.fee_ppm, PPM) - terms.fee_fixed


def build_lane(bridge: Bridge, crossing: Crossing, terms: LaneTerms, native_cost: int = 0) -> Lane:
    """Return the lane of a crossing under its terms. A fault marks it as halted (`cursed`).

    `native_cost` is the value of `terms.value` in the asset's unit, rounded up.
    """
    return Lane(
        bridge=bridge.address(crossing),
        origin=crossing.origin,
        destination=crossing.destination,
        asset=crossing.asset,
        fee_fixed=terms.fee_fixed + native_cost,
        fee_ppm=terms.fee_ppm,
        p50_ms=bridge.timing.p50_ms,
        p95_ms=bridge.timing.p95_ms,
        capacity=terms.capacity,
        security=bridge.security,
        verifier=bridge.verifier,
        cursed=bool(terms.fault),
    )


def step_calls(
    bridges: Sequence[Bridge], step: Step, sender: bytes, terms: LaneTerms, max_native_fee: int
) -> tuple[BridgeCall, ...]:
    """Return the transactions of a policy's BRIDGE step, whose `venue` is the bridge's address.

    Args:
        bridges: the bridges that this keeper uses.
        step: its arguments are `amount`, `asset`, `destination`, `least_out` (the minimum output),
            and `recipient` if that is not the sender.
        sender: the account whose funds move.
        terms: the bridge's current terms.
        max_native_fee: the most that the bridge may charge in native tokens.

    Raises:
        ValueError: the step is malformed, no bridge matches it, the fee is too high, or less than
            `least_out` would arrive.
    """
    args = dict(step.args)
    amount, asset, destination = (args.get(name) for name in ("amount", "asset", "destination"))
    if step.kind is not StepKind.BRIDGE or not (
        isinstance(amount, int) and isinstance(asset, bytes) and isinstance(destination, int)
    ):
        raise ValueError(f"step {step.id!r} does not specify a transfer and its bridge")
    crossing = Crossing(step.chain, ChainId(destination), asset)
    recipient, min_out = args.get("recipient", sender), args.get("least_out", 0)
    if not isinstance(recipient, bytes) or len(recipient) != 20 or not isinstance(min_out, int):
        raise ValueError(f"step {step.id!r} has an invalid recipient or least_out")
    for bridge in bridges:
        if crossing in bridge.crossings() and bridge.address(crossing) == step.venue:
            if terms.fault:
                raise ValueError(f"{bridge.name} must not be used: {terms.fault}")
            if terms.value > max_native_fee:
                raise ValueError(
                    f"{bridge.name} charges {terms.value} wei, above the limit of {max_native_fee}"
                )
            if amount > terms.capacity:
                raise ValueError(f"{bridge.name} takes at most {terms.capacity}, not {amount}")
            received = amount_after_fees(terms, amount)
            required = max(min_out, 1)
            if received < required:
                raise ValueError(
                    f"{bridge.name} would deliver {received}, below the minimum of {required}"
                )
            return bridge.sends(crossing, amount, sender, recipient, terms)
    raise ValueError(f"no bridge at 0x{step.venue.hex()} serves the route of step {step.id!r}")
