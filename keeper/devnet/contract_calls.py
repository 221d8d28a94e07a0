"""Build deployments and calls of the project's contracts with web3, and read their views.

`BatchSender` estimates, signs and sends the results. web3 is imported on first use.
"""

from typing import Any

from eth_utils.address import to_checksum_address

from keeper.chain.endpoints import Endpoints
from keeper.chain.rpc import Rpc
from keeper.chain.web3_contracts import call_data, checksummed, creation_data, entries
from keeper.contracts import artifact
from keeper.transactions.batch_sender import BatchCall


def creation(name: str, *args: object) -> BatchCall:
    """Return the transaction that deploys a contract."""
    return BatchCall(None, creation_data(name, *args))


def transaction(
    name: str, to: bytes | None, function: str, *args: object, value: int = 0, gas: int = 0
) -> BatchCall:
    """Return the transaction that calls a function. Without `gas`, the sender estimates it."""
    assert to is not None, f"the chain has no {name}"
    return BatchCall(to, call_data(name, function, *args), value, gas)


async def view(
    rpc: Rpc | Endpoints, name: str, to: bytes | None, function: str, *args: object
) -> Any:
    """Return a view function's result at the head: one value, or a list of several."""
    from keeper.chain.trio_web3 import plain_web3

    assert to is not None, f"the chain has no {name}"
    abi = entries(artifact(name).abi, function)
    contract = plain_web3(rpc).eth.contract(to_checksum_address(to), abi=abi)
    return await contract.functions[function](*checksummed(args)).call()
