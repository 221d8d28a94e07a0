"""Uniswap v3 paths, quotes and swaps.

The quoter simulates the swap, so a quote includes pool fees and price impact. Two routers are in
use: `SwapRouter`, and `SwapRouter02`, which takes no deadline and is the only one on newer chains.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import permutations, product

from keeper.chain.port import Call as Read
from keeper.common.abi import calldata
from keeper.common.units import PPM, ChainId
from keeper.contracts.port import Call

FEES = (100, 500, 3_000, 10_000)
"""The fee tiers of pools, in ppm."""
_QUOTE = "quoteExactInput(bytes,uint256)"
_SWAP = "exactInput((bytes,address,uint256,uint256,uint256))"
_SWAP02 = "exactInput((bytes,address,uint256,uint256))"


@dataclass(frozen=True, slots=True)
class Dex:
    """One deployment; `is_router02` is true if its router is a SwapRouter02."""

    chain: ChainId
    router: bytes
    quoter: bytes
    is_router02: bool = False


@dataclass(frozen=True, slots=True)
class Asset:
    """A token's address, decimals and price in 10**-8 USD."""

    token: bytes
    decimals: int
    price: int


def router_read(router: bytes) -> Read:
    """Return a read that only a SwapRouter02 answers."""
    return Read(router, calldata("factoryV2()"))


def encode_path(tokens: Sequence[bytes], fees: Sequence[int]) -> bytes:
    """Return an encoded path: token, fee, token and so on."""
    path = tokens[0]
    for fee, token in zip(fees, tokens[1:], strict=True):
        path += fee.to_bytes(3, "big") + token
    return path


def candidate_paths(sold: bytes, bought: bytes, between: Iterable[bytes]) -> list[bytes]:
    """Return the paths worth quoting: one pool, or two or three through the `between` tokens."""
    intermediates = [token for token in dict.fromkeys(between) if token not in (sold, bought)]
    paths = [encode_path((sold, bought), (fee,)) for fee in FEES]
    for intermediate in intermediates:
        paths += [
            encode_path((sold, intermediate, bought), fees) for fees in product(FEES[:3], repeat=2)
        ]
    for pair in permutations(intermediates, 2):
        tiers = product(FEES[:3], (500,), FEES[:3])  # their own deepest pool is at 0.05 %
        paths += [encode_path((sold, *pair, bought), fees) for fees in tiers]
    return paths


def quote_reads(dex: Dex, path: bytes, sizes: Sequence[int]) -> tuple[Read, ...]:
    """Return one read per size that quotes the proceeds of selling it."""
    return tuple(Read(dex.quoter, calldata(_QUOTE, path, size)) for size in sizes)


def quoted_amount(data: bytes) -> int:
    """Return the amount in a quoter's response, or 0 if the quote failed."""
    return int.from_bytes(data[:32], "big")


def depth_curve(
    sold: Asset, bought: Asset, sizes: Sequence[int], proceeds: Sequence[int]
) -> tuple[tuple[int, int], ...]:
    """Return (size, price impact in ppm) points against the oracle prices; impact never falls.

    A quote above the oracle price counts as no impact, because it may not last. The curve ends at
    the first size without a quote.
    """
    points, worst = [], 0
    for size, amount in zip(sizes, proceeds, strict=True):
        if not amount:
            break
        value = size * sold.price * 10**bought.decimals
        received = amount * bought.price * 10**sold.decimals
        worst = max(worst, PPM - received * PPM // value if value else 0)
        points.append((size, worst))
    return tuple(points)


def swap(dex: Dex, path: bytes, amount: int, min_out: int, recipient: bytes, until_s: int) -> Call:
    """Return the call that sells an amount along a path for at least `min_out`."""
    if dex.is_router02:
        data = calldata(_SWAP02, (path, recipient, amount, min_out))
    else:
        data = calldata(_SWAP, (path, recipient, until_s, amount, min_out))
    return Call(dex.chain, dex.router, data)
