"""Read the existing tokens and price feeds that a network's plan, its TOML file, names."""

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import ConfigError
from keeper.common.units import symbol, symbol_text
from keeper.network.deploy.contracts import ExistingContracts
from keeper.network.deploy.network_plan import ChainPlan
from keeper.settings.feed_check import wrong_decimals, wrong_token
from keeper.settings.network import Feed, Token
from keeper.settings.parameters import Parameters

ROUND_DATA = ("uint80", "int256", "uint256", "uint256", "uint80")
"""The results of a Chainlink feed's `latestRoundData`; the second is the price."""


def planned_feeds(plan: ChainPlan) -> tuple[Feed, ...]:
    """Return the feeds of a chain's tokens and markets."""
    feeds = [Feed(symbol(token.symbol), token.feed, token.heartbeat_s) for token in plan.tokens]
    feeds += [Feed(m.symbol, m.feed, m.heartbeat_s, m.threshold_ppm) for m in plan.markets]
    return tuple({feed.market: feed for feed in feeds}.values())


async def existing_contracts(client: EvmChain, plan: ChainPlan) -> ExistingContracts:
    """Read the decimals and prices of the plan's tokens and feeds.

    Raises:
        ConfigError: an address is not a token or not a price feed.
    """
    from keeper.chain.trio_web3 import call_getter, plain_web3  # web3 is slow to import

    w3 = plain_web3(client.endpoints)
    tokens, prices = [], []
    for token in plan.tokens:
        decimals = await call_getter(w3, token.address, "decimals", "uint8")
        supply = await call_getter(w3, token.address, "totalSupply", "uint256")  # a feed has none
        if decimals is None or decimals > 36 or supply is None:
            raise ConfigError(
                f"{token.symbol} at 0x{token.address.hex()} is not an ERC-20 token",
                where=str(client.id),
            )
        tokens.append(Token(symbol(token.symbol), token.address, decimals))
        prices.append(await _price(client, token.feed, token.symbol))
    return ExistingContracts(tuple(tokens), tuple(prices), planned_feeds(plan))


async def market_prices(client: EvmChain, plan: ChainPlan) -> list[int]:
    """Read the prices of the plan's markets in 10**-8 USD, or raise `ConfigError`."""
    return [await _price(client, one.feed, symbol_text(one.symbol)) for one in plan.markets]


async def _price(client: EvmChain, feed: bytes, name: str) -> int:
    from keeper.chain.trio_web3 import call_getter, plain_web3  # web3 is slow to import

    w3 = plain_web3(client.endpoints)
    latest = await call_getter(w3, feed, "latestRoundData", *ROUND_DATA)
    scale = await call_getter(w3, feed, "decimals", "uint8")
    if latest is None or scale is None or latest[1] <= 0:
        raise ConfigError(f"0x{feed.hex()} is not a price feed for {name}", where=str(client.id))
    return int(latest[1] * 10**8 // 10**scale)


async def _check_sequencer(client: EvmChain, plan: ChainPlan) -> None:
    """Check the uptime feed. With a wrong one, the venue could never close some positions.

    Raises:
        ConfigError: the address is not a feed that reports 0 (up) or 1 (down).
    """
    from keeper.chain.trio_web3 import call_getter, plain_web3  # web3 is slow to import

    if any(plan.sequencer):
        w3 = plain_web3(client.endpoints)
        latest = await call_getter(w3, plan.sequencer, "latestRoundData", *ROUND_DATA)
        if latest is None or latest[1] not in (0, 1):
            raise ConfigError(
                f"0x{plan.sequencer.hex()} is not a sequencer uptime feed",
                where=f"chain {plan.id}",
                remedy="correct or remove `sequencer`",
            )


async def checked_tokens(client: EvmChain, plan: ChainPlan, parameters: Parameters) -> str:
    """Return each token's name in the plan, with the symbol and decimals that it reports.

    Raises:
        ConfigError: an address is not a token or not a feed, or a token is another known asset or
            has other decimals than the parameter set.
    """
    from keeper.chain.trio_web3 import call_getter, plain_web3  # web3 is slow to import

    w3, parts = plain_web3(client.endpoints), []
    existing = await existing_contracts(client, plan)
    await _check_sequencer(client, plan)
    for planned, token in zip(plan.tokens, existing.tokens, strict=True):
        own_symbol = await call_getter(w3, token.address, "symbol", "string")  # optional in ERC-20
        if wrong := wrong_token(parameters.margin, planned.symbol, own_symbol or ""):
            raise ConfigError(wrong, where=f"chain {plan.id}", remedy="correct its address")
        if wrong := wrong_decimals(parameters.margin, token.asset, token.decimals):
            remedy = "remove the token, or give it an asset of its own in a file as `set`"
            raise ConfigError(wrong, where=f"chain {plan.id}", remedy=remedy)
        reported = f"the symbol {own_symbol[:40]!r}" if own_symbol else "no symbol"
        parts.append(f"{planned.symbol} has {reported} and {token.decimals} decimals")
    return "; ".join(parts) or "none"
