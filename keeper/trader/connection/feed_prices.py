"""Read all feeds, and compute each asset's price with the keepers' function."""

from contextlib import suppress
from functools import cache, partial

from keeper.common.timing.clock import CLOCK
from keeper.common.units import ChainId
from keeper.margin.breaker import RestrictedAction
from keeper.margin.feeds import (
    FeedAnswer,
    FeedComparison,
    compare,
    exclusion_scope,
    feeds_by_asset,
    halted_chains,
)
from keeper.margin.unit import in_unit, unit_of
from keeper.settings.parameters import Parameters
from keeper.snapshot.prices import is_recent
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.session import Connection


def read_prices(connection: Connection, parameters: Parameters) -> dict[bytes, FeedComparison]:
    """Compare the feeds of each market and token that has a readable one.

    Stale and excluded feeds, and those of halted chains, count only if an asset has no others. The
    client has no previous price, so of two feeds that disagree the lower is the `median`.
    A token's answers are in the unit (keeper/margin/unit.py).
    """
    hub, age_s = connection.spec.chain(connection.spec.hub), parameters.breakers.oracle_age_s
    listed = [(chain.id, feed) for chain in connection.chains for feed in chain.feeds]
    rounds: dict[tuple[ChainId, bytes], tuple[int, int]] = {}
    for key in dict.fromkeys((chain, feed.address) for chain, feed in listed):
        with suppress(RefusedError):
            rounds[key] = connection.feed_round(*key)

    @cache
    def block_times() -> dict[ChainId, int]:
        return {chain.id: connection.head(chain.id).timestamp for chain in connection.chains}

    @cache
    def is_excluded(scope: bytes) -> bool:
        breaker = None if hub.id in connection.skipped else hub.contract("Breaker")
        if breaker is None:
            return False
        read = partial(connection.read, hub.id, breaker, "Breaker")
        if not connection.spec.contracts_on(hub.id).pauses_expire and read("paused", scope)[0]:
            return True
        return bool(read("grades", scope, int(RestrictedAction.OPEN))[0][0])

    prices = {}
    for market, feeds in feeds_by_asset(listed, parameters).items():
        answers = {
            FeedAnswer(*latest, chain, feed.threshold_ppm): feed
            for chain, feed in feeds.items()
            if (latest := rounds.get((chain, feed.address))) and latest[0] > 0
        }
        counted = []
        if len({answer.price_e8 for answer in answers}) > 1:  # equal answers need no further call
            now_ms = 1000 * max(block_times().values())
            halted = halted_chains(block_times(), CLOCK.unix_s())
            counted = [
                answer
                for answer, feed in answers.items()
                if is_recent(answer.published_at, 1000 * (age_s + feed.heartbeat_s), now_ms)
                and answer.chain not in halted
                and not is_excluded(exclusion_scope(answer.chain, feed))
            ]
        if answers:
            prices[market] = compare(counted or list(answers))
    unit = prices.get(unit_of(parameters))
    unit_e8 = unit.median.price_e8 if unit else 0

    def converted(market: bytes, answer: FeedAnswer) -> FeedAnswer:
        own_e8 = answer.price_e8 if market == unit_of(parameters) else unit_e8
        return answer._replace(price_e8=in_unit(parameters, market, answer.price_e8, own_e8))

    return {
        market: FeedComparison(converted(market, median), converted(market, other), in_doubt)
        for market, (median, other, in_doubt) in prices.items()
    }
