"""Concurrent JSON-RPC calls over one websocket or IPC (unix socket) connection.

    call(7) call(8) ──▶ one stream ──▶ responses in any order, matched by id
                                  └──▶ eth_subscription: new heads, and logs

`run` connects, reads, and reconnects after a pause, which grows until a connection has answered.
A call waits for the first attempt to connect, and fails at once with the cause while attempts fail.
A subscription's first notification may arrive before its own reply.

Networks can drop a connection silently. A connection is therefore closed if it does not open in
time, or if nothing arrives for too long after a request.
"""

import itertools
import math
import ssl
from collections import deque
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager, suppress
from functools import partial
from typing import Any, NoReturn, Protocol

import trio
import trio_websocket

from keeper.chain import rpc
from keeper.chain.provider_limits import NEEDS_COOLDOWN
from keeper.chain.rpc import Request
from keeper.common import endpoint_url
from keeper.common.endpoint_url import EndpointUrl
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.schedule import Backoff, Schedule
from keeper.common.text import printable
from keeper.web.dial import dial
from keeper.web.pause import Pause, retry_after_s

_RECONNECT = Backoff(0.2, 5)
_OPEN_TIMEOUT_S = 10.0
"""The timeout for opening a websocket, enough for TLS and one request over any distance."""
_SUBSCRIBE_TIMEOUT_S = 5.0
_LIMITED_PAUSE_S = 60.0
"""The pause after a provider's limits have refused the subscription to heads."""
_READ_TIMEOUT_S = 20.0
"""The read timeout. It exceeds the slowest response, and heads are polled every few seconds."""
_UNSUBSCRIBE_S = 1.0
_MAX_QUEUED_MESSAGES = 64
"""Messages the websocket library may queue before it stops reading from the network."""


class MessageSocket(Protocol):
    """A connection that carries whole messages."""

    async def send(self, message: bytes) -> None:
        """Send one message."""

    async def receive(self) -> bytes:
        """Return the next message."""


OpenSocket = Callable[[], AbstractAsyncContextManager[MessageSocket]]
_CONNECTION_ERRORS = (OSError, trio.BrokenResourceError, trio.ClosedResourceError, ssl.SSLError)


class WebsocketLink:
    """Messages over a websocket, as text because providers expect text."""

    def __init__(self, connection: trio_websocket.WebSocketConnection) -> None:
        self._connection = connection

    async def send(self, message: bytes) -> None:
        """Send one message."""
        try:
            await self._connection.send_message(message.decode())
        except trio_websocket.ConnectionClosed as error:
            raise trio.BrokenResourceError("websocket closed") from error

    async def receive(self) -> bytes:
        """Return the next message."""
        try:
            message = await self._connection.get_message()
        except trio_websocket.ConnectionClosed as error:
            raise trio.BrokenResourceError("websocket closed") from error
        return message.encode() if isinstance(message, str) else bytes(message)


class IpcLink:
    """Newline-delimited messages over a unix socket."""

    def __init__(self, stream: trio.abc.Stream) -> None:
        self._stream, self._sending = stream, trio.Lock()
        self._buffer, self._scanned = bytearray(), 0

    async def send(self, message: bytes) -> None:
        """Send one message."""
        async with self._sending:
            await self._stream.send_all(message + b"\n")

    async def receive(self) -> bytes:
        """Return the next message."""
        while True:
            end = self._buffer.find(b"\n", self._scanned)
            if end >= 0:
                message = bytes(self._buffer[:end])
                del self._buffer[: end + 1]
                self._scanned = 0
                return message
            self._scanned = len(self._buffer)
            if self._scanned > rpc.MAX_BODY:
                raise trio.BrokenResourceError("message too large")
            chunk = await self._stream.receive_some(65536)
            if not chunk:
                raise trio.BrokenResourceError("socket closed")
            self._buffer += chunk


@asynccontextmanager
async def open_websocket(
    at: EndpointUrl, tls: ssl.SSLContext | None = None
) -> AsyncIterator[MessageSocket]:
    """Open a websocket on our own stream, because the library leaks streams that the peer closed.

    The library's reader runs as a separate task. It raises an exception group if the peer rejects
    the handshake or sends invalid data, and ends silently if the peer disconnects before it.
    """
    stream: trio.abc.Stream | None = None
    fault: Exception | None = None
    try:
        async with trio.open_nursery() as nursery:
            try:
                with trio.fail_after(_OPEN_TIMEOUT_S):
                    stream = await dial(at, tls)
                    connection = await trio_websocket.wrap_client_stream(
                        nursery,
                        stream,  # type: ignore[arg-type]  # any stream will do
                        at.netloc,
                        at.target,
                        extra_headers=[
                            (name.encode(), value.encode()) for name, value in at.headers
                        ],
                        max_message_size=rpc.MAX_BODY,
                        message_queue_size=_MAX_QUEUED_MESSAGES,
                    )
                yield WebsocketLink(connection)
            except trio.TooSlowError:
                fault = rpc.endpoint_down(at.name, f"no websocket within {_OPEN_TIMEOUT_S:g} s")
            except Exception as error:  # noqa: BLE001 raised below; in here it would become a group
                fault = error
            nursery.cancel_scope.cancel()
    except* trio_websocket.ConnectionRejected as refusals:
        status = getattr(refusals.exceptions[0], "status_code", 0)
        pause_s = retry_after_s(getattr(refusals.exceptions[0], "headers", ()))
        fault = rpc.HttpStatusError(at.name, status, " instead of a websocket", pause_s)
    except* Exception as group:  # noqa: BLE001 the library's reader fails on invalid data
        fault = rpc.endpoint_down(at.name, f"no websocket: {group.exceptions[0]}")
    finally:
        if stream is not None:
            await trio.aclose_forcefully(stream)
    if fault is not None:
        raise fault


