"""The adapter of Chainlink's CCIP bridge: a token has a pool on each chain, and keepers sign.

    origin        Router.ccipSend(token, amount) ─▶ pool locks or burns ─▶ TokenTransferV1
    keepers       sign the id of the message it is in            keeper/bridges/ccip/calls.py
    destination   OffRamp.execute ─▶ verifier ─▶ pool releases or mints ─▶ recipient

The terms come from the contracts: the router's fee in the native token, the pool's fee in basis
points (rounded down), and a capacity bounded by both rate limits and the destination's lock box.
`config_checks.py` checks the configuration. A simulated payout of one unit by the destination's
pool detects a revoked minting right before anything is sent.

A selector is CCIP's number for a chain. Its on-ramp contract emits messages, its off-ramp delivers
them, and its verifier checks the signatures of the signers (`committee`). The lock box holds a
pool's locked tokens. The committee's `tag` is the verifier's 4-byte version, which each signature
covers.
"""

from collections.abc import Mapping, Sequence

from keeper.bridges.ccip.calls import (
    STATE_CHANGED_TOPIC,
    STATE_SUCCESS,
    committee_proof,
    execute,
    fee_read,
    message_of,
    send,
    signed_digest,
    stage_of,
    state_read,
)
from keeper.bridges.ccip.calls import Message as CcipMessage
from keeper.bridges.ccip.config_checks import CcipDeployment, VerifierCommittee, lane_checks
from keeper.bridges.deployments import DeployedBridge
from keeper.bridges.message import CcipTokens, ccip_extra_args, decode_ccip, decode_ccip_tokens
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
)
from keeper.chain.port import Call, Log
from keeper.common.abi import balance_of, calldata, decode_output, word
from keeper.common.bridge_class import BridgeClass
from keeper.common.hashing import type_hash

RELEASED_OR_MINTED_TOPIC = type_hash("ReleasedOrMinted(uint64,address,address,address,uint256)")
BPS = 10_000
FINAL = bytes(4)
"""Requests delivery after finality; faster messages have rate limits and fees of their own."""
_FAST_FINALITY = False
_OUTBOUND, _INBOUND = 0, 1
_BUCKET = "(uint128,uint32,bool,uint128,uint128)"
"""A rate limiter's token bucket: tokens, last update, enabled, capacity, tokens a second."""
_POOL_FEE_SIGNATURE = "getFee(address,uint64,uint256,address,bytes4,bytes)"
_POOL_FEE_TYPES = ("uint256", "uint32", "uint32", "uint16", "bool")
_PAY_OUT_SIGNATURE = (
    "releaseOrMint((bytes,uint64,address,uint256,address,bytes,bytes,bytes),bytes4)"
)


