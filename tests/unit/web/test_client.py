"""The shared HTTP client against a server on loopback."""

from contextlib import asynccontextmanager

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.web.client import request


@asynccontextmanager
async def server(response):
    received = []

    async def answer(stream):
        received.append(await stream.receive_some())
        await stream.send_all(response)
        await trio.sleep_forever()

    async with trio.open_nursery() as nursery:
        listeners = await trio.open_tcp_listeners(0, host="127.0.0.1")
        nursery.start_soon(trio.serve_listeners, answer, listeners)
        yield f"http://127.0.0.1:{listeners[0].socket.getsockname()[1]}", received
        nursery.cancel_scope.cancel()


async def test_a_request_carries_the_urls_parts_and_ignores_proxies(monkeypatch):
    redirect = b"HTTP/1.1 302 Found\r\nLocation: /b\r\nContent-Length: 3\r\n\r\n[1]"
    async with server(b"") as (proxy, proxied), server(redirect) as (url, received):
        monkeypatch.setenv("http_proxy", proxy)
        response = await request("GET", f"{url}/api/?k=1#X-Key=abc", path="/a", params={"n": 2})
    assert (response.status, response.json(), proxied) == (302, [1], [])
    assert received[0].startswith(b"GET /api/a?k=1&n=2 ")
    assert b"X-Key: abc" in received[0]


@pytest.mark.parametrize(
    ("response", "timeout_s", "error"),
    [
        (b"HTTP/1.1 200 OK\r\n\r\n" + b"x" * 200, 30, "more than 100 bytes"),
        (b"HTTP/1.1 200 OK\r\n\r\nx", 0.1, "no answer in"),
        (b"/SECRETKEY\x1b\r\n\r\n", 30, "endpoint_down"),
    ],
)
async def test_a_bad_response_is_a_fault_without_secrets(response, timeout_s, error):
    async with server(response) as (url, _):
        with pytest.raises(RemoteFault, match=error) as caught:
            await request("GET", f"{url}/SECRETKEY", max_bytes=100, timeout_s=timeout_s)
    assert "SECRETKEY" not in str(caught.value)


async def test_a_target_is_escaped_only_where_http_requires_it():
    async with server(b"HTTP/1.1 204 -\r\n\r\n") as (url, received):
        await request("POST", url, path="/ä b?ids=[1,2]&sign=a%2Bb+c=", headers={"host": "x"})
    first, *headers = received[0].decode().lower().split("\r\n")
    assert first == "post /%c3%a4%20b?ids=[1,2]&sign=a%2bb+c= http/1.1"
    assert {"host: x", "content-length: 0"} <= set(headers)


async def test_a_write_does_not_use_a_connection_that_the_server_has_ended():
    closing = b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: 0\r\n\r\n"
    async with server(closing) as (url, received):
        statuses = [(await request("POST", url)).status for _ in range(2)]
    assert (statuses, len(received)) == ([200, 200], 2)


async def test_an_invalid_header_is_neither_sent_nor_quoted():
    async with server(b"") as (url, received):
        with pytest.raises(RemoteFault, match="cannot be sent") as caught:
            await request("POST", url, headers={"X-Key": "SECRETKEY\n"})
    assert (caught.value.may_have_executed, any(received)) == (False, False)
    assert "SECRET" not in str(caught.value)


async def test_a_failed_tls_handshake_names_its_cause():
    async with server(b"HTTP/1.1 400 Bad Request\r\n\r\n") as (url, _):
        with pytest.raises(RemoteFault, match="SSL"):
            await request("GET", url.replace("http", "https"))
