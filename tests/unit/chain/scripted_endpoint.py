"""An endpoint with scripted answers, and valid answers for a test to change."""

from collections.abc import Sequence
from typing import Any

import trio
import trio.testing

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.rpc import Request
from keeper.common.units import ChainId
from tests.support.chains.light_client import execution_block

CHAIN = ChainId(7)
BLOCK = execution_block(5, b"\x04" * 32, 1_700_000_000)
OURS, OUTSIDER, TOPIC = b"\xaa" * 20, b"\xbb" * 20, b"\x07" * 32


class Scripted:
    """An endpoint with scripted answers, which can also leave a request unanswered."""

    def __init__(self, name: str, answers: dict[str, Any]) -> None:
        self.name, self.answers, self.delay = name, answers, 0.0
        self.asked, self.answered = list[str](), list[str]()

    async def run(self) -> None:
        await trio.sleep_forever()

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        self.asked.append(method)
        answer = self.answers.get(method)
        if answer == "silence":
            await trio.sleep_forever()
        await trio.sleep(self.delay)
        self.answered.append(method)
        if isinstance(answer, Exception):
            raise answer
        return answer

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        return [await self.call(*request) for request in requests]

    async def aclose(self) -> None:
        self.answers = {}


def chain_of(*endpoints: Scripted, **options: Any) -> EvmChain:
    return EvmChain(CHAIN, endpoints, options.pop("finality", DepthFinality(1)), **options)


RECEIPT = {
    "transactionHash": "0x" + "aa" * 32,
    "blockNumber": "0x5",
    "blockHash": BLOCK["hash"],
    "status": "0x1",
    "gasUsed": "0x5208",
    "effectiveGasPrice": "0x7",
    "logs": [],
}


def told(base: int, tip: int) -> dict[str, Any]:
    return {"eth_feeHistory": {"baseFeePerGas": [hex(base)], "reward": [[hex(tip)]]}}
