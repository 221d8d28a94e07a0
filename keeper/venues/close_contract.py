"""Calls of the helper contract `Close`, which liquidates with a flash loan in one transaction.

The contract has no owner and no settings, so one deployment serves every keeper on a chain. It is
created through the deterministic deployment proxy, at an address derived from its code. The code at
that address is therefore known without trusting the deployer.

A sale that is not a plain Uniswap path runs in a sandbox, a separate contract that holds only the
collateral to sell. A pre-liquidation is Morpho's opt-in partial liquidation at a lower LTV. A
`Read` is an `eth_call`.

A `Dex` holds the addresses of one Uniswap v3 deployment. `is_router02` says that its router is a
SwapRouter02 and not the original SwapRouter.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import IntEnum
from functools import cache

from keeper.chain.port import Call as Read
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts import artifact, encode_call
from keeper.contracts.port import Call
from keeper.venues.routes.port import Swap
from keeper.venues.swaps.uniswap_v3 import Dex

NAME = "Close"
CREATE2_DEPLOYER = bytes.fromhex("4e59b44847b379578588920ca78fbf26c0b4956c")
"""github.com/Arachnid/deterministic-deployment-proxy: the same on every chain that has it."""
SALT = bytes(32)
GAS_REFUND_PPM = 200_000
"""`Close` clears each allowance and balance it creates, which earns the full refund (EIP-3529)."""
MAX_SWAPS, MAX_SWAP_DATA = 3, 12_288
"""Limits of `with_swaps`: calls of one sale, and bytes of one call."""
_WITH_SWAPS = keccak(b"with_swaps((address,address,address,uint256,bytes)[],bytes)")[:4]
_MINIMAL_PROXY_CODE = "602d3d8160093d39f3363d3d373d3d3d363d73{}5af43d82803e903d91602b57fd5bf3"
"""The creation code of a sandbox: an EIP-1167 minimal proxy of the given address."""
MISSING = "the contract Close is not on this chain yet; the keeper deploys it in live mode"


class FlashLoanSource(IntEnum):
    """The source of the funds that repay the debt, numbered as in `Close`."""

    OWN = 0
    AAVE_POOL = 1
    MORPHO = 2


@dataclass(frozen=True, slots=True)
class LiquidationJob:
    """The contract's `Job` struct. At Aave, `cover` is `debtToCover`.

    `redeem` and `pre_liquidate` reuse the struct, and state what its fields mean there.
    """

    pool: bytes
    borrower: bytes
    debt: bytes
    collateral: bytes
    cover: int


def create2_address(code: bytes, deployer: bytes = CREATE2_DEPLOYER, salt: bytes = SALT) -> bytes:
    """Return the address at which CREATE2 (EIP-1014) deploys some creation code."""
    return keccak(b"\xff" + deployer + salt + keccak(code))[12:]


@cache
def helper_address() -> bytes:
    """Return the address of `Close` on every chain that has it (EIP-1014)."""
    return create2_address(artifact(NAME).bytecode)


@cache
def helper_code() -> bytes:
    """Return the runtime code. With no constructor, the creation code only copies it."""
    creation_code = artifact(NAME).bytecode  # PUSH2 size, PUSH2 start, PUSH2 0, CODECOPY, …
    size = int.from_bytes(creation_code[1:3], "big")
    start = int.from_bytes(creation_code[4:6], "big")
    return creation_code[start : start + size]


@cache
def helper_read() -> Read:
    """Return a read that succeeds only if `Close` is deployed."""
    return Read(helper_address(), encode_call(NAME, "version"))


def sandbox_address(caller: bytes, helper: bytes = b"") -> bytes:
    """Return the contract in which a caller's swaps run at a helper, by default at `Close`."""
    helper = helper or helper_address()
    code = bytes.fromhex(_MINIMAL_PROXY_CODE.format(helper.hex()))
    return create2_address(code, helper, caller.rjust(32, b"\0"))


def with_swaps(swaps: Sequence[Swap], action: bytes) -> bytes:
    """Return call data that runs `action` and sells in the sandbox.

    `Close` accepts it, and so does `UnwindV2`, with which the guard repays a loan from collateral.
    A swap's `amount_at` is the offset in its data at which the contract writes the amount to sell.

    Raises:
        ValueError: the swaps exceed the contract's limits.
    """
    longest = max(len(swap.data) for swap in swaps)
    if len(swaps) > MAX_SWAPS or longest > MAX_SWAP_DATA:
        raise ValueError(
            f"the sale has {len(swaps)} calls of up to {longest} bytes;"
            f" the limits are {MAX_SWAPS} and {MAX_SWAP_DATA}"
        )
    rows = [(s.token, s.spender or s.target, s.target, s.amount_at, s.data) for s in swaps]
    return encode_call(NAME, "with_swaps", rows, action)


def uses_sandbox(data: bytes) -> bool:
    """Return whether call data is a result of `with_swaps`."""
    return data[:4] == _WITH_SWAPS


def with_sale(call: Call, swaps: Sequence[Swap]) -> Call:
    """Return a call in which `swaps`, if there are any, replace the Uniswap path.

    Raises:
        ValueError: the contract cannot run these swaps.
    """
    return replace(call, data=with_swaps(swaps, call.data)) if swaps else call


def deploy(chain: ChainId) -> Call:
    """Return the call that deploys `Close`."""
    return Call(chain, CREATE2_DEPLOYER, SALT + artifact(NAME).bytecode)


def _swap_route(dex: Dex, path: bytes) -> tuple[bytes, bool, bytes]:
    return dex.router, dex.is_router02, path


def liquidate_aave(
    job: LiquidationJob,
    dex: Dex,
    path: bytes,
    lender: tuple[FlashLoanSource, bytes],
    min_out: int,
    chain: ChainId,
) -> Call:
    """Return the call that liquidates at Aave and keeps at least `min_out` of the debt token."""
    kind, lender_address = lender
    fields = (job.pool, job.borrower, job.debt, job.collateral, job.cover)
    data = encode_call(
        NAME, "close", fields, _swap_route(dex, path), lender_address, int(kind), min_out
    )
    return Call(chain, helper_address(), data)


def redeem(
    job: LiquidationJob, a_token: bytes, dex: Dex, path: bytes, min_out: int, chain: ChainId
) -> Call:
    """Return the call that redeems `job.cover` aTokens and sells them for the debt token."""
    fields = (job.pool, job.borrower, job.debt, job.collateral, job.cover)
    data = encode_call(NAME, "redeem", fields, a_token, _swap_route(dex, path), min_out)
    return Call(chain, helper_address(), data)


def close_morpho(
    morpho: bytes,
    market: tuple[bytes, bytes, bytes, bytes, int],
    borrower: bytes,
    amounts: tuple[int, int],
    route: tuple[Dex, bytes],
    min_out: int,
) -> Call:
    """Return the call that liquidates at Morpho Blue.

    `amounts` is (collateral to seize, debt shares to repay), and one of the two is 0.
    """
    data = encode_call(
        NAME, "close_morpho", morpho, market, borrower, *amounts, _swap_route(*route), min_out
    )
    return Call(route[0].chain, helper_address(), data)


def pre_liquidate(job: LiquidationJob, dex: Dex, path: bytes, min_out: int) -> Call:
    """Return the call that repays `job.cover` debt shares at the PreLiquidation `job.pool`."""
    fields = (job.pool, job.borrower, job.debt, job.collateral, job.cover)
    data = encode_call(NAME, "close_pre_liquidation", fields, _swap_route(dex, path), min_out)
    return Call(dex.chain, helper_address(), data)
