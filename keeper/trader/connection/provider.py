"""A web3 provider that sends its requests through the client's own endpoints."""

import json
from collections.abc import Callable, Mapping
from typing import Any, cast

from web3.providers.base import JSONBaseProvider
from web3.types import RPCEndpoint, RPCResponse


class ConnectionProvider(JSONBaseProvider):
    """The provider of one chain."""

    global_ccip_read_enabled = False  # a contract must not make web3 fetch URLs (EIP-3668)

    def __init__(self, response: Callable[[str, Any], Mapping[str, Any]]) -> None:
        super().__init__()
        self._response = response

    def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """Return the first result or revert.

        Raises:
            UnreachableError: every endpoint failed.
        """
        request = json.loads(self.encode_rpc_request(method, params))  # web3 writes bytes as hex
        response = self._response(method, request["params"])
        return cast(RPCResponse, {"jsonrpc": "2.0", "id": request["id"], **response})
