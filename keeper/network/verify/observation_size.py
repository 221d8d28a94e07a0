"""Check that a planned network's observations have room for bids.

An observation has a fixed limit, and it repeats every chain's blocks and every feed's reading. On
too large a network, these would leave out the bids in a crash, and nobody would be liquidated.
"""

from collections.abc import Iterator

from keeper.chain.index import observation as seen
from keeper.common.units import symbol
from keeper.network.deploy.network_plan import NetworkPlan
from keeper.network.epoch.observer import KEPT_ORDERS
from keeper.snapshot.reports.member import report_limit
from p2p.wire import MAX_BODY

_HASH = bytes(32)
_NUMBER = 2**32 - 1
"""A block's number, a Unix time or a counter, at its longest encoding."""
_PRICE_E8 = 2**63 - 1


def observation_faults(plan: NetworkPlan) -> Iterator[str]:
    """Yield why the fullest observation could not hold each market's round and member's bid."""
    if (markets := sum(len(chain.markets) for chain in plan.chains)) > seen.MAX_ROUNDS:
        yield f"the venues have {markets} markets together, but can have at most {seen.MAX_ROUNDS}"
        return
    bids = max(0, MAX_BODY - len(seen.encode(_fullest_body(plan)))) // seen.SEEN_BYTES
    if bids < plan.committee_size:
        yield (
            f"with so many chains and feeds, an observation has room for {bids} bids in a crash,"
            f" but the committee has {plan.committee_size} members"
        )


def _fullest_body(plan: NetworkPlan) -> seen.ObservationBody:
    """Return an observation without bids, in which all feeds differ and every market has orders."""
    chains = [chain.id for chain in plan.chains] + [ledger.spec.id for ledger in plan.ledgers]
    markets = [(chain.id, market.symbol) for chain in plan.chains for market in chain.markets]
    feeds = [market for _, market in markets]
    feeds += [symbol(token.symbol) for chain in plan.chains for token in chain.tokens]
    feeds += [feed.market for feed in plan.extra_feeds(plan.hub)]
    heads = [seen.SeenHead(chain, _NUMBER, _HASH, _HASH, _NUMBER) for chain in chains]
    books = {seen.SeenBook(market, _PRICE_E8, _PRICE_E8) for _, market in markets}
    return seen.ObservationBody(
        _NUMBER,
        heads=tuple(heads) * seen.HEADS_PER_CHAIN,
        prices=tuple(seen.SeenPrice(market, _PRICE_E8, _NUMBER) for market in set(feeds)),
        feeds=tuple(
            seen.SeenFeed(at, _PRICE_E8, _NUMBER) for at in range(len(set(feeds)), len(feeds))
        ),
        next_key=seen.NextKey(_HASH, absent=(bytes(20),) * plan.committee_size),
        rule_set=_NUMBER,
        reports=bytes(report_limit(plan.committee_size)),
        approvals=(_HASH,) * seen.MAX_APPROVALS,
        books=tuple(books),
        orders=(seen.SeenOrder(max(chains), _HASH, _NUMBER, _HASH, _HASH),) * KEPT_ORDERS,
        places=(_NUMBER,) * KEPT_ORDERS,
        rounds=tuple(seen.SeenRound(*market, _PRICE_E8, _NUMBER) for market in markets),
    )
