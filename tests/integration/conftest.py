"""Fork `keeper` processes from one preloaded process, share browsers, and poll receipts early."""

import os
import sys
from collections.abc import Iterator
from contextlib import ExitStack

import pytest

from tests.support import preloaded
from tests.support.pages.browser import Browser, chromium


def pytest_configure(config: pytest.Config) -> None:
    """Start the server, unless this is a worker that has inherited one."""
    config.addinivalue_line("markers", "fresh_processes: no `keeper` process is a preloaded fork")
    if sys.platform == "linux" and preloaded.SOCKET_VARIABLE not in os.environ:
        stack = ExitStack()
        config.add_cleanup(stack.close)
        stack.enter_context(preloaded.serving())


@pytest.fixture(autouse=True)
def _forked_keepers(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    if not any(map(request.node.get_closest_marker, ("fresh_processes", "long"))):
        monkeypatch.setenv("PYTHONPATH", str(preloaded.FOLDER), prepend=os.pathsep)


@pytest.fixture(autouse=True)
def _early_receipts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let commands look for a receipt again soon, because most chains here mine at once."""
    monkeypatch.setattr("keeper.transactions.sessions.session_sender.POLL_S", 0.05)


@pytest.fixture(scope="module")
def shared_chromium(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Browser]:
    """Start one browser for the tests of a file."""
    with chromium(tmp_path_factory.mktemp("chromium")) as window:
        yield window


@pytest.fixture
def browser(shared_chromium: Browser) -> Iterator[Browser]:
    """Yield a new tab. A page that is served on a port of its own finds its storage empty."""
    with shared_chromium.new_tab():
        yield shared_chromium
