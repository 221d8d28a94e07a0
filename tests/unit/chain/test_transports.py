"""HTTP, websocket and IPC against servers that fragment, disconnect, send junk or flood."""

import json
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio
import trio.testing
import trio_websocket

from keeper.chain import rpc as frames
from keeper.chain import socket_rpc
from keeper.chain.batching import AdaptiveBatcher
from keeper.chain.concurrent import gather
from keeper.chain.http import HttpRpc
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import RpcError
from keeper.chain.socket_rpc import SocketRpc
from keeper.common.endpoint_url import parse
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from keeper.web.connections import request_head
from tests.support.blocks import in_background, raises_fault
from tests.support.servers.stream_server import Handler, self_signed, served


async def read_request(stream: trio.abc.Stream) -> Any:
    """Return the JSON of one POST, or None at the end."""
    raw = b""
    while b"\r\n\r\n" not in raw:
        chunk = await stream.receive_some()
        if not chunk:
            return None
        raw += bytes(chunk)
    head, _, body = raw.partition(b"\r\n\r\n")
    length = next(
        int(line.split(b":")[1])
        for line in head.split(b"\r\n")
        if line.lower().startswith(b"content-length")
    )
    while len(body) < length:
        body += await stream.receive_some()
    return json.loads(body)


def response(body: bytes, status: str = "200 OK", extra: bytes = b"") -> bytes:
    head = f"HTTP/1.1 {status}\r\nContent-Length: {len(body)}\r\n".encode()
    return head + extra + b"\r\n" + body


def answer(request: Any) -> bytes:
    if isinstance(request, list):
        replies = [{"jsonrpc": "2.0", "id": r["id"], "result": r["method"]} for r in request]
        return json.dumps(replies[::-1]).encode()
    return json.dumps({"jsonrpc": "2.0", "id": request["id"], "result": request["method"]}).encode()


async def echo(stream: trio.abc.Stream) -> None:
    while (request := await read_request(stream)) is not None:
        await stream.send_all(response(answer(request)))


@asynccontextmanager
async def client(port: int, **changes: Any) -> AsyncIterator[HttpRpc]:
    rpc = HttpRpc(f"http://127.0.0.1:{port}/path?key=1", **changes)
    try:
        yield rpc
    finally:
        await rpc.aclose()


async def test_calls_and_batches_in_any_order_of_answers() -> None:
    async with served(echo) as port, client(port) as rpc:
        assert await rpc.call("eth_x") == "eth_x"
        assert await rpc.batch([("a", []), ("b", []), ("c", [])]) == ["a", "b", "c"]
        assert await rpc.batch([]) == []


@pytest.mark.parametrize(
    ("url", "host"),
    [
        ("https://a.example/v3/key", "a.example"),
        ("http://user:secret@a.example:8545", "a.example:8545"),
        ("http://[::1]:8545", "[::1]:8545"),
    ],
)
def test_the_host_is_named_as_in_the_address(url: str, host: str) -> None:
    head = request_head("POST", parse(url), "/", (), 0)
    assert dict(head.headers)[b"host"] == host.encode()
    assert "secret" not in HttpRpc(url).name + host


async def test_a_key_is_sent_to_its_provider_and_never_shown() -> None:
    """API keys can be in the path, the query or a header after #; errors may echo them."""
    heads: list[bytes] = []

    async def telling(stream: trio.abc.Stream) -> None:
        raw = b""
        while b"\r\n\r\n" not in raw or not raw.endswith(b"}"):
            raw += bytes(await stream.receive_some())
        heads.append(raw)
        body = json.dumps(
            {"error": {"code": -32000, "message": "invalid api key PATHKEY123 of HEADKEY"}}
        )
        await stream.send_all(response(body.encode(), "401 Unauthorized"))

    async with served(telling) as port:
        headers = "Authorization=Bearer HEADKEY&host=node.example"
        rpc = HttpRpc(f" 'http://127.0.0.1:{port}/v3/PATHKEY123?k=Q é#{headers}' ")
        with pytest.raises(RpcError) as caught:
            await rpc.call("eth_x")
        await rpc.aclose()
    assert b"POST /v3/PATHKEY123?k=Q%20%C3%A9 HTTP" in heads[0]
    assert b"host: node.example\r\n" in heads[0]
    assert b"Authorization: Bearer HEADKEY\r\n" in heads[0]
    assert b"User-Agent: flowkeeper\r\n" in heads[0], "some gateways refuse whoever has no name"
    assert caught.value.refusal is EndpointRefusal.KEY
    assert "KEY" not in str(caught.value).replace("api key", "")
    for wrong in ("#Authorization", "#Bad Header=x", "#a=b%0d%0ac=d", "#Content-Length=1"):
        with pytest.raises(ConfigError) as refused:
            HttpRpc(f"http://h/PATHKEY123{wrong}")
        assert "PATHKEY" not in str(refused.value)


