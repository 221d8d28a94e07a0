"""The simulated provider over a websocket. It announces new heads and disconnects periodically.

message ─▶ eth_subscribe? an id, and a notification for every block      after `drop_s`: closed
        └▶ anything else ─▶ `Provider.answer`, whose errors are sent without an HTTP status

A profile holds the provider's limits and faults. Its `drop_s` is 0 if it serves HTTP instead.
"""

import json
from collections.abc import AsyncIterator
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any

import trio
import trio_websocket

from keeper.chain.rpc import Rpc
from keeper.common.errors import RemoteFault
from keeper.devnet.flaky_rpc.profile import Profile
from keeper.devnet.flaky_rpc.provider import Provider, serve

_POLL_S = 0.25
_SUBSCRIPTION = "0x1"


@asynccontextmanager
async def serve_socket(provider: Provider) -> AsyncIterator[str]:
    """Serve a provider's websocket on loopback inside the context, and yield its address."""
    async with trio.open_nursery() as nursery:
        handle = partial(_serve_connection, provider)
        listen = partial(trio_websocket.serve_websocket, handle, "127.0.0.1", 0, None)
        server = await nursery.start(listen)
        yield f"ws://127.0.0.1:{server.port}"
        nursery.cancel_scope.cancel()


def serve_provider(profile: Profile, chain: Rpc) -> AbstractAsyncContextManager[str]:
    """Serve a chain's provider over the profile's transport, inside the context."""
    provider = Provider(profile, chain)
    return serve_socket(provider) if profile.drop_s else serve(provider)


async def _serve_connection(provider: Provider, request: trio_websocket.WebSocketRequest) -> None:
    connection = await request.accept()
    try:
        with trio.move_on_after(provider.profile.drop_s):
            async with trio.open_nursery() as nursery:
                while True:
                    body = json.loads(await connection.get_message())
                    nursery.start_soon(_answer, provider, connection, nursery, body)
    except* trio_websocket.ConnectionClosed, ValueError:
        pass
    await connection.aclose(1001)  # "going away"


async def _answer(provider: Provider, connection: Any, nursery: trio.Nursery, body: Any) -> None:
    if isinstance(body, dict) and body.get("method") == "eth_subscribe":
        answer: Any = {"jsonrpc": "2.0", "id": body["id"], "result": _SUBSCRIPTION}
        nursery.start_soon(_push_heads, provider, connection)
    else:
        _, answer = await provider.answer(body)
        if answer is None:  # a websocket has no error page, so disconnect instead
            await connection.aclose(1011)  # "internal error"
            return
    if isinstance(answer, dict) and answer.get("id") is None and isinstance(body, dict):
        answer["id"] = body["id"]
    await connection.send_message(json.dumps(answer))


async def _push_heads(provider: Provider, connection: Any) -> None:
    known = None
    while True:
        try:
            number = await provider.chain.call("eth_blockNumber")
        except RemoteFault:
            number = known
        if number != known:
            known = number
            parameters = {"subscription": _SUBSCRIPTION, "result": {"number": number}}
            note = {"jsonrpc": "2.0", "method": "eth_subscription", "params": parameters}
            await connection.send_message(json.dumps(note))
        await trio.sleep(_POLL_S)
