"""Compute one price from all of an asset's feeds, for members and the trader's client alike.

The price is the median. Two feeds *agree* if their deviation thresholds explain their difference.
The price is *in doubt* unless more than half of the feeds agree with it. A *gap* is the range
between a feed's answer and a price with which it does not agree.

In a real move, a slower feed follows the others, so its gap moves too. A gap is therefore
*confirmed* only if one part of it, too wide for the thresholds, stays open for `MAX_DELAY_S`.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import NamedTuple

from keeper.common.units import PPM, ChainId
from keeper.settings.network import Feed
from keeper.settings.parameters import Parameters

MAX_DELAY_S = 30
"""The time within which a venue expects a feed to deliver a price. An order at a feed that stands
still waits at least 40 s, so a stop can arrive before its fill."""
NOISE_PPM = 5_000
"""Added to two feeds' thresholds, because they sample different exchanges at different times."""
HALTED_AFTER_S = 60
"""A chain without a readable block for this long is *halted*. Ethereum may miss four slots."""
EXCLUSION_PREFIX = b"feed"

AssetFeeds = Mapping[bytes, Mapping[ChainId, Feed]]
"""Market or token → the feed of its asset on each chain."""


class FeedAnswer(NamedTuple):
    """A feed's latest round, and the move at which it publishes the next."""

    price_e8: int
    published_at: int
    chain: ChainId
    threshold_ppm: int


class FeedComparison(NamedTuple):
    """The answer that counts, the other middle one of an even number, and whether it is in doubt.

    Of an odd number, `other` is `median`.
    """

    median: FeedAnswer
    other: FeedAnswer
    in_doubt: bool


@dataclass(frozen=True, slots=True)
class FeedGap:
    """A chain's feed, its answer, and the part of its gap that has been open since a unix time."""

    chain: ChainId
    price_e8: int
    low_e8: int
    high_e8: int
    since: int
    is_confirmed: bool = False


def feeds_by_asset(listed: Iterable[tuple[ChainId, Feed]], parameters: Parameters) -> AssetFeeds:
    """Return the feeds that price each market and token, each with a threshold.

    Symbols of one underlying that share a feed, such as WETH and ETH-USD, share their others too.
    A feed without a stated threshold gets half of `confidence_ppm`.
    """
    margin, rows = parameters.margin, list(listed)
    underlying = {asset.symbol: asset.underlying for asset in margin.assets}
    underlying |= {market.symbol: market.underlying for market in margin.markets}
    stated = {(chain, f.address): f.threshold_ppm for chain, f in rows if f.threshold_ppm}
    own: dict[bytes, dict[ChainId, Feed]] = {}
    sharing: dict[tuple[ChainId, bytes, bytes], list[bytes]] = {}
    for chain, feed in sorted(rows, key=lambda row: (row[1].market, row[0])):
        threshold = stated.get((chain, feed.address), parameters.breakers.confidence_ppm // 2)
        own.setdefault(feed.market, {})[chain] = replace(feed, threshold_ppm=threshold)
        key = chain, feed.address, underlying.get(feed.market, feed.market)
        sharing.setdefault(key, []).append(feed.market)
    feeds = dict(own)
    for markets in sharing.values():
        shared = {chain: feed for market in markets for chain, feed in own[market].items()}
        feeds |= {market: dict(sorted((shared | feeds[market]).items())) for market in markets}
    return feeds


def exclusion_scope(chain: ChainId, feed: Feed) -> bytes:
    """Return the subject that members approve to exclude a feed, and its scope on the hub."""
    return EXCLUSION_PREFIX + chain.to_bytes(8, "big") + feed.address


def halted_chains(block_times: Mapping[ChainId, int], now_s: int) -> set[ChainId]:
    """Return the chains whose feeds count only for an asset that has no others.

    Their last answers would otherwise be fresh for a whole heartbeat, and dispute every move.
    """
    newest = min(now_s, max(block_times.values(), default=0))
    return {chain for chain, time in block_times.items() if time + HALTED_AFTER_S < newest}


def compare(answers: Sequence[FeedAnswer], previous_e8: int = 0) -> FeedComparison:
    """Return the median of one or more answers.

    Of two middle answers that agree, the newer counts. Otherwise the one nearer to the previous
    price does, so that a jump of one feed moves no margin.
    """
    ordered = sorted(answers)
    median, other = ordered[(len(ordered) - 1) // 2], ordered[len(ordered) // 2]
    if _agree(median, other):
        prefers_higher = other.published_at > median.published_at
    else:
        prefers_higher = 2 * previous_e8 > median.price_e8 + other.price_e8
    if prefers_higher:
        median, other = other, median
    agreeing = sum(_agree(answer, median) for answer in ordered)
    return FeedComparison(median, other, in_doubt=2 * agreeing <= len(ordered))


def next_gaps(
    before: Iterable[FeedGap], answers: Sequence[FeedAnswer], comparison: FeedComparison, now_s: int
) -> tuple[FeedGap, ...]:
    """Return the gap of each feed that may be wrong: of every feed, if the price is in doubt."""
    median = comparison.median
    outliers = [answer for answer in answers if not _agree(answer, median)]
    if not outliers:
        return ()
    nearest = min(outliers, key=lambda answer: abs(answer.price_e8 - median.price_e8))
    earlier, gaps = {gap.chain: gap for gap in before}, []
    for answer in answers if comparison.in_doubt else outliers:
        reference = median if answer in outliers else nearest
        low, high = sorted((answer.price_e8, reference.price_e8))
        gap = FeedGap(answer.chain, answer.price_e8, low, high, now_s)
        if old := earlier.get(answer.chain):
            low, high = max(low, old.low_e8), min(high, old.high_e8)
            if old.is_confirmed:
                gap = replace(gap, since=old.since, is_confirmed=True)
            elif not _is_explained(low, high, answer.threshold_ppm + reference.threshold_ppm):
                is_confirmed = now_s - old.since >= MAX_DELAY_S
                gap = FeedGap(answer.chain, answer.price_e8, low, high, old.since, is_confirmed)
        gaps.append(gap)
    return tuple(gaps)


def _agree(first: FeedAnswer, second: FeedAnswer) -> bool:
    low, high = (first, second) if first < second else (second, first)
    return _is_explained(low.price_e8, high.price_e8, low.threshold_ppm + high.threshold_ppm)


def _is_explained(low_e8: int, high_e8: int, thresholds_ppm: int) -> bool:
    return (high_e8 - low_e8) * PPM <= low_e8 * (thresholds_ppm + NOISE_PPM)
