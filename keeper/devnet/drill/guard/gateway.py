"""Give anvil the state of one block of a real chain, in few billed calls.

Anvil is given this gateway's address, so the process list does not show an endpoint's API key. The
gateway passes on only addresses, slots and block numbers. Neither a transaction nor the data of a
call can reach an endpoint through it.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Any

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.provider_limits import EndpointRefusal
from keeper.chain.rpc import RpcError, malformed
from keeper.common.errors import RemoteFault, UnreachableError
from keeper.common.formatting import chain_name
from keeper.common.units import ChainId
from keeper.transactions.sessions.session import Session

_WINDOW, _BEFORE = 64, 16
"""One call reads this many slots, from so many before the wanted one: a struct's are adjacent."""
_WINDOW_CODE = (
    "0x"  # for each i: mstore(32 * i, sload(calldataload(0) + i)); then return them all
    + "".join(f"60{at:02x}600035015461{32 * at:04x}52" for at in range(_WINDOW))
    + f"61{32 * _WINDOW:04x}6000f3"
)
_LOCAL_ANSWERS: dict[str, object] = {
    "eth_getTransactionCount": "0x0",
    "eth_gasPrice": "0x0",
    "eth_getLogs": [],
    "eth_getTransactionReceipt": None,
    "eth_getTransactionByHash": None,
}
"""A rehearsal needs no nonce, fee or history of the real chain."""
_PRECOMPILE_CODE = "0xfe"
"""Arbitrum shows this code at its own precompiles. In anvil, it would use up a caller's gas."""
_METHOD_NOT_FOUND, _INTERNAL_ERROR = -32601, -32603


def _plain_block(block: dict[str, Any]) -> dict[str, Any]:
    """Return a header as Ethereum's, so that anvil numbers and runs all chains' blocks alike."""
    fields = {name: value for name, value in block.items() if name != "l1BlockNumber"}
    return fields | {"transactions": [], "excessBlobGas": "0x0", "blobGasUsed": "0x0"}


class ForkGateway:
    """The only endpoint of one fork. `block` is the number of the forked block."""

    sends_retry_after = False

    def __init__(self, session: Session, chain: ChainId, block: int) -> None:
        self._session, self.chain, self.block = session, chain, block
        self.calls = 0
        self.is_pruned = False
        """The endpoints have dropped the forked block's state, so the newest state is read."""
        self._slots: dict[tuple[str, int], str] = {}
        self._has_overrides = True
        self._fault: RemoteFault | None = None
        self._failed = trio.Event()

    async def watch(self) -> None:
        """Raise `UnreachableError` when a read has failed for good, which spoils the fork."""
        await self._failed.wait()
        raise UnreachableError(
            f"the fork cannot read {chain_name(self.chain)}: {self._fault}",
            remedy="`keeper doctor` checks every endpoint",
        )

    async def answer(self, body: Any) -> tuple[int, Any]:
        """Return the HTTP status and the JSON for one call."""
        reply = {"jsonrpc": "2.0", "id": body["id"]}
        try:
            return 200, reply | {"result": await self._result(body["method"], body.get("params"))}
        except NotImplementedError:
            error = {"code": _METHOD_NOT_FOUND, "message": "a fork only reads state"}
        except RemoteFault as fault:
            self._fault, error = fault, {"code": _INTERNAL_ERROR, "message": "the endpoint failed"}
            self._failed.set()
        return 200, reply | {"error": error}

    async def _result(self, method: str, params: Sequence[Any]) -> Any:
        match method:
            case "eth_chainId":
                return hex(self.chain)
            case "eth_blockNumber":
                return hex(self.block)
            case "eth_getBlockByNumber":
                number = int(params[0], 16) if params[0].startswith("0x") else self.block
                if number > self.block:
                    return None
                return _plain_block(await self._ask(method, [hex(number), False], dict))
            case "eth_getBalance":
                return await self._state(method, [params[0]])
            case "eth_getCode":
                code = await self._state(method, [params[0]])
                return "0x" if code == _PRECOMPILE_CODE else code
            case "eth_getStorageAt":
                return await self._slot(params[0].lower(), int(params[1], 16))
            case _ if method in _LOCAL_ANSWERS:
                return _LOCAL_ANSWERS[method]
            case _:
                raise NotImplementedError(method)

    async def _slot(self, address: str, slot: int) -> str:
        if (address, slot) not in self._slots and self._has_overrides:
            first, words = max(slot - _BEFORE, 0), ""
            call = {"to": address, "data": f"0x{first:064x}"}
            with suppress(RemoteFault):
                override = {address: {"code": _WINDOW_CODE}}
                words = (await self._state("eth_call", [call], override))[2:]
            self._has_overrides = len(words) == 64 * _WINDOW
            for at in range(_WINDOW * self._has_overrides):
                self._slots.setdefault((address, first + at), "0x" + words[64 * at : 64 * at + 64])
        known = self._slots.get((address, slot))
        return known or await self._state("eth_getStorageAt", [address, f"0x{slot:064x}"])

    async def _state(self, method: str, before: Sequence[Any], *after: Any) -> str:
        """Make a call whose block parameter stands between `before` and `after`."""

        async def read(chain: EvmChain) -> Any:
            if not self.is_pruned:
                try:
                    return await self._call(chain, method, [*before, hex(self.block), *after], str)
                except RpcError as error:
                    if error.refusal is not EndpointRefusal.PRUNED:
                        raise
                    self.is_pruned = True
            return await self._call(chain, method, [*before, "latest", *after], str)

        # An endpoint may refuse overrides in any words, so their first use waits for no outage.
        waits = not after or bool(self._slots)
        client = self._session.chain(self.chain)
        return str(await self._session.step(lambda: read(client), chain=self.chain, waits=waits))

    async def _ask(self, method: str, params: Sequence[Any], kind: type) -> Any:
        return await self._session.read(self.chain, lambda on: self._call(on, method, params, kind))

    async def _call(self, chain: EvmChain, method: str, params: Sequence[Any], kind: type) -> Any:
        self.calls += 1
        result = await chain.endpoints.call(method, params)
        if not isinstance(result, kind):
            raise malformed(chain_name(self.chain), f"no result of {method}")
        return result
