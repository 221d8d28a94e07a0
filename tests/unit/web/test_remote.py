"""Every HTTP client of the keeper against one server: pauses, connections and failures."""

import math
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from keeper.bridges.services import fetch_json
from keeper.chain.endpoints import Endpoints
from keeper.chain.http import HttpRpc
from keeper.chain.light_client.rest import BeaconRest
from keeper.chain.sse import EventStream
from keeper.common.errors import Failure, RemoteFault
from keeper.common.schedule import Backoff
from keeper.devnet.exchanges.ledger import API_KEY
from keeper.transactions.signing.web3signer import RemoteSigner
from keeper.venues.exchanges import open_exchange
from keeper.venues.hyperliquid.client import HyperliquidClient
from keeper.venues.morpho_api import list_markets
from keeper.venues.network_accounts import read_network
from keeper.venues.public_api import PublicApi
from keeper.venues.routes.zerox import ZeroExRoute, ZeroExSettings
from keeper.web.connections import WRITE_IDLE_S
from keeper.web.remote import Remote, Service
from tests.support.servers.transport import json_response, replace_transport

ANSWER = b'{"jsonrpc":"2.0","id":1,"result":"0x1","retCode":0}'
CLOSE, SILENCE = object(), object()
URL = "http://127.0.0.1:1"


def reply(status=200, header=""):
    body = ANSWER if status == 200 else b"later"
    return f"HTTP/1.1 {status} -\r\n{header}Content-Length: {len(body)}\r\n\r\n".encode() + body


@asynccontextmanager
async def server(*replies):
    """Yield a URL and the counts of what has arrived. The last reply is repeated."""
    seen = Counter()

    async def serve(stream):
        seen["connections"] += 1
        with suppress(trio.BrokenResourceError):
            async for data in stream:
                if b" HTTP/1.1\r\n" in data:
                    answer = replies[min(seen["requests"], len(replies) - 1)]
                    seen["requests"] += 1
                    if answer is CLOSE:
                        return
                    if answer is not SILENCE:
                        await stream.send_all(answer)

    async with trio.open_nursery() as nursery:
        (listener,) = await nursery.start(partial(trio.serve_tcp, serve, 0, host="127.0.0.1"))
        yield f"http://127.0.0.1:{listener.socket.getsockname()[1]}", seen
        nursery.cancel_scope.cancel()


async def json_rpc(url):
    endpoints = Endpoints([HttpRpc(url)], attempt_s=30)
    try:
        await endpoints.call("eth_chainId")
    finally:
        await endpoints.aclose()


def bybit(url):
    return open_exchange("bybit", "bybit", API_KEY, url).client


CLIENTS = {
    "json-rpc": json_rpc,
    "events": lambda url: EventStream(url).follow(list, bytes),
    "hyperliquid read": lambda url: HyperliquidClient(url).info("allMids"),
    "hyperliquid action": lambda url: HyperliquidClient(url).exchange({}),
    "exchange read": lambda url: bybit(url).call("publicGetV5MarketTime"),
    "exchange order": lambda url: bybit(url).call("privatePostV5OrderCreate", {"qty": "1"}),
    "gmx, lighter": lambda url: PublicApi("gmx", url).get("/"),
    "morpho": lambda url: list_markets(url, 1),
    "network": lambda url: read_network(url, "network", bytes(20)),
    "bridges": lambda url: fetch_json("GET", f"{url}/fees"),
    "0x": lambda url: ZeroExRoute(ZeroExSettings(url=url), 1, b"a", b"b").swaps(1, b"c", b"d"),
    "beacon": lambda url: BeaconRest(url).gloas(),
    "signer": lambda url: RemoteSigner(url, bytes(20)).check(),
}
"""Each makes a new client, so that what it remembers is the process's."""


@pytest.fixture
def client(request, monkeypatch):
    monkeypatch.setenv("ZEROX_API_KEY", "key")
    return CLIENTS[request.param]


async def three_requests(client, answer):
    async with server(answer) as (url, seen):
        for _ in range(3):
            with suppress(RemoteFault):
                await client(url)
    return seen


@pytest.mark.slow
@pytest.mark.parametrize("status", [429, 503])
@pytest.mark.parametrize("client", CLIENTS, indirect=True)
async def test_every_client_obeys_a_retry_after(client, status):
    assert (await three_requests(client, reply(status, "Retry-After: 30\r\n")))["requests"] == 1


@pytest.mark.parametrize("client", list(CLIENTS)[2:], indirect=True)
async def test_every_client_keeps_its_connection(client, mock_clock):
    assert await three_requests(client, reply()) == {"requests": 3, "connections": 1}


@pytest.mark.parametrize("client", ["hyperliquid action", "exchange order"], indirect=True)
async def test_a_write_is_not_repeated_when_its_connection_closes(client, mock_clock):
    async with server(reply(), CLOSE, reply()) as (url, seen):
        with suppress(RemoteFault):
            await client(url)
        with pytest.raises(RemoteFault) as caught:
            await client(url)
    assert (caught.value.may_have_executed, seen) == (True, {"requests": 2, "connections": 1})


