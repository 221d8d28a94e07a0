"""The Hyperlane bridge adapter: a token has a router on each chain, and keepers sign its messages.

    origin        router.transferRemote ─▶ Mailbox: Dispatch(sender, destination, …, message)
    validators    sign the message and its Merkle root   keeper/bridges/hyperlane/multisig.py
    destination   Mailbox.process(metadata, message) ─▶ ISM ─▶ router.handle: ReceivedTransferRemote

A public route has outside validators, whose trust model the operator sets. The keeper signs nothing
for it, and newer routers may take a fee in the token.

Routers can be reconfigured, so each quote checks that they refer to each other, and that the
security module is the multisig with the configured validators and threshold.
Contracts: npm @hyperlane-xyz/core 5.11.5 (Apache-2.0), unmodified.

A warp route is Hyperlane's token bridge, and the ISM (interchain security module) is the contract
that checks signatures. The terms are its fee (`value` is the native-token part) and capacity, and
their `fault` is why it is unusable. `verifier` names the party that secures the bridge, and
`security` is its trust model.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from functools import partial

from keeper.bridges.deployments import DeployedBridge
from keeper.bridges.message import decode_hyperlane
from keeper.bridges.port import (
    UNBOUNDED,
    BridgeCall,
    BridgeRead,
    Crossing,
    Delivery,
    LaneTerms,
    LaneTiming,
    Stage,
    Transfer,
    amount_after_fees,
)
from keeper.chain.port import Call, Log
from keeper.common.abi import address, balance_of, calldata, decode_output, word
from keeper.common.bridge_class import BridgeClass
from keeper.common.hashing import type_hash
from keeper.common.units import PPM, ChainId, ceil_div

DISPATCH_TOPIC = type_hash("Dispatch(address,uint32,bytes32,bytes)")
PROCESS_ID_TOPIC = type_hash("ProcessId(bytes32)")
RECEIVED_TOPIC = type_hash("ReceivedTransferRemote(uint32,bytes32,uint256)")
INSERTED_TOPIC = type_hash("InsertedIntoTree(bytes32,uint32)")
_QUOTE_SIGNATURE = "quoteTransferRemote(uint32,bytes32,uint256)"
_SCALE_GETTERS = ("scale()", "scaleNumerator()", "scaleDenominator()")
"""Newer routers multiply a message's amount by a scale. A getter that a router lacks reverts."""
_PROBE_AMOUNT = 10**9
"""The amount for which the fee is quoted; large enough that the fee is not rounded to zero."""


@dataclass(frozen=True, slots=True)
class HyperlaneDeployment:
    """A warp route's contracts on one chain.

    Args:
        chain, domain: the chain ID, and the chain's number in Hyperlane.
        router: the token router, 20 bytes.
        mailbox, hook: the contracts that send and deliver messages, and keep their Merkle tree.
        ism: the multisig that checks incoming messages.
        token: the router's collateral token; empty if the router mints and burns.
        first_block: the block from which the relayer reads the hook's leaves.
    """

    chain: ChainId
    domain: int
    router: bytes
    mailbox: bytes
    hook: bytes
    ism: bytes
    token: bytes = b""
    first_block: int = 0


