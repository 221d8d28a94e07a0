"""Sale routes that run in the sandbox: vault redemption, unwrapping, and the 0x API."""

from dataclasses import replace

import pytest
import trio

from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.units import symbol
from keeper.venues.block_reader import BlockReader
from keeper.venues.routes import zerox
from keeper.venues.routes.onchain import UniswapRoute
from keeper.venues.routes.port import Swap
from keeper.venues.swaps import uniswap_v3
from keeper.venues.swaps.collateral_sales import Sales, with_router_version
from tests.support.protocols.stub_lenders import (
    BOB,
    CHAIN,
    DEX,
    DOLLAR,
    KEEPER,
    ROUTER,
    USDC_TOKEN,
    WAD,
    WETH_TOKEN,
    StubChain,
    StubUniswap,
)
from tests.support.servers.transport import json_response, params_of, path_of, replace_transport

SHARE, SANDBOX = b"\x71" * 20, b"\x72" * 20
PATH = uniswap_v3.encode_path((WETH_TOKEN, USDC_TOKEN), (500,))
PAIR = symbol("SHARE"), symbol("USDC")


@pytest.fixture
def reader():
    chain = StubUniswap(StubChain()).chain
    return BlockReader(chain, chain.header)


def as_vault(chain, asset=WETH_TOKEN):
    """Make `SHARE` a vault whose share is worth 1.5 of its asset."""
    chain.on(SHARE, "asset()", [asset])
    chain.on(SHARE, "previewRedeem(uint256)", lambda shares: shares * 3 // 2)


def executed(swap, balance):
    """Return the call data after the sandbox has written its balance into it."""
    return swap.data[: swap.amount_at] + balance.to_bytes(32) + swap.data[swap.amount_at + 32 :]


@pytest.mark.parametrize("newer", [False, True])
async def test_a_uniswap_swap_sells_the_sandboxs_balance_at_either_router(newer):
    dex = replace(DEX, is_router02=newer)
    (swap,) = await UniswapRoute(dex, PATH).swaps(5, SANDBOX, KEEPER)
    assert (swap.token, swap.target) == (WETH_TOKEN, ROUTER)
    assert executed(swap, 77) == uniswap_v3.swap(dex, PATH, 77, 0, SANDBOX, 2**40).data


@pytest.mark.parametrize("newer", [False, True])
async def test_the_routers_version_is_read_from_the_chain(reader, newer):
    reader.chain.on(ROUTER, "factoryV2()", [BOB] if newer else None)
    assert (
        await with_router_version(reader.chain, replace(DEX, is_router02=not newer))
    ).is_router02 is newer


async def test_a_vault_share_is_redeemed_and_its_asset_is_sold(reader):
    as_vault(reader.chain)
    (route,) = await Sales(DEX).unwrapping.find(SHARE, USDC_TOKEN, WAD, reader)
    assert (route.name, await route.quote([2 * WAD], reader)) == ("erc4626", [5_988 * 10**6])
    redeem, sale = await route.swaps(WAD, SANDBOX, KEEPER)
    assert (redeem.token, redeem.target, sale.token) == (SHARE, SHARE, WETH_TOKEN)
    assert executed(redeem, 7) == calldata("redeem(uint256,address,address)", 7, SANDBOX, SANDBOX)


async def test_a_wrapper_of_the_wanted_token_is_only_unwrapped(reader):
    reader.chain.on(SHARE, "underlying()", [USDC_TOKEN])
    (route,) = await Sales(DEX).unwrapping.find(SHARE, USDC_TOKEN, 5, reader)
    assert (route.name, await route.quote([5, 9], reader)) == ("wrapper", [5, 9])
    (swap,) = await route.swaps(5, SANDBOX, KEEPER)
    assert executed(swap, 7) == calldata("withdrawTo(address,uint256)", SANDBOX, 7)


@pytest.mark.parametrize(("asset", "size"), [(bytes(20), WAD), (BOB, WAD), (WETH_TOKEN, 0)])
async def test_a_vault_without_an_asset_a_pool_or_proceeds_has_no_route(reader, asset, size):
    as_vault(reader.chain, asset)
    assert await Sales(DEX).unwrapping.find(SHARE, USDC_TOKEN, size, reader) == []


async def test_a_venue_sells_a_vault_share_in_the_sandbox(reader):
    as_vault(reader.chain)
    sales = Sales(DEX)
    sales.sandbox = True
    assert await sales.swaps(PAIR, WAD, SANDBOX, KEEPER) == [], "no route is known yet"
    assets = uniswap_v3.Asset(SHARE, 18, 3_000 * DOLLAR), uniswap_v3.Asset(USDC_TOKEN, 6, DOLLAR)
    (depth,) = await sales.depth({PAIR: WAD}, dict(zip(PAIR, assets, strict=True)), reader)
    assert depth.points[-1] == (WAD, pytest.approx(2_000, abs=1))
    swaps = await sales.swaps(PAIR, WAD, SANDBOX, KEEPER)
    assert ([swap.target for swap in swaps], sales.path(PAIR)) == ([SHARE, ROUTER], b"")


async def test_a_source_that_hangs_is_reported_after_three_seconds_until_it_answers(autojump_clock):
    sales = Sales(DEX)
    assert await sales.call_plugin("slow", trio.sleep_forever) is None
    assert trio.current_time() == 3
    assert sales.problems == {"route slow": "it did not answer within 3 s"}
    await sales.call_plugin("slow", trio.lowlevel.checkpoint)
    assert sales.problems == {}


class Api:
    """The 0x API. It pays 3 for each unit of up to 100,000, and 2 for larger amounts."""

    def __init__(self):
        self.status, self.fields, self.requests = 200, {}, []

    async def __call__(self, request):
        params = params_of(request)
        self.requests.append((request.method, path_of(request), params, request.headers))
        amount = int(params["sellAmount"])
        body = {"liquidityAvailable": True, "buyAmount": str(amount * (2 + (amount <= 10**5)))}
        body["transaction"] = {"to": "0x" + ROUTER.hex(), "data": "0xabcd"}
        return json_response(body | self.fields, self.status, retry_after="5")


@pytest.fixture
def api(monkeypatch):
    monkeypatch.setenv("ZEROX_API_KEY", "key")
    replace_transport(monkeypatch, api := Api())
    return api


async def zerox_route():
    source = zerox.ZeroExSource(DEX, {"url": "http://127.0.0.1:1/"})
    (route,) = await source.find(WETH_TOKEN, USDC_TOKEN, 1, None)
    return route


async def test_a_size_is_priced_at_the_rate_of_the_next_larger_request(api):
    route, sizes = await zerox_route(), [1_000, 100_000, 101_000, 1_600_000]
    assert await route.quote(sizes, None) == [2_994, 299_400, 201_596, 3_193_600]
    assert sorted(int(params["sellAmount"]) for _, _, params, _ in api.requests) == sizes[1::2]
    api.fields = {"liquidityAvailable": False}
    assert await route.quote(sizes, None) == [0] * 4


async def test_all_routes_wait_for_a_retry_after(api, autojump_clock):
    api.status = 429
    for error in ("HTTP status 429", "requests pause for 5 s"):
        with pytest.raises(RemoteFault, match=error):
            await (await zerox_route()).swaps(10**6, SANDBOX, KEEPER)
    api.status = 200
    autojump_clock.jump(5)
    assert await (await zerox_route()).swaps(10**6, SANDBOX, KEEPER)
    assert len(api.requests) == 2


@pytest.mark.parametrize("spender", [None, BOB])
async def test_a_firm_quote_sells_a_little_less_than_expected_from_the_sandbox(api, spender):
    api.fields = {"allowanceTarget": spender and "0x" + spender.hex()}
    swaps = await (await zerox_route()).swaps(10**6, SANDBOX, KEEPER)
    assert swaps == [Swap(WETH_TOKEN, ROUTER, b"\xab\xcd", spender=spender or ROUTER)]
    ((method, url, params, headers),) = api.requests
    assert (method, url) == ("GET", "/swap/allowance-holder/quote")
    addresses = {"sellToken": WETH_TOKEN, "buyToken": USDC_TOKEN}
    addresses |= {"taker": SANDBOX, "txOrigin": KEEPER}
    expected = {name: "0x" + address.hex() for name, address in addresses.items()}
    assert params == expected | {"chainId": str(CHAIN), "sellAmount": "998000"}
    assert (headers["0x-api-key"], headers["0x-version"]) == ("key", "v2")


@pytest.mark.parametrize(
    ("key", "status", "fields", "error"),
    [
        ("", 200, {}, "set ZEROX_API_KEY"),
        ("key", 429, {}, "HTTP status 429"),
        ("key", 200, {"liquidityAvailable": False}, "no liquidity"),
        ("key", 200, {"transaction": None}, "no liquidity"),
    ],
)
async def test_a_missing_quote_names_its_cause(api, monkeypatch, key, status, fields, error):
    monkeypatch.setenv("ZEROX_API_KEY", key)
    api.status, api.fields = status, fields
    with pytest.raises((ValueError, RemoteFault), match=error):
        await (await zerox_route()).swaps(10**6, SANDBOX, KEEPER)
