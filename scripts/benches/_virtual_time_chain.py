"""A chain with any block time in virtual time: anvil's blocks, with made-up empty ones between.

Anvil copies its state for every block, which is too slow for hours of 0.25 s blocks. It therefore
mines only for a transaction, and when its clock is `STALE_S` behind. Every header has a valid hash
and the state root of anvil's newest block, so calls, logs, receipts and proofs are real.
"""

import json
import time
from bisect import bisect_left
from collections.abc import Sequence
from http.client import HTTPConnection
from typing import Any

from keeper.chain.evm.codec import header_rlp
from keeper.chain.rpc import Request, RpcError, frame
from keeper.common.hashing import keccak
from keeper.devnet.chains import Anvil

STALE_S = 120
_AT_A_BLOCK = {
    "eth_call",
    "eth_estimateGas",
    "eth_getProof",
    "eth_getTransactionCount",
    "eth_getBalance",
}


class PacedChain:
    """An `Rpc` whose requests block the event loop, so that no virtual time passes in anvil."""

    name = "paced"

    def __init__(self, anvil: Anvil, block_s: float) -> None:
        self._connection, self._block_s = HTTPConnection("127.0.0.1", anvil.port), block_s
        self._ask("evm_setAutomine", False)
        numbers = range(int(self._ask("eth_blockNumber"), 16) + 1)
        self._blocks = [self._ask("eth_getBlockByNumber", hex(at), False) for at in numbers]
        self._source = list(numbers)
        """The number of anvil's block whose state each block has."""
        self._numbers = {block["hash"]: at for at, block in enumerate(self._blocks)}
        self._time = self._mined_at = float(int(self._blocks[-1]["timestamp"], 16))
        self._pending = False

    def _post(self, method: str, params: Sequence[Any]) -> Any:
        body = json.dumps(frame(1, method, params))
        self._connection.request("POST", "/", body, {"Content-Type": "application/json"})
        row = json.load(self._connection.getresponse())
        if error := row.get("error"):
            return RpcError(self.name, error["code"], error["message"], error.get("data"))
        return row["result"]

    def _ask(self, method: str, *params: Any) -> Any:
        return _raised(self._post(method, params))

    def _grow(self) -> None:
        while self._time + self._block_s <= time.time():
            self._time += self._block_s
            parent, source = self._blocks[-1], self._source[-1]
            block = parent | {"transactions": [], "gasUsed": "0x0"}
            if self._pending or self._time - self._mined_at >= STALE_S:
                self._ask("evm_mine", int(self._time))
                block, source = self._ask("eth_getBlockByNumber", "latest", False), source + 1
                self._pending, self._mined_at = False, self._time
            block["number"], block["timestamp"] = hex(len(self._blocks)), hex(int(self._time))
            block["parentHash"] = parent["hash"]
            block["hash"] = "0x" + keccak(header_rlp(block)).hex()
            self._numbers[block["hash"]] = len(self._blocks)
            self._blocks.append(block)
            self._source.append(source)

    def _number(self, block: Any) -> int:
        """Return the number of a block given by tag, number, hash or EIP-1898 object."""
        name = block["blockHash"] if isinstance(block, dict) else block
        if name == "latest":
            return len(self._blocks) - 1
        return self._numbers[name] if name in self._numbers else int(name, 16)

    def _placed(self, entry: dict[str, Any]) -> dict[str, Any]:
        """Return a log, receipt or transaction with the block in which it appears here."""
        if not entry.get("blockNumber"):
            return entry
        block = self._blocks[bisect_left(self._source, int(entry["blockNumber"], 16))]
        logs = {"logs": [self._placed(log) for log in entry["logs"]]} if "logs" in entry else {}
        return entry | logs | {"blockNumber": block["number"], "blockHash": block["hash"]}

    def _logs(self, query: dict[str, Any]) -> list[Any]:
        first, last = (
            self._number(query.get("blockHash") or query[end]) for end in ("fromBlock", "toBlock")
        )
        low, high = self._source[first - 1] + 1 if first else 0, self._source[last]
        log_filter = {name: query[name] for name in query.keys() & {"address", "topics"}}
        log_filter |= {"fromBlock": hex(low), "toBlock": hex(high)}
        return (
            [self._placed(log) for log in self._ask("eth_getLogs", log_filter)]
            if low <= high
            else []
        )

    def _answer(self, method: str, params: Sequence[Any]) -> Any:
        if method == "eth_blockNumber":
            return self._blocks[-1]["number"]
        if method in ("eth_getBlockByNumber", "eth_getBlockByHash"):
            number = self._number(params[0])
            return self._blocks[number] if number < len(self._blocks) else None
        if method == "eth_getLogs":
            return self._logs(params[0])
        if method in _AT_A_BLOCK and len(params) > 1:
            at = 2 if method == "eth_getProof" else 1
            if params[at] != "pending":
                source = hex(self._source[self._number(params[at])])
                params = [*params[:at], source, *params[at + 1 :]]
        self._pending |= method == "eth_sendRawTransaction"
        answer = self._post(method, params)
        return self._placed(answer) if isinstance(answer, dict) else answer

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Answer calls, after adding the blocks that are due."""
        self._grow()
        return [self._answer(*request) for request in requests]

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        """Answer one call."""
        return _raised((await self.batch([(method, params)]))[0])

    async def run(self) -> None:
        """Return at once: there is nothing to keep alive."""

    async def aclose(self) -> None:
        """Close the connection."""
        self._connection.close()


def _raised(answer: Any) -> Any:
    if isinstance(answer, RpcError):
        raise answer
    return answer