@pytest.mark.parametrize("client", ["hyperliquid action", "exchange order"], indirect=True)
async def test_a_write_without_a_connection_has_not_executed(client):
    with trio.socket.socket() as unlistening:
        await unlistening.bind(("127.0.0.1", 0))
        with pytest.raises(RemoteFault) as caught:
            await client(f"http://127.0.0.1:{unlistening.getsockname()[1]}")
    assert (caught.value.failure, caught.value.may_have_executed) == (Failure.UNREACHABLE, False)


async def test_a_read_is_repeated_once_when_a_kept_connection_closes():
    async with server(reply(), CLOSE, reply(), CLOSE) as (url, seen):
        assert [(await Remote(url).request("GET")).status for _ in range(2)] == [200, 200]
        with pytest.raises(RemoteFault):
            await Remote(url).request("GET")
    assert seen == {"requests": 5, "connections": 3}


@pytest.mark.parametrize(("method", "connections"), [("GET", 1), ("POST", 2)])
async def test_a_write_avoids_a_connection_that_a_server_may_close(mock_clock, method, connections):
    async with server(reply()) as (url, seen):
        await Remote(url).request("GET")
        mock_clock.jump(WRITE_IDLE_S + 1)
        await Remote(url).request(method)
    assert seen["connections"] == connections


async def test_one_silent_connection_closes_the_other_idle_ones(mock_clock):
    async def time_out():
        with pytest.raises(RemoteFault, match="no answer in 10 s"):
            await Remote(url).request("GET")

    async with server(reply(), reply(), SILENCE, reply()) as (url, seen):
        async with trio.open_nursery() as nursery:
            for _ in range(2):
                nursery.start_soon(Remote(url).request, "GET")
        async with trio.open_nursery() as nursery:
            nursery.start_soon(time_out)
            while seen["requests"] < 3:
                await trio.lowlevel.checkpoint()
            mock_clock.jump(10)
        await Remote(url).request("GET")
    assert seen == {"requests": 4, "connections": 3}


@pytest.mark.parametrize(
    ("answer", "failure", "may_have_executed"),
    [
        (json_response({}, 429), Failure.PAUSED, False),
        (json_response({}, 403), Failure.REFUSED, False),
        (json_response({}, 408), Failure.UNANSWERED, True),
        (json_response({}, 502), Failure.FAILED, True),
        (json_response({"price": None}), Failure.MALFORMED, True),
    ],
)
async def test_a_failure_says_whether_the_request_may_have_executed(
    answer, failure, may_have_executed
):
    async def transport(request):
        return answer

    with pytest.raises(RemoteFault) as caught:
        await Remote(URL, transport=transport).ask(lambda row: int(row["price"]), "POST")
    assert (caught.value.failure, caught.value.may_have_executed) == (failure, may_have_executed)


async def sent_at(service, answer, seconds):
    """Ask each second, and return when requests were sent."""
    times = []

    async def transport(request):
        times.append(trio.current_time())
        return answer

    for _ in range(seconds):
        with suppress(RemoteFault):
            await Remote(URL, service, transport=transport).request("GET")
        await trio.sleep(1)
    return times


@pytest.mark.parametrize(
    ("status", "asked", "times"),
    [
        (429, "70", [0, 70, 140]),
        (429, "9" * 30, [0, 100]),
        (503, "3600", [0, 60, 120]),
        (429, "soon", [0, 20, 60, 110]),
        (200, "70", list(range(150))),
    ],
)
async def test_a_pause_has_its_limits(autojump_clock, status, asked, times):
    service = Service(math.inf, longest_pause_s=100, backoff=Backoff(20, 50))
    assert await sent_at(service, json_response({}, status, retry_after=asked), 150) == times


async def test_a_pause_stops_only_its_own_limit_and_credential(autojump_clock):
    async def refuse(request):
        return json_response({}, 429, retry_after="30")

    await Remote(URL, limit="orders", transport=refuse).request("POST")
    await trio.sleep(10)
    with pytest.raises(RemoteFault) as caught:
        Remote(f"{URL}/other/path", limit="orders").admit()
    assert (caught.value.may_have_executed, caught.value.retry_after_s) == (False, 20)
    Remote(URL, limit="reads").admit()
    Remote(f"{URL}#X-Key=another", limit="orders").admit()


async def test_the_manuals_example_pauses_and_expires(autojump_clock, monkeypatch):
    page = (Path(__file__).parents[3] / "docs/development/extending.md").read_text()
    example, answers, times = {}, [json_response({"usd": "2000"})], []
    exec(page.split("## Call an outside service")[1].split("```")[1][len("python") :], example)

    async def stand_in(request):
        times.append(trio.current_time())
        return answers.pop() if answers else json_response({}, 429, retry_after="100")

    replace_transport(monkeypatch, stand_in)
    price, values = example["watch_price"](URL, "eth"), []
    for _ in range(10):
        values.append(await price.refresh(every_s=10))
        await trio.sleep(10)
    assert (values, times) == ([2_000] * 6 + [None] * 4, [0, 10])
    assert "its rate limit was reached" in price.problem
