"""`keeper status`: the status that a running node reports."""

import json
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.output import JsonFlag, print_json, print_rows
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.node.dashboard.status_text import rows
from keeper.settings import config

app = typer.Typer()

_WILDCARD_TO_LOOPBACK = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}  # noqa: S104 none is opened


MAX_BODY = 256 << 20
"""Bytes of a response. The largest is a snapshot, which grows with the number of accounts."""


def dashboard_url(host: str, port: int) -> str:
    """Return the URL of a node's dashboard for a browser on the same machine."""
    host = _WILDCARD_TO_LOOPBACK.get(host, host)
    return f"http://{f'[{host}]' if ':' in host else host}:{port}/"


def fetch(host: str, port: int, path: str = "/status", timeout_s: float = 5.0) -> Any:
    """Return the JSON a node serves.

    Raises:
        UnreachableError: the node does not answer, or has no such page.
    """
    url = dashboard_url(host, port) + path.removeprefix("/")
    from keeper.web.client import request_sync  # loads trio, which `--help` does not need

    try:
        response = request_sync("GET", url, timeout_s=timeout_s, max_bytes=MAX_BODY)
        return response.json() if response.status < 400 else _error_body(response.body, url)
    except RemoteFault as error:
        raise UnreachableError(
            f"the node does not answer: {error.detail}",
            where=url,
            remedy="is `keeper run` running?",
        ) from error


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


@app.command()
def status(
    home: Annotated[Path, typer.Option(help="The node's home.")] = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show the running node's phase, views, seals, accounts and health.

    `keeper top` and the dashboard explain the same status in sentences.
    """
    settings = config.load(home.resolve())
    value = fetch(settings.http.host, settings.http.port)
    if as_json:
        print_json(value)
        return
    health = value.pop("health")
    reasons = "; ".join(text for _, text in health["reasons"])
    page = dashboard_url(settings.http.host, settings.http.port)
    ready = "yes" if health["ready"] else f"no: {reasons}"
    notes = [("note", text) for _, text in health.get("notes", ())]
    print_rows("Keeper", [("ready", ready), *notes, ("page", page), *rows(value)])
