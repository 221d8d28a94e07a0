"""A local stand-in for Circle's CCTP service. It follows the published API (openapi/cctp.yaml).

DevCctp's MessageSent ─▶ nonce, fee and finality filled in, signed ─▶ GET /v2/messages/DOMAIN

CCTP bridges USDC by burning it on one chain and minting it on another, against this service's
signature (the attestation).

It also serves the fee and allowance endpoints. A burn that offers less than the fee, or exceeds the
allowance, stays pending with a `delayReason`; the real service would attest it after finality.
A burn that requests a standard transfer is attested without a fee, once its block is final.
"""

import json
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import permutations
from typing import Any
from urllib.parse import parse_qs

import trio

from keeper.bridges.cctp.lane import MESSAGE_SENT_TOPIC
from keeper.bridges.cctp.message import (
    BODY_BYTES,
    FAST_THRESHOLD,
    FINALIZED_THRESHOLD,
    HEADER_BYTES,
    decode,
)
from keeper.common.abi import decode_output
from keeper.common.crypto.ecdsa import sign
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.units import ceil_div
from keeper.devnet.contract_harness import Contract
from keeper.web.server import Response, Route, Server

POLL_S = 0.25
ATTESTATION_DELAY_S = 2.0
"""Delay from a burn to its attestation. The real service takes 8 to 20 s."""
FEE_PPM = 100
REREAD_BLOCKS = 64
"""Each poll reads this many old blocks again, so its cost does not grow with the chain."""


def _is_fast(log: Mapping[str, str]) -> bool:
    """Return whether a burn's minimum finality, at byte 140 of its message, is the fast one."""
    (raw,) = decode_output(("bytes",), bytes.fromhex(log["data"][2:]))
    return int.from_bytes(raw[140:144]) <= FAST_THRESHOLD


def nonce_of(log: Mapping[str, str]) -> bytes:
    """Return the nonce that the service gives to a burn."""
    return keccak(f"{log['transactionHash']}{log['logIndex']}".encode())


@dataclass
class CctpAttester:
    """Attests the burns of some chains.

    Args:
        key: the attester's private key, which all contracts trust.
        contracts: the `DevCctp` mock bridges by domain, which is CCTP's number for a chain.
        fee_ppm: the fee of a fast transfer.
        allowance: whole USDC left for fast transfers.
        status: an HTTP status other than 200 makes every request fail with it.
    """

    key: bytes
    contracts: Mapping[int, Contract]
    fee_ppm: int = FEE_PPM
    allowance: int = 10_000_000
    status: int = 200
    attested: dict[str, list[dict[str, Any]]] = field(default_factory=dict)

    async def run(self, port: int, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Serve until cancelled."""
        async with trio.open_nursery() as nursery:
            await nursery.start(Server("127.0.0.1", port, self.routes(self.contracts)).run)
            task_status.started()
            for contract in self.contracts.values():
                nursery.start_soon(self._follow, contract)

    def routes(self, domains: Collection[int]) -> dict[str, Route]:
        """Return the API's handlers by path."""
        routes: dict[str, Route] = {f"/v2/messages/{domain}": self._answer for domain in domains}
        routes["/v2/fastBurn/USDC/allowance"] = lambda _: self._json({"allowance": self.allowance})
        for source, destination in permutations(domains, 2):
            routes[f"/v2/burn/USDC/fees/{source}/{destination}"] = self._fees
        return routes

    def _answer(self, query: str) -> Response:
        transaction = parse_qs(query).get("transactionHash", [""])[0].lower()
        messages = self.attested.get(transaction)
        if messages is None and self.status == 200:
            return Response(b'{"error": "Message not found"}', 404)
        return self._json({"messages": messages})

    def _fees(self, _: str) -> Response:
        fees = {FAST_THRESHOLD: self.fee_ppm / 100, FINALIZED_THRESHOLD: 0}
        return self._json(
            [{"finalityThreshold": threshold, "minimumFee": fees[threshold]} for threshold in fees]
        )

    def _json(self, body: object) -> Response:
        return Response(json.dumps(body).encode() if self.status == 200 else b"", self.status)

    async def _follow(self, contract: Contract) -> None:
        rpc, seen = contract.chain.anvil.rpc, set[tuple[str, str]]()
        query = {
            "address": contract.address,
            "topics": ["0x" + MESSAGE_SENT_TOPIC.hex()],
            "fromBlock": "0x0",
        }
        waiting: list[Mapping[str, str]] = []
        while True:
            try:
                final = -1
                if waiting:
                    block = await rpc.call("eth_getBlockByNumber", ["finalized", False])
                    final = int(block["number"], 16)
                head = int(await rpc.call("eth_blockNumber"), 16)
                found = await rpc.call("eth_getLogs", [query])
            except RemoteFault:  # the chain is paused
                await trio.sleep(POLL_S)
                continue
            logs = [log for log in found if (log["transactionHash"], log["logIndex"]) not in seen]
            seen |= {(log["transactionHash"], log["logIndex"]) for log in logs}
            query["fromBlock"] = hex(max(0, head - REREAD_BLOCKS))
            await trio.sleep(ATTESTATION_DELAY_S if logs else POLL_S)
            waiting += logs
            due = [log for log in waiting if _is_fast(log) or int(log["blockNumber"], 16) <= final]
            waiting = [log for log in waiting if log not in due]
            self.attest(due)

    def attest(self, logs: Sequence[Mapping[str, str]], *, is_final: bool = False) -> None:
        """Sign the messages of some `MessageSent` logs; in a final block, as standard transfers."""
        for log in logs:
            (raw,) = decode_output(("bytes",), bytes.fromhex(log["data"][2:]))
            message = bytearray(raw)
            nonce = nonce_of(log)
            # The offsets are those of CCTP v2's amount, nonce, finality and fee, in this order.
            amount = int.from_bytes(raw[HEADER_BYTES + 68 : HEADER_BYTES + 100], "big")
            is_fast = _is_fast(log) and not is_final
            fee = ceil_div(amount * self.fee_ppm, 10**6) if is_fast else 0
            message[12:44] = nonce
            message[144:148] = (FAST_THRESHOLD if is_fast else FINALIZED_THRESHOLD).to_bytes(4)
            message[HEADER_BYTES + 164 : HEADER_BYTES + 196] = fee.to_bytes(32, "big")
            assert len(message) == HEADER_BYTES + BODY_BYTES
            attestation = sign(self.key, keccak(bytes(message)))
            row: dict[str, Any] = {
                "message": "0x" + message.hex(), "eventNonce": "0x" + nonce.hex(),
                "attestation": "0x" + attestation.hex(), "cctpVersion": 2, "status": "complete",
            }  # fmt: skip
            if decode(raw).max_fee < fee or (is_fast and amount > self.allowance * 10**6):
                too_cheap = decode(raw).max_fee < fee
                delay = "insufficient_fee" if too_cheap else "insufficient_allowance_available"
                row |= {"message": "0x", "attestation": "PENDING", "delayReason": delay}
                row |= {"status": "pending_confirmations"}
            self.attested.setdefault(log["transactionHash"].lower(), []).append(row)
