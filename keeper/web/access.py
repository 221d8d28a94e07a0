"""Let only the browser that a command has opened use the command's page.

The page's address ends with a secret token, which each request for data or an action repeats.
"""

import hmac
import json
import secrets
import threading
import webbrowser
from collections.abc import Awaitable, Callable
from urllib.parse import parse_qs

import msgspec

from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import sentence
from keeper.web.server import Response, Send, Server, StreamingResponse

_REFUSALS = (ValueError, msgspec.DecodeError, RecursionError, FlowkeeperError)
"""msgspec raises `RecursionError` for deeply nested JSON."""


def _json(value: object, status: int = 200) -> Response:
    return Response(json.dumps(value, default=lambda raw: "0x" + raw.hex()).encode(), status)


_FORBIDDEN = _json({"error": "Open the whole address that the command printed last."}, 403)


class PageToken:
    """A secret, and the handlers that require it. A handler maps a request's body to JSON."""

    def __init__(self) -> None:
        self.renew()

    def renew(self) -> None:
        """Replace the secret, so that the earlier one is refused."""
        self.secret = secrets.token_urlsafe(24)

    def url(self, port: int) -> str:
        """Return the page's address. A browser sends its fragment to no server."""
        return f"http://127.0.0.1:{port}/#{self.secret}"

    def is_in(self, query: str) -> bool:
        """Return whether a request's query has the secret."""
        token = parse_qs(query).get("token", [""])[0]
        return hmac.compare_digest(token.encode(errors="replace"), self.secret.encode())

    def respond(self, handle: Callable[[bytes], object], query: str, body: bytes = b"") -> Response:
        """Return a handler's result, or its refusal under the key `error`."""
        if not self.is_in(query):
            return _FORBIDDEN
        try:
            return _json(handle(body))
        except _REFUSALS as error:
            return _json({"error": sentence(str(error))}, 400)

    def respond_later(
        self, handle: Callable[[bytes], Awaitable[object]], query: str, body: bytes
    ) -> Response | StreamingResponse:
        """Like `respond`, for a slow handler. Its refusal follows the status 200."""

        async def feed(send: Send) -> None:
            try:
                value = await handle(body)
            except _REFUSALS as error:
                value = {"error": sentence(str(error))}
            await send(_json(value).body)

        return StreamingResponse(feed, "application/json") if self.is_in(query) else _FORBIDDEN


class LoopbackServer(Server):
    """A server that accepts only its own loopback address as the Host header."""

    def accepts_host(self, host: str) -> bool:
        """Return whether a Host header names this server and its port."""
        return host in (f"127.0.0.1:{self.port}", f"localhost:{self.port}")


def open_browser(url: str) -> None:
    """Open an address in the user's browser, if there is one."""
    # `open` blocks for as long as a text browser runs.
    threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
