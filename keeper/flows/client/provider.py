"""A web3 provider that fails over between a chain's endpoints, and observes their rate limits."""

import itertools
import json
import time
from collections.abc import Sequence
from typing import Any, cast

import trio
from web3 import Web3
from web3.providers.base import JSONBaseProvider
from web3.types import RPCEndpoint, RPCResponse

from keeper.chain.blocking_http import HttpFailure, RateLimited, post_rpc
from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import with_chain
from keeper.chain.provider_limits import EndpointRefusal, refusal_of
from keeper.chain.rate_limit import RateLimiter
from keeper.chain.rpc import RpcError
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.units import ChainId

_RATE = EndpointRefusal.RATE
_RATE_LIMITED = "the provider is rate-limiting"


def is_revert(response: RPCResponse) -> bool:
    """Return whether an error response reports a reverted call rather than a failed endpoint."""
    error: Any = response.get("error")
    return isinstance(error, dict) and (
        error.get("code") == 3 or "revert" in str(error.get("message", "")).lower()
    )


class FailoverProvider(JSONBaseProvider):
    """Sends each request to the last endpoint that worked, and then to the others."""

    global_ccip_read_enabled = False  # a contract must not make web3 fetch URLs (EIP-3668)

    def __init__(self, chain: ChainId, urls: Sequence[str]) -> None:
        super().__init__()
        self._chain, self._urls = chain, list(urls)
        self._verified: set[str] = set()
        http_urls = [url for url in urls if url.startswith(("http://", "https://"))]
        self._limiters = {url: RateLimiter(time.monotonic) for url in http_urls}

    def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """Return the first result or revert. If only rate limits prevent one, wait and repeat.

        Raises:
            UnreachableError: every endpoint failed. URLs are not quoted, as they may hold keys.
        """
        failures: dict[str, str] = {}
        urls = list(self._urls)
        for attempt in itertools.count(1):
            limited = []
            for url in urls:
                try:
                    response = self._answer(url, method, params)
                except RateLimited as error:
                    failures[url] = _RATE_LIMITED
                    # `refused` says whether to retry. `last_resort` allows longer waits.
                    if self._limiters[url].refused(error.retry_after_s, attempt, last_resort=True):
                        limited.append(url)
                except HttpFailure as error:
                    failures[url] = str(error)
                except (OSError, ValueError, TypeError, AttributeError, RemoteFault) as error:
                    failures[url] = type(error).__name__
                else:
                    if not isinstance(response, str):
                        self._urls.sort(key=lambda other: other != url)
                        return response
                    failures[url] = response
            if not (urls := limited):
                break
        advice = "a working endpoint"
        if _RATE_LIMITED in failures.values():
            advice = "an endpoint with a higher rate limit"
        raise UnreachableError(
            f"no endpoint answered {method}: {'; '.join(failures.values())}",
            where=f"chain {self._chain}",
            remedy=f"give {advice} with --rpc {self._chain}=URL",
        )

    def _answer(self, url: str, method: RPCEndpoint, params: Any) -> RPCResponse | str:
        """Return one endpoint's result or revert, or why it gave neither."""
        if url not in self._verified:
            served = self._request(url, RPCEndpoint("eth_chainId"), []).get("result")
            if served is not None and int(served, 16) != self._chain:
                return f"it serves chain {int(served, 16)}"
            if served is not None:
                self._verified.add(url)
        response = self._request(url, method, params)
        if url in self._verified and ("result" in response or is_revert(response)):
            return response
        return str(response.get("error", "no chain id"))[:200]

    def _request_http(self, url: str, method: RPCEndpoint, params: Any) -> RPCResponse:
        self._limiters[url].acquire_blocking(1)
        request = json.loads(self.encode_rpc_request(method, params))  # web3 writes bytes as hex
        response: RPCResponse = post_rpc(url, request)
        error: Any = response.get("error")
        error = error if isinstance(error, dict) and not is_revert(response) else {}
        if error and refusal_of(error.get("code", 0), str(error.get("message"))[:500]) is _RATE:
            raise RateLimited(None)
        self._limiters[url].accepted(1)
        return response

    def _request(self, url: str, method: RPCEndpoint, params: Any) -> RPCResponse:
        if url in self._limiters:  # only HTTP endpoints have one
            return self._request_http(url, method, params)

        async def call(client: EvmChain) -> dict[str, Any]:  # web3 has no synchronous websocket
            try:
                return {"result": await client.endpoints.call(method, params)}
            except RpcError as error:
                return {"error": {"code": error.code, "message": error.message, "data": error.data}}

        body = trio.run(with_chain, (url,), self._chain, call)
        return cast(RPCResponse, {"jsonrpc": "2.0", "id": 1, **body})


def connect(chain: ChainId, urls: Sequence[str]) -> Web3:
    """Return web3 for a chain, without middleware that would make additional requests."""
    return Web3(FailoverProvider(chain, urls), middleware=[])