@asynccontextmanager
async def _ipc(path: str) -> AsyncIterator[MessageSocket]:
    async with await trio.open_unix_socket(path) as stream:
        yield IpcLink(stream)


class SocketRpc:
    """One websocket (ws, wss) or IPC (a path, or ipc://path) endpoint."""

    def __init__(
        self, url: str, tls: ssl.SSLContext | None = None, transport: OpenSocket | None = None
    ) -> None:
        """Store the URL; `run` opens the connection, with `transport` if there is one.

        Raises:
            ConfigError: the URL is neither a websocket nor a path.
        """
        url = endpoint_url.strip_url(url)
        scheme = _scheme(url)
        self._redact: Callable[[str], str] = str
        if scheme in ("ws", "wss"):
            at = endpoint_url.parse(url, ("ws", "wss"))
            self.name, self._redact = at.name, at.redact
            self._open = transport or partial(open_websocket, at, tls)
        elif scheme in ("", "ipc"):
            path = url.removeprefix("ipc://")
            self.name = f"ipc://{endpoint_url.redact_url(path)}"
            self._open = transport or partial(_ipc, path)
        else:
            raise ConfigError(
                "endpoint must be a ws(s) URL or a socket path", where=endpoint_url.redact_url(url)
            )
        self.pause, self._ids = Pause(url, rpc.LONGEST_PAUSE_S), itertools.count(1)
        self._attempts = Schedule(_RECONNECT)
        """The attempts to connect. One has succeeded once its connection has answered."""
        self._link: MessageSocket | None = None
        self._connected, self._closed = trio.Event(), trio.Event()
        self._waiting: dict[int, tuple[trio.Event, list[Any]]] = {}
        self._pending_batch_ids: set[int] = set()
        self._subscribers: dict[str, Callable[[Any], None]] = {}
        self._notified_early: deque[tuple[str, Any]] = deque(maxlen=_MAX_QUEUED_MESSAGES)
        self._cannot_connect = False
        self._unanswered_since = math.inf
        """The time of the first request that was sent after the last received message."""

    async def run(self) -> None:
        """Stay connected until cancelled."""
        while True:
            while self.pause.left_s:
                self._attempts.fail("it refused a request, and its Retry-After has not passed")
                self._drop()
                await trio.sleep_until(self.pause.end)
            try:
                async with self._open() as link:
                    self._link = link
                    self._connected.set()
                    await self._read(link)
            except _CONNECTION_ERRORS as error:
                self._attempts.fail(printable(self._redact(str(error))) or type(error).__name__)
            except RemoteFault as fault:
                self._attempts.fail(fault.detail)
                self.pause.begin(fault.retry_after_s or 0, fault.detail)
            finally:
                self._drop()
            await trio.sleep(self._attempts.retry_s)

    def _lost(self) -> RemoteFault:
        return rpc.endpoint_down(self.name, self._attempts.failure or "not connected")

    def _drop(self) -> None:
        """Fail all pending calls, because their responses can no longer arrive."""
        self._cannot_connect = self._link is None
        self._link, self._unanswered_since = None, math.inf
        self._connected.set()  # wakes the tasks that waited for an attempt that failed
        self._closed.set()
        self._connected, self._closed = trio.Event(), trio.Event()
        self._subscribers.clear()
        self._notified_early.clear()
        for event, _ in self._waiting.values():
            event.set()
        self._waiting.clear()

    async def _next(self, link: MessageSocket) -> bytes:
        """Return the next message; fail if a request has had no response for the read timeout."""
        while (now := trio.current_time()) < self._unanswered_since + _READ_TIMEOUT_S:
            with trio.move_on_at(min(self._unanswered_since, now) + _READ_TIMEOUT_S):
                message = await link.receive()
                self._unanswered_since = math.inf
                return message
        raise trio.BrokenResourceError(f"silent for {_READ_TIMEOUT_S:g} s")

    async def _read(self, link: MessageSocket) -> None:
        while True:
            message = rpc.decode(self.name, await self._next(link))
            if isinstance(message, list):
                numbers = [_response_id(entry) for entry in message if isinstance(entry, dict)]
                waiter = next((self._waiting.pop(n) for n in numbers if n in self._waiting), None)
            elif not isinstance(message, dict):
                raise rpc.malformed(self.name, "message is neither an object nor a list")
            elif message.get("id", 0) is None and "error" in message:
                self._fail_pending_batches(message)
                continue
            elif "id" in message:
                waiter = self._waiting.pop(_response_id(message), None)
            else:
                self._on_notification(message)
                continue
            if waiter is not None:
                self._attempts.succeed()
                waiter[1].append(message)
                waiter[0].set()

    def _fail_pending_batches(self, message: dict[str, Any]) -> None:
        """Deliver an error without an id to every pending batch.

        The refusal of a whole batch has no id. Batches that it did not concern are retried.
        """
        for number in self._pending_batch_ids & self._waiting.keys():
            event, responses = self._waiting.pop(number)
            responses.append(message)
            event.set()

    def _on_notification(self, message: dict[str, Any]) -> None:
        parameters = message.get("params")
        if not isinstance(parameters, dict):
            return
        key, result = str(parameters.get("subscription")), parameters.get("result")
        if key in self._subscribers:
            self._subscribers[key](result)
        else:
            self._notified_early.append((key, result))

    async def _exchange(self, number: int, body: bytes) -> Any:
        while self._link is None:
            if self._cannot_connect:
                raise rpc.unreachable(self.name, f"cannot connect: {self._attempts.failure}")
            await self._connected.wait()
        event, responses = trio.Event(), list[Any]()
        self._waiting[number] = (event, responses)
        self._unanswered_since = min(self._unanswered_since, trio.current_time())
        try:
            await self._link.send(body)
            await event.wait()
        except _CONNECTION_ERRORS as error:
            raise rpc.endpoint_down(
                self.name, printable(self._redact(str(error))) or type(error).__name__
            ) from error
        finally:
            self._waiting.pop(number, None)
        if not responses:
            raise self._lost()
        return responses[0]

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Return the result of one call."""
        number = next(self._ids)
        body = rpc.encode(rpc.frame(number, method, params))
        context = rpc.ResponseContext(redact=self._redact)
        return rpc.result(self.name, await self._exchange(number, body), context)

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return results in order; a failed one is its RpcError."""
        if not requests:
            return []
        numbers = [next(self._ids) for _ in requests]
        frames = [rpc.frame(n, *request) for n, request in zip(numbers, requests, strict=True)]
        self._pending_batch_ids.add(numbers[0])
        try:
            answers = await self._exchange(numbers[0], rpc.encode(frames))
        finally:
            self._pending_batch_ids.discard(numbers[0])
        context = rpc.ResponseContext(redact=self._redact)
        return rpc.outcomes(self.name, answers, numbers[0], len(requests), context)

    async def subscribe(
        self,
        params: Sequence[Any],
        on_result: Callable[[Any], None],
        on_subscribed: Callable[[], None] = lambda: None,
    ) -> NoReturn:
        """Call `on_result` for each notification, and unsubscribe when cancelled.

        Raises:
            RemoteFault: the subscription was refused; or with ENDPOINT_DOWN, it got no answer or
                the connection ended.
        """
        with trio.move_on_after(_SUBSCRIBE_TIMEOUT_S) as waiting:
            key = await self.call("eth_subscribe", params)
        if waiting.cancelled_caught:
            raise rpc.endpoint_down(self.name, f"no subscription within {_SUBSCRIBE_TIMEOUT_S:g} s")
        closed = self._closed
        if self._link is None:
            raise self._lost()
        if not isinstance(key, str):
            raise rpc.malformed(self.name, "a subscription has no id")
        self._subscribers[key] = on_result
        try:
            on_subscribed()
            for result in [result for early, result in self._notified_early if early == key]:
                on_result(result)
            await closed.wait()
        finally:
            if self._subscribers.pop(key, None):  # the provider bills until it is told to stop
                with trio.move_on_after(_UNSUBSCRIBE_S) as scope, suppress(RemoteFault):
                    scope.shield = True
                    await self.call("eth_unsubscribe", [key])
        raise self._lost()

    async def follow_heads(self, poke: Callable[[], None]) -> None:
        """Call `poke` at every new head, across reconnects; return if that is not supported."""
        while True:
            await self._connected.wait()
            try:
                await self.subscribe(["newHeads"], lambda _: poke())
            except RemoteFault as fault:
                if isinstance(fault, rpc.RpcError) and fault.refusal in NEEDS_COOLDOWN:
                    await trio.sleep(_LIMITED_PAUSE_S)
                elif fault.reason is not Reason.ENDPOINT_DOWN:
                    return
            if self._link is not None:
                await trio.sleep(_RECONNECT.first_s)

    async def aclose(self) -> None:
        """Do nothing, because `run` closes its own connection."""


def _response_id(message: dict[str, Any]) -> int:
    """Return the id of a response. A non-integer id maps to a number that no call uses."""
    response_id = message.get("id")
    return response_id if isinstance(response_id, int) else -1


def is_socket_url(url: str) -> bool:
    """Return whether the URL is a websocket or IPC endpoint."""
    return _scheme(endpoint_url.strip_url(url)) in ("ws", "wss", "ipc", "")


def _scheme(url: str) -> str:
    """Return the scheme without parsing the rest, which may be malformed."""
    return url.partition(":")[0].lower() if ":" in url.partition("/")[0] else ""
