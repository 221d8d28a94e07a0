"""Dollar prices of tokens, including those that the Aave oracle does not list."""

from collections.abc import Mapping, Sequence
from functools import partial

from keeper.chain.port import BlockRef, Chain
from keeper.chain.port import Call as Read
from keeper.common.abi import calldata
from keeper.common.units import PPM
from keeper.venues.port import outputs
from keeper.venues.swaps import uniswap_v3
from keeper.venues.swaps.uniswap_pools import read_factory, read_pools
from keeper.venues.swaps.uniswap_v3 import Dex
from keeper.venues.tokens import price_read

MAX_PRICE = 10**16
"""In 10**-8 USD. No token costs $100 million, and policies and records hold 64-bit prices."""
MAX_DECIMALS = 36
PROBE_TRADE_VALUE = 200 * 10**8
"""The trade that prices an unlisted token, in 10**-8 USD. A pool too thin for it is ignored."""
MIN_RETURN_PPM = 950_000
"""The share of the probe that buying and selling the token again must return."""


def bounded_price(data: bytes) -> int:
    """Return the price in an oracle's response, or 0 if there is none or it is out of range."""
    price = int.from_bytes(data[:32], "big")
    return price if price <= MAX_PRICE else 0


async def usd_prices(
    chain: Chain,
    oracle: bytes,
    dex: Dex,
    hubs: Sequence[bytes],
    tokens: Sequence[bytes],
    at: BlockRef,
) -> dict[bytes, int]:
    """Return each token's price in 10**-8 USD, or 0 if it has none.

    A token that the oracle does not list is priced by what selling $200 of it on Uniswap v3
    returns. This takes eight more round trips. A trader can move that price, so use it to estimate
    gas costs and profit, and not to decide whether a position is healthy.

    Args:
        chain: where to read.
        oracle: an AaveOracle.
        dex: the Uniswap deployment.
        hubs: the intermediate tokens of paths, such as WETH; the oracle must list them.
        tokens: what to price.
        at: the block.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    all_tokens = list(dict.fromkeys([*filter(None, hubs), *tokens]))
    reads = [price_read(oracle, token) for token in all_tokens]
    reads += [Read(token, calldata("decimals()")) for token in all_tokens]
    responses = await outputs(chain, reads, at)
    prices = dict(zip(all_tokens, map(bounded_price, responses), strict=False))
    units = {
        token: 10**decimals
        for token, data in zip(all_tokens, responses[len(all_tokens) :], strict=True)
        if data and (decimals := int.from_bytes(data[:32], "big")) <= MAX_DECIMALS
    }
    listed = [hub for hub in hubs if prices.get(hub) and hub in units]
    unlisted = [token for token in tokens if not prices[token] and token in units]
    if listed and unlisted:
        base = listed[0]
        spent = PROBE_TRADE_VALUE * units[base] // prices[base]
        bought = await _best_proceeds(
            chain, dex, listed, {(base, token): spent for token in unlisted}, at
        )
        resales = {(token, base): amount for (_, token), amount in bought.items() if amount}
        for (token, _), returned in (await _best_proceeds(chain, dex, listed, resales, at)).items():
            price = PROBE_TRADE_VALUE * returned * units[token] // (spent * resales[token, base])
            if returned * PPM >= spent * MIN_RETURN_PPM and price <= MAX_PRICE:
                prices[token] = price
    return {token: prices[token] for token in tokens}


async def _best_proceeds(
    chain: Chain,
    dex: Dex,
    hubs: Sequence[bytes],
    sales: Mapping[tuple[bytes, bytes], int],
    at: BlockRef,
) -> dict[tuple[bytes, bytes], int]:
    """Return the highest proceeds of each (sold, bought) → amount."""
    reader = partial(outputs, chain, at=at)
    every = {pair: uniswap_v3.candidate_paths(*pair, hubs) for pair in sales}
    factory = await read_factory(dex, reader)
    pools = await read_pools(factory, (path for row in every.values() for path in row), reader)
    paths = {
        pair: [path for path, depth in pools.shortlist(every[pair], size).items() if depth >= size]
        for pair, size in sales.items()
    }
    reads = [
        read
        for pair, amount in sales.items()
        for path in paths[pair]
        for read in uniswap_v3.quote_reads(dex, path, (amount,))
    ]
    quotes = map(uniswap_v3.quoted_amount, await outputs(chain, reads, at))
    return {pair: max([next(quotes) for _ in paths[pair]], default=0) for pair in sales}
