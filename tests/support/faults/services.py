"""The services that a keeper calls: any HTTP service, and a chain's JSON-RPC endpoint.

A service splits a request into calls, and names the kind of each by its method and purpose. The
sweep aims its faults at these kinds.
"""

import re
import zlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache, partial
from typing import Any

from msgspec import json

from keeper.chain.evm import aggregator
from tests.support.faults import clock
from tests.support.faults.anvil_client import NodeError
from tests.support.faults.chain import SignedTransaction, WorldChain
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply

Handler = Callable[[HttpRequest], HttpReply]
Tamper = Callable[[Any, Callable[[], Any]], Any]
"""Takes a call and a function that executes it. Returns a result or raises `NodeError`."""


def path_kind(request: HttpRequest) -> str:
    """Name a request by its method and path, without the numbers and hashes in the path."""
    return request.method + re.sub(r"(?<=/)(0x\w+|\d+)\b", "N", request.path)


@dataclass
class Service:
    """An HTTP service. Each request is one call.

    Args:
        name: its name in faults, without `@`.
        handle: answers a request at once.
        kind_of: names a request's kind, without `@`. Use the body if the path says too little.
        answers_matter: False for a receiver of notifications, which can only be unavailable.
    """

    name: str
    handle: Handler
    kind_of: Callable[[HttpRequest], str] = path_kind
    answers_matter: bool = True
    on_attempt: Callable[[HttpRequest], None] = lambda _: None
    """Sees every request, including those that a fault hides from `handle`."""

    def calls(self, request: HttpRequest) -> list[tuple[str, Any]]:
        """Return the kind and the content of each call in a request."""
        return [(self.kind_of(request), request)]

    def writes(self, request: HttpRequest) -> bool:
        """Return whether a request can move funds. Hyperliquid and GraphQL also read by POST."""
        reads = request.method == "GET" or request.path.endswith(("/info", "/graphql"))
        return self.answers_matter and not reads

    def identity(self, call: Any) -> str:
        """Return a text that is equal for calls that ask the same."""
        return f"{call.path} {re.sub(r'[0-9]{13}|[0-9a-f]{64}', '', call.query)} {call.body!r}"

    def answer(
        self, request: HttpRequest, calls: Sequence[Any], tampers: Sequence[Tamper]
    ) -> HttpReply:
        """Answer a request. Each call is executed through its tamper."""
        try:
            result = tampers[0](request, lambda: self.handle(request))
        except NodeError as error:
            return json_reply({"error": str(error)}, 400)
        return result if isinstance(result, HttpReply) else json_reply(result)


class Endpoint(Service):
    """A provider's JSON-RPC endpoint. `lags_s` are the lags of its nodes, which take turns."""

    def __init__(self, name: str, chain: WorldChain) -> None:
        super().__init__(name, lambda _: HttpReply(b"", 405))
        self.chain, self._turn = chain, 0
        self.lags_s: tuple[float, ...] = (0,)

    def calls(self, request: HttpRequest) -> list[tuple[str, Any]]:
        """Return the calls of a batch, or the only call."""
        body = json.decode(request.body)
        return [(_rpc_kind(call), call) for call in (body if type(body) is list else [body])]

    def writes(self, request: HttpRequest) -> bool:
        """Return whether a request sends a transaction."""
        return b'"eth_send' in request.body

    def identity(self, call: Any) -> str:
        """Return the method with its parameters."""
        return f"{call['method']} {call.get('params')}"

    def answer(
        self, request: HttpRequest, calls: Sequence[Any], tampers: Sequence[Tamper]
    ) -> HttpReply:
        """Answer all calls at one node's newest block."""
        chain, rows = self.chain, []
        chain.advance()
        self._turn += 1
        head = chain.number_at(clock.now() - self.lags_s[self._turn % len(self.lags_s)])
        for call, tamper in zip(calls, tampers, strict=True):
            execute = partial(self.execute, request, call, head)
            try:
                rows.append({"jsonrpc": "2.0", "id": call["id"], "result": tamper(call, execute)})
            except NodeError as error:
                rows.append({"jsonrpc": "2.0", "id": call["id"], "error": error.error})
        return HttpReply(json.encode(rows if request.body.startswith(b"[") else rows[0]))

    def reply(self, request: HttpRequest) -> HttpReply:
        """Answer a request without any fault."""
        calls = [call for _, call in self.calls(request)]
        return self.answer(request, calls, [lambda _, execute: execute()] * len(calls))

    def execute(self, request: HttpRequest, call: Any, head: int) -> Any:
        """Return the result of one call at a node's newest block, or raise `NodeError`."""
        return self.chain.answer(call["method"], call.get("params") or (), head)


def _rpc_kind(call: Any) -> str:
    """Name a call by its method, and by the function, event or block tag that it asks about."""
    method, params, purpose = call["method"], call.get("params", []), ""
    if method in ("eth_call", "eth_estimateGas"):
        data = params[0].get("data") or params[0].get("input") or ""
        aggregated = params[0].get("to") == "0x" + aggregator.ADDRESS.hex()
        purpose = _selectors(bytes.fromhex(data[2:])) if aggregated else data[2:10]
    elif method == "eth_sendRawTransaction":
        purpose = SignedTransaction.decode(params[0]).data[:4].hex()
    elif method == "eth_getLogs":
        purpose = f"{zlib.crc32(repr((params[0].get('topics') or [''])[0]).encode()):08x}"
    elif method in ("eth_getBlockByNumber", "eth_getTransactionCount"):
        tag = params[method == "eth_getTransactionCount"]
        purpose = tag if isinstance(tag, str) and tag.isalpha() else "number"
    return f"{method}:{purpose}" if purpose else str(method)


@cache
def _selectors(data: bytes) -> str:
    """Name an aggregated read by a checksum of the functions that it calls."""
    found, at = set(), 5  # the format is in keeper/chain/evm/aggregator.py
    while at < len(data):
        length = int.from_bytes(data[at + 20 : at + 23]) % 0xFFFFFF
        found.add(data[at + 23 : at + 23 + min(length, 4)])
        at += 23 + length
    return f"many-{zlib.crc32(b''.join(sorted(found))) % 0x10000:04x}"
