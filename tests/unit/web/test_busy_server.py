"""A server whose event loop is held past a request's timeout."""

import trio

from keeper.web.server import REQUEST_TIMEOUT_S, Response, Server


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
