"""The JSON-RPC client and the web client treat idle connections, TLS and a proxy alike."""

from contextlib import asynccontextmanager

import pytest
import trio
import trio.testing

from keeper.chain.http import HttpRpc
from keeper.common.endpoint_url import parse
from keeper.common.errors import RemoteFault
from keeper.web.dial import proxy_for
from keeper.web.remote import Remote
from tests.support.servers.stream_server import self_signed, served

ANSWER = b'HTTP/1.1 200 OK\r\nContent-Length: 19\r\n\r\n{"id":1,"result":7}'
TIMED_OUT = b"HTTP/1.1 408 Request Timeout\r\nContent-Length: 0\r\n\r\n"


@pytest.fixture(params=["json-rpc", "web"])
async def ask(request):
    """Yield a function that sends a read or a write, with one client for each URL."""
    endpoints = {}

    async def send(url, tls=None, *, writes=False):
        if request.param == "web":
            return (await Remote(url, tls=tls).ask(dict, "POST" if writes else "GET"))["result"]
        endpoint = endpoints.setdefault(url, HttpRpc(url, tls))
        return await endpoint.call("anvil_mine" if writes else "eth_chainId")

    yield send
    for endpoint in endpoints.values():
        await endpoint.aclose()


async def answer_all(stream):
    async for _ in stream:
        await stream.send_all(ANSWER)


@pytest.mark.parametrize("scheme", ["http", "https"])
async def test_a_408_on_an_idle_connection_answers_no_request(ask, scheme, tmp_path):
    server, trusted = self_signed(tmp_path) if scheme == "https" else (None, None)
    streams = []

    async def serve(stream):
        streams.append(stream)
        await answer_all(stream)

    async with served(serve, server) as port:
        url = f"{scheme}://localhost:{port}"
        await ask(url, trusted)
        await trio.testing.wait_all_tasks_blocked()
        await streams[0].send_all(TIMED_OUT)
        assert await ask(url, trusted, writes=True) == 7
    assert len(streams) == 2


@pytest.mark.parametrize("replies", [(ANSWER, TIMED_OUT), (ANSWER + TIMED_OUT, b"")])
async def test_a_read_survives_a_408_that_it_cannot_see_in_advance(ask, replies):
    async def serve(stream):
        for reply in replies:
            await stream.receive_some()
            await stream.send_all(reply)

    async with served(serve) as port:
        assert [await ask(f"http://127.0.0.1:{port}") for _ in range(3)] == [7] * 3


async def test_a_tls_error_names_its_cause(ask, tmp_path):
    server, trusted = self_signed(tmp_path)
    async with served(answer_all, server) as port, served(answer_all) as plain:
        for url, tls, cause in (
            (f"https://localhost:{port}", None, "TLS certificate is not trusted: self.signed"),
            (f"https://127.0.0.1:{port}", trusted, "not valid for '127.0.0.1'"),
            (f"https://127.0.0.1:{plain}", trusted, "TLS failed"),
        ):
            with pytest.raises(RemoteFault, match=cause) as caught:
                await ask(url, tls)
            assert not caught.value.may_have_executed


@asynccontextmanager
async def proxy(monkeypatch, reply, tls=None):
    """Configure a proxy that is itself the service behind each tunnel. Yield its requests."""
    requests = []

    async def serve(stream):
        requests.append(await stream.receive_some())
        await stream.send_all(reply)
        if reply:
            await answer_all(trio.SSLStream(stream, tls, server_side=True) if tls else stream)

    async with served(serve) as port:
        monkeypatch.setenv("KEEPER_PROXY", f"http://me:p%2Fw@127.0.0.1:{port}")
        monkeypatch.delenv("KEEPER_NO_PROXY", raising=False)
        assert proxy_for(parse("https://rpc.invalid")).port == port
        yield requests


async def test_a_proxy_gets_only_its_own_credentials(ask, monkeypatch, tmp_path):
    server, trusted = self_signed(tmp_path, "rpc.invalid")
    async with proxy(monkeypatch, b"HTTP/1.1 200 OK\r\n\r\n", server) as requests:
        for _ in range(2):
            assert await ask("https://rpc.invalid/SECRETKEY#X-Key=SECRET", trusted) == 7
    (request,) = requests
    assert request.startswith(b"CONNECT rpc.invalid:443 HTTP/1.1\r\n")
    assert b"Proxy-Authorization: Basic bWU6cC93\r\n" in request
    assert b"SECRET" not in request


@pytest.mark.parametrize(
    ("reply", "cause"),
    [(b"HTTP/1.1 407 -\r\n\r\n", "HTTP 407"), (b"", "closed"), (b"p/w\r\n\r\n", "status line")],
)
async def test_a_failing_proxy_is_named_without_its_password(ask, monkeypatch, reply, cause):
    async with proxy(monkeypatch, reply):
        with pytest.raises(RemoteFault, match=f"proxy http://127.0.0.1:.*{cause}") as caught:
            await ask("https://rpc.invalid", writes=True)
    assert "p/w" not in str(caught.value)
    assert not caught.value.may_have_executed


def test_loopback_and_listed_hosts_are_reached_directly(monkeypatch):
    monkeypatch.setenv("KEEPER_PROXY", "http://127.0.0.1:1")
    monkeypatch.setenv("KEEPER_NO_PROXY", ".Node.invalid, 192.0.2.0/25")
    direct = ["localhost", "127.0.0.2", "[::1]", "node.invalid", "a.node.invalid", "192.0.2.1"]
    hosts = *direct, "othernode.invalid", "192.0.2.200"
    assert [host for host in hosts if proxy_for(parse(f"http://{host}")) is None] == direct


def test_an_invalid_proxy_is_not_skipped(monkeypatch):
    monkeypatch.setenv("KEEPER_PROXY", "socks5://127.0.0.1:1")
    with pytest.raises(RemoteFault, match="KEEPER_PROXY must have the form"):
        proxy_for(parse("https://rpc.invalid"))