class Hyperlane(DeployedBridge[HyperlaneDeployment]):
    """One asset's warp route over two or more chains."""

    name = "hyperlane"

    def __init__(
        self,
        asset: bytes,
        ends: Sequence[HyperlaneDeployment],
        validators: Sequence[bytes],
        threshold: int,
        *,
        verifier: bytes,
        timing: LaneTiming,
        security: BridgeClass = BridgeClass.BONDED,
    ) -> None:
        super().__init__(asset, ends, verifier, timing, security)
        self.validators, self.threshold = tuple(validators), threshold
        self._domains = {deployment.domain: deployment for deployment in ends}

    def address(self, crossing: Crossing) -> bytes:
        """Return the router on the origin."""
        return self._deployments[crossing.origin].router

    def tokens(self, crossing: Crossing) -> tuple[bytes, bytes]:
        """Return the collateral on each chain; a router that mints and burns is its own token."""
        origin, destination = self._pair(crossing)
        return origin.token or origin.router, destination.token or destination.router

    def quote_reads(self, crossing: Crossing) -> tuple[BridgeRead, ...]:
        """Return reads of the fee, the routers, the security module, collateral and scales."""
        origin, destination = self._pair(crossing)
        on_origin = partial(BridgeRead.of, origin.chain)
        on_destination = partial(BridgeRead.of, destination.chain)
        reads = [
            on_origin(origin.router, "quoteGasPayment(uint32)", destination.domain),
            on_origin(origin.router, "routers(uint32)", destination.domain),
            on_destination(destination.router, "routers(uint32)", origin.domain),
            on_destination(destination.mailbox, "recipientIsm(address)", destination.router),
            on_destination(destination.ism, "validatorsAndThreshold(bytes)", b"")
            if self.validators
            else on_origin(
                origin.router, _QUOTE_SIGNATURE, destination.domain, bytes(32), _PROBE_AMOUNT
            ),
        ]
        if destination.token:
            data = balance_of(destination.router)
            reads.append(BridgeRead(destination.chain, Call(destination.token, data)))
        ends = origin, destination
        reads += [
            BridgeRead.of(end.chain, end.router, "wrappedToken()") for end in ends if end.token
        ]
        reads += [
            BridgeRead.of(end.chain, end.router, getter)
            for end in ends
            for getter in _SCALE_GETTERS
        ]
        return tuple(reads)

    def quoted(self, crossing: Crossing, replies: Sequence[bytes]) -> LaneTerms:
        """Return the terms, with a fault if the contracts differ from the configuration."""
        origin, destination = self._pair(crossing)
        kinds = (("uint256",), ("bytes32",), ("bytes32",), ("address",))
        replies, scales = replies[: -2 * len(_SCALE_GETTERS)], replies[-2 * len(_SCALE_GETTERS) :]
        try:
            (fee,), (origin_peer,), (destination_peer,), (ism,) = (
                decode_output(types, data) for types, data in zip(kinds, replies, strict=False)
            )
            ppm = 0 if self.validators else _public_fee_ppm(replies[4])
            validators_match = not self.validators or self._has_configured_validators(replies[4])
            headroom = (
                decode_output(("uint256",), replies[5])[0] if destination.token else UNBOUNDED
            )
            collateral = [end.token for end in (origin, destination) if end.token]
            wrapped_tokens = [
                decode_output(("address",), reply)[0]
                for reply in replies[6 if destination.token else 5 :]
            ]
        except ValueError, IndexError:
            return LaneTerms(fault="its contracts do not answer as a warp route does")
        fault = ""
        if origin_peer != word(destination.router) or destination_peer != word(origin.router):
            fault = "its routers are not enrolled with each other"
        elif [address(token) for token in wrapped_tokens] != collateral:
            fault = "one of its routers holds another token than the configured one"
        elif any(scale and int.from_bytes(scale) != 1 for scale in scales):
            fault = "one of its routers scales amounts, which this release does not support"
        elif destination.ism and address(ism) != destination.ism:
            fault = "another module checks its messages"
        elif not validators_match:
            fault = "its multisig has other validators or another threshold"
        return LaneTerms(fee_ppm=ppm, value=fee, capacity=headroom, fault=fault)

    def _has_configured_validators(self, reply: bytes) -> bool:
        validators, threshold = decode_output(("address[]", "uint8"), reply)
        return (tuple(map(address, validators)), threshold) == (self.validators, self.threshold)

    def sends(
        self, crossing: Crossing, amount: int, sender: bytes, recipient: bytes, terms: LaneTerms
    ) -> tuple[BridgeCall, ...]:
        """Return the approval, where the origin holds collateral, and the transfer."""
        origin, destination = self._pair(crossing)
        data = calldata(
            "transferRemote(uint32,bytes32,uint256)",
            destination.domain,
            word(recipient),
            amount_after_fees(terms, amount),
        )
        transfer = BridgeCall(origin.chain, origin.router, data, terms.value)
        if not origin.token:
            return (transfer,)
        approval = BridgeCall.approval(origin.chain, origin.token, origin.router, amount)
        return approval, transfer

    def sent(self, crossing: Crossing, logs: Sequence[Log]) -> tuple[Transfer, ...]:
        """Return the transfers that this route's router dispatched over a crossing."""
        origin, _ = self._pair(crossing)
        transfers = []
        topics = DISPATCH_TOPIC, word(origin.router)
        for log in logs:
            if log.address != origin.mailbox or log.topics[:2] != topics:
                continue
            transfer = self.decode_transfer(decode_output(("bytes",), log.data)[0])
            if transfer is not None and transfer.crossing == crossing:
                transfers.append(transfer)
        return tuple(transfers)

    def decode_transfer(self, raw: bytes) -> Transfer | None:
        """Return the transfer of a message, or None if it is not one of this route."""
        try:
            message = decode_hyperlane(raw)
        except ValueError:
            return None
        origin = self._domains.get(message.origin)
        destination = self._domains.get(message.destination)
        if origin is None or destination is None or origin is destination:
            return None
        if (message.sender, message.recipient) != (word(origin.router), word(destination.router)):
            return None
        if len(message.body) < 64 or any(message.body[:12]):
            return None
        crossing = Crossing(origin.chain, destination.chain, self.asset)
        amount = int.from_bytes(message.body[32:64], "big")
        return Transfer(message.id, crossing, message.body[12:32], amount, raw)

    def arrival_reads(self, transfer: Transfer) -> tuple[BridgeRead, ...]:
        """Return the read of whether the destination's mailbox has delivered the message."""
        destination = self._deployments[transfer.crossing.destination]
        call = Call(destination.mailbox, calldata("delivered(bytes32)", transfer.id))
        return (BridgeRead(destination.chain, call),)

    def stage(self, transfer: Transfer, replies: Sequence[bytes]) -> Stage:
        """Return ARRIVED once the mailbox reports the message as delivered."""
        try:
            done = decode_output(("bool",), replies[0])[0]
        except ValueError, IndexError:
            return Stage.SENT
        return Stage.ARRIVED if done else Stage.SENT

    def delivery_contracts(self, transfer: Transfer) -> tuple[bytes, ...]:
        """Return mailbox and router of the destination."""
        destination = self._deployments[transfer.crossing.destination]
        return destination.mailbox, destination.router

    def delivery(self, transfer: Transfer, logs: Sequence[Log]) -> Delivery | None:
        """Return the transaction that processed the message and paid the recipient the amount."""
        origin, destination = self._pair(transfer.crossing)
        origin_topic = origin.domain.to_bytes(32, "big")
        payout_topics = (RECEIVED_TOPIC, origin_topic, word(transfer.recipient))
        for log in logs:
            if log.address != destination.mailbox or log.topics != (PROCESS_ID_TOPIC, transfer.id):
                continue
            for other in logs:
                if (
                    other.transaction == log.transaction
                    and other.address == destination.router
                    and other.topics == payout_topics
                    and int.from_bytes(other.data, "big") == transfer.amount
                ):
                    return Delivery(transfer, log.block, log.transaction)
        return None


def _public_fee_ppm(reply: bytes) -> int:
    """Return a public route's fee in ppm of the input; older routers charge none.

    Raises:
        ValueError: the reply is not a list of quotes.
    """
    if not reply:
        return 0
    quotes = decode_output(("(address,uint256)[]",), reply)[0]
    total = sum(amount for token, amount in quotes if any(address(token)))
    return ceil_div((total - _PROBE_AMOUNT) * PPM, total) if total > _PROBE_AMOUNT else 0


def process(destination: HyperlaneDeployment, metadata: bytes, message: bytes) -> BridgeCall:
    """Return the transaction that delivers a message. Anyone may send it."""
    return BridgeCall(
        destination.chain, destination.mailbox, calldata("process(bytes,bytes)", metadata, message)
    )
