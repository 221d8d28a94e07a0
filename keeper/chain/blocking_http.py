"""Send one JSON-RPC request over HTTP and block, for the traders' synchronous client.

The request goes through keeper/web/client.py, which limits its duration and its response's size.
"""

from typing import Any

from keeper.chain.http import retry_after_s
from keeper.chain.provider_limits import EndpointRefusal, refusal_of
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.reasons import Reason
from keeper.web.client import request_sync

TIMEOUT_S = 15


class RateLimited(Exception):
    """An endpoint refused a request because of its rate limit."""

    def __init__(self, retry_after_s: float | None) -> None:
        self.retry_after_s = retry_after_s


class HttpFailure(Exception):
    """An HTTP request returned no JSON-RPC response. The message contains no secret of the URL."""


def post_rpc(url: str, request: Any) -> Any:
    """Return the JSON of an endpoint's response, which may hold a result or an error.

    Raises:
        RateLimited: the HTTP status or its message reports a rate limit.
        HttpFailure: the URL is invalid, or there is no JSON response with status 200 in time.
    """
    try:
        response = request_sync("POST", url, json=request, timeout_s=TIMEOUT_S)
        if response.status == 200:
            return response.json()
    except ConfigError as error:
        raise HttpFailure(str(error)) from None
    except RemoteFault as fault:
        if fault.reason is Reason.OVERSIZE:
            # `refusal_of` recognises these words, so a log query is repeated with fewer blocks.
            raise HttpFailure(f"the response is too large ({fault.detail})") from None
        raise HttpFailure(fault.detail) from None
    message = response.body[:500].decode(errors="replace")
    if refusal_of(0, message, response.status) is EndpointRefusal.RATE:
        raise RateLimited(retry_after_s(response.headers.get("retry-after", "").encode()))
    raise HttpFailure(f"HTTP {response.status}")
