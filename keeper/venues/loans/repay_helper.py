"""Build calls of `ConditionalRepay`, which repays only while the health factor is below a bound.

A live guard deploys it where it is missing, and repays through it.
The contract has the same address on every chain, derived from its code (EIP-1014). The payer
approves that address. A call that is no longer needed reverts with `NOT_NEEDED` and moves nothing.
A `BridgeCall` is any unsigned transaction; no bridge is involved here.
"""

from functools import cache

from keeper.bridges.port import BridgeCall
from keeper.chain.port import Call
from keeper.common.units import PPM, ChainId
from keeper.contracts import artifact, encode_call
from keeper.venues.close_contract import CREATE2_DEPLOYER, SALT, create2_address

NAME = "ConditionalRepay"
NOT_NEEDED = "repay: health factor not below bound"
_WAD_PER_PPM = 10**18 // PPM


@cache
def helper_address() -> bytes:
    """Return the contract's address."""
    return create2_address(artifact(NAME).bytecode)


def deployed_read() -> Call:
    """Return the read whose output `is_deployed` takes."""
    return Call(helper_address(), encode_call(NAME, "version"))


def is_deployed(output: bytes) -> bool:
    """Return whether the output of `deployed_read` came from the contract."""
    return any(output)


def deploy_call(chain: ChainId) -> BridgeCall:
    """Return the transaction that deploys the contract. Any account may send it."""
    return BridgeCall(chain, CREATE2_DEPLOYER, SALT + artifact(NAME).bytecode)


def repay_aave(
    chain: ChainId, pool: bytes, owner: bytes, token: bytes, amount: int, below_ppm: int
) -> BridgeCall:
    """Return the call that repays up to `amount` at Aave v3 and refunds the rest."""
    data = encode_call(NAME, "repay_aave", pool, token, owner, amount, below_ppm * _WAD_PER_PPM)
    return BridgeCall(chain, helper_address(), data)


def repay_morpho(
    chain: ChainId,
    morpho: bytes,
    market: tuple[bytes, bytes, bytes, bytes, int],
    owner: bytes,
    amount: int,
    below_ppm: int,
) -> BridgeCall:
    """Return the call that repays up to `amount` in a Morpho Blue market and refunds the rest."""
    below = below_ppm * _WAD_PER_PPM
    data = encode_call(NAME, "repay_morpho", morpho, market, owner, amount, below)
    return BridgeCall(chain, helper_address(), data)
