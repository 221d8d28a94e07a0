"""Make a single request to a keeper's own HTTP API, as commands and scenarios do."""

from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import Any

import trio

from keeper.common.errors import RemoteFault
from keeper.web.remote import Remote, Service
from keeper.web.transport import HttpResponse

TIMEOUT_S = 10.0
MAX_BODY = 4 << 20
_NODE_TIMEOUT_S = 3.0


async def request(
    method: str,
    url: str,
    *,
    timeout_s: float = TIMEOUT_S,
    max_bytes: int = MAX_BODY,
    **options: Any,
) -> HttpResponse:
    """Return the response of `Remote.request`, whose options and errors this has."""
    return await Remote(url, Service(timeout_s, max_bytes)).request(method, **options)


def request_sync(method: str, url: str, **options: Any) -> HttpResponse:
    """Run `request` and block."""
    return run_sync(partial(request, method, url, **options))


def run_sync[T](work: Callable[[], Awaitable[T]]) -> T:
    """Run requests and block. They get their own thread, because the caller's may run trio."""
    with ThreadPoolExecutor(1) as thread:
        return thread.submit(trio.run, work).result()


async def get_json(host: str, port: int, path: str) -> Any:
    """Return the JSON that a keeper serves at a path, or None if it does not answer in time."""
    try:
        url = f"http://{f'[{host}]' if ':' in host else host}:{port}"
        return (await request("GET", url, path=path, timeout_s=_NODE_TIMEOUT_S)).json()
    except RemoteFault:
        return None
