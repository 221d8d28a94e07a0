"""One signature of a browser's wallet: a page on this machine asks for it and hands it over."""

import json
import webbrowser
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qs

import trio

from keeper.cli.common.output import console
from keeper.common.errors import ConfigError
from keeper.web.assets import page_file
from keeper.web.server import Response, Server

PATIENCE_S = 600.0
"""What a person may take to find the wallet, read and sign."""


def sign_in_browser(typed: Mapping[str, Any], port: int) -> bytes:
    """Return the signature of typed data, once a person has signed it in the browser.

    Raises:
        ConfigError: nobody signed in time, or the port is taken.
    """
    return trio.run(_sign, typed, port)


async def _sign(typed: Mapping[str, Any], port: int) -> bytes:
    found: list[bytes] = []
    signed = trio.Event()

    def take(query: str) -> Response:
        text = parse_qs(query).get("signature", [""])[0]
        try:
            raw = bytes.fromhex(text.removeprefix("0x"))
        except ValueError:
            raw = b""
        if len(raw) != 65:
            return Response(b'{"error": "no signature"}', 400)
        found.append(raw)
        signed.set()
        return Response(b"{}")

    routes = {
        "/": page_file("wallet.html", "text/html"),
        "/wallet.js": page_file("wallet.js", "text/javascript"),
        "/page.css": page_file("page.css", "text/css"),
        "/wallet.css": page_file("wallet.css", "text/css"),
        "/sign.json": lambda _: Response(json.dumps(typed).encode()),
        "/signed": take,
    }
    async with trio.open_nursery() as nursery:
        await nursery.start(Server("127.0.0.1", port, routes).run)
        url = f"http://127.0.0.1:{port}/"
        console(err=True).print(f"sign at {url}")
        webbrowser.open(url)
        with trio.move_on_after(PATIENCE_S):
            await signed.wait()
            await trio.sleep(0.5)  # the page is told that it worked
        nursery.cancel_scope.cancel()
    if not found:
        raise ConfigError("nobody signed", where=url, remedy="sign sign.json with another wallet")
    return found[0]
