"""`keeper status`: what a running node says of itself."""

import json
from pathlib import Path
from typing import Annotated, Any

import typer

from keeper.cli.common.output import JsonFlag, print_json, print_rows
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.node.dashboard.status_text import rows
from keeper.settings import config

app = typer.Typer()

_EVERYWHERE = {"0.0.0.0": "127.0.0.1", "::": "::1", "": "127.0.0.1"}  # noqa: S104 none is opened


MAX_BODY = 256 << 20
"""Bytes of a response. The largest is a snapshot, which grows with the number of accounts."""


def page_of(host: str, port: int) -> str:
    """Return the address of a node's page, as a browser on its machine opens it."""
    host = _EVERYWHERE.get(host, host)
    return f"http://{f'[{host}]' if ':' in host else host}:{port}/"


def fetch(host: str, port: int, path: str = "/status", timeout_s: float = 5.0) -> Any:
    """Return the JSON a node serves.

    Raises:
        UnreachableError: the node does not answer, or has no such page.
    """
    url = page_of(host, port) + path.removeprefix("/")
    from keeper.web.client import request_sync  # loads trio, which `--help` does not need

    try:
        response = request_sync("GET", url, timeout_s=timeout_s, max_bytes=MAX_BODY)
        return response.json() if response.status < 400 else _said(response.body, url)
    except RemoteFault as error:
        raise UnreachableError(
            f"the node does not answer: {error.detail}",
            where=url,
            remedy="is `keeper run` running?",
        ) from error


def _said(raw: bytes, url: str) -> Any:
    """Return what a node says of a question that it does not answer as asked.

    Raises:
        UnreachableError: it is no JSON: it has no such page, or is no keeper.
    """
    try:
        return json.loads(raw)
    except ValueError:
        text = " ".join(raw.decode(errors="replace").split())[:200]
        raise UnreachableError(
            f"nothing here tells that: {text}",
            where=url,
            remedy="a keeper that waits for its database says so at /readyz, and one that works"
            " alone knows of no network",
        ) from None


@app.command()
def status(
    home: Annotated[Path, typer.Option(help="The node's home.")] = Path(),
    as_json: JsonFlag = False,
) -> None:
    """Show what the running node does: phase, views, seals, accounts, health.

    `keeper top` and the node's page tell the same in sentences.
    """
    settings = config.load(home.resolve())
    value = fetch(settings.http.host, settings.http.port)
    if as_json:
        print_json(value)
        return
    health = value.pop("health")
    reasons = "; ".join(text for _, text in health["reasons"])
    page = page_of(settings.http.host, settings.http.port)
    ready = "yes" if health["ready"] else f"no: {reasons}"
    notes = [("note", text) for _, text in health.get("notes", ())]
    print_rows("Keeper", [("ready", ready), *notes, ("page", page), *rows(value)])
