"""Find the markets whose positions keepers close, because their venue's feed has stopped.

After three days, anyone can close such a position at the feed's last price (`Perps.wind_down`).
That would undo every move that margins and pools have counted since. From contract version 7 on,
keepers therefore deleverage the whole market at the agreed price after one day.

Silence is measured up to the venue's final block, so a halted chain has none.
"""

from collections.abc import Iterator, Mapping

from keeper.common.storage.codec import Inline
from keeper.snapshot.clearing.pools.pool_value import holdings_at
from keeper.snapshot.competition.tasks.task import Market
from keeper.snapshot.decisions import Context
from keeper.snapshot.feed_prices import FeedKey, median_rounds

SILENT_S = 86_400
LATE_ROUND_S = 3_600
"""A feed whose heartbeat is about a day or longer is silent once its round is this late."""

LastRounds = Mapping[Inline[FeedKey], int]
"""For each market with positions, the unix time of the newest round that members have agreed on."""


def last_rounds(context: Context, before: LastRounds) -> LastRounds:
    """Return the times after this view. A feed that members cannot read counts from now."""
    now = context.now_ms // 1000
    traded = [
        (spec.id, feed.market)
        for spec, _ in context.chains_at_cut()
        if spec.contract("Perps") and context.network.contracts_on(spec.id).award_names_price
        for feed in spec.feeds
        if feed.market in holdings_at(context)[spec.id].held_back
    ]
    return {
        feed: max(before.get(feed, 0), min(published_at, now)) or now
        for feed, (_, published_at) in median_rounds(context.network, context.observed, traded)
    }


def silent_markets(context: Context, rounds: LastRounds) -> Iterator[Market]:
    """Yield the markets whose positions must be closed."""
    for (chain, market), published_at in sorted(rounds.items()):
        spec = context.network.chain(chain)
        heartbeat_s = next(feed.heartbeat_s for feed in spec.feeds if feed.market == market)
        silent_s = max(SILENT_S, heartbeat_s + LATE_ROUND_S)
        venue = spec.contract("Perps")
        if venue and context.cut[chain].timestamp >= published_at + silent_s:
            yield chain, venue, market
