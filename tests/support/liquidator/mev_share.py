"""A node of MEV-Share on loopback, as its documentation has it: a stream of events, a bundle relay.

GET  ─▶ text/event-stream, with keep-alives             POST ─▶ mev_sendBundle, signed
"""

import json
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Any

import trio
from eth_abi.abi import encode
from eth_account import Account
from eth_account.messages import encode_defunct

from keeper.common.hashing import keccak

FORWARD = keccak(b"forward(address,bytes)")[:4]
TRANSMIT = keccak(b"transmitSecondary(bytes32[3],bytes,bytes32[],bytes32[],bytes32)")[:4]


def update(feed: str, answers: Sequence[int], behind: bytes = b"\x11" * 32) -> dict[str, Any]:
    """Return the event of an oracle transaction with these answers, in the oracle's sort order."""
    report = encode(
        ("uint32", "bytes32", "int192[]", "int192"), (1, bytes(32), sorted(answers), 10**18)
    )
    types = ("bytes32[3]", "bytes", "bytes32[]", "bytes32[]", "bytes32")
    seals = [b"\x01" * 32] * 6
    inner = TRANSMIT + encode(types, ([bytes(32)] * 3, report, seals, seals, bytes(32)))
    call = FORWARD + encode(("address", "bytes"), (feed, inner))
    sent = {"to": "0x" + "45" * 20, "functionSelector": "0x6fadcf72", "callData": "0x" + call.hex()}
    return {"hash": "0x" + behind.hex(), "logs": None, "txs": [sent]}


class MevShare:
    """The stand-in node, with the bundles that it received."""

    def __init__(self) -> None:
        self.url, self.refusal = "", ""
        self.bundles: list[dict[str, Any]] = []
        self.signers: list[str] = []
        self.take: Callable[[dict[str, Any]], Awaitable[None]] | None = None
        self.listeners: list[trio.abc.Stream] = []

    async def tell(self, event: Any) -> None:
        raw = event if isinstance(event, bytes) else json.dumps(event).encode()
        for stream in self.listeners:
            await stream.send_all(b"data: " + raw + b"\n\n")

    async def serve(self, stream: trio.abc.Stream) -> None:
        raw = b""
        while b"\r\n\r\n" not in raw:
            piece = await stream.receive_some()
            if not piece:
                return
            raw += bytes(piece)
        head, _, body = raw.partition(b"\r\n\r\n")
        if head.startswith(b"GET"):
            kind = b"HTTP/1.1 200 OK\r\nContent-Type: text/event-stream\r\n\r\n:ping\n\n"
            await stream.send_all(kind)
            self.listeners.append(stream)
            await stream.receive_some()
            self.listeners.remove(stream)
            return
        lines = [line.partition(b":") for line in head.split(b"\r\n")]
        headers = {name.lower(): value.strip() for name, _, value in lines}
        while len(body) < int(headers[b"content-length"]):
            body += bytes(await stream.receive_some())
        answer = json.dumps(await self._answer(body, headers)).encode()
        size = f"Content-Length: {len(answer)}\r\nConnection: close\r\n\r\n".encode()
        await stream.send_all(b"HTTP/1.1 200 OK\r\n" + size + answer)

    async def _answer(self, body: bytes, headers: dict[bytes, bytes]) -> dict[str, Any]:
        signer, _, seal = headers.get(b"x-flashbots-signature", b":").decode().partition(":")
        message = encode_defunct(text="0x" + keccak(body).hex())
        if self.refusal or Account.recover_message(message, signature=seal) != signer:
            reason = self.refusal or f"error in signature check {signer}"
            return {"jsonrpc": "2.0", "id": 1, "error": {"code": -32600, "message": reason}}
        request = json.loads(body)
        assert request["method"] == "mev_sendBundle"
        (sent,) = request["params"]
        self.signers.append(signer)
        self.bundles.append(sent)
        if self.take is not None:
            await self.take(sent)
        name = "0x" + keccak(body).hex()
        return {"jsonrpc": "2.0", "id": request["id"], "result": {"bundleHash": name}}


@asynccontextmanager
async def mev_share() -> AsyncIterator[MevShare]:
    """Run one on a free port."""
    node = MevShare()

    async def served(stream: trio.abc.Stream) -> None:
        try:
            await node.serve(stream)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return
        finally:
            await trio.aclose_forcefully(stream)

    async with trio.open_nursery() as nursery:
        (listener, *_) = await nursery.start(partial(trio.serve_tcp, served, 0, host="127.0.0.1"))
        node.url = f"http://127.0.0.1:{listener.socket.getsockname()[1]}"
        yield node
        nursery.cancel_scope.cancel()
