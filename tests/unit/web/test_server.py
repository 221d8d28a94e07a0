"""The HTTP server: Host header checks, and cleanup of abandoned streams."""

import urllib.error
import urllib.request
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import pytest
import trio
from structlog.testing import capture_logs

from keeper.devnet.chains import free_port
from keeper.web import server
from keeper.web.server import Response, Send, Server, StreamingResponse


@asynccontextmanager
async def running(one: Server) -> AsyncIterator[int]:
    async with trio.open_nursery() as nursery:
        await nursery.start(one.run)
        yield one.port
        nursery.cancel_scope.cancel()


def status(port: int, path: str, host: str) -> int:
    request = urllib.request.Request(f"http://127.0.0.1:{port}{path}", headers={"Host": host})
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        with opener.open(request, timeout=5) as answer:
            return int(answer.status)
    except urllib.error.HTTPError as error:
        with error:
            return error.code


@pytest.mark.slow
async def test_an_unknown_host_header_gets_only_the_scraper_routes() -> None:
    routes = {path: lambda _: Response(b"{}") for path in ("/status", "/metrics")}
    async with running(Server("127.0.0.1", free_port(), routes, ("Keeper.Example",))) as port:
        for host, path, expected in (
            (f"127.0.0.1:{port}", "/status", 200),
            (f"localhost:{port}", "/status", 200),
            ("[::1]", "/status", 200),
            ("10.1.2.3:80", "/status", 200),
            ("keeper.example", "/status", 200),
            ("evil.example", "/status", 421),
            ("127.0.0.1.evil.example", "/status", 421),
            ("localhost.evil.example:1", "/status", 421),
            ("]:/[", "/status", 400),
            ("localhost", "//[", 400),
            ("prometheus-target:9640", "/metrics", 200),
        ):
            code = await trio.to_thread.run_sync(status, port, path, host)
            assert code == expected, host


@pytest.mark.slow
async def test_a_stream_ends_when_its_client_disconnects_or_stalls(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(server, "STALL_S", 0.2)
    ended = trio.Event()

    async def feed(send: Send) -> None:
        try:
            while True:
                await send(bytes(65536))
                await trio.lowlevel.checkpoint()
        finally:
            ended.set()

    async with running(
        Server("127.0.0.1", free_port(), {"/": lambda _: StreamingResponse(feed)})
    ) as port:
        for leaves in (True, False):
            ended = trio.Event()
            stream = await trio.open_tcp_stream("127.0.0.1", port)
            await stream.send_all(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
            assert (await stream.receive_some(12)).startswith(b"HTTP/1.1 200")
            if leaves:
                await stream.aclose()
            with trio.fail_after(10):
                await ended.wait()
            await stream.aclose()


@pytest.mark.slow
async def test_a_failing_route_is_logged_and_does_not_stop_the_server() -> None:
    async def failing_feed(send: Send) -> None:
        raise KeyError("missing")

    routes = {
        "/broken": lambda _: 1 / 0,
        "/events": lambda _: StreamingResponse(failing_feed),
        "/livez": lambda _: Response(b"{}"),
    }
    with capture_logs() as logs:
        async with running(Server("127.0.0.1", free_port(), routes)) as port:
            for path, expected in (("/broken", 500), ("/events", 200), ("/livez", 200)):
                assert await trio.to_thread.run_sync(status, port, path, "localhost") == expected
    assert [entry["event"] for entry in logs] == ["http_route_failed", "http_stream_failed"]


@pytest.mark.slow
async def test_a_stream_beyond_the_limit_gets_status_503(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(server, "MAX_STREAMS", 1)

    async def idle(send: Send) -> None:
        await trio.sleep_forever()

    routes = {"/events": lambda _: StreamingResponse(idle)}
    async with (
        running(Server("127.0.0.1", free_port(), routes)) as port,
        await trio.open_tcp_stream("127.0.0.1", port) as first,
    ):
        await first.send_all(b"GET /events HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert (await first.receive_some()).startswith(b"HTTP/1.1 200")
        assert await trio.to_thread.run_sync(status, port, "/events", "localhost") == 503
