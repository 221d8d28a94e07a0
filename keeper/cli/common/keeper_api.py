"""Ask a running keeper over HTTP, and make sure that it is the keeper of this home."""

import json
import shlex
from pathlib import Path
from typing import Any

from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.storage.locks import lock_file
from keeper.settings.config import Config
from keeper.settings.home_files import LOCK_FILE

_WILDCARD_TO_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}  # noqa: S104 nothing is bound


MAX_BODY_BYTES = 256 << 20
"""The largest response is a snapshot, which grows with the number of accounts."""


class PortTakenError(UnreachableError):
    """A home's HTTP port answers although no keeper runs in that home."""


def is_running(home: Path) -> bool:
    """Return whether a keeper holds the home's lock."""
    try:
        with (home / LOCK_FILE).open("rb") as file:
            return not lock_file(file, shared=True)
    except FileNotFoundError:
        return False


def dashboard_url(host: str, port: int) -> str:
    """Return the URL of a node's dashboard for a browser on the same machine."""
    host = _WILDCARD_TO_LOOPBACK.get(host, host)
    return f"http://{f'[{host}]' if ':' in host else host}:{port}/"


def start_remedy(home: Path | None) -> str:
    """Return the advice to start a keeper. Without `--home`, another keeper could start."""
    option = "" if home is None else f" --home {shlex.quote(str(home))}"
    return f"start it with `keeper run{option}`"


def fetch(
    host: str, port: int, path: str = "/status", timeout_s: float = 5.0, home: Path | None = None
) -> Any:
    """Return the JSON a node serves. An error names `home` in the command that starts the node.

    Raises:
        UnreachableError: the node does not answer, or has no such page.
    """
    url = dashboard_url(host, port) + path.removeprefix("/")
    from keeper.web.client import request_sync  # loads trio, which `--help` does not need

    try:
        response = request_sync("GET", url, timeout_s=timeout_s, max_bytes=MAX_BODY_BYTES)
        return response.json() if response.status < 400 else _error_body(response.body, url)
    except RemoteFault as error:
        raise UnreachableError(
            f"the keeper does not answer: {error.detail}",
            where=url,
            remedy=start_remedy(home),
        ) from error


def ask_keeper(settings: Config, path: str = "/status", timeout_s: float = 5.0) -> Any:
    """Return the JSON that the keeper of this home serves.

    A keeper locks its home before it listens, and exits if its port is taken. An answer therefore
    comes from this home's keeper only while the home is locked. The lock is tested after the
    answer, because the test could make the lock of a starting keeper fail.

    Raises:
        PortTakenError: something else answers on the home's port.
        UnreachableError: the keeper does not answer, or has no such page.
    """
    host, port = settings.http.host, settings.http.port
    value = fetch(host, port, path, timeout_s, settings.home)
    if is_running(settings.home):
        return value
    raise PortTakenError(
        f"no keeper is running in {settings.home}, and its HTTP port is served by the keeper of"
        " another home or by another program",
        where=dashboard_url(host, port),
        remedy="select the running keeper with --home, or choose another http.port in this home's"
        f" keeper.toml and {start_remedy(settings.home)}",
    )


def ask_if_running(settings: Config, path: str = "/status") -> Any:
    """Return the answer of `ask_keeper`, or None if there is none within two seconds.

    Raises:
        PortTakenError: something else answers on the home's port.
    """
    try:
        return ask_keeper(settings, path, timeout_s=2.0)
    except PortTakenError:
        raise
    except UnreachableError:
        return None


def _error_body(raw: bytes, url: str) -> Any:
    """Parse the body of an error response.

    Raises:
        UnreachableError: it is not JSON, so the route does not exist or the server is not a keeper.
    """
    try:
        return json.loads(raw)
    except ValueError:
        text = " ".join(raw.decode(errors="replace").split())[:200]
        raise UnreachableError(
            f"this route is not available: {text}",
            where=url,
            remedy="check /readyz in case the keeper is waiting for its database; a standalone"
            " keeper has no network routes",
        ) from None
