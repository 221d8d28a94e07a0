"""Ask a browser wallet for signatures and transactions, through a page served on this machine.

    open ── the wallet answers ──▶ pending ── its check passes ──▶ done
      ▲                               │
      └───── its check refuses ───────┘

The command keeps the progress, so the page can be reloaded. A request with a check is done when the
chain shows its effect, even without an answer: a Safe returns no transaction hash, and its other
owners confirm elsewhere. The page's data and actions need the secret token in its address.
"""

import hmac
import json
import math
import secrets
import threading
import webbrowser
from collections.abc import Callable
from typing import Any
from urllib.parse import parse_qs

import trio

from keeper.bridges.port import BridgeCall
from keeper.cli.common.loop import run_async
from keeper.cli.common.output import console
from keeper.common.clock import CLOCK
from keeper.common.errors import ConfigError, LocalError, RemoteFault
from keeper.common.formatting import chain_name, sentence
from keeper.common.units import ChainId
from keeper.guard.setup.wallet import (
    Check,
    WalletPage,
    WalletRequest,
)
from keeper.web.assets import static_file_route
from keeper.web.server import Response, Server

TIMEOUT_S = 1_200.0
"""The time without progress after which the command ends: enough to unlock a wallet and read."""
PENDING_POLL_S, OPEN_POLL_S = 1.0, 10.0
"""How often the chain is read just after the wallet has answered a request, and otherwise."""
LAST_VIEW_S = 2.0
"""How long the command waits for the page to show that everything is done."""


def poll_interval_s(answered_at: float) -> float:
    """Return the pause before a request is checked again. It grows while the request waits."""
    return min(max(PENDING_POLL_S, (trio.current_time() - answered_at) / 2), OPEN_POLL_S)


def safe_batches(page: WalletPage) -> dict[str, Any]:
    """Return a contract wallet's transactions as files for Safe's Transaction Builder, by chain."""
    batches: dict[str, Any] = {}
    now_ms = CLOCK.unix_ms()
    for request in page.requests if page.queued else ():
        if isinstance(call := request.content, BridgeCall):
            meta = {"name": page.title, "createdFromSafeAddress": page.account}
            header = {"version": "1.0", "chainId": str(call.chain), "createdAt": now_ms}
            empty = {**header, "meta": meta, "transactions": []}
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


def send_in_browser(transaction: dict[str, Any], description: str, port: int) -> bytes:
    """Let a browser wallet send a transaction, and return its hash.

    Raises:
        ConfigError: it was not sent in time, or the port is taken.
    """
    chain, to, data = ChainId(transaction["chainId"]), transaction["to"], transaction["data"]
    call = BridgeCall(chain, bytes.fromhex(to[2:]), bytes.fromhex(data[2:]))
    page = WalletPage(
        "Send a transaction",
        "Compare these details with those that your wallet shows.",
        [("Details", [("Chain", chain_name(chain)), ("From", transaction["from"]), ("To", to)])],
        [WalletRequest(description, call, answer_of_length(32))],
        transaction["from"],
    )
    return run_async(ask_in_browser, page, port)[0]


async def ask_in_browser(page: WalletPage, port: int) -> list[bytes]:
    """Serve a page until all its requests are done, and return the wallet's answers.

    An answer is empty if the request was fulfilled elsewhere.

    Raises:
        ConfigError: nothing happened for `TIMEOUT_S`, or the port is taken.
    """
    session = _PageServer(page)
    actions = {"/answer": session.answer, "/close": session.close}
    server = Server("127.0.0.1", port, session.routes(), actions=actions)
    listeners = await server.listen("choose another port, or stop the program that uses this one")
    async with trio.open_nursery() as nursery:
        nursery.start_soon(server.serve, listeners)
        for step in session.steps:
            nursery.start_soon(session.follow, step)
        url = f"http://127.0.0.1:{port}/#{session.token}"
        console(err=True).print(f"continue at {url}", soft_wrap=True)
        # `open` blocks for as long as a text browser runs.
        threading.Thread(target=webbrowser.open, args=(url,), daemon=True).start()
        with session.waiting:
            await session.finished.wait()
        with trio.move_on_after(LAST_VIEW_S):
            await session.shown.wait()
        nursery.cancel_scope.cancel()
    if missing := [step.request.text for step in session.steps if not step.done]:
        raise ConfigError(
            f"nothing happened for {TIMEOUT_S / 60:g} minutes, and this is not done: {missing[0]}",
            where=f"http://127.0.0.1:{port}/",
            remedy="repeat the command",
        )
    return [step.answer or b"" for step in session.steps]


