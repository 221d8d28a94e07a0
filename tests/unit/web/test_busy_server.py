"""A server whose event loop or whose slots are held."""

from contextlib import AsyncExitStack

import pytest
import trio

from keeper.web.server import MAX_CLIENTS, REQUEST_TIMEOUT_S, Response, Server


async def test_headers_never_arrive_without_their_body(mock_clock, nursery):
    def route(_):
        mock_clock.jump(2 * REQUEST_TIMEOUT_S)
        return Response(b"whole")

    server = Server("127.0.0.1", 0, {"/": route})
    (listener,) = await server.listen("")
    nursery.start_soon(server.serve, [listener])
    async with await trio.open_tcp_stream(*listener.socket.getsockname()) as stream:
        await stream.send_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n")
        answer = b"".join([part async for part in stream])
    assert answer.endswith(b"whole")


@pytest.mark.slow
async def test_idle_connections_keep_no_request_waiting(mock_clock, nursery):
    """The clock stands still, so no idle connection times out."""
    server = Server("127.0.0.1", 0, {"/": lambda _: Response(b"served")})
    (listener,) = await server.listen("")
    nursery.start_soon(server.serve, [listener])
    async with AsyncExitStack() as stack:
        for _ in range(2 * MAX_CLIENTS):
            stream = await trio.open_tcp_stream(*listener.socket.getsockname())
            await stack.enter_async_context(stream)
        await stream.send_all(b"GET / HTTP/1.1\r\nhost: localhost\r\n\r\n")
        assert b"".join([part async for part in stream]).endswith(b"served")
