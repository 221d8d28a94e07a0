"""For `keeper venue add`: check the configured contracts that opening the venue does not read.

A wrong Uniswap router, quoter or flash loan source would otherwise show only at the first
liquidation.
"""

from collections.abc import Mapping
from typing import Any

from eth_utils.address import is_hex_address, to_checksum_address

from keeper.chain.endpoints import Endpoints
from keeper.chain.rpc import Rpc


async def contract_warnings(rpc: Rpc | Endpoints, section: Mapping[str, Any]) -> list[str]:
    """Return a warning for each address without code, and for a router and quoter that differ.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    from keeper.chain.trio_web3 import call_getter, plain_web3  # web3 is slow to import

    w3 = plain_web3(rpc)
    addresses = {
        key: to_checksum_address(value)
        for key, value in section.items()
        if isinstance(value, str) and is_hex_address(value) and int(value, 16)
    }
    warnings = [
        f"{key} = {address} has no code on this chain"
        for key, address in addresses.items()
        if not await w3.eth.get_code(address)
    ]
    if {"router", "quoter"} <= addresses.keys():
        router, quoter = [
            await call_getter(w3, bytes.fromhex(addresses[key][2:]), "factory", "address")
            for key in ("router", "quoter")
        ]
        if router and quoter and router != quoter:
            warnings.append(
                f"the router trades in the pools of factory {router}, but the quoter prices those"
                f" of {quoter}; use both of one deployment"
            )
    return warnings
