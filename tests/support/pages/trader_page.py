"""Serve the trader's page in a thread, and use it as a trader does."""

import json
import os
import queue
import re
import signal
import subprocess
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

import trio

from keeper.common.timing.background import background_tasks
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import scaled_timeout
from keeper.trader import Client
from keeper.trader.page.server import TraderPage
from tests.support.pages.browser import Browser
from tests.support.pages.browser_wallet import page_request
from tests.support.servers.loopback_server import LoopbackServer, QuietHandler

_TEXT = "return [...document.querySelectorAll(arguments[0])].map((node) => node.textContent).join()"
_HAS_GREEN = """
const isGreen = (colour) => {
  const [red, green, blue] = colour.match(/[\\d.]+/g)?.map(Number) ?? [];
  return green > 1.2 * Math.max(red, blue);
};
return [...document.querySelectorAll("body *")].some((node) => {
  const { color, backgroundColor, stroke } = getComputedStyle(node);
  return node.checkVisibility() && [color, backgroundColor, stroke].some(isGreen);
});
"""


@contextmanager
def serving(client: Client, port: int = 0) -> Iterator[str]:
    """Yield the address that the command prints."""
    lines, done = queue.Queue[str](), threading.Event()

    async def serve() -> None:
        async with background_tasks() as nursery:
            nursery.start_soon(TraderPage(client, port or free_port(), lines.put).run, False)
            await trio.to_thread.run_sync(done.wait)

    thread = threading.Thread(target=trio.run, args=(serve,))
    thread.start()
    try:
        yield lines.get(timeout=scaled_timeout(30)).split()[-1]
    finally:
        done.set()
        thread.join()


@contextmanager
def running(folder: Path, command: str, ready: str) -> Iterator[str]:
    """Run a `keeper` command, and yield the first text of its output that matches `ready`."""
    log, environment = folder / f"{command.split()[0]}.log", {"XDG_STATE_HOME": str(folder)}
    with log.open("w") as output:
        process = subprocess.Popen(
            [sys.executable, "-m", "keeper", *command.split()],
            cwd=folder, env=os.environ | environment, stdout=output, stderr=output,
        )  # fmt: skip
    try:
        while not (found := re.search(ready, log.read_text())):
            assert process.poll() is None, f"keeper {command} has ended"
            time.sleep(0.5)
        yield found[0]
    finally:
        process.send_signal(signal.SIGINT)
        try:
            process.wait(scaled_timeout(120))
        finally:
            process.kill()
            process.wait()
            sys.stderr.write(log.read_text())


class Relay(LoopbackServer):
    """Passes JSON-RPC requests on to a chain, and counts their calls.

    Without `is_open`, it holds them like a suspended node. It answers a GET with `readiness`.
    """

    def __init__(self, target: str = "") -> None:
        super().__init__(_RelayHandler)
        self.target, self.url = target, self.origin
        self.calls = Counter[str]()
        self.readiness: dict[str, Any] = {"ready": True, "reasons": []}
        self.is_open = threading.Event()
        self.is_open.set()

    def close(self) -> None:
        """Answer the held requests, and stop listening."""
        self.is_open.set()
        super().close()


class _RelayHandler(QuietHandler):
    server: Relay

    def do_POST(self) -> None:
        body = self.read_body()
        calls = json.loads(body)
        self.server.calls.update(
            one["method"] for one in (calls if isinstance(calls, list) else [calls])
        )
        self.server.is_open.wait()
        link = HTTPConnection(urlsplit(self.server.target).netloc)
        with closing(link):
            link.request("POST", "/", body, {"content-type": "application/json"})
            self.reply(200, link.getresponse().read())

    def do_GET(self) -> None:
        if self.path != "/readyz":
            return self.reply(404, b"{}")
        self.server.is_open.wait()
        readiness = self.server.readiness
        return self.reply(200 if readiness["ready"] else 503, json.dumps(readiness).encode())


def entered(url: str) -> str:
    """Use up an address, and return one with the tabs' token for `page_request`."""
    return f"{url.partition('#')[0]}#{page_request(url, 'enter', {})}"


def until(condition: Callable[[], Any], describe: Callable[[], object] = str) -> Any:
    """Return the first truthy result of a condition."""
    end = time.monotonic() + scaled_timeout(30)
    while not (result := condition()):
        assert time.monotonic() < end, describe()
        time.sleep(0.3)
    return result


@dataclass
class PageUser:
    """Counts its clicks. `meanwhile` does the keepers' or the wallet's work while it waits."""

    browser: Browser
    meanwhile: Callable[[], object] = lambda: None
    clicks: int = 0

    def open(self, url: str) -> None:
        """Load the page anew, without animations, which take CPU time."""
        still = {"name": "prefers-reduced-motion", "value": "reduce"}
        self.browser.cdp("Emulation.setEmulatedMedia", features=[still])
        self.browser.open("about:blank")
        self.browser.open(url)

    def sees(self, selector: str, text: str) -> None:
        """Wait until an element shows a text."""

        def is_shown() -> bool:
            self.meanwhile()
            return text in self.browser.run(_TEXT, selector)

        until(is_shown, lambda: f"{selector} lacks {text!r}: {self.browser.text('body')!r}")

    def click(self, selector: str) -> None:
        """Click an element once it is visible and enabled."""
        self.clicks += 1
        self.browser.wait(
            f"const node = document.querySelector({json.dumps(selector)});"
            "return node?.checkVisibility() && !node.disabled && (node.click(), true)"
        )

    def fill(self, form: str, **fields: object) -> None:
        """Open a form if it is not open, and click and fill some of its fields."""
        if self.browser.run("return document.forms[arguments[0]].hidden", form):
            self.click(f"#ticket nav [value={form}]")
        for name, value in fields.items():
            self.clicks += 1
            self.browser.run(
                "const form = document.forms[arguments[0]];"
                "form.elements[arguments[1]].value = arguments[2];"
                "form.dispatchEvent(new Event('input', { bubbles: true }))",
                *(form, name, str(value)),
            )

    def seconds_until_not_green(self, fault: Callable[[], object]) -> float:
        """Wait until the page is green, cause a fault, and time the end of the last green."""
        until(lambda: self.browser.text("#state") == "Live" and self.browser.run(_HAS_GREEN))
        began = time.monotonic()
        fault()
        self.browser.wait(f"return !(() => {{ {_HAS_GREEN} }})()")
        return time.monotonic() - began

    def confirm(self, goal: str) -> None:
        """Press the button once it names a goal."""
        self.sees("#confirm", goal)
        self.click("#confirm")

    def complete(self, goal: str) -> None:
        """Confirm a goal, and wait until it is reached."""
        self.confirm(goal)
        self.sees("#ended [data-progress=completed]", goal)
