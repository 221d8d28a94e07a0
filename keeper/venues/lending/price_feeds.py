"""Find the feeds behind a venue's prices, and apply a feed's logged answer to the prices.

    price ─▶ adapter or Morpho oracle ─▶ feed (a Chainlink proxy) ─▶ emitter of `AnswerUpdated`

A price is taken to be proportional to each of its feeds, or to the inverse of a quote feed. That is
wrong for a capped price, so the result only selects liquidations, which the venue itself checks.

The aggregator of an SVR feed logs an answer when either of its two proxies gets it. The other proxy
shows that answer later, after `SecondaryRoundIdUpdated` or without any log.

Sources: `price` of MorphoChainlinkOracleV2.sol, the getters of Aave's price cap and synchronicity
adapters, and `_transmit` and `_getLatestRound` of Chainlink's DualAggregator.sol.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from fractions import Fraction

from keeper.chain.port import Call as Read
from keeper.common.abi import calldata
from keeper.common.hashing import type_hash
from keeper.venues.block_reader import BlockReader

ANSWER_UPDATED = type_hash("AnswerUpdated(int256,uint256,uint256)")
SECONDARY_UPDATED = type_hash("SecondaryRoundIdUpdated(uint32)")
MAX_CONTRACTS = 500
"""Contracts examined at each level. Any account can create a Morpho market with its own oracle."""
_LEVELS = 3
_PARTS = {
    calldata("BASE_TO_USD_AGGREGATOR()"): 1,
    calldata("ASSET_TO_USD_AGGREGATOR()"): 1,
    calldata("ASSET_TO_PEG()"): 1,
    calldata("PEG_TO_BASE()"): 1,
    calldata("BASE_TO_PEG()"): -1,
    calldata("BASE_FEED_1()"): 1,
    calldata("BASE_FEED_2()"): 1,
    calldata("QUOTE_FEED_1()"): -1,
    calldata("QUOTE_FEED_2()"): -1,
}
"""The getters by which a contract names its feeds, each with its power in the price."""
_AGGREGATOR, _ANSWER = calldata("aggregator()"), calldata("latestAnswer()")
_TYPE, _SVR_TYPE = calldata("typeAndVersion()"), b"DualAggregator"


@dataclass(frozen=True, slots=True)
class OracleFeed:
    """One feed.

    Args:
        answer: the read of its current answer.
        is_proxy: whether it names an aggregator, which is expected to log its updates.
        powers: the reads of the prices that depend on it, each with its power in that price.
        is_svr: whether it is an SVR feed, whose log only shows that its answer may have changed.
    """

    answer: Read
    is_proxy: bool
    powers: dict[Read, int] = field(default_factory=dict)
    is_svr: bool = False


async def find_feeds(sources: Mapping[Read, bytes], reader: BlockReader) -> dict[bytes, OracleFeed]:
    """Return the feeds by emitter; `sources` gives the contract that computes each price.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    feeds: dict[bytes, OracleFeed] = {}
    level = [(price, contract, 1) for price, contract in sources.items() if any(contract)]
    for _ in range(_LEVELS):
        level, below = level[:MAX_CONTRACTS], []
        contracts = dict.fromkeys(contract for _, contract, _ in level)
        reads = [Read(at, getter) for at in contracts for getter in (*_PARTS, _AGGREGATOR, _ANSWER)]
        outputs = dict(zip(reads, await reader.views(reads), strict=True))
        for price, contract, power in level:
            parts = [
                (price, part, power * sign)
                for getter, sign in _PARTS.items()
                if any(part := outputs[Read(contract, getter)][12:32])
            ]
            below += parts
            if not parts and any(outputs[Read(contract, _ANSWER)]):
                aggregator = outputs[Read(contract, _AGGREGATOR)][12:32]
                is_proxy = len(aggregator) == 20 and any(aggregator)
                found = OracleFeed(Read(contract, _ANSWER), is_proxy)
                powers = feeds.setdefault(aggregator if is_proxy else contract, found).powers
                powers[price] = powers.get(price, 0) + power
        level = [row for row in below if len(row[1]) == 20]
    types = await reader.views([Read(emitter, _TYPE) for emitter in feeds])
    return {
        emitter: replace(feed, is_svr=_SVR_TYPE in text)
        for (emitter, feed), text in zip(feeds.items(), types, strict=True)
    }


def moved(
    feeds: Mapping[bytes, OracleFeed], ratios: Mapping[bytes, Fraction]
) -> dict[Read, Fraction]:
    """Return the factor of each price that moves when some emitters' answers change by ratios."""
    factors: dict[Read, Fraction] = {}
    for emitter, ratio in ratios.items():
        for read, power in feeds[emitter].powers.items():
            factors[read] = factors.get(read, Fraction(1)) * ratio**power
    return factors


def is_plausible(before: int, answer: int) -> bool:
    """Return whether an answer is half to twice the previous one."""
    return 0 < before <= 2 * answer <= 4 * before


def with_answers(
    outputs: Mapping[Read, bytes], feeds: Mapping[bytes, OracleFeed], answers: Mapping[bytes, int]
) -> dict[Read, bytes]:
    """Return the outputs of one block's reads as they are after some emitters' new answers.

    An answer that is not plausible is left to the next read of the chain.
    """
    changed, ratios = dict(outputs), {}
    for emitter, answer in answers.items():
        feed = feeds.get(emitter)
        before = int.from_bytes(outputs.get(feed.answer, b"")[:32]) if feed else 0
        if is_plausible(before, answer):
            ratios[emitter] = Fraction(answer, before)
    for read, factor in moved(feeds, ratios).items():
        price = int(int.from_bytes(outputs.get(read, b"")[:32]) * factor)
        if 0 < price < 2**256:
            changed[read] = price.to_bytes(32)
    return changed
