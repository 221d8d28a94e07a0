"""Ask a browser wallet for signatures and transactions, through a page served on this machine.

A page can begin with choices: deciding ─▶ preparing ─▶ signing. While the owner decides, the
browser sends each change, and shows the command's answer. It computes no price or order itself.
"""

import json
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

import msgspec
import trio

from keeper.bridges.port import BridgeCall
from keeper.common.errors import ConfigError
from keeper.common.formatting import chain_name
from keeper.common.safe_batch import safe_batch
from keeper.common.schedule import Schedule
from keeper.common.timing.background import background_tasks
from keeper.common.units import ChainId
from keeper.guard.setup.signing.wallet import (
    PagePreview,
    Propose,
    WalletPage,
    WalletRequest,
)
from keeper.web.access import PageToken, open_browser
from keeper.web.assets import static_file_route
from keeper.web.server import Response, Route, Server
from keeper.web.wallet_queue import Check, WalletStep

TIMEOUT_S = 1_200.0
"""The time without progress after which the command ends: enough to unlock a wallet and read."""
LAST_VIEW_S = 2.0
"""How long the command waits for the page to show that everything is done."""
_WARNING_S = 60.0
"""The shortest time between two warnings of failed checks."""
KeeperVerdict = Callable[[], Awaitable[dict[str, Any]]]
"""Returns the `ready` and the `alerts` of the keeper for which a page asks."""
_SCRIPTS = ("main", "command", "choices", "provider")


def safe_batches(page: WalletPage) -> dict[str, Any]:
    """Return a contract wallet's transactions as files for Safe's Transaction Builder, by chain."""
    batches: dict[str, Any] = {}
    for request in page.requests if page.queued else ():
        if isinstance(call := request.content, BridgeCall):
            empty = safe_batch(call.chain, page.account, page.title, [])
            batches.setdefault(chain_name(call.chain), empty)["transactions"].append(
                request.json()["transaction"] | {"value": str(call.value)}
            )
    return batches


def answer_of_length(length: int) -> Check:
    """Return the check of a request whose answer the caller verifies afterwards."""

    async def check(answer: bytes | None) -> bool:
        if answer is not None and len(answer) != length:
            raise ValueError(f"the wallet answered with {len(answer)} bytes, not {length}")
        return answer is not None

    return check


async def send_in_browser(
    transaction: dict[str, Any], description: str, port: int, report: Callable[[str], None]
) -> bytes:
    """Let a browser wallet send a transaction, and return its hash.

    Raises:
        ConfigError: it was not sent in time, or the port is taken.
    """
    chain, to, data = ChainId(transaction["chainId"]), transaction["to"], transaction["data"]
    call = BridgeCall(
        chain, bytes.fromhex(to[2:]), bytes.fromhex(data[2:]), transaction.get("value", 0)
    )
    page = WalletPage(
        "Send a transaction",
        "Compare these details with those that your wallet shows.",
        [("Details", [("Chain", chain_name(chain)), ("From", transaction["from"]), ("To", to)])],
        [WalletRequest(description, call, answer_of_length(32))],
        transaction["from"],
    )
    return (await ask_in_browser(page, port, report))[0]


async def ask_in_browser(
    page: WalletPage, port: int, report: Callable[[str], None], keeper: KeeperVerdict | None = None
) -> list[bytes]:
    """Serve a page until all its requests are done, and return the wallet's answers.

    An answer is empty if the request was fulfilled elsewhere.

    Raises:
        ConfigError: nothing happened for `TIMEOUT_S`, or the port is taken.
    """
    async with background_tasks() as nursery:
        return await PageServer(port, nursery, report, keeper=keeper).ask(page)


class _Batch(msgspec.Struct):
    """The requests of one `wallet_sendCalls`. An empty id means that the wallet gave it up."""

    indices: list[int]
    id: str


class _Asking(msgspec.Struct):
    """The transactions that the page passes to a wallet now, or that the wallet has refused."""

    indices: list[int]
    is_asked: bool