ODD = (b"soon", b"9" * 400, b"Fri, 31 Dec 2100 23:59:59 +" + b"9" * 30)


def test_no_key_is_shown_in_part() -> None:
    about = frames.ResponseContext(redact=lambda text: text.replace("SECRETKEY", "…"))
    error = frames.redacted_error("x", 1, "." * 495 + "SECRETKEY", None, about)
    assert "SECR" not in str(error)


@pytest.mark.parametrize("after", [b"7", b"Fri, 31 Dec 2100 23:59:59 GMT", *ODD])
async def test_retry_after_is_parsed(after: bytes) -> None:
    async def busy(stream: trio.abc.Stream) -> None:
        await read_request(stream)
        page = response(b"<html>slow down</html>", "429 x", b"Retry-After: " + after + b"\r\n")
        await stream.send_all(page)

    async with served(busy) as port, client(port) as rpc:
        with pytest.raises(RpcError) as caught:
            await rpc.call("eth_x")
    assert caught.value.refusal is EndpointRefusal.RATE
    rest = caught.value.retry_after_s
    assert rest is None if after in ODD else rest is not None and rest >= 7


@pytest.mark.parametrize(("status", "pause_s"), [("503 x", 60), ("403 x", 60), ("429 x", 3_600)])
async def test_only_a_limit_pauses_an_endpoint_for_more_than_a_minute(status, pause_s) -> None:
    async def busy(stream: trio.abc.Stream) -> None:
        await read_request(stream)
        await stream.send_all(response(b"<html></html>", status, b"Retry-After: 3600\r\n"))

    async with served(busy) as port, client(port) as rpc:
        with pytest.raises(RemoteFault) as caught:
            await AdaptiveBatcher(rpc).call("eth_x")
        assert pause_s / 2 < rpc.pause.left_s <= caught.value.retry_after_s == pause_s


async def test_bytes_may_come_one_by_one() -> None:
    async def drip(stream: trio.abc.Stream) -> None:
        request = await read_request(stream)
        for byte in response(answer(request)):
            await stream.send_all(bytes([byte]))

    async with served(drip) as port, client(port) as rpc:
        assert await rpc.call("eth_x") == "eth_x"


async def test_silently_dropped_connections_cost_one_timeout(autojump_clock, monkeypatch, nursery):
    servers = []

    async def serve(stream, scope):
        with scope:
            await echo(stream)

    async def dial(*_):
        near, far = trio.testing.memory_stream_pair()
        servers.append(trio.CancelScope())
        nursery.start_soon(serve, far, servers[-1])
        return near

    monkeypatch.setattr("keeper.web.connections.dial", dial)
    endpoint = HttpRpc("http://127.0.0.1:9")
    await gather([lambda: endpoint.call("eth_x")] * 8)
    for server in servers:
        server.cancel()
    with pytest.raises(trio.TooSlowError), trio.fail_after(2):
        await endpoint.call("eth_x")
    with trio.fail_after(2):
        await endpoint.call("eth_x")
    assert len(servers) == 8 + 1


