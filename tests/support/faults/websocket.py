"""A chain's WebSocket endpoint: its handshake, its calls, and its subscriptions to logs.

A subscription belongs to its connection and ends with it. It pushes the logs of new blocks only.
After a reorg it pushes the logs of the old blocks again with `removed: true`, and then those of the
new ones. Sources: geth's "Real-time Events" (https://geth.ethereum.org/docs/rpc/pubsub) and
Alchemy's "logs" (https://alchemy.com/docs/reference/logs).

The handshake, each message and each pushed log pass through the world like an HTTP request, so each
is counted as a call and the general faults strike it. An open connection has no HTTP status: a
rate limit, quota or key error becomes a JSON-RPC error, and an error page closes the connection.
"""

import heapq
import itertools
import math
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

import trio
from msgspec import json
from wsproto import ConnectionType, WSConnection, events

from tests.support.faults import clock
from tests.support.faults.anvil_client import NodeError
from tests.support.faults.chain import WorldChain
from tests.support.faults.services import Endpoint, Service, Tamper
from tests.support.faults.transport import HANG_S, LATENCY_S, Exchange, HttpReply, HttpRequest

HANDSHAKE, PUSH = "handshake", "eth_subscription"
"""The kinds of the request that opens a connection, and of a pushed log."""
LATE_S = 5.0
"""The delay of a log that is late or repeated."""
_UPGRADED = HttpReply(b"", 101)


@dataclass
class _Subscription:
    query: dict[str, Any]
    first_block: int
    pushed: list[Any] = field(default_factory=list)
    state: object = None
    """Changes with the chain's logs."""

    def new_logs(self, chain: WorldChain, head: int) -> list[Any]:
        """Return the logs that a reorg has removed, and then those that are new."""
        state, self.state = self.state, (chain.blocks[head].source, chain.blocks[-1].extra)
        if state == self.state or head < self.first_block:
            return []
        query = self.query | {"fromBlock": hex(self.first_block)}
        current = chain.logs(query, len(chain.blocks) - 1)
        removed = [log for log in self.pushed if log not in current]
        new = [log for log in chain.logs(query, head) if log not in self.pushed]
        self.pushed = [log for log in self.pushed if log in current] + new
        return [log | {"removed": True} for log in removed] + new


@dataclass(frozen=True, slots=True)
class _Message(HttpRequest):
    """A message on an open connection, with that connection's subscriptions by id."""

    subscriptions: dict[str, _Subscription] = field(default_factory=dict)


class WebSocketEndpoint(Endpoint):
    """A provider's WebSocket endpoint."""

    def __init__(self, name: str, chain: WorldChain) -> None:
        super().__init__(name, chain)
        self.handle = lambda _: _UPGRADED
        self.connections: list[WebSocketStream] = []
        self.push_faults: list[str] = []
        """Which of "late", "twice" and "reordered" now happen to the pushed logs."""
        self._ids = itertools.count(1)

    @property
    def has_subscription(self) -> bool:
        """Whether logs can reach a client."""
        return any(connection.is_subscribed for connection in self.connections)

    def calls(self, request: HttpRequest) -> list[tuple[str, Any]]:
        """Return the calls of a message, or the handshake."""
        return super().calls(request) if request.body else [(HANDSHAKE, request)]

    def identity(self, call: Any) -> str:
        """Return a text that is equal for calls that ask the same."""
        return HANDSHAKE if isinstance(call, HttpRequest) else super().identity(call)

    def answer(
        self, request: HttpRequest, calls: Sequence[Any], tampers: Sequence[Tamper]
    ) -> HttpReply:
        """Answer a message or the handshake."""
        return (Endpoint if request.body else Service).answer(self, request, calls, tampers)

    def execute(self, request: HttpRequest, call: Any, head: int) -> Any:
        """Return the result of one call. That of a push is its log."""
        assert isinstance(request, _Message)
        match call["method"], call.get("params"):
            case "eth_subscription", _:
                return call["log"]
            case "eth_subscribe", ["logs", query]:
                key = f"0x{next(self._ids):032x}"
                request.subscriptions[key] = _Subscription(query, head + 1)
                return key
            case "eth_unsubscribe", [key]:
                if request.subscriptions.pop(key, None) is None:
                    raise NodeError("subscription not found")
                return True
            case _:
                return super().execute(request, call, head)