class Ccip(DeployedBridge[CcipDeployment]):
    """One token's pools over two or more chains."""

    name = "ccip"

    def __init__(
        self,
        asset: bytes,
        decimals: int,
        ends: Sequence[CcipDeployment],
        committee: VerifierCommittee,
        *,
        verifier: bytes,
        timing: LaneTiming,
        security: BridgeClass = BridgeClass.BONDED,
    ) -> None:
        super().__init__(asset, ends, verifier, timing, security)
        self.decimals, self.committee = decimals, committee
        self._selectors = {deployment.selector: deployment for deployment in ends}

    def address(self, crossing: Crossing) -> bytes:
        """Return the pool on the origin; unlike the router, it is specific to the token."""
        return self._deployments[crossing.origin].pool

    def quote_reads(self, crossing: Crossing) -> tuple[BridgeRead, ...]:
        """Return the configuration checks, then reads of fees, rate limits, payout and funds."""
        origin, destination = self._pair(crossing)
        checks = lane_checks(origin, destination, self.committee, self.decimals)
        buckets = "getCurrentRateLimiterState(uint64,bool)"
        pool_fee = origin.token, destination.selector, 1, bytes(20), FINAL, b""
        message = _transfer_message(origin, amount=1, recipient=origin.router)
        payout = self._payout_calldata(origin, destination)
        reads = [
            fee_read(origin.chain, origin.router, destination.selector, message),
            BridgeRead.of(origin.chain, origin.pool, _POOL_FEE_SIGNATURE, *pool_fee),
            BridgeRead.of(origin.chain, origin.pool, buckets, destination.selector, _FAST_FINALITY),
            BridgeRead.of(
                destination.chain, destination.pool, buckets, origin.selector, _FAST_FINALITY
            ),
            BridgeRead(
                destination.chain, Call(destination.pool, payout, sender=destination.off_ramp)
            ),
        ]
        if destination.lock_box:
            data = balance_of(destination.lock_box)
            reads.append(BridgeRead(destination.chain, Call(destination.token, data)))
        return (*(check.read for check in checks), *reads)

    def quoted(self, crossing: Crossing, replies: Sequence[bytes]) -> LaneTerms:
        """Return the terms, with a fault if the contracts differ from the configuration."""
        origin, destination = self._pair(crossing)
        checks = lane_checks(origin, destination, self.committee, self.decimals)
        term_replies = replies[len(checks) :]
        if len(term_replies) != 5 + bool(destination.lock_box):
            return LaneTerms(capacity=0, fault="some reads of its contracts have no result")
        fee_reply, pool_fee_reply, outbound_reply, inbound_reply, payout_reply = term_replies[:5]
        faults = (check.evaluate(reply) for check, reply in zip(checks, replies, strict=False))
        fault = next(filter(None, faults), "")
        try:
            (native_fee_wei,) = decode_output(("uint256",), fee_reply)
            *_, bps, _ = decode_output(_POOL_FEE_TYPES, pool_fee_reply)
            headroom = min(
                _rate_limit(outbound_reply, _OUTBOUND), _rate_limit(inbound_reply, _INBOUND)
            )
            if destination.lock_box:
                headroom = min(headroom, decode_output(("uint256",), term_replies[5])[0])
            if bps >= BPS:
                raise ValueError(f"a fee of {bps} basis points")
        except ValueError:
            return LaneTerms(
                capacity=0, fault=fault or "its contracts returned no valid fee or rate limit"
            )
        if headroom > 0 and payout_reply != (1).to_bytes(32, "big"):
            fault = fault or "its pool would not pay out"
        # The limits apply to the amount after the pool's fee, so the input may be larger.
        capacity = min(headroom * BPS // (BPS - bps), UNBOUNDED)
        return LaneTerms(fee_ppm=bps * 100, value=native_fee_wei, capacity=capacity, fault=fault)

    def sends(
        self, crossing: Crossing, amount: int, sender: bytes, recipient: bytes, terms: LaneTerms
    ) -> tuple[BridgeCall, ...]:
        """Return the router's allowance, and the message that moves the amount."""
        origin, destination = self._pair(crossing)
        approval = BridgeCall.approval(origin.chain, origin.token, origin.router, amount)
        message = _transfer_message(origin, amount, recipient)
        return approval, send(
            origin.chain, origin.router, destination.selector, message, terms.value
        )

    def sent(self, crossing: Crossing, logs: Sequence[Log]) -> tuple[Transfer, ...]:
        """Return the transfers of this token that the on-ramp sent over a crossing."""
        origin, destination = self._pair(crossing)
        raws = (message_of(origin.on_ramp, destination.selector, log) for log in logs)
        transfers = (self.decode_transfer(raw) for raw in raws if raw)
        return tuple(one for one in transfers if one and one.crossing == crossing)

    def decode_transfer(self, raw: bytes) -> Transfer | None:
        """Return the transfer of a message, or None unless it only transfers this token.

        A message with data or gas calls its receiver, which may refuse it for ever.
        """
        try:
            message = decode_ccip(raw)
            tokens = decode_ccip_tokens(message.token_transfer)
        except ValueError:
            return None
        origin = self._selectors.get(message.source)
        destination = self._selectors.get(message.destination)
        if origin is None or destination is None or origin is destination:
            return None
        if (message.on_ramp, message.off_ramp) != (word(origin.on_ramp), destination.off_ramp):
            return None
        if message.data or message.receive_gas or message.finality != FINAL:
            return None
        expected_tokens = self._expected_tokens(origin, destination, tokens.amount, tokens.receiver)
        if (
            tokens != expected_tokens
            or message.receiver != tokens.receiver
            or len(tokens.receiver) != 20
        ):
            return None
        crossing = Crossing(origin.chain, destination.chain, self.asset)
        return Transfer(message.id, crossing, tokens.receiver, tokens.amount, raw)

    def arrival_reads(self, transfer: Transfer) -> tuple[BridgeRead, ...]:
        """Return the read of the message's execution state on the destination's off-ramp."""
        destination = self._deployments[transfer.crossing.destination]
        return (state_read(destination.chain, destination.off_ramp, transfer.id),)

    def stage(self, transfer: Transfer, replies: Sequence[bytes]) -> Stage:
        """Return ARRIVED once the off-ramp reports the message as executed."""
        return stage_of(replies[0]) if len(replies) == 1 else Stage.SENT

    def delivery_contracts(self, transfer: Transfer) -> tuple[bytes, ...]:
        """Return the contracts on the destination whose logs show a delivery."""
        destination = self._deployments[transfer.crossing.destination]
        return destination.off_ramp, destination.pool

    def digest(self, transfer: Transfer) -> bytes:
        """Return the digest that a keeper signs for a final transfer."""
        return signed_digest(self.committee.tag, transfer.id)

    def deliver(self, transfer: Transfer, signatures: Mapping[bytes, bytes]) -> BridgeCall:
        """Return the transaction that delivers a transfer; `signatures` is keyed by signer."""
        destination = self._deployments[transfer.crossing.destination]
        proof = committee_proof(self.committee.tag, signatures)
        return execute(
            destination.chain,
            destination.off_ramp,
            transfer.payload,
            [destination.resolver],  # the contract that points to the verifier
            [proof],
        )

    def delivery(self, transfer: Transfer, logs: Sequence[Log]) -> Delivery | None:
        """Return the transaction that executed the message and paid the recipient the amount."""
        origin, destination = self._pair(transfer.crossing)
        origin_topic = origin.selector.to_bytes(32, "big")
        payout = (destination.token, destination.off_ramp, transfer.recipient)
        payout_data = b"".join(map(word, payout)) + transfer.amount.to_bytes(32, "big")
        for log in logs:
            if log.address != destination.off_ramp or not _executed(log, origin_topic, transfer.id):
                continue
            for other in logs:
                if (
                    other.transaction == log.transaction
                    and other.address == destination.pool
                    and other.topics == (RELEASED_OR_MINTED_TOPIC, origin_topic)
                    and other.data == payout_data
                ):
                    return Delivery(transfer, log.block, log.transaction)
        return None

    def _payout_calldata(self, origin: CcipDeployment, destination: CcipDeployment) -> bytes:
        """Return the call by which an off-ramp has its pool pay out one unit, to the router."""
        pool_data = self.decimals.to_bytes(32, "big")
        request = (
            word(origin.router), origin.selector, destination.router, 1, destination.token,
            word(origin.pool),
            pool_data, b"",
        )  # fmt: skip
        return calldata(_PAY_OUT_SIGNATURE, request, FINAL)

    def _expected_tokens(
        self, origin: CcipDeployment, destination: CcipDeployment, amount: int, receiver: bytes
    ) -> CcipTokens:
        """Return the token fields that a message of this token must have."""
        pool_data = self.decimals.to_bytes(32, "big")
        return CcipTokens(
            amount, word(origin.pool), word(origin.token), destination.token, receiver, pool_data
        )


def _transfer_message(origin: CcipDeployment, amount: int, recipient: bytes) -> CcipMessage:
    """Return a message that only moves tokens, with its fee in the native token."""
    extra = ccip_extra_args(gas_limit=0, out_of_order=True)
    return word(recipient), b"", [(origin.token, amount)], bytes(20), extra


def _rate_limit(reply: bytes, direction: int) -> int:
    """Return the amount that a pool's outbound or inbound rate limit allows.

    Raises:
        ValueError: the reply is not a pair of token buckets.
    """
    tokens, _, is_enabled, size, _ = decode_output((_BUCKET, _BUCKET), reply)[direction]
    return min(tokens, size) if is_enabled else UNBOUNDED


def _executed(log: Log, origin_topic: bytes, message_id: bytes) -> bool:
    """Return whether a log reports the execution of a message from a chain."""
    if len(log.topics) != 4 or log.topics[0] != STATE_CHANGED_TOPIC:
        return False
    return (log.topics[1], log.topics[3]) == (origin_topic, message_id) and (
        int.from_bytes(log.data[:32], "big") == STATE_SUCCESS
    )
