"""Keep a pool's shares from being priced while `Perps.wind_down` would change them.

Keepers value a position at the agreed price. Three days after its venue's feed has stopped, anyone
can close it at that feed's last price instead. A market's *swing* is the most by which this can
change the pool's value, at the newest price or at any that may value its shares (share_price.py).

    a small swing   lenders are served: a newcomer pays it, and a leaver leaves it in the pool
    a large swing   lenders wait until the positions are closed, or the feed has resumed

A retired feed's return must be final, because a position may have been closed just before it. From
contract version 7 on, keepers close the positions after a day (competition/tasks/silent_feeds.py).
"""

from dataclasses import replace

from keeper.common.units import ChainId, ceil_div
from keeper.contracts.records.perps import FEED_RETIRED_S
from keeper.contracts.records.pool import PoolShares, StoppedFeed
from keeper.settings.network import ChainSpec, Feed
from keeper.snapshot.clearing.pools.pool_value import STALE_HOLDBACK_MULTIPLE, holdings_at
from keeper.snapshot.decisions import Context
from keeper.snapshot.feed_prices import FeedKey, median_round, median_rounds
from keeper.snapshot.prices import is_recent

SWING_DIVISOR = 5_000
"""A swing up to this fraction of the pool is small, so a small position makes nobody wait. It costs
a lender at most 0.04 %, because the value can move by as much in the other direction."""
MAX_WAIT_S = 2 * FEED_RETIRED_S + 86_400
"""The venue's three days begin again if a stopped feed is switched off. A position that is open a
day after both cannot be wound down, for example because its venue accepts answers that members
cannot read. Lenders are then served at the agreed price again."""
NEARLY_RETIRED_S = FEED_RETIRED_S - 3_600
"""From this age on, a feed counts as retired, because it may become so between two nettings."""


def with_stopped_feeds(
    context: Context, spec: ChainSpec, shares: PoolShares, value: int
) -> tuple[PoolShares, int]:
    """Return a pool's shares with the markets of a large swing, and the small swings, µUSD."""
    now, held_back = context.now_ms // 1000, holdings_at(context)[spec.id].held_back
    stopped, small = {}, 0
    for feed in sorted(spec.feeds, key=lambda feed: feed.market):
        if feed.market not in held_back:
            continue
        notional = held_back[feed.market] // STALE_HOLDBACK_MULTIPLE
        key = spec.id, feed.market
        last_e8, published_at = median_round(context.network, context.observed, key)
        before = shares.stopped_feeds.get(feed.market)
        left_at, swing = _left_at(context, key, published_at, before), 0
        if left_at or _has_stopped(context, spec.id, feed, published_at):
            swing = _swing(context, shares, feed.market, last_e8, notional)
        if swing * SWING_DIVISOR > max(0, value):
            entry = replace(before or StoppedFeed(since=now), left_at=left_at)
            is_retired = now - published_at > NEARLY_RETIRED_S
            stopped[feed.market] = replace(entry, retired_at=now) if is_retired else entry
            continue
        small += swing
        if before and context.cut[spec.id].timestamp <= before.retired_at:
            stopped[feed.market] = before
    return replace(shares, stopped_feeds=stopped), small


def awaits_wind_down(context: Context, shares: PoolShares) -> bool:
    """Return whether a pool's lenders wait because of a stopped feed."""
    now = context.now_ms // 1000
    return any(now < feed.since + MAX_WAIT_S for feed in shares.stopped_feeds.values())


def stopped_markets(context: Context, spec: ChainSpec) -> set[bytes]:
    """Return the priced markets whose feed on a venue's chain has stopped."""
    markets = context.parameters.margin.market_of.keys() & context.prices.keys()
    feeds = {(spec.id, feed.market): feed for feed in spec.feeds if feed.market in markets}
    rounds = median_rounds(context.network, context.observed, list(feeds))
    return {key[1] for key, (_, time) in rounds if _has_stopped(context, spec.id, feeds[key], time)}


def _has_stopped(context: Context, chain: ChainId, feed: Feed, published_at: int) -> bool:
    """Return whether a feed is stale, or has published nothing since its present gap began."""
    max_age_ms = 1000 * (context.parameters.breakers.oracle_age_s + feed.heartbeat_s)
    gaps = context.prices[feed.market].gaps
    is_left_behind = any(gap.chain == chain and published_at <= gap.since for gap in gaps)
    return is_left_behind or not is_recent(published_at, max_age_ms, context.now_ms)


def _left_at(context: Context, key: FeedKey, published_at: int, before: StoppedFeed | None) -> int:
    """Return `StoppedFeed.left_at`, which stays when the other feeds return to this one's price."""
    chain, market = key
    gaps = (gap for gap in context.prices[market].gaps if gap.chain == chain and gap.is_confirmed)
    since = max([before.left_at if before else 0, *(gap.since for gap in gaps)])
    return since if published_at <= since else 0


def _swing(context: Context, shares: PoolShares, market: bytes, last_e8: int, notional: int) -> int:
    """Return a market's swing. Longs and shorts add up, because one side can be closed alone."""
    price = context.prices[market]
    if price.stale or not last_e8:  # one of the two prices is unknown
        return notional
    sampled_e8 = (sample_e8 for _, sample_e8 in shares.prices.get(market, ()))
    distance_e8 = max(abs(price_e8 - last_e8) for price_e8 in (price.price_e8, *sampled_e8))
    return ceil_div(notional * distance_e8, price.price_e8)
