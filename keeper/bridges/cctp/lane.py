"""CCTP v2: USDC is burned on the origin, attested by Circle and minted on the destination.

    origin        TokenMessenger.depositForBurn ─▶ MessageSent(message)
    Circle        GET /v2/messages/DOMAIN?transactionHash=… ─▶ message, attestation
    destination   MessageTransmitter.receiveMessage(message, attestation) ─▶ the recipient has it

The sender fetches the attestation and delivers it (`AttestedBridge`). The fee is taken on
arrival, and a burn that offers too little waits for finality. A fast attestation (one given before
finality) expires at a block of the destination; Circle then signs again on request
(POST /v2/reattest/NONCE).

The attestation, also called the proof, is Circle's signature of the burn. A domain is CCTP's number
for a chain. A transfer's `payload` is the burn's transaction hash (32 bytes), then the message,
then the attestation once there is one.
"""

from collections.abc import Sequence
from copy import copy
from dataclasses import dataclass, replace
from typing import Any

from keeper.bridges import known
from keeper.bridges.cctp import fees
from keeper.bridges.cctp.message import (
    BODY_BYTES,
    FAST_THRESHOLD,
    FINALIZED_THRESHOLD,
    HEADER_BYTES,
    attests,
    decode,
)
from keeper.bridges.deployments import DeployedBridge
from keeper.bridges.port import (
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
from keeper.bridges.services import Fetch, ServiceQuote
from keeper.chain.port import Log
from keeper.common.abi import address, calldata, decode_output, word
from keeper.common.bridge_class import BridgeClass
from keeper.common.hashing import keccak, type_hash
from keeper.common.units import ChainId, ceil_div

MESSAGE_SENT_TOPIC = type_hash("MessageSent(bytes)")
MESSAGE_RECEIVED_TOPIC = type_hash("MessageReceived(address,uint32,bytes32,bytes32,uint32,bytes)")
_DEPOSIT = "depositForBurn(uint256,uint32,bytes32,address,bytes32,uint256,uint32)"
_EXPIRED = "must be re-signed"
"""Part of TokenMessengerV2's revert reason for an expired attestation."""
_SIGNATURE_BYTES = 65
"""Bytes of a signature: an attestation is one or more."""


@dataclass(frozen=True, slots=True)
class CctpDeployment:
    """CCTP on one chain: its domain, TokenMessengerV2, MessageTransmitterV2, and USDC."""

    chain: ChainId
    domain: int
    messenger: bytes
    transmitter: bytes
    token: bytes


class Cctp(DeployedBridge[CctpDeployment]):
    """Native USDC over two or more chains. Its trust model is a multisig: one company signs.

    `fee_ppm` is the fee ceiling, and `service` is the base URL of Circle's attestation API.
    `DeployedBridge` describes the other arguments.
    """

    name = "cctp"

    def __init__(
        self,
        asset: bytes,
        ends: Sequence[CctpDeployment],
        fee_ppm: int,
        service: str,
        *,
        verifier: bytes,
        timing: LaneTiming,
    ) -> None:
        super().__init__(asset, ends, verifier, timing, BridgeClass.MULTISIG)
        self._fee_ppm, self._service = fee_ppm, service.rstrip("/")
        self._threshold: int | None = None

    def in_mode(self, *, fast: bool) -> Cctp:
        """Return this bridge with only fast or only standard transfers, and no reserve in the fee.

        The recipient gets an unused reserve, so a reserve is a cost to a sender who pays others.
        """
        bridge = copy(self)
        bridge._threshold = FAST_THRESHOLD if fast else FINALIZED_THRESHOLD
        return bridge

    def address(self, crossing: Crossing) -> bytes:
        """Return the TokenMessenger on the origin."""
        return self._deployments[crossing.origin].messenger

    def quote_reads(self, crossing: Crossing) -> tuple[BridgeRead, ...]:
        """Return reads of both messengers' peers, the pause flags and the domains."""
        origin, destination = self._pair(crossing)
        remote = "remoteTokenMessengers(uint32)"
        return (
            BridgeRead.of(origin.chain, origin.messenger, remote, destination.domain),
            BridgeRead.of(destination.chain, destination.messenger, remote, origin.domain),
            BridgeRead.of(destination.chain, destination.messenger, "localMessageTransmitter()"),
            BridgeRead.of(origin.chain, origin.transmitter, "paused()"),
            BridgeRead.of(destination.chain, destination.transmitter, "paused()"),
            BridgeRead.of(origin.chain, origin.transmitter, "localDomain()"),
            BridgeRead.of(destination.chain, destination.transmitter, "localDomain()"),
        )

    def quoted(self, crossing: Crossing, replies: Sequence[bytes]) -> LaneTerms:
        """Return the fee ceiling, and any mismatch between the settings and the contracts."""
        origin, destination = self._pair(crossing)
        for deployment, domain in zip((origin, destination), replies[5:], strict=True):
            if fault := _configuration_error(deployment, domain):
                return LaneTerms(fault=fault)
        kinds = ("bytes32", "bytes32", "address", "bool", "bool")
        try:
            origin_peer, destination_peer, transmitter, *paused = (
                decode_output((kind,), reply)[0]
                for kind, reply in zip(kinds, replies[:5], strict=True)
            )
        except ValueError:
            return LaneTerms(fault="the configured addresses are not CCTP v2 contracts")
        fault = ""
        if origin_peer != word(destination.messenger) or destination_peer != word(origin.messenger):
            wrong = destination if origin_peer != word(destination.messenger) else origin
            fault = (
                f"domain {wrong.domain} does not lead to the messenger configured for"
                f" {known.chain_name(wrong.chain)}; check its domain and messenger"
            )
        elif address(transmitter) != destination.transmitter:
            fault = (
                f"the messenger on {known.chain_name(destination.chain)} uses another transmitter"
            )
        elif any(paused):
            fault = "CCTP is paused"
        return LaneTerms(fee_ppm=self._fee_ppm, fault=fault)

    async def service_quote(
        self, crossing: Crossing, amount: int, terms: LaneTerms, fetch: Fetch
    ) -> ServiceQuote:
        """Return Circle's current fee, limit and time for an amount."""
        origin, destination = self._pair(crossing)
        request = self._service, (origin.domain, destination.domain), amount, terms
        fast_s, standard_s = ceil_div(self.timing.p95_ms, 1000), known.cctp_standard_s(origin.chain)
        if self._threshold is None:
            return await fees.quote(*request, fast_s=fast_s, standard_s=standard_s, fetch=fetch)
        seconds = fast_s if self._threshold == FAST_THRESHOLD else standard_s
        return ServiceQuote(await fees.exact_terms(*request, self._threshold, fetch), seconds)

    async def current_fee_ppm(self, crossing: Crossing, fetch: Fetch) -> int | None:
        """Return what Circle charges for a burn of `sends`, or None without an answer."""
        origin, destination = self._pair(crossing)
        domains, threshold = (origin.domain, destination.domain), self._threshold or FAST_THRESHOLD
        return await fees.current_fee_ppm(self._service, domains, threshold, fetch)

    def sends(
        self, crossing: Crossing, amount: int, sender: bytes, recipient: bytes, terms: LaneTerms
    ) -> tuple[BridgeCall, ...]:
        """Return the approval and the burn. Any account may deliver it."""
        origin, destination = self._pair(crossing)
        approval = BridgeCall.approval(origin.chain, origin.token, origin.messenger, amount)
        max_fee = amount - amount_after_fees(terms, amount)
        burn = calldata(
            _DEPOSIT,
            amount,
            destination.domain,
            word(recipient),
            origin.token,
            bytes(32),  # destinationCaller: any account
            max_fee,
            self._threshold or FAST_THRESHOLD,
        )
        return approval, BridgeCall(origin.chain, origin.messenger, burn)

    def sent(self, crossing: Crossing, logs: Sequence[Log]) -> tuple[Transfer, ...]:
        """Return the burns of this token that go over a crossing.

        Two equal burns have equal messages, so the ID is derived from the log's position.
        """
        origin, destination = self._pair(crossing)
        transfers = []
        for log in logs:
            if log.address != origin.transmitter or log.topics[:1] != (MESSAGE_SENT_TOPIC,):
                continue
            raw = decode_output(("bytes",), log.data)[0]
            try:
                burn = decode(raw)
            except ValueError:
                continue
            route = (burn.source, burn.destination, burn.sender, burn.messenger, burn.token)
            if route != (
                origin.domain, destination.domain, word(origin.messenger),
                word(destination.messenger), word(origin.token),
            ):  # fmt: skip
                continue
            transfer_id = keccak(log.transaction + log.position.to_bytes(4, "big"))
            min_out, payload = burn.amount - burn.max_fee, log.transaction + raw
            transfers.append(Transfer(transfer_id, crossing, burn.recipient[12:], min_out, payload))
        return tuple(transfers)

    def proof_url(self, transfer: Transfer) -> str:
        """Return the URL of a transfer's attestation."""
        domain = self._deployments[transfer.crossing.origin].domain
        return (
            f"{self._service}/v2/messages/{domain}?transactionHash=0x{transfer.payload[:32].hex()}"
        )

    def proven(self, transfer: Transfer, answer: Any) -> Transfer | None:
        """Return the transfer with its proof, or None while there is none.

        Args:
            transfer: as `sent` returned it.
            answer: the service's JSON. It is untrusted; the contract checks the signatures.
        """
        logged = transfer.payload[32:]
        rows = answer.get("messages") if isinstance(answer, dict) else None
        for row in rows if isinstance(rows, list) else ():
            if not isinstance(row, dict) or row.get("status") != "complete":
                continue
            try:
                message, attestation = (
                    bytes.fromhex(str(row.get(key, "")).removeprefix("0x"))
                    for key in ("message", "attestation")
                )
            except ValueError:
                continue
            if (
                len(message) == HEADER_BYTES + BODY_BYTES
                and attests(message, logged)
                and attestation
                and len(attestation) % _SIGNATURE_BYTES == 0
            ):
                return replace(transfer, payload=transfer.payload[:32] + message + attestation)
        return None

    def delivery_call(self, transfer: Transfer) -> BridgeCall:
        """Return the transaction that delivers a proven transfer."""
        destination = self._deployments[transfer.crossing.destination]
        end = 32 + HEADER_BYTES + BODY_BYTES  # the message has no hook data
        message, attestation = transfer.payload[32:end], transfer.payload[end:]
        data = calldata("receiveMessage(bytes,bytes)", message, attestation)
        return BridgeCall(destination.chain, destination.transmitter, data)

    def renewal_url(self, transfer: Transfer, refusal: str) -> str:
        """Return the URL that renews an expired attestation; empty for any other rejection."""
        nonce = decode(transfer.payload[32:]).nonce
        return f"{self._service}/v2/reattest/0x{nonce.hex()}" if _EXPIRED in refusal else ""

    def arrival_reads(self, transfer: Transfer) -> tuple[BridgeRead, ...]:
        """Return the read of whether the nonce was used. Only an attested transfer has a nonce."""
        destination = self._deployments[transfer.crossing.destination]
        nonce = decode(transfer.payload[32:]).nonce
        if not any(nonce):
            return ()
        signature = "usedNonces(bytes32)"
        return (BridgeRead.of(destination.chain, destination.transmitter, signature, nonce),)

    def stage(self, transfer: Transfer, replies: Sequence[bytes]) -> Stage:
        """Return READY once it is proven, ARRIVED once it was minted."""
        if not replies:
            return Stage.SENT
        return Stage.ARRIVED if any(replies[0]) else Stage.READY

    def delivery_contracts(self, transfer: Transfer) -> tuple[bytes, ...]:
        """Return the transmitter of the destination."""
        return (self._deployments[transfer.crossing.destination].transmitter,)

    def delivery(self, transfer: Transfer, logs: Sequence[Log]) -> Delivery | None:
        """Return the transaction that minted it, with the amount after the charged fee."""
        destination = self._deployments[transfer.crossing.destination]
        nonce = decode(transfer.payload[32:]).nonce
        for log in logs:
            matches_nonce = log.topics[:3:2] == (MESSAGE_RECEIVED_TOPIC, nonce)
            if log.address == destination.transmitter and matches_nonce and any(nonce):
                *_, body = decode_output(("uint32", "bytes32", "bytes"), log.data)
                burn = decode(transfer.payload[32 : 32 + HEADER_BYTES] + body)
                minted = replace(transfer, amount=burn.amount - burn.fee)
                return Delivery(minted, log.block, log.transaction)
        return None


def _configuration_error(deployment: CctpDeployment, reported_domain: bytes) -> str:
    """Return why one chain's domain or token is wrong, or an empty string.

    The messenger has one address on all public chains, so a wrong domain passes every other check
    and would mint on another chain.
    """
    chain = known.chain_name(deployment.chain)
    public = "0x" + deployment.messenger.hex() == known.table()["cctp"]["messenger"].lower()
    domain = known.cctp_domain(deployment.chain) if public else None
    if len(reported_domain) == 32:
        domain = int.from_bytes(reported_domain, "big")
    if domain not in (None, deployment.domain):
        return f"the CCTP domain of {chain} is {domain}, but {deployment.domain} is configured"
    native = known.tokens(deployment.chain).get("USDC", deployment.token)
    if deployment.token != native and (
        public or known.token_symbol(deployment.chain, deployment.token)
    ):
        return (
            f"the token on {chain} is {known.describe_token(deployment.chain, deployment.token)},"
            f" but CCTP carries only {known.describe_token(deployment.chain, native)}"
        )
    return ""
