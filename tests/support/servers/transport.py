"""Put a stand-in in the place of HTTP, below every client's `Remote`."""

import json
from typing import Any
from urllib.parse import parse_qsl

import pytest

from keeper.web import transport
from keeper.web.transport import HttpRequest, HttpResponse, Transport


def replace_transport(monkeypatch: pytest.MonkeyPatch, stand_in: Transport) -> None:
    """Let a stand-in answer the requests of all clients that were given no transport."""
    monkeypatch.setattr(transport, "send", stand_in)


def json_response(answer: Any, status: int = 200, **headers: str) -> HttpResponse:
    """Return a response with a JSON body. An underscore in a header's name is a hyphen."""
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return HttpResponse(status, named, json.dumps(answer).encode(), "stand-in")


def path_of(request: HttpRequest) -> str:
    return request.target.partition("?")[0]


def params_of(request: HttpRequest) -> dict[str, str]:
    """Return a request's query."""
    return dict(parse_qsl(request.target.partition("?")[2]))
