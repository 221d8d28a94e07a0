"""Serve the trader's page on loopback.

The token in the page's address works once, because addresses stay in a browser's history and in the
list of processes. The browser exchanges it for the token that all its tabs then use.
"""

from collections.abc import Callable
from functools import partial
from typing import Annotated, Any

import msgspec
import trio

from keeper.common.formatting import chain_name
from keeper.common.hex_input import read_bytes
from keeper.common.timing.background import background_tasks
from keeper.trader import Client
from keeper.trader.page import forms
from keeper.trader.page.jobs import IntentJobs
from keeper.trader.page.sections import PageSections
from keeper.web.access import LoopbackServer, PageToken, open_browser
from keeper.web.assets import static_file_route
from keeper.web.server import Action, Route
from keeper.web.wallet_queue import WalletQueue

_SCRIPTS = (
    *("main", "session", "signing", "format", "ticket", "preview"),
    *("chart", "map", "tables", "activity", "warnings"),
)
FILES = (
    *("theme.css", "trade/page.css", "common.js", "wallet/provider.js"),
    *(f"trade/{name}.js" for name in _SCRIPTS),
)


class _Subject(msgspec.Struct, forbid_unknown_fields=True):
    """The id of an intent or a wallet's request, and the wallet's answer or error."""

    id: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{12,16}$")]
    text: Annotated[str, msgspec.Meta(max_length=300)] = ""


class TraderPage:
    """The page of a client's account. `report` receives the lines for the terminal."""

    def __init__(self, client: Client, port: int, report: Callable[[str], None]) -> None:
        self._client, self._port, self._report = client, port, report
        self._address_token, self._token = PageToken(), PageToken()
        self._wallet, self._sections = WalletQueue(), PageSections(client)
        self._jobs = IntentJobs(client, self._wallet, self._sections.refresh)
        connection = client.connection
        self._signer = "key" if connection.signer else "wallet" if connection.wallet else ""

    async def run(self, opens_browser: bool) -> None:
        """Serve until cancelled.

        Raises:
            ConfigError: the port is taken.
        """
        server = LoopbackServer("127.0.0.1", self._port, self._routes(), actions=self._actions())
        listeners = await server.listen("choose another --port")
        url = self._address_token.url(self._port)
        self._report(f"Ctrl-C ends this command and its protection. The page is at {url}")
        if opens_browser:
            open_browser(url)
        async with background_tasks() as nursery:
            nursery.start_soon(self._sections.run)
            await nursery.start(self._jobs.run)
            await server.serve(listeners)

    def unfinished(self) -> list[str]:
        """Return the goals of the intents that need this command to continue."""
        return [intent.goal for intent in self._jobs.unfinished() if intent.state != "waiting"]

    def _routes(self) -> dict[str, Route]:
        routes: dict[str, Route] = {
            "/": static_file_route("trade/page.html", "text/html"),
            "/state": partial(self._token.respond, self._state),
        }
        for name in FILES:
            kind = "text/css" if name.endswith(".css") else "text/javascript"
            routes[f"/{name}"] = static_file_route(name, kind)
        return routes

    def _actions(self) -> dict[str, Action]:
        def action(handle: Callable[[_Subject], object]) -> Action:
            decode = msgspec.json.Decoder(_Subject).decode
            return partial(self._token.respond, lambda body: handle(decode(body)))

        jobs, wallet = self._jobs, self._wallet
        reading: dict[str, Action] = {
            "/enter": partial(self._address_token.respond, self._enter),
            "/preview": partial(self._token.respond_later, self._preview),
            "/export": partial(self._token.respond_later, lambda _: self._sections.export()),
        }
        spending: dict[str, Action] = {
            "/confirm": action(lambda intent: jobs.confirm(intent.id)),
            "/resume": action(lambda intent: jobs.resume(intent.id)),
            "/stop": action(lambda intent: jobs.stop(intent.id, intent.text)),
            "/discard": partial(self._token.respond_later, self._discard),
            "/take": action(lambda request: wallet.take(request.id)),
            "/answer": action(lambda sent: wallet.answer(sent.id, read_bytes(sent.text, 32))),
        }
        return reading | spending if self._signer else reading

    def _enter(self, _body: bytes) -> str:
        self._address_token.renew()
        self._report(f"Another browser can use {self._address_token.url(self._port)}")
        return self._token.secret

    def _state(self, _body: bytes) -> dict[str, Any]:
        connection = self._client.connection
        return {
            "owner": self._client.address,
            "signer": self._signer,
            "chains": [
                {"id": chain.id, "name": chain_name(chain.id), "venue": chain in connection.venues}
                for chain in connection.chains
            ],
            **self._sections.json(),
            "intents": self._jobs.json(),
            "requests": self._wallet.json(),
        }

    async def _discard(self, body: bytes) -> None:
        intent = msgspec.json.decode(body, type=_Subject)
        await trio.to_thread.run_sync(self._client.discard, intent.id)

    async def _preview(self, body: bytes) -> dict[str, Any]:
        form = msgspec.json.decode(body, type=forms.AnyForm)
        intent, order = await trio.to_thread.run_sync(form.plan, self._client)
        self._jobs.offer(intent)
        return {"intent": msgspec.to_builtins(intent), "order": msgspec.to_builtins(order)}
