"""Uniswap v3 paths, depth curves and swap calldata."""

from dataclasses import replace

from eth_abi.abi import encode

from keeper.common.units import ChainId
from keeper.venues.swaps import uniswap_v3

CHAIN = ChainId(10)
POOL, USER = b"\x01" * 20, b"\x04" * 20
TOKEN, DOLLAR, ROUTER, QUOTER = b"\x05" * 20, b"\x06" * 20, b"\x07" * 20, b"\x08" * 20
DEX = uniswap_v3.Dex(CHAIN, ROUTER, QUOTER)
WAY = uniswap_v3.encode_path((TOKEN, DOLLAR), (500,))


def test_the_depth_curve_counts_the_whole_cost_and_is_monotone() -> None:
    shape = ["uint256", "uint160[]", "uint32[]", "uint256"]
    brings = [1_990 * 10**6, 2 * 2_005 * 10**6, 4 * 1_960 * 10**6]
    sizes = [10**18, 2 * 10**18, 4 * 10**18, 8 * 10**18, 16 * 10**18]
    data = [encode(shape, [amount, [0], [0], 0]) for amount in brings]
    weth, usdc = uniswap_v3.Asset(TOKEN, 18, 2_000 * 10**8), uniswap_v3.Asset(DOLLAR, 6, 10**8)
    points = uniswap_v3.depth_curve(weth, usdc, sizes, [*map(uniswap_v3.quoted_amount, data), 0, 1])
    assert points == ((10**18, 5_000), (2 * 10**18, 5_000), (4 * 10**18, 20_000))


def test_a_path_has_one_or_two_pools() -> None:
    ways = uniswap_v3.candidate_paths(TOKEN, DOLLAR, (TOKEN, USER))
    assert len(ways) == 4 + 9
    assert WAY in ways
    assert {len(way) for way in ways} == {43, 66}


def test_a_path_of_three_pools_goes_through_both_hubs() -> None:
    path = uniswap_v3.encode_path((TOKEN, USER, POOL, DOLLAR), (100, 500, 3_000))
    assert path in uniswap_v3.candidate_paths(TOKEN, DOLLAR, (POOL, USER))


def test_swap_calldata_of_both_routers() -> None:
    call = uniswap_v3.swap(DEX, WAY, 9, 8, USER, 77)
    assert call.to == ROUTER
    old = encode(["(bytes,address,uint256,uint256,uint256)"], [(WAY, USER, 77, 9, 8)])
    assert call.data[4:] == old
    newer = uniswap_v3.swap(replace(DEX, is_router02=True), WAY, 9, 8, USER, 77)
    assert newer.data[:4] != call.data[:4]
    assert newer.data[4:] == encode(["(bytes,address,uint256,uint256)"], [(WAY, USER, 9, 8)])
