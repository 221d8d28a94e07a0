"""Agree on each feed's answer, and then compare the feeds of each asset.

    members' readings ─▶ median per feed ─▶ fresh and not excluded ─▶ keeper.margin.feeds ─▶ price
    a token's price ─▶ divided by that of the unit (keeper.margin.unit)

A price needs a quorum of members that each have a fresh reading of some feed. A feed counts if more
than f of them read it, so Byzantine members can neither invent a feed nor hide one. A member that
lacks a feed votes with another of the asset, so they never are the majority of a median.

Without that quorum, the market is stale. It keeps its last agreed price, and the circuit breakers
decide which actions stop.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from statistics import median_low

from keeper.chain.index.observation import ObservationBody, SeenFeed, SeenPrice
from keeper.chain.index.table import Table
from keeper.common.memoize import memoize_by_identity
from keeper.common.units import PPM, ChainId
from keeper.contracts.records.events import rows, unsigned
from keeper.margin.feeds import (
    AssetFeeds,
    FeedAnswer,
    compare,
    exclusion_scope,
    feeds_by_asset,
    next_gaps,
)
from keeper.margin.unit import in_unit, unit_of
from keeper.settings.network import Feed, NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot.breaker_levels import PAUSE_CHANGED_TOPIC
from keeper.snapshot.decisions import AgreedPrice, AttachedObservation
from keeper.snapshot.prices import is_recent, spread_ppm

FeedKey = tuple[ChainId, bytes]
"""(chain, market)."""
Round = tuple[int, int]
"""(price, publication time)."""
_UNREAD: Round = (0, 0)


def _keys_of(network: NetworkSpec) -> list[FeedKey]:
    return sorted((chain, feed.market) for chain, feed in network.all_feeds())


def _assets_of(network: NetworkSpec) -> Callable[[Parameters], AssetFeeds]:
    return memoize_by_identity(partial(feeds_by_asset, network.all_feeds()), maxsize=2)


_keys = memoize_by_identity(_keys_of, maxsize=8)
_assets = memoize_by_identity(_assets_of, maxsize=8)


def newest_prices(by_chain: Mapping[ChainId, Sequence[SeenPrice]]) -> tuple[SeenPrice, ...]:
    """Return an observation's `prices`: the most recently published of each market."""
    newest: dict[bytes, SeenPrice] = {}
    for prices in by_chain.values():
        for price in prices:
            known = newest.get(price.market)
            if known is None or price.published_at > known.published_at:
                newest[price.market] = price
    return tuple(newest[market] for market in sorted(newest))


def differing_feeds(
    network: NetworkSpec, by_chain: Mapping[ChainId, Sequence[SeenPrice]]
) -> tuple[SeenFeed, ...]:
    """Return an observation's `feeds`: the readings that are not their market's newest."""
    newest = {price.market: price for price in newest_prices(by_chain)}
    read = {(chain, price.market): price for chain, prices in by_chain.items() for price in prices}
    return tuple(
        SeenFeed(index, *((price.price_e8, price.published_at) if price else _UNREAD))
        for index, (chain, market) in enumerate(_keys(network))
        if (price := read.get((chain, market))) != newest.get(market)
    )


def excluded_feeds(
    network: NetworkSpec, tables: Mapping[ChainId, Table], carried: Collection[bytes]
) -> set[FeedKey]:
    """Return the feeds that the members exclude, or the governor of a Breaker before version 7."""
    scopes = set(carried)
    if network.hub in tables and not network.contracts_on(network.hub).pauses_expire:
        breaker = network.chain(network.hub).contract("Breaker")
        pauses = rows(tables[network.hub], breaker, PAUSE_CHANGED_TOPIC, 1, 2)
        scopes |= {scope for (scope,), data in pauses if unsigned(data, 0)}
    listed = network.all_feeds() if scopes else []
    return {(chain, f.market) for chain, f in listed if exclusion_scope(chain, f) in scopes}


