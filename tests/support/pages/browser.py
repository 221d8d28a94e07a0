"""A real Chromium, driven over its own WebDriver; a test that needs one skips without it."""

import base64
import json
import os
import shutil
import subprocess
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from keeper.devnet.chains import free_port
from keeper.devnet.cluster import scaled_timeout

FLAGS = [
    "--headless=new", "--disable-gpu", "--disable-quic", "--no-first-run", "--disable-sync",
    "--disable-background-networking", "--disable-component-update", "--disable-extensions",
    # Every navigation to one of our local pages would start another process.
    "--renderer-process-limit=1", "--disable-site-isolation-trials",
    # Preloading the browser's own pages would take more than half of its CPU time.
    "--disable-features=WebUIOmniboxPopup,WebUIOmniboxAimPopup,InitialWebUI,WebUIReloadButton,"
    "PreloadTopChromeWebUI,SpareRendererForSitePerProcess",
]  # fmt: skip
BLANK_START = {"session.restore_on_startup": 4, "session.startup_urls": ["about:blank"]}
"""Preferences that spare the browser its new tab page."""
TIMEOUT_S = 30.0
POLL_S = 0.15
"""One poll takes the browser and its driver 8 ms of CPU time."""


class Browser:
    """One window."""

    def __init__(self, root: str) -> None:
        self._root = root

    def _post(self, path: str, **body: Any) -> Any:
        request = urllib.request.Request(
            self._root + path, json.dumps(body).encode(), {"content-type": "application/json"}
        )
        with _DIRECT.open(request, timeout=60) as answer:
            return json.load(answer)["value"]

    def cdp(self, command: str, **params: Any) -> Any:
        """Return the result of a Chrome DevTools Protocol command."""
        return self._post("/goog/cdp/execute", cmd=command, params=params)

    @contextmanager
    def new_tab(self) -> Iterator[None]:
        """Use a new tab inside the context. It has the default size and colour scheme."""
        first = self.cdp("Target.getTargetInfo")["targetInfo"]["targetId"]
        tab = self._post("/window/new", type="tab")["handle"]
        self._post("/window", handle=tab)
        try:
            yield
        finally:
            self._post("/window", handle=first)
            self.cdp("Target.closeTarget", targetId=tab)

    def look(self, width: int, height: int = 900, *, dark: bool = False) -> None:
        """Choose the size of the window and the colour scheme."""
        self.cdp(
            "Emulation.setDeviceMetricsOverride",
            width=width, height=height, deviceScaleFactor=1, mobile=width < 500,
        )  # fmt: skip
        scheme = {"name": "prefers-color-scheme", "value": "dark" if dark else "light"}
        self.cdp("Emulation.setEmulatedMedia", features=[scheme])

    def open(self, url: str) -> None:
        self._post("/url", url=url)

    def run(self, script: str, *arguments: Any) -> Any:
        """Run JavaScript and return its result."""
        return self._post("/execute/sync", script=script, args=list(arguments))

    def text(self, selector: str) -> str:
        result = self.run("return document.querySelector(arguments[0])?.innerText ?? ''", selector)
        return str(result)

    def click(self, selector: str) -> None:
        self.run("document.querySelector(arguments[0]).click()", selector)

    def wait(self, script: str, *arguments: Any) -> Any:
        """Poll a JavaScript expression and return its first truthy result."""
        end = time.monotonic() + scaled_timeout(TIMEOUT_S)
        while time.monotonic() < end:
            result = self.run(script, *arguments)
            if result:
                return result
            time.sleep(POLL_S)
        raise AssertionError(f"not true in {TIMEOUT_S:g} s: {script}")

    def picture(self, path: Path) -> None:
        shot = self.cdp("Page.captureScreenshot", captureBeyondViewport=True)
        path.write_bytes(base64.b64decode(shot["data"]))


def _when_up(ask: Callable[[], Any]) -> Any:
    """Return the first answer; the driver takes a moment to listen."""
    end = time.monotonic() + scaled_timeout(TIMEOUT_S)
    while True:
        try:
            return ask()
        except urllib.error.HTTPError:
            raise
        except OSError:
            if time.monotonic() > end:
                raise
        time.sleep(POLL_S)


_DIRECT = urllib.request.build_opener(urllib.request.ProxyHandler({}))


@contextmanager
def chromium(folder: Path) -> Iterator[Browser]:
    """Yield a new browser with an empty profile; skip the test where there is none."""
    driver, browser = shutil.which("chromedriver"), shutil.which("chromium")
    if driver is None or browser is None:
        pytest.skip("no chromium and chromedriver on the PATH")
    flags = [*FLAGS, f"--user-data-dir={folder / 'profile'}"]
    if os.geteuid() == 0:
        flags.append("--no-sandbox")  # as root it does not start without
    port = free_port()
    root = f"http://127.0.0.1:{port}"
    process = subprocess.Popen([driver, f"--port={port}"], stdout=subprocess.DEVNULL)
    try:
        options = {"binary": browser, "args": flags, "prefs": BLANK_START}
        match = {"alwaysMatch": {"browserName": "chrome", "goog:chromeOptions": options}}
        session = _when_up(lambda: Browser(root)._post("/session", capabilities=match))
        window = Browser(f"{root}/session/{session['sessionId']}")
        try:
            yield window
        finally:  # the browser would outlive its driver
            url = f"{root}/session/{session['sessionId']}"
            request = urllib.request.Request(url, method="DELETE")
            _DIRECT.open(request, timeout=scaled_timeout(TIMEOUT_S)).close()
    finally:
        process.terminate()
        process.wait(20)
