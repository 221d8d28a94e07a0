"""A web3 provider that sends its requests through a `NetworkReader`."""

import json
from typing import Any, cast

from web3.providers.base import JSONBaseProvider
from web3.types import RPCEndpoint, RPCResponse

from keeper.common.units import ChainId
from keeper.flows.client.reader import NetworkReader


class ConnectionProvider(JSONBaseProvider):
    """The provider of one chain."""

    global_ccip_read_enabled = False  # a contract must not make web3 fetch URLs (EIP-3668)

    def __init__(self, reader: NetworkReader, chain: ChainId) -> None:
        super().__init__()
        self._reader, self._chain = reader, chain

    def make_request(self, method: RPCEndpoint, params: Any) -> RPCResponse:
        """Return the first result or revert.

        Raises:
            UnreachableError: every endpoint failed.
        """
        request = json.loads(self.encode_rpc_request(method, params))  # web3 writes bytes as hex
        response = self._reader.response(self._chain, method, request["params"])
        return cast(RPCResponse, {"jsonrpc": "2.0", "id": request["id"], **response})
