"""Build deployments and calls of the project's contracts, and read their views with web3.

A `Deployer` estimates, signs and sends the results, on any chain. `contract_harness.py` instead
sends from anvil's unlocked accounts, and takes any ABI. web3 is imported on first use.
"""

from collections.abc import Sequence
from typing import Any

from keeper.chain.endpoints import Endpoints
from keeper.chain.rpc import Rpc, RpcError
from keeper.chain.web3_contracts import bound_function
from keeper.contracts import artifact, decode_result, deploy_data, encode_call
from keeper.transactions.calls import BatchCall


def creation(name: str, *args: object) -> BatchCall:
    """Return the transaction that deploys a contract."""
    return BatchCall(None, deploy_data(name, *args))


def transaction(
    name: str, to: bytes | None, function: str, *args: object, value: int = 0, gas: int = 0
) -> BatchCall:
    """Return the transaction that calls a function. Without `gas`, the sender estimates it."""
    assert to is not None, f"the chain has no {name}"
    return BatchCall(to, encode_call(name, function, *args), value, gas)


async def view(
    rpc: Rpc | Endpoints,
    name: str,
    to: bytes | None,
    function: str,
    *args: object,
    block: int | None = None,
) -> Any:
    """Return a view function's result at a block or the head: one value, or a list of several."""
    from keeper.chain.trio_web3 import plain_web3

    assert to is not None, f"the chain has no {name}"
    bound = bound_function(plain_web3(rpc), to, artifact(name).abi, function, *args)
    return await bound.call(block_identifier=block)


async def bulk_view(
    rpc: Rpc, name: str, to: bytes, function: str, arguments: Sequence[object]
) -> list[Any]:
    """Return a view function's first result at the head for each value of its only argument.

    web3's own batch of contract calls takes 1.5 s of CPU time for 2,000 accounts, and this function
    takes 0.04 s.

    Raises:
        RpcError: a call failed.
    """
    calls = [
        {"to": "0x" + to.hex(), "data": "0x" + encode_call(name, function, argument).hex()}
        for argument in arguments
    ]
    results = []
    for answer in await rpc.batch([("eth_call", [call, "latest"]) for call in calls]):
        if isinstance(answer, RpcError):
            raise answer
        results.append(decode_result(name, function, bytes.fromhex(answer[2:]))[0])
    return results
