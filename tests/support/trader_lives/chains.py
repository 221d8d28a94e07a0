"""An anvil chain on virtual time, which mines the blocks that are due when it gets a request."""

from bisect import bisect_right
from typing import Any

from msgspec import json

from keeper.common.abi import calldata
from keeper.devnet.chains import Anvil
from tests.support.faults import clock
from tests.support.faults.anvil_client import AnvilClient, encode_call
from tests.support.faults.transport import HttpReply, HttpRequest
from tests.support.finality_steps import ETHEREUM_STEPS
from tests.support.virtual_devnet.anvils import with_geth_errors

FINAL_S = ETHEREUM_STEPS.lag_s + ETHEREUM_STEPS.step_s + 24
"""Every block is final after this time."""


def hex_of(data: bytes) -> str:
    """Return bytes as JSON-RPC writes them."""
    return "0x" + data.hex()


class LazyChain:
    """One chain with Ethereum's finality. Its own methods block, and take no virtual time."""

    def __init__(self, anvil: Anvil, block_s: int) -> None:
        self.anvil, self.id, self.block_s = anvil, anvil.chain, block_s
        self._node = AnvilClient(anvil.port)
        self.times = [
            int(self._node.call("eth_getBlockByNumber", hex(number), False)["timestamp"], 16)
            for number in range(2)
        ]
        """The timestamp of each block."""
        self._answers: dict[bytes, dict[str, Any]] = {}
        self.admin: str = self._node.call("eth_accounts")[0]

    @property
    def final_block(self) -> int:
        """The number of the newest final block."""
        now = int(clock.now())
        return max(1, bisect_right(self.times, now - ETHEREUM_STEPS.age_s(now)) - 1)

    def catch_up(self) -> None:
        """Mine the blocks that are due."""
        while self.times[-1] + self.block_s <= clock.now():
            self._mine_at(self.times[-1] + self.block_s)

    def mine_skipped(self) -> None:
        """After a jump of the clock, mine only the blocks that finality will stop at.

        An empty block costs anvil about 10 ms.
        """
        now, step_s = int(clock.now()), ETHEREUM_STEPS.step_s
        if self.times[-1] + self.block_s <= now:
            self._mine_at(self.times[-1] + self.block_s)  # it has the pending transactions
        first = max(self.times[-1], now - FINAL_S) // step_s * step_s + step_s
        for moment in (*range(first, now, step_s), now):
            if moment > self.times[-1]:
                self._mine_at(moment)

    def _mine_at(self, moment: int) -> None:
        self._node.call("evm_mine", moment)
        self.times.append(moment)
        self._answers.clear()

    def call(self, method: str, *params: Any) -> Any:
        """Return the result of a request."""
        self.catch_up()
        if not method.startswith(("eth_get", "eth_call")):
            self._answers.clear()
        return self._node.call(method, *params)

    def send(self, to: bytes | None, data: bytes, sender: str = "") -> str:
        """Send a transaction from an account of anvil's mnemonic, for the next block."""
        fields = {"from": sender or self.admin, "data": hex_of(data), "gas": hex(2_000_000)}
        sent: str = self.call("eth_sendTransaction", fields | ({"to": hex_of(to)} if to else {}))
        return sent

    def read(self, to: bytes, signature: str, *arguments: object) -> int:
        """Return the first word of a view function's result, as a signed number."""
        fields = {"to": hex_of(to), "data": hex_of(calldata(signature, *arguments))}
        result = self.call("eth_call", fields, "latest")
        return int.from_bytes(bytes.fromhex(result[2:66]), signed=True)

    def logs(self, address: bytes, *topics: bytes | None, first: int = 0) -> list[dict[str, Any]]:
        """Return a contract's logs from a block on."""
        words = [topic and hex_of(topic) for topic in topics]
        query = {"address": hex_of(address), "topics": words, "fromBlock": hex(first)}
        rows: list[dict[str, Any]] = self.call("eth_getLogs", query)
        return rows

    def answer(self, request: HttpRequest) -> HttpReply:
        """Answer as an endpoint does."""
        self.catch_up()
        final = b'"0x%x"' % self.final_block
        body = json.decode(request.body.replace(b'"finalized"', final).replace(b'"safe"', final))
        is_batch = isinstance(body, list)
        return HttpReply(json.encode(list(map(self._one, body)) if is_batch else self._one(body)))

    def _one(self, call: dict[str, Any]) -> dict[str, Any]:
        body = encode_call(call["method"], call.get("params") or [])
        if (answer := self._answers.get(body)) is None:
            answer = self._answers[body] = json.decode(with_geth_errors(self._node.post(body)))
            if call["method"].startswith(("eth_send", "anvil_")):
                self._answers.clear()
        return answer | {"id": call["id"]}