def agree_feed_prices(
    network: NetworkSpec,
    parameters: Parameters,
    parent: Mapping[bytes, AgreedPrice],
    observed: Sequence[AttachedObservation],
    excluded: Collection[FeedKey],
    *,
    faults: int,
    quorum: int,
    now_ms: int,
) -> dict[bytes, AgreedPrice]:
    """Return one price per market and token. `parent` has those of the previous snapshot."""
    readings = [_rounds_of(network, observation.body) for observation in observed]
    assets = _assets(network)(parameters)
    age_s, agreed = parameters.breakers.oracle_age_s, {}
    for market, feeds in assets.items():
        usable = [(chain, f) for chain, f in feeds.items() if (chain, f.market) not in excluded]
        voters = [fresh for rounds in readings if (fresh := _fresh(usable, rounds, age_s, now_ms))]
        counted, ignored, spreads = [], [], []
        for chain, feed in feeds.items() if len(voters) >= quorum else ():
            if sum(chain in voter for voter in voters) > faults:
                votes = sorted(voter.get(chain) or min(voter.values()) for voter in voters)
                counted.append(_median(chain, feed, votes))
                spreads.append(spread_ppm([price for price, _ in votes], faults))
            else:  # it sets no price, but its venue may still trade at it
                votes = sorted(rounds[chain, feed.market] for rounds in readings)
                ignored.append(_median(chain, feed, votes))
        before = parent.get(market)
        if counted:
            result = compare(counted, before.dollars_e8 if before else 0)
            answers = counted + [answer for answer in ignored if answer.price_e8]
            price_e8, other_e8 = result.median.price_e8, result.other.price_e8
            agreed[market] = AgreedPrice(
                market,
                price_e8,
                stale=False,
                other_e8=0 if other_e8 == price_e8 else other_e8,
                spread_ppm=min(
                    PPM, *spreads
                ),  # one feed that members read differently stops nothing
                in_doubt=result.in_doubt,
                gaps=next_gaps(before.gaps if before else (), answers, result, now_ms // 1000),
            )
        elif before:
            agreed[market] = replace(before, stale=True, spread_ppm=0)
    if (unit := agreed.get(unit_of(parameters))) is None:
        return agreed
    return {
        market: price if price.stale else _in_unit(parameters, price, unit)
        for market, price in agreed.items()
    }


def _in_unit(parameters: Parameters, price: AgreedPrice, unit: AgreedPrice) -> AgreedPrice:
    """Return a fresh price in dollars as margins count it. A stale unit has its last price.

    A token's price depends on the unit's feeds too, so it inherits their doubt and other answer.
    """
    if price.market not in parameters.margin.asset_of:
        return price
    convert = partial(in_unit, parameters, price.market)
    price_e8 = other_e8 = convert(price.price_e8, unit.dollars_e8)
    if price.market != unit.market:
        other_e8 = max(
            convert(price.other_e8 or price.price_e8, unit.dollars_e8),
            convert(price.price_e8, unit.other_e8 or unit.dollars_e8),
            key=lambda answer_e8: abs(answer_e8 - price_e8),
        )
    return replace(
        price,
        price_e8=price_e8,
        other_e8=0 if other_e8 == price_e8 else other_e8,
        in_doubt=price.in_doubt or unit.in_doubt,
        feeds_e8=0 if price_e8 == price.price_e8 else price.price_e8,
    )


def feed_readings(
    network: NetworkSpec, observed: Sequence[AttachedObservation], feeds: Collection[FeedKey]
) -> list[tuple[FeedKey, list[int]]]:
    """Return each of some feeds with the members' readings of it; 0 for a member without one."""
    readings = [_rounds_of(network, observation.body) for observation in observed if feeds]
    return [(feed, [rounds.get(feed, _UNREAD)[0] for rounds in readings]) for feed in feeds]


def median_round(
    network: NetworkSpec, observed: Sequence[AttachedObservation], feed: FeedKey
) -> Round:
    """Return the medians of the members' readings of a feed, however old; zeros without any."""
    return dict(median_rounds(network, observed, [feed]))[feed]


def median_rounds(
    network: NetworkSpec, observed: Sequence[AttachedObservation], feeds: Sequence[FeedKey]
) -> Iterator[tuple[FeedKey, Round]]:
    """Yield each of some feeds with its `median_round`."""
    readings = [_rounds_of(network, observation.body) for observation in observed if feeds]
    for feed in feeds:
        prices, times = zip(*[rounds[feed] for rounds in readings] or [_UNREAD], strict=True)
        yield feed, (median_low(prices), median_low(times))


def _rounds_of(network: NetworkSpec, body: ObservationBody) -> dict[FeedKey, Round]:
    newest = {price.market: (price.price_e8, price.published_at) for price in body.prices}
    differing = {feed.index: (feed.price_e8, feed.published_at) for feed in body.feeds}
    return {
        key: differing.get(index) or newest.get(key[1], _UNREAD)
        for index, key in enumerate(_keys(network))
    }


def _fresh(
    feeds: Sequence[tuple[ChainId, Feed]], rounds: Mapping[FeedKey, Round], age_s: int, now_ms: int
) -> dict[ChainId, Round]:
    fresh = {}
    for chain, feed in feeds:
        price_e8, published_at = latest = rounds[chain, feed.market]
        if price_e8 and is_recent(published_at, 1000 * (age_s + feed.heartbeat_s), now_ms):
            fresh[chain] = latest
    return fresh


def _median(chain: ChainId, feed: Feed, ascending: Sequence[Round]) -> FeedAnswer:
    return FeedAnswer(*ascending[(len(ascending) - 1) // 2], chain, feed.threshold_ppm)