async def test_a_kept_connection_that_died_is_replaced_once() -> None:
    seen: list[str] = []

    async def once(stream: trio.abc.Stream) -> None:
        request = await read_request(stream)
        if request is not None:
            seen.append(request["method"])
            await stream.send_all(response(answer(request)))
            await read_request(stream)

    async with served(once) as port, client(port) as rpc:
        for _ in range(3):
            assert await rpc.call("eth_x") == "eth_x"
            await trio.testing.wait_all_tasks_blocked()
        with raises_fault(Reason.ENDPOINT_DOWN):
            await rpc.call("anvil_mine")
        assert seen == ["eth_x"] * 3, "what is not harmless twice is not sent twice"


@pytest.mark.parametrize(
    ("body", "reason"),
    [
        (response(b"not json"), Reason.MALFORMED),
        (response(b"[]"), Reason.MALFORMED),
        (response(b'{"id": 1}'), Reason.MALFORMED),
        (response(b'{"id": 1, "error": 5}'), Reason.MALFORMED),
        (response(b"busy", "503 Service Unavailable"), Reason.ENDPOINT_DOWN),
        (response(b'{"message": "no upstream"}', "504 Gateway Timeout"), Reason.ENDPOINT_DOWN),
        (b"garbage\r\n\r\n", Reason.ENDPOINT_DOWN),
        (b"", Reason.ENDPOINT_DOWN),
        (b"HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\n{", Reason.ENDPOINT_DOWN),
        (response(b'{"id": 1, "error": {"code": -32000, "message": "no"}}'), Reason.RPC_ERROR),
        (response(b'{"id": 1, "error": {"code": 3, "message": "x"}}'), Reason.REVERTED),
    ],
)
async def test_every_bad_answer_is_the_endpoints_fault(body: bytes, reason: Reason) -> None:
    async def bad(stream: trio.abc.Stream) -> None:
        if await read_request(stream) is not None and body:
            await stream.send_all(body)

    async with served(bad) as port, client(port) as rpc:
        with raises_fault(reason) as caught:
            await rpc.call("eth_x")
        assert caught.value.culprit == f"http://127.0.0.1:{port}"


@pytest.mark.parametrize(
    "answers",
    [[{"id": "a", "result": 1}], [{"id": 0, "result": 1}] * 2, [{"id": 7, "result": 1}], 3],
)
async def test_batch_answers_must_match_their_requests(answers: Any) -> None:
    with raises_fault(Reason.MALFORMED):
        frames.outcomes("x", answers, 0, len(answers) if isinstance(answers, list) else 1)


