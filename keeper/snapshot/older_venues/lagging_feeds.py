"""Keep a venue from deleveraging a healthy account at a feed that lags the agreed price.

The agreed state does not show a venue's newest price. Such a task is therefore awarded only if
f + 1 members bid for it, and a member bids only if the venue's feed is near the agreed price
(network/runners/auction/deleveraging_checks.py). An insolvent pool does not wait for that.
"""

from collections.abc import Iterable
from collections.abc import Set as AbstractSet

from keeper.common.units import PPM, ChainId
from keeper.snapshot.competition.tasks.task import LiquidationTask
from keeper.snapshot.decisions import Context
from keeper.snapshot.feed_prices import FeedKey, feed_readings

MAX_FEED_GAP_PPM = 10_000
"""Two correct feeds with the usual deviation threshold of 0.5 % can differ by this much."""


def is_near(feed_price: int, agreed_price: int) -> bool:
    """Return whether a venue with this price may close a healthy account's position."""
    return abs(feed_price - agreed_price) * PPM <= agreed_price * MAX_FEED_GAP_PPM


def needs_feed_check(context: Context, task: LiquidationTask) -> bool:
    """Return whether f + 1 members must confirm a task's price by their bids."""
    if not _deleverages_at_feed(context, task):
        return False
    is_healthy = not context.book.is_unhealthy(task.target.account)
    return is_healthy and context.pool_pays(ChainId(task.pool))


def lagging_markets(context: Context, tasks: Iterable[LiquidationTask]) -> set[FeedKey]:
    """Return the tasks' markets in which more than f members wait for the venue's feed."""
    targets = (task.target for task in tasks if _deleverages_at_feed(context, task))
    markets = {(target.chain, target.market) for target in targets}
    return {
        (chain, market)
        for (chain, market), readings in feed_readings(context.network, context.observed, markets)
        if sum(not is_near(reading, context.prices[market].price_e8) for reading in readings)
        > context.faults
    }


def awaits_feed(context: Context, task: LiquidationTask, lagging: AbstractSet[FeedKey]) -> bool:
    """Return whether members withhold their bids for a task, whatever its bonus is."""
    target = task.target
    is_lagging = task.pool == target.chain and (target.chain, target.market) in lagging
    return is_lagging and needs_feed_check(context, task)


def _deleverages_at_feed(context: Context, task: LiquidationTask) -> bool:
    return bool(task.pool) and not context.network.contracts_on(task.target.chain).award_names_price
