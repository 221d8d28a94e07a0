"""Agree on each market's price: the lower median of the committee members' fresh answers.

An answer is an oracle price as one member reports it: the newest of the market's feeds. From rule
set 5 on, feed_prices.py replaces this agreement.

A price is fresh if its publication time is within the maximum age before the tick, and no further
after it than the allowed clock skew. Many feeds publish only when the price moves or their
heartbeat elapses, so a price stays valid until then.

With fewer than a quorum of fresh answers, the market is stale. It keeps its last agreed price, and
the circuit breakers decide which actions stop.
"""

import math
from collections import defaultdict
from collections.abc import Mapping, Sequence

from keeper.common.units import PPM
from keeper.settings.network import NetworkSpec
from keeper.snapshot.decisions import AgreedPrice, AttachedObservation

CLOCK_SLACK_MS = 15_000
"""Allowed skew of a block timestamp ahead of our clock. Ethereum allows 15 s."""


def is_recent(published_at: int, max_age_ms: float, now_ms: int) -> bool:
    """Return whether an answer of a unix time is fresh."""
    return -CLOCK_SLACK_MS <= now_ms - published_at * 1000 <= max_age_ms


def spread_ppm(ascending: Sequence[int], faults: int) -> int:
    """Return the spread of members' answers without the f lowest and f highest, which may lie."""
    trimmed = ascending[faults : len(ascending) - faults]
    return (trimmed[-1] - trimmed[0]) * PPM // max(1, trimmed[0]) if trimmed else 0


def max_ages_by_market(network: NetworkSpec, oracle_age_s: int) -> dict[bytes, int]:
    """Return each market's maximum price age: the governed age plus its longest heartbeat."""
    max_ages_ms: dict[bytes, int] = {}
    for chain in network.chains:
        for feed in chain.feeds:
            age_ms = (oracle_age_s + feed.heartbeat_s) * 1000
            max_ages_ms[feed.market] = max(age_ms, max_ages_ms.get(feed.market, 0))
    return max_ages_ms


def agree_prices(
    ages_ms: Mapping[bytes, int],
    parent: Mapping[bytes, AgreedPrice],
    observed: Sequence[AttachedObservation],
    *,
    quorum: int,
    now_ms: int,
) -> dict[bytes, AgreedPrice]:
    """Return one price per market of `ages_ms`; a market never priced is absent.

    `parent` holds the prices of the previous snapshot.
    """
    answers = fresh_answers(ages_ms, observed, now_ms=now_ms)
    agreed: dict[bytes, AgreedPrice] = {}
    for market in sorted(ages_ms):
        fresh = answers.get(market, [])
        if len(fresh) >= quorum:
            agreed[market] = AgreedPrice(market, fresh[(len(fresh) - 1) // 2], stale=False)
        elif market in parent:
            agreed[market] = AgreedPrice(market, parent[market].price_e8, stale=True)
    return agreed


def fresh_answers(
    ages_ms: Mapping[bytes, int], observed: Sequence[AttachedObservation], *, now_ms: int
) -> dict[bytes, list[int]]:
    """Return market → fresh answers, one a member, ascending."""
    answers: dict[bytes, list[int]] = defaultdict(list)
    for observation in observed:
        for price in observation.body.prices:
            max_age_ms = ages_ms.get(price.market, -math.inf)
            if price.price_e8 > 0 and is_recent(price.published_at, max_age_ms, now_ms):
                answers[price.market].append(price.price_e8)
    return {market: sorted(prices) for market, prices in answers.items()}
