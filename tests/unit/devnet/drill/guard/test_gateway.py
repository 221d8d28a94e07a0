"""A fork's gateway reads state in few calls, and passes nothing else on."""

from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from typing import Any

import pytest

from keeper.chain.rpc import Request, RpcError
from keeper.common.errors import UnreachableError
from keeper.common.units import ChainId
from keeper.devnet.drill.guard.gateway import ForkGateway
from keeper.transactions.sessions.session import open_session

CHAIN, BLOCK, CONTRACT = ChainId(42161), 100, "0x" + "11" * 20
pytestmark = pytest.mark.usefixtures("autojump_clock")


class Node:
    """Each slot holds its own number. `errors` has a message by method or by block."""

    name = "node"

    def __init__(self, errors: dict[str, str] | None = None, **answers: Any) -> None:
        self.errors, self.answers, self.methods = errors or {}, answers, list[str]()

    async def call(self, method: str, params: Sequence[Any] = ()) -> Any:
        if method == "eth_chainId":
            return hex(CHAIN)
        self.methods.append(method)
        for key, message in self.errors.items():
            if key in (method, *params):
                raise RpcError(self.name, -32000, message)
        if method in self.answers:
            return self.answers[method]
        if method == "eth_call":
            return "0x" + "".join(f"{int(params[0]['data'], 16) + at:064x}" for at in range(64))
        return params[1]

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        return [await self.call(*request) for request in requests]

    async def run(self) -> None: ...

    aclose = run


@asynccontextmanager
async def gateway_of(node: Node) -> AsyncIterator[ForkGateway]:
    async with open_session({CHAIN: [node]}) as session:
        yield ForkGateway(session, CHAIN, BLOCK)


async def ask(gateway: ForkGateway, method: str, *params: Any) -> Any:
    _, reply = await gateway.answer({"id": 1, "method": method, "params": params})
    return reply.get("result", "refused")


async def slots(gateway: ForkGateway, *numbers: int) -> list[int]:
    return [int(await ask(gateway, "eth_getStorageAt", CONTRACT, hex(n)), 16) for n in numbers]


@pytest.mark.parametrize(
    "method", ["eth_sendRawTransaction", "eth_sendBundle", "eth_call", "eth_estimateGas", "new"]
)
async def test_no_transaction_or_call_reaches_the_endpoint(method: str) -> None:
    async with gateway_of(node := Node()) as gateway:
        assert (await ask(gateway, method, "0x02"), node.methods) == ("refused", [])


async def test_a_struct_takes_one_call() -> None:
    async with gateway_of(node := Node()) as gateway:
        assert await slots(gateway, 1_005, 1_000, 1_014) == [1_005, 1_000, 1_014]
        assert node.methods == ["eth_call"]


@pytest.mark.parametrize("node", [Node({"eth_call": "too many arguments"}), Node(eth_call="0x")])
async def test_an_endpoint_without_overrides_is_read_by_slot(node: Node) -> None:
    async with gateway_of(node) as gateway:
        assert await slots(gateway, 3, 4, 900) == [3, 4, 900]
        assert node.methods[-3:] == ["eth_getStorageAt"] * 3


async def test_the_newest_state_replaces_a_pruned_one_and_that_is_noted() -> None:
    async with gateway_of(Node({hex(BLOCK): "missing trie node"})) as gateway:
        assert (await slots(gateway, 7), gateway.is_pruned) == ([7], True)


async def test_a_failed_read_is_no_zero_and_ends_the_rehearsal() -> None:
    async with gateway_of(Node(eth_getBalance=None)) as gateway:
        assert await ask(gateway, "eth_getBalance", CONTRACT) == "refused"
        with pytest.raises(UnreachableError, match="cannot read Arbitrum"):
            await gateway.watch()


async def test_anvil_sees_no_precompile_or_block_number_that_only_nitro_has() -> None:
    node = Node(eth_getCode="0xfe", eth_getBlockByNumber={"l1BlockNumber": "0x5"})
    async with gateway_of(node) as gateway:
        assert await ask(gateway, "eth_getCode", CONTRACT) == "0x"
        assert "l1BlockNumber" not in await ask(gateway, "eth_getBlockByNumber", "latest", True)
