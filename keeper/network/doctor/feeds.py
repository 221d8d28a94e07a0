"""`keeper doctor`: check that the price feeds and tokens of a network fit their assets."""

from functools import partial
from typing import Any

from eth_abi.exceptions import DecodingError

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.units import PRICE_DECIMALS, symbol_text
from keeper.node.doctor.finding import ContractRead, Finding, failure, warning
from keeper.settings.feed_check import wrong_decimals, wrong_feed
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.parameters import Parameters

_DO_NOT_USE = "do not bond or deposit in this network: its margins use a wrong"


async def check_feeds(spec: NetworkSpec, chain: ChainSpec, read: ContractRead) -> list[Finding]:
    """Return a warning for each feed of another asset."""
    findings = []
    for feed in chain.feeds if spec.parameters else ():
        # The mock contract DevFeed has the ABI of a Chainlink feed.
        get = partial(_getter, read, feed.address, "DevFeed")
        (description,) = await get("description", ("",))
        _, answer, *_ = await get("latestRoundData", (0, 0))
        (decimals,) = await get("decimals", (PRICE_DECIMALS,))
        # The margin parameters list the known assets. A feed is wrong if its description names
        # another of them, or if it prices a dollar token far from $1.
        margin, price = Parameters.decode(spec.parameters).margin, answer * 10**PRICE_DECIMALS
        if text := wrong_feed(margin, symbol_text(feed.market), description, price // 10**decimals):
            findings.append(warning(f"chain_{chain.id}_feed", text, f"{_DO_NOT_USE} price"))
    return findings


async def check_tokens(spec: NetworkSpec, chain: ChainSpec, read: ContractRead) -> list[Finding]:
    """Return a failure for each token whose decimals are not those that keepers assume."""
    findings = []
    for token in chain.tokens if spec.parameters else ():
        (actual,) = await _getter(read, token.address, "DevToken", "decimals", (token.decimals,))
        text = wrong_decimals(Parameters.decode(spec.parameters).margin, token.asset, actual)
        if not text and actual != token.decimals:
            name = symbol_text(token.asset)
            text = f"{name} has {actual} decimals, but network.json says {token.decimals}"
        if text:
            findings.append(failure(f"chain_{chain.id}_token", text, f"{_DO_NOT_USE} unit"))
    return findings


async def _getter(
    read: ContractRead, address: bytes, abi: str, function: str, default: tuple[Any, ...]
) -> tuple[Any, ...]:
    """Return a getter's results, or the default if the contract does not have that getter."""
    try:
        return await read(address, abi, function)
    except (RemoteFault, DecodingError, UnicodeDecodeError) as error:
        if isinstance(error, RemoteFault) and error.reason is not Reason.REVERTED:
            raise
        return default
