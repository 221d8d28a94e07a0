"""Read all reserves of an Aave v3 pool. Each is named by the operator or by its token's symbol."""

from collections.abc import Sequence
from dataclasses import replace

from keeper.chain.port import Chain
from keeper.common.units import symbol
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.port import outputs
from keeper.venues.tokens import decode_symbol, symbol_read


async def read_reserves(
    chain: Chain, market: aave_v3.AaveDeployment, tokens: Sequence[tuple[bytes, bytes]] = ()
) -> aave_v3.AaveDeployment:
    """Return a market with all its reserves, sorted by asset, and its version's liquidation rules.

    Args:
        chain: the pool's chain.
        market: its contracts.
        tokens: (symbol, address) of those that have a name already.

    Raises:
        RemoteFault: the chain cannot be read.
        ValueError: the contract is not a pool, or a named token is not one of its reserves.
    """
    at = (await chain.head()).ref
    (reserve_list,) = await outputs(chain, [aave_v3.reserves_list_read(market)], at)
    if not reserve_list:
        raise ValueError(f"0x{market.pool.hex()} does not answer as an Aave v3 pool")
    addresses = aave_v3.decode_reserve_tokens(reserve_list)
    for asset, token in tokens:
        if token not in addresses:
            name = asset.rstrip(b"\0").decode()
            raise ValueError(f"{name}, 0x{token.hex()}, is not a reserve of this pool")
    reads = [aave_v3.reserve_data_read(market, token) for token in addresses]
    reads += [symbol_read(token) for token in addresses]
    reads += aave_v3.rules_reads(market, addresses[0]) if addresses else ()
    answers = await outputs(chain, reads, at)
    count, names = len(addresses), {token: asset for asset, token in tokens}
    used_symbols = set(names.values())
    for token, data in zip(addresses, answers[count : 2 * count], strict=True):
        if token not in names:
            names[token] = _unique_symbol(decode_symbol(data), token, used_symbols)
            used_symbols.add(names[token])
    reserves = [
        aave_v3.decode_reserve(names[token], token, data)
        for token, data in zip(addresses, answers[:count], strict=True)
    ]
    return replace(
        market,
        reserves=tuple(sorted(reserves, key=lambda reserve: reserve.asset)),
        rules=aave_v3.decode_rules(answers[2 * count :]),
    )


def _unique_symbol(text: str, token: bytes, used_symbols: set[bytes]) -> bytes:
    """Return a unique symbol. Two tokens can both have the symbol USDC."""
    bare_symbol = symbol(text or "?")
    return (
        symbol(f"{text or '?'}-{token.hex()[:6]}")
        if bare_symbol in used_symbols or not text
        else bare_symbol
    )
