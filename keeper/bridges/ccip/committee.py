"""Sign one chain's CCIP bridge messages, and collect the signatures that deliver them. No I/O.

    final CCIPMessageSent of a configured token ─▶ sign keccak(tag, id) ─▶ frame
    peers' frames ─▶ recover the signer ─▶ t of them ─▶ the delivery, signed by t

The keeper signs only final, token-only transfers between the configured pools, whose tokens are
already locked or burned. If an RPC endpoint withholds a message, t other keepers can still deliver
it. The committee here is the bridge's set of signers, and the tag is the version of the contract
that checks their signatures. CCIP's on-ramp contract emits the messages.

t is the signature threshold. An early frame arrives before its message is final here. `turn` is
this keeper's place in the delivery order.
"""

from collections.abc import Sequence
from dataclasses import dataclass, field

from keeper.bridges.ccip.calls import MESSAGE_SENT, signed_digest
from keeper.bridges.ccip.lane import Ccip
from keeper.bridges.message import decode_ccip
from keeper.bridges.origin import MAX_EARLY_FRAMES, FinalMessage, OriginWatch, SignedMessage
from keeper.bridges.port import BridgeCall, Transfer
from keeper.chain.port import Log
from keeper.common.crypto.ecdsa import sign, signer_of
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId
from keeper.settings.keys import address_of

CCIP_FRAME = 8 + 32 + 65
"""Bytes of a frame: the origin's selector (CCIP's number for a chain), message ID and signature."""
MAX_ARRIVED = 1024
"""Ids of arrived messages remembered, so that late frames about them are not kept as early ones."""


@dataclass(slots=True)
class _PendingAttestation:
    token: Ccip
    transfer: Transfer
    number: int  # the message's sequence number, which rotates the delivery order
    signatures: dict[bytes, bytes] = field(default_factory=dict)


class MessageSigner:
    """One keeper's signing state for the messages of one on-ramp.

    Invariants: at most `MAX_EARLY_FRAMES` early frames per signer and `MAX_ARRIVED` ids are kept;
    a signature counts once, for a signer of the committee.

    Args:
        tokens: one adapter per bridged token; they share a committee and this chain's on-ramp.
        chain: the origin.
        key: this keeper's private key, whose address is one of the signers.
    """

    progress = b""
    """CCIP's messages do not depend on earlier ones."""

    def __init__(self, tokens: Sequence[Ccip], chain: ChainId, key: bytes) -> None:
        self._tokens, self._key = tuple(tokens), key
        self._committee, deployment = tokens[0].committee, tokens[0].deployment(chain)
        self._signers, self._own_address = self._committee.signers, address_of(key)
        if self._own_address not in self._signers:
            raise ValueError("this keeper is not a signer of the committee")
        self.watch = OriginWatch(
            keccak(repr((chain, self._committee, [it.deployments for it in tokens])).encode()),
            chain,
            start=BlockNumber(min(token.deployment(chain).first_block for token in tokens)),
            addresses=(deployment.on_ramp,),
            topics=(MESSAGE_SENT,),
            keepers=len(self._signers),
            frame_size=CCIP_FRAME,
            frame_prefix=deployment.selector.to_bytes(8, "big"),
        )
        self._waiting: dict[bytes, _PendingAttestation] = {}
        self._early: dict[bytes, list[tuple[bytes, bytes]]] = {
            signer: [] for signer in self._signers
        }
        self._arrived: dict[bytes, None] = {}

    def resume(self, progress: bytes) -> None:
        """Do nothing."""

    def read(self, logs: Sequence[Log]) -> tuple[FinalMessage, ...]:
        """Return the served transfers in the logs of final blocks."""
        return tuple(
            FinalMessage(transfer.id, crossing.destination, transfer.payload, log.block)
            for log in logs
            for token in self._tokens
            for crossing in token.crossings()
            if crossing.origin == self.watch.chain
            for transfer in token.sent(crossing, [log])
        )

    def verify(self, answers: Sequence[bytes], unfinal: Sequence[Log]) -> None:
        """Do nothing, because no contract of CCIP sums up the messages."""

    def sign(self, record: bytes) -> SignedMessage:
        """Sign a transfer that was read."""
        token, transfer = next(
            (token, found) for token in self._tokens if (found := token.decode_transfer(record))
        )
        self._arrived.pop(transfer.id, None)
        return SignedMessage(token, transfer, self._sign(token, transfer))

    def _sign(self, token: Ccip, transfer: Transfer) -> bytes:
        number = decode_ccip(transfer.payload).number
        waiting = self._waiting.setdefault(
            transfer.id, _PendingAttestation(token, transfer, number)
        )
        waiting.signatures[self._own_address] = sign(self._key, token.digest(transfer))
        for signer, frames in self._early.items():
            for message_id, signature in frames:
                if message_id == transfer.id:
                    waiting.signatures[signer] = signature
            self._early[signer] = [frame for frame in frames if frame[0] != transfer.id]
        return self.watch.frame_prefix + transfer.id + waiting.signatures[self._own_address]

    def receive(self, frame: bytes) -> Reason | None:
        """Process a peer's frame; return the reason if it is rejected."""
        if len(frame) != CCIP_FRAME:
            return Reason.MALFORMED
        message_id, signature = frame[8:40], frame[40:]
        if not self.watch.matches(frame):
            return Reason.WRONG_CONFIG
        signer = signer_of(signed_digest(self._committee.tag, message_id), signature)
        if signer is None or signer not in self._early:
            return Reason.BAD_SIGNATURE
        if message_id in self._arrived:
            return Reason.STALE
        waiting = self._waiting.get(message_id)
        if waiting is not None:
            if signer in waiting.signatures:
                return Reason.DUPLICATE
            waiting.signatures[signer] = signature
            return None
        early = self._early[signer]
        if any(early_id == message_id for early_id, _ in early):
            return Reason.DUPLICATE
        self._early[signer] = [*early, (message_id, signature)][-MAX_EARLY_FRAMES:]
        return None

    def turn(self, message_id: bytes) -> int | None:
        """Return this keeper's place in the delivery order, or None without enough signatures."""
        waiting = self._waiting.get(message_id)
        if waiting is None or len(waiting.signatures) < self._committee.threshold:
            return None
        return (self._signers.index(self._own_address) - waiting.number) % len(self._signers)

    def delivery(self, message_id: bytes) -> BridgeCall:
        """Return the call that delivers a message with enough signatures."""
        waiting = self._waiting[message_id]
        chosen = sorted(waiting.signatures)[: self._committee.threshold]
        signatures = {signer: waiting.signatures[signer] for signer in chosen}
        return waiting.token.deliver(waiting.transfer, signatures)

    def forget(self, message_id: bytes) -> None:
        """Forget a message's signatures."""
        self._waiting.pop(message_id, None)
        self._arrived[message_id] = None
        if len(self._arrived) > MAX_ARRIVED:
            del self._arrived[next(iter(self._arrived))]
