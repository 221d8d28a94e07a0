"""Read all feeds, and compute each asset's price with the keepers' function."""

from contextlib import suppress
from functools import cache

from keeper.common.units import ChainId
from keeper.flows.client.connection import Connection
from keeper.flows.client.errors import RefusedError
from keeper.margin.feeds import FeedAnswer, compare, exclusion_scope, feeds_by_asset
from keeper.settings.parameters import Parameters
from keeper.snapshot.prices import is_recent


def read_prices(connection: Connection, parameters: Parameters) -> dict[bytes, int]:
    """Return the price of each market and token that has a readable feed, in 10**-8 USD.

    Stale and excluded feeds count only if an asset has no others. The client has no previous price,
    so of two feeds that disagree it takes the lower.
    """
    hub, age_s = connection.spec.chain(connection.spec.hub), parameters.breakers.oracle_age_s
    listed = [(chain.id, feed) for chain in connection.chains for feed in chain.feeds]
    rounds: dict[tuple[ChainId, bytes], tuple[int, int]] = {}
    for key in dict.fromkeys((chain, feed.address) for chain, feed in listed):
        with suppress(RefusedError):
            rounds[key] = connection.feed_round(*key)

    @cache
    def now_ms() -> int:
        return 1000 * max(connection.head(chain.id).timestamp for chain in connection.chains)

    @cache
    def is_excluded(scope: bytes) -> bool:
        breaker = hub.contract("Breaker")
        return bool(breaker and connection.read(hub.id, breaker, "Breaker", "paused", scope)[0])

    prices = {}
    for market, feeds in feeds_by_asset(listed, parameters).items():
        answers = {
            FeedAnswer(*latest, chain, feed.threshold_ppm): feed
            for chain, feed in feeds.items()
            if (latest := rounds.get((chain, feed.address))) and latest[0] > 0
        }
        counted = []
        if len({answer.price_e8 for answer in answers}) > 1:  # equal answers need no further call
            counted = [
                answer
                for answer, feed in answers.items()
                if is_recent(answer.published_at, 1000 * (age_s + feed.heartbeat_s), now_ms())
                and not is_excluded(exclusion_scope(answer.chain, feed))
            ]
        if answers:
            prices[market] = compare(counted or list(answers)).median.price_e8
    return prices