class _Step:
    """The progress of one request."""

    def __init__(self, request: WalletRequest) -> None:
        self.request, self.done, self.error = request, False, ""
        self.answer: bytes | None = None
        self.answered, self.answered_at = trio.Event(), -math.inf

    def json(self) -> dict[str, str]:
        state = "done" if self.done else "open" if self.answer is None else "pending"
        return {"state": state, "error": self.error}


class _PageServer:
    """The routes of one page, and the progress of its requests."""

    def __init__(self, page: WalletPage) -> None:
        self._page, self.token = page, secrets.token_urlsafe(24)
        self.steps = [_Step(request) for request in page.requests]
        self.finished, self.shown = trio.Event(), trio.Event()
        self.waiting = trio.move_on_after(TIMEOUT_S)

    def routes(self) -> dict[str, Callable[[str], Any]]:
        return {
            "/": static_file_route("wallet.html", "text/html"),
            "/wallet.js": static_file_route("wallet.js", "text/javascript"),
            "/page.css": static_file_route("page.css", "text/css"),
            "/wallet.css": static_file_route("wallet.css", "text/css"),
            "/page.json": lambda query: self._refusal(query) or self._content(),
            "/progress.json": lambda query: self._refusal(query) or self._progress(),
        }

    def _refusal(self, query: str) -> Response | None:
        token = parse_qs(query).get("token", [""])[0]
        if hmac.compare_digest(token.encode(), self.token.encode()):
            return None
        return _json({"error": "Open the whole address that the command printed last."}, 403)

    def _content(self) -> Response:
        page = self._page
        names = "title", "intro", "sections", "account", "queued"
        requests = [request.json() for request in page.requests]
        content = {"requests": requests, "batches": safe_batches(page)}
        return _json({name: getattr(page, name) for name in names} | content)

    def _progress(self) -> Response:
        return _json([step.json() for step in self.steps])

    def close(self, query: str, _: bytes) -> Response:
        """Note that the page shows that everything is done."""
        if refusal := self._refusal(query):
            return refusal
        self.shown.set()
        return _json({})

    def answer(self, query: str, body: bytes) -> Response:
        """Take the wallet's answer to one request."""
        if refusal := self._refusal(query):
            return refusal
        try:
            fields = json.loads(body)
            step = dict(enumerate(self.steps))[fields["index"]]
            answer = bytes.fromhex(fields["answer"].strip().removeprefix("0x"))
        except (LookupError, TypeError, ValueError, AttributeError, RecursionError):
            return _json({"error": "The answer is not hexadecimal text."}, 400)
        if not step.done:
            step.answer, step.error, step.answered_at = answer, "", trio.current_time()
            step.answered.set()
            self.waiting.deadline = trio.current_time() + TIMEOUT_S
        return self._progress()

    async def follow(self, step: _Step) -> None:
        """Check a request until it is done."""
        while not step.done:
            answer, step.answered = step.answer, trio.Event()
            try:
                if await step.request.check(answer):
                    step.done, step.answer, step.error = True, answer, ""
                    break
                step.error = step.error if step.answer is None else ""
            except RemoteFault as fault:
                step.error = sentence(f"the chain cannot be read: {fault}")
            except LocalError as error:  # the answer is kept, for example until the disk has room
                step.error = sentence(str(error))
            except ValueError as error:
                if not step.answered.is_set():
                    step.answer, step.error = None, sentence(str(error))
            with trio.move_on_after(poll_interval_s(step.answered_at)):
                await step.answered.wait()
        if all(other.done for other in self.steps):
            self.finished.set()


def _json(value: object, status: int = 200) -> Response:
    return Response(json.dumps(value).encode(), status)