class WebSocketStream(trio.abc.Stream):
    """A client's connection. The endpoint works inside the client's `receive_some`."""

    def __init__(self, endpoint: WebSocketEndpoint, exchange: Exchange) -> None:
        self._endpoint, self._exchange = endpoint, exchange
        self._subscriptions: dict[str, _Subscription] = {}
        self._protocol, self._text = WSConnection(ConnectionType.SERVER), ""
        self._unread, self._is_closed, self._is_silent = b"", False, False
        self._due: list[tuple[float, int, Callable[[], None]]] = []
        self._order, self._waiting = itertools.count(), trio.CancelScope()
        self._held: list[bytes] = []
        """A pushed log that waits for the next one."""
        endpoint.connections.append(self)

    @property
    def is_subscribed(self) -> bool:
        """Whether logs can reach the client."""
        return bool(self._subscriptions) and not self._is_silent

    async def send_all(self, data: bytes | bytearray | memoryview) -> None:
        """Start the requests that some bytes complete."""
        await trio.lowlevel.checkpoint_if_cancelled()
        if self._is_closed:
            raise trio.BrokenResourceError("connection reset by peer")
        self._protocol.receive_data(bytes(data))
        for event in self._protocol.events():
            if isinstance(event, events.Request):
                self._request(HttpRequest("GET", event.target), self._answer_handshake)
            elif isinstance(event, events.TextMessage):
                self._text += event.data
                if event.message_finished:
                    body, self._text = self._text.encode(), ""
                    self._request(self._message(body), partial(self._answer, body))
            elif isinstance(event, events.CloseConnection):
                self._after(LATENCY_S, self.close)

    async def wait_send_all_might_not_block(self) -> None:
        await trio.lowlevel.checkpoint()

    async def receive_some(self, max_bytes: int | None = None) -> bytes:
        """Do the endpoint's work until it has sent something, or has closed the connection."""
        await trio.lowlevel.checkpoint_if_cancelled()
        while not (self._unread or self._is_closed):
            if self._due and self._due[0][0] <= trio.current_time():
                heapq.heappop(self._due)[2]()
                continue
            with trio.move_on_at(self._due[0][0] if self._due else math.inf) as self._waiting:
                await trio.sleep_forever()
        size = max_bytes or len(self._unread)
        data, self._unread = self._unread[:size], self._unread[size:]
        return data

    async def aclose(self) -> None:
        self.close()

    def close(self) -> None:
        """Close the connection. Requests that have not arrived are lost."""
        if not self._is_closed:
            self._is_closed = True
            self._endpoint.connections.remove(self)
            self._waiting.cancel()

    def silence(self) -> None:
        """Drop everything in both directions from now on, and tell neither end."""
        self._is_silent = True

    def end_subscriptions(self) -> None:
        """Forget the subscriptions without notice, and go on answering calls."""
        self._subscriptions.clear()

    def _after(self, delay_s: float, work: Callable[[], None]) -> None:
        at = trio.current_time() + delay_s
        heapq.heappush(self._due, (at, next(self._order), work))
        if at < self._waiting.deadline:
            self._waiting.deadline = at

    def _message(self, body: bytes) -> _Message:
        return _Message("", "", body, subscriptions=self._subscriptions)

    def _request(self, request: HttpRequest, answer: Callable[[HttpReply | None], None]) -> None:
        arrive = self._exchange(request)

        def execute() -> None:
            if not self._is_silent:
                reply = arrive()
                self._after(LATENCY_S / 2 + (reply.delay_s if reply else 0), partial(answer, reply))

        self._after(LATENCY_S / 2, execute)

    def _write(self, message: bytes) -> None:
        if not self._is_silent:
            self._unread += self._protocol.send(events.TextMessage(message.decode()))

    def _answer_handshake(self, reply: HttpReply | None) -> None:
        if reply is None:
            self._after(HANG_S, self.close)
        elif reply.status == _UPGRADED.status:
            self._unread += self._protocol.send(events.AcceptConnection())
            self._on_block()
        else:
            self._unread += reply.encode()
            self.close()

    def _answer(self, request: bytes, reply: HttpReply | None) -> None:
        if reply is not None and (body := self._body_of(reply)):
            if reply.status != 200 and request.startswith(b"{"):  # a batch's refusal has no id
                body = json.encode(json.decode(body) | {"id": json.decode(request)["id"]})
            self._write(body)

    def _body_of(self, reply: HttpReply) -> bytes:
        """Return a reply as JSON. An error page closes the connection instead."""
        if reply.body.startswith((b"{", b"[")):
            return reply.body
        if reply.status == 429:
            error = {"code": 429, "message": "Too Many Requests"}
            return json.encode({"jsonrpc": "2.0", "id": None, "error": error})
        self.close()
        return b""

    # Pushes

    def _on_block(self) -> None:
        chain = self._endpoint.chain
        block_s = chain.rules.block_ms / 1000
        self._after(block_s - clock.now() % block_s + 0.002, self._on_block)
        if self.is_subscribed:
            chain.advance()
            head = chain.number_at(clock.now() - self._endpoint.lags_s[-1])
            for key, subscription in list(self._subscriptions.items()):
                for log in subscription.new_logs(chain, head):
                    call = {"id": None, "method": PUSH, "params": [key], "log": log}
                    arrive = self._exchange(self._message(json.encode(call)))
                    self._after(LATENCY_S / 2, partial(self._push, key, arrive))

    def _push(self, key: str, arrive: Callable[[], HttpReply | None]) -> None:
        reply, faults = arrive(), self._endpoint.push_faults
        if reply is None or not (body := self._body_of(reply)) or key not in self._subscriptions:
            return
        row = json.decode(body)
        params = {"subscription": key} | {n: row[n] for n in ("result", "error") if n in row}
        message = json.encode({"jsonrpc": "2.0", "method": PUSH, "params": params})
        if "reordered" in faults and not self._held:
            self._held.append(message)
            self._after(LATE_S, self._release)
            return
        if "late" in faults or "twice" in faults:
            self._after(LATE_S, partial(self._write, message))
        if reply.delay_s:
            self._after(reply.delay_s, partial(self._write, message))
        elif "late" not in faults:
            self._write(message)
        self._release()

    def _release(self) -> None:
        while self._held:
            self._write(self._held.pop())