class PageServer:
    """Serves one page: its choices if it has any, and then its requests.

    Args:
        port: on 127.0.0.1.
        nursery: runs the server from the first call until `ask` ends.
        report: tells the user the address of the page.
        has_key: the command answers the requests itself, so the browser needs no wallet.
        keeper: asks the keeper that executes the orders, if the page has any.
    """

    def __init__(
        self,
        port: int,
        nursery: trio.Nursery,
        report: Callable[[str], None],
        *,
        has_key: bool = False,
        keeper: KeeperVerdict | None = None,
    ) -> None:
        self._report, self._keeper = report, keeper
        self._warnings = Schedule()
        self._port, self._nursery, self._has_key = port, nursery, has_key
        self._token, self._stage = PageToken(), ""
        self._proposal = PagePreview(WalletPage("", "", [], []), {})
        self._propose: Propose | None = None
        self._choices, self._steps = b"", list[WalletStep]()
        self._decided, self._shown, self._closed = trio.Event(), trio.Event(), trio.Event()
        self._serving, self._waiting = trio.CancelScope(), trio.CancelScope()

    async def decide(self, propose: Propose) -> bytes:
        """Return the choices with which the owner continues.

        Raises:
            ConfigError: nothing happened for `TIMEOUT_S`, or the port is taken.
        """
        self._propose, self._proposal = propose, propose(b"")
        await self._enter("deciding")
        with trio.move_on_after(TIMEOUT_S) as self._waiting:
            await self._decided.wait()
            return self._choices
        raise self._timeout("Choose your protection.")

    async def ask(
        self, page: WalletPage, answer: Callable[[WalletRequest], Awaitable[None]] | None = None
    ) -> list[bytes]:
        """Do what `ask_in_browser` does, and close the port. `answer` replaces the wallet."""
        self._proposal = PagePreview(page, self._proposal.form)
        self._steps = [WalletStep(request.check) for request in page.requests]
        asked = list(zip(page.requests, self._steps, strict=True))
        await self._enter("signing")
        if answer:
            for request, step in asked:
                step.answer = b""
                await answer(request)
                step.done = True
        with trio.move_on_after(TIMEOUT_S) as self._waiting:
            async with trio.open_nursery() as nursery:
                for step in self._steps:
                    nursery.start_soon(step.follow, self._warn)
        with trio.move_on_after(LAST_VIEW_S):
            await self._shown.wait()
        self._serving.cancel()
        await self._closed.wait()
        for request, step in asked:
            if not step.done:
                raise self._timeout(f"{request.text} {step.error}".strip())
        return [step.answer or b"" for step in self._steps]

    def _warn(self, failure: str) -> None:
        """Also tell the terminal, because the page may be closed while a Safe's owners sign."""
        if self._warnings.start_if_due(_WARNING_S):
            self._report(f"warning: {failure}")

    def _timeout(self, missing: str) -> ConfigError:
        return ConfigError(
            f"nothing happened for {TIMEOUT_S / 60:g} minutes, and this is not done: {missing}",
            where=f"http://127.0.0.1:{self._port}/",
            remedy="repeat the command",
        )

    async def _enter(self, stage: str) -> None:
        """Set the stage. The first one opens the port and the browser."""
        earlier, self._stage = self._stage, stage
        if earlier:
            return
        server = self._server()
        listeners = await server.listen(
            "choose another port, or stop the program that uses this one"
        )

        async def serve() -> None:
            with self._serving:
                await server.serve(listeners)
            self._closed.set()

        self._nursery.start_soon(serve)
        url = self._token.url(self._port)
        self._report(f"continue at {url}")
        open_browser(url)

    def _server(self) -> Server:
        routes: dict[str, Route] = {
            "/": static_file_route("wallet/page.html", "text/html"),
            "/page.css": static_file_route("page.css", "text/css"),
            "/wallet.css": static_file_route("wallet/page.css", "text/css"),
            "/common.js": static_file_route("common.js", "text/javascript"),
            "/page.json": partial(self._respond, lambda _: self._content()),
            "/progress.json": partial(self._respond, lambda _: self._progress()),
            "/verdict.json": lambda query: self._token.respond_later(self._verdict, query, b""),
        }
        for name in _SCRIPTS:
            routes[f"/{name}.js"] = static_file_route(f"wallet/{name}.js", "text/javascript")
        handlers: dict[str, Callable[[bytes], object]] = {
            "/preview": self._preview,
            "/decide": self._accept,
            "/answer": self._answer,
            "/asking": self._asking,
            "/batch": self._batch,
            "/close": lambda _: self._shown.set(),
        }
        actions = {path: partial(self._respond, handle) for path, handle in handlers.items()}
        return Server("127.0.0.1", self._port, routes, actions=actions)

    def _respond(
        self, handle: Callable[[bytes], object], query: str, body: bytes = b""
    ) -> Response:
        if body and self._token.is_in(query):
            self._waiting.deadline = trio.current_time() + TIMEOUT_S
        return self._token.respond(handle, query, body)

    def _content(self) -> dict[str, Any]:
        page = self._proposal.page
        names = "title", "intro", "sections", "account", "queued", "warnings"
        return {name: getattr(page, name) for name in names} | {
            "stage": self._stage,
            "form": self._proposal.form or None,
            "obstacle": self._proposal.obstacle,
            "has_key": self._has_key,
            "requests": [request.json() for request in page.requests],
            "batches": safe_batches(page),
        }

    async def _verdict(self, _: bytes) -> dict[str, Any]:
        return await self._keeper() if self._keeper else {"ready": True, "alerts": []}

    def _progress(self) -> list[dict[str, str]]:
        return [step.json() for step in self._steps]

    def _preview(self, choices: bytes) -> dict[str, Any]:
        if self._propose is None or self._stage != "deciding":
            raise ValueError("the choices are final; reload this page to see them")
        self._proposal, self._choices = self._propose(choices), choices
        return self._content()

    def _accept(self, choices: bytes) -> dict[str, Any]:
        self._preview(choices)
        if self._proposal.obstacle:
            raise ValueError(self._proposal.obstacle)
        self._stage = "preparing"
        self._decided.set()
        return self._content()

    def _answer(self, body: bytes) -> list[dict[str, str]]:
        try:
            fields = json.loads(body)
            step = dict(enumerate(self._steps))[fields["index"]]
            answer = bytes.fromhex(fields["answer"].strip().removeprefix("0x"))
        except (LookupError, TypeError, ValueError, AttributeError, RecursionError) as error:
            raise ValueError("the answer is not hexadecimal text") from error
        step.note(answer)
        return self._progress()

    def _asking(self, body: bytes) -> list[dict[str, str]]:
        asking = msgspec.json.decode(body, type=_Asking)
        for step in self._steps_at(asking.indices):
            if asking.is_asked and step.answer is None and not step.batch:
                step.note(None)
                step.is_asked = True
            elif not asking.is_asked:
                step.is_asked = False
        return self._progress()

    def _batch(self, body: bytes) -> list[dict[str, str]]:
        batch = msgspec.json.decode(body, type=_Batch)
        for step in self._steps_at(batch.indices):
            step.note(None, batch.id)
        return self._progress()

    def _steps_at(self, indices: list[int]) -> list[WalletStep]:
        if not all(0 <= index < len(self._steps) for index in indices):
            raise ValueError("the page names an unknown request")
        return [self._steps[index] for index in indices]