async def test_a_flood_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(frames, "MAX_BODY", 10_000)

    async def flood(stream: trio.abc.Stream) -> None:
        await read_request(stream)
        await stream.send_all(b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n")
        while True:
            await stream.send_all(b"1000\r\n" + b"x" * 4096 + b"\r\n")

    async with served(flood) as port, client(port) as rpc:
        with raises_fault(Reason.MALFORMED):
            await rpc.call("eth_x")


async def test_a_refused_connection_is_an_endpoint_fault() -> None:
    async with client(9) as rpc:
        with raises_fault(Reason.ENDPOINT_DOWN):
            await rpc.call("eth_x")
    for url in ("ftp://x", "http://", "x"):
        with pytest.raises(ConfigError):
            HttpRpc(url)
    with pytest.raises(ConfigError):
        SocketRpc("ftp://x")
    assert "secret" not in HttpRpc("https://user:secret@host/key").name


async def test_https_checks_the_certificate(tmp_path: Path) -> None:
    server, trusted = self_signed(tmp_path)
    async with served(echo, server) as port:
        rpc = HttpRpc(f"https://localhost:{port}", trusted)
        assert [await rpc.call("eth_x") for _ in range(3)] == ["eth_x"] * 3
        await rpc.aclose()
        for wrong in (
            HttpRpc(f"https://localhost:{port}"),
            HttpRpc(f"https://127.0.0.1:{port}", trusted),
        ):
            with raises_fault(Reason.ENDPOINT_DOWN):
                await wrong.call("eth_x")


async def test_websocket_over_tls(tmp_path: Path, nursery) -> None:
    server, trusted = self_signed(tmp_path)

    async def talk(request: trio_websocket.WebSocketRequest) -> None:
        connection = await request.accept()
        while True:
            try:
                message = json.loads(await connection.get_message())
            except trio_websocket.ConnectionClosed:
                return
            await connection.send_message(answer(message).decode())

    serve = partial(trio_websocket.serve_websocket, talk, "127.0.0.1", 0, server)
    listening = await nursery.start(serve)
    rpc = SocketRpc(f"wss://localhost:{listening.port}", trusted)
    nursery.start_soon(rpc.run)
    with trio.fail_after(10):
        assert await rpc.call("eth_x") == "eth_x"
        assert await rpc.batch([("a", []), ("b", [])]) == ["a", "b"]


@pytest.mark.parametrize(
    "refusal",
    [
        response(b"busy", "429 Too Many Requests"),
        response(b"<html>", "502 Bad Gateway"),
        b"HTTP/1.1 101 Switching Protocols\r\n\r\n",
        b"garbage\r\n\r\n",
        b"",
    ],
)
async def test_a_websocket_that_is_refused_is_tried_again(
    refusal: bytes, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A rate-limited provider refuses the handshake or disconnects; the node keeps running."""
    monkeypatch.setattr(socket_rpc, "_OPEN_TIMEOUT_S", 0.5)
    visits = 0

    async def refuse(stream: trio.abc.Stream) -> None:
        nonlocal visits
        visits += 1
        await stream.receive_some()
        await stream.send_all(refusal)

    async with served(refuse) as port, background_tasks() as nursery:
        rpc = SocketRpc(f"ws://127.0.0.1:{port}")
        nursery.start_soon(rpc.run)
        while visits < 2:
            await trio.testing.wait_all_tasks_blocked(0.01)
        with pytest.raises(RemoteFault, match=r"cannot connect: (?!not connected)"):
            await rpc.call("eth_x")


async def test_every_client_obeys_the_retry_after_of_a_handshake(autojump_clock, monkeypatch):
    visits = []

    async def dial(*_):
        visits.append(trio.current_time())
        stream, server = trio.testing.memory_stream_pair()
        await server.send_all(response(b"busy", "429 Too Many", b"Retry-After: 30\r\n"))
        return stream

    monkeypatch.setattr(socket_rpc, "dial", dial)
    async with background_tasks() as nursery:
        for _ in range(2):
            rpc = SocketRpc("ws://127.0.0.1:1")
            nursery.start_soon(rpc.run)
            await trio.sleep(1)
            with pytest.raises(RemoteFault, match="Retry-After"):
                await rpc.call("eth_x")
        await trio.sleep(40)
    assert set(visits) == {0, 30}


async def test_connections_that_close_unanswered_are_opened_less_often(autojump_clock):
    opened = []

    @asynccontextmanager
    async def connect():
        opened.append(trio.current_time())
        stream, server = trio.testing.memory_stream_pair()
        await server.aclose()
        yield socket_rpc.IpcLink(stream)

    rpc = SocketRpc("ipc:///nowhere", transport=connect)
    with trio.move_on_after(60):
        await rpc.run()
    assert 12 <= len(opened) <= 20


@pytest.mark.parametrize("error", [None, {"code": 429, "message": "Too Many Requests"}])
async def test_an_unanswered_or_limited_subscription_is_repeated(autojump_clock, error, nursery):
    stream, server = trio.testing.memory_stream_pair()
    rpc = SocketRpc("ipc:///nowhere", transport=lambda: nullcontext(socket_rpc.IpcLink(stream)))
    nursery.start_soon(rpc.follow_heads, lambda: None)
    await trio.sleep(1)
    nursery.start_soon(rpc.run)
    with trio.fail_after(70):
        (first,) = await receive_lines(server, 1)
        reply = {"id": first["id"], "error": error} if error else {"id": 0, "result": "0x1"}
        await server.send_all(json.dumps(reply).encode() + b"\n")
        assert (await receive_lines(server, 1))[0]["method"] == "eth_subscribe"


async def test_heads_are_subscribed_to_after_a_failed_first_connection(
    autojump_clock, nursery
) -> None:
    attempts, subscribed = [], trio.Event()

    class Link:
        async def send(self, message: bytes) -> None:
            assert json.loads(message)["method"] == "eth_subscribe"
            subscribed.set()

        async def receive(self) -> None:
            await trio.sleep_forever()

    @asynccontextmanager
    async def connect() -> AsyncIterator[Link]:
        attempts.append(await trio.sleep(1))
        if len(attempts) == 1:
            raise ConnectionRefusedError("connection refused")
        yield Link()

    rpc = SocketRpc("ipc:///nowhere", transport=connect)
    nursery.start_soon(rpc.run)
    nursery.start_soon(rpc.follow_heads, lambda: None)
    with trio.fail_after(10):
        with pytest.raises(RemoteFault, match="cannot connect: connection refused"):
            await rpc.call("eth_x")
        await subscribed.wait()


async def test_a_silent_connection_is_closed_and_reopened(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """A router that drops a connection's state notifies neither side."""
    opened = list[float]()

    class Dead:
        async def send(self, message: bytes) -> None: ...

        async def receive(self) -> bytes:
            await trio.sleep_forever()
            raise AssertionError

    class Alive(Dead):
        def __init__(self) -> None:
            self.put, self.take = trio.open_memory_channel[bytes](9)

        async def send(self, message: bytes) -> None:
            await self.put.send(answer(json.loads(message)))

        async def receive(self) -> bytes:
            return await self.take.receive()

    @asynccontextmanager
    async def connect() -> AsyncIterator[socket_rpc.MessageSocket]:
        opened.append(trio.current_time())
        yield Alive() if len(opened) > 1 else Dead()

    rpc = SocketRpc("ipc:///nowhere", transport=connect)
    async with in_background(rpc.run):
        await trio.sleep(3600)
        assert len(opened) == 1, "nothing was asked, so nothing is missed"
        with pytest.raises(RemoteFault, match="silent"):
            await rpc.call("eth_x")
        assert await rpc.call("eth_x") == "eth_x"
        await trio.sleep(3600)
        assert len(opened) == 2


@asynccontextmanager
async def unix_served(path: Path, handler: Handler) -> AsyncIterator[SocketRpc]:
    socket = trio.socket.socket(trio.socket.AF_UNIX, trio.socket.SOCK_STREAM)
    await socket.bind(str(path))
    socket.listen()
    listener = trio.SocketListener(socket)

    async def guarded(stream: trio.abc.Stream) -> None:
        try:
            await handler(stream)
        except trio.BrokenResourceError, trio.ClosedResourceError:
            return
        finally:
            with trio.CancelScope(shield=True):
                await trio.aclose_forcefully(stream)

    async with background_tasks() as nursery:
        nursery.start_soon(trio.serve_listeners, guarded, [listener])
        rpc = SocketRpc(f"ipc://{path}")
        nursery.start_soon(rpc.run)
        with trio.fail_after(10):
            yield rpc


async def receive_lines(stream: trio.abc.Stream, count: int) -> list[Any]:
    raw = b""
    while raw.count(b"\n") < count:
        chunk = await stream.receive_some()
        if not chunk:
            raise trio.BrokenResourceError
        raw += bytes(chunk)
    return [json.loads(line) for line in raw.splitlines()]


async def test_ipc_frames_split_anywhere_and_come_in_any_order(tmp_path: Path) -> None:
    async def server(stream: trio.abc.Stream) -> None:
        requests = await receive_lines(stream, 3)
        out = b"".join(answer(request) + b"\n" for request in reversed(requests))
        for at in range(0, len(out), 5):
            await stream.send_all(out[at : at + 5])
        await trio.sleep_forever()

    result: dict[str, Any] = {}
    async with unix_served(tmp_path / "s", server) as rpc:

        async def ask(name: str) -> None:
            result[name] = await rpc.call(name)

        async with trio.open_nursery() as nursery:
            for name in ("a", "b", "c"):
                nursery.start_soon(ask, name)
    assert result == {"a": "a", "b": "b", "c": "c"}


async def test_a_batch_that_is_refused_as_a_whole_is_not_waited_for(tmp_path: Path) -> None:
    """Such an error has no id, so it fails all pending batches; single calls keep waiting."""

    async def server(stream: trio.abc.Stream) -> None:
        while True:
            for request in await receive_lines(stream, 1):
                if isinstance(request, list) and len(request) > 2:
                    refusal = {"id": None, "error": {"code": -32600, "message": "at most 2"}}
                    await stream.send_all(json.dumps(refusal).encode() + b"\n")
                else:
                    await stream.send_all(answer(request) + b"\n")

    async with unix_served(tmp_path / "s", server) as rpc:
        with pytest.raises(RpcError, match="at most 2"):
            await rpc.batch([("a", []), ("b", []), ("c", [])])
        assert await AdaptiveBatcher(rpc).batch([(name, []) for name in "abcde"]) == list("abcde")


async def test_ipc_reconnects_and_fails_pending_calls(tmp_path: Path) -> None:
    visits = 0

    async def server(stream: trio.abc.Stream) -> None:
        nonlocal visits
        visits += 1
        (request,) = await receive_lines(stream, 1)
        if visits == 2:
            await stream.send_all(b"garbage\n")
        if visits == 3:
            await stream.send_all(answer(request) + b"\n")
            await trio.sleep_forever()

    async with unix_served(tmp_path / "s", server) as rpc:
        for _ in range(2):
            with raises_fault(Reason.ENDPOINT_DOWN):
                await rpc.call("eth_x")
        assert await rpc.call("eth_x") == "eth_x"


@pytest.mark.parametrize("number", [[], {}, None, "1", 1.5])
async def test_an_answer_with_an_invalid_id_is_ignored(tmp_path: Path, number: Any) -> None:
    async def server(stream: trio.abc.Stream) -> None:
        while True:
            for request in await receive_lines(stream, 1):
                strange = json.dumps({"jsonrpc": "2.0", "id": number, "result": 0}).encode()
                batch = b"[" + strange + b"]"
                await stream.send_all(strange + b"\n" + batch + b"\n" + answer(request) + b"\n")

    async with unix_served(tmp_path / "s", server) as rpc:
        for _ in range(2):
            assert await rpc.call("eth_x") == "eth_x"


@pytest.mark.parametrize("key", [[], {}, 7, None])
async def test_a_subscription_without_an_id_is_ignored(tmp_path: Path, key: Any) -> None:
    async def server(stream: trio.abc.Stream) -> None:
        (request,) = await receive_lines(stream, 1)
        await stream.send_all(json.dumps({"id": request["id"], "result": key}).encode() + b"\n")
        await trio.sleep_forever()

    async with unix_served(tmp_path / "s", server) as rpc:
        await rpc.follow_heads(lambda: None)


async def test_a_notification_before_its_reply_is_not_lost(tmp_path: Path) -> None:
    async def server(stream: trio.abc.Stream) -> None:
        (request,) = await receive_lines(stream, 1)
        head = {"method": "eth_subscription", "params": {"subscription": "0x1", "result": {}}}
        reply = {"jsonrpc": "2.0", "id": request["id"], "result": "0x1"}
        odd = {"method": "eth_subscription", "params": 5}
        for message in (head, odd, reply):
            await stream.send_all(json.dumps(message).encode() + b"\n")
        await trio.sleep_forever()

    async with unix_served(tmp_path / "s", server) as rpc, background_tasks() as nursery:
        poked = trio.Event()
        nursery.start_soon(rpc.follow_heads, poked.set)
        await poked.wait()


async def test_an_endpoint_without_subscriptions_is_no_error(tmp_path: Path) -> None:
    async def server(stream: trio.abc.Stream) -> None:
        (request,) = await receive_lines(stream, 1)
        refusal = {"id": request["id"], "error": {"code": -32601, "message": "no such method"}}
        await stream.send_all(json.dumps(refusal).encode() + b"\n")
        await trio.sleep_forever()

    async with unix_served(tmp_path / "s", server) as rpc:
        await rpc.follow_heads(lambda: None)


def test_an_rpc_error_names_the_endpoint_and_the_cause() -> None:
    error = RpcError("http://x:1", -32000, "execution reverted: no", "0x")
    assert error.reason is Reason.REVERTED
    assert str(error) == "http://x:1: reverted: -32000: execution reverted: no"
