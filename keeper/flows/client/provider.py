"""A web3 provider that fails over between a chain's endpoints."""

from collections.abc import Sequence
from typing import Any, cast

import trio
from web3 import HTTPProvider, Web3
from web3.providers.base import JSONBaseProvider
from web3.types import RPCEndpoint, RPCResponse

from keeper.chain.evm.client import EvmChain
from keeper.chain.evm.connect import over
from keeper.chain.rpc import RpcError
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.units import ChainId

TIMEOUT_S = 15


def is_revert(response: RPCResponse) -> bool:
    """Return whether an error response reports a reverted call rather than a failed endpoint."""
    error: Any = response.get("error")
    return isinstance(error, dict) and (
        error.get("code") == 3 or "revert" in str(error.get("message", "")).lower()
    )


class FailoverProvider(JSONBaseProvider):
    """Sends each request to the last endpoint that worked, and then to the others."""

    global_ccip_read_enabled = False

    def __init__(self, chain: ChainId, urls: Sequence[str]) -> None:
        super().__init__()
        self._chain, self._urls = chain, list(urls)
        self._verified: set[str] = set()
        self._http = {
            url: HTTPProvider(url, {"timeout": TIMEOUT_S}, exception_retry_configuration=None)
            for url in urls
            if url.startswith(("http://", "https://"))
        }

    def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """Return the first result or revert.

        Raises:
            UnreachableError: every endpoint failed. URLs are not quoted, as they may hold keys.
        """
        failures = []
        for url in list(self._urls):
            try:
                if url not in self._verified:
                    served = self._request(url, RPCEndpoint("eth_chainId"), []).get("result")
                    if served is not None and int(served, 16) != self._chain:
                        failures.append(f"it serves chain {int(served, 16)}")
                        continue
                    if served is not None:
                        self._verified.add(url)
                response = self._request(url, method, params)
            except (OSError, ValueError, TypeError, AttributeError, RemoteFault) as error:
                status = getattr(getattr(error, "response", None), "status_code", None)
                failures.append(f"HTTP {status}" if status else type(error).__name__)
                continue
            if url in self._verified and ("result" in response or is_revert(response)):
                self._urls.sort(key=lambda other: other != url)
                return response
            failures.append(str(response.get("error", "no chain id"))[:200])
        raise UnreachableError(
            f"no endpoint answered {method}: {'; '.join(failures)}",
            where=f"chain {self._chain}",
            remedy=f"give a working endpoint with --rpc {self._chain}=URL",
        )

    def _request(self, url: str, method: RPCEndpoint, params: Any) -> RPCResponse:
        if url in self._http:
            return self._http[url].make_request(method, params)

        async def call(port: EvmChain) -> dict[str, Any]:  # web3 has no synchronous websocket
            try:
                return {"result": await port.endpoints.call(method, params)}
            except RpcError as error:
                return {"error": {"code": error.code, "message": error.message, "data": error.data}}

        body = trio.run(over, (url,), self._chain, call)
        return cast(RPCResponse, {"jsonrpc": "2.0", "id": 1, **body})


def connect(chain: ChainId, urls: Sequence[str]) -> Web3:
    """Return web3 for a chain, without middleware that would make additional requests."""
    return Web3(FailoverProvider(chain, urls), middleware=[])
