"""Rank the bids of a second-price auction. The network's rules and the backtests both use this.

    order: bidders without a cooldown first, then bid ↓, then keccak(task, bidder) ↑
    price: the second bid, at least the reserve

A keeper that has won more than its share of the last awards yields to the next bidder whose bid is
within `rival_ppm` of its own, which is 0 except in stored records of older auctions. Snapshots
depend on these results, so a change raises `RULE_SET`.
"""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from keeper.common.hashing import keccak
from keeper.common.units import PPM, ceil_div


class RankingRules(Protocol):
    """The governed parameters of the ranking."""

    @property
    def ranks(self) -> int:
        """The maximum number of keepers in one award."""

    @property
    def recent_awards(self) -> int:
        """The number of awards over which a keeper's share is counted."""

    @property
    def share_ppm(self) -> int:
        """The share of those awards above which a keeper yields."""

    @property
    def rival_ppm(self) -> int:
        """How far below its own bid the bid may be to which it yields."""


@dataclass(frozen=True, slots=True)
class EligibleBid:
    """One eligible bid for one task, µUSD. A bid that is `in_cooldown` ranks after all others."""

    bidder: bytes
    price: int
    in_cooldown: bool = False


@dataclass(frozen=True, slots=True)
class AuctionOutcome:
    """The bidders in rank order, and the price that the winner pays, µUSD."""

    ranks: tuple[bytes, ...]
    price: int


def scaled_bid(price: int, seen_bonus: int, bonus: int) -> int:
    """Return what a bid for a liquidation counts as, rounded up, µUSD.

    Args:
        price: the bid.
        seen_bonus: the bonus for which it was made, or 0 for a bid of a fixed amount.
        bonus: the bonus of the task at its award, which no bid exceeds.
    """
    return min(bonus, ceil_div(price * bonus, seen_bonus) if seen_bonus else price)


def settle(
    task: bytes,
    offers: Sequence[EligibleBid],
    reserve: int,
    recent: Sequence[bytes] | Mapping[bytes, int],
    rules: RankingRules,
) -> AuctionOutcome | None:
    """Return the outcome of an auction, or None when no offer reaches the reserve.

    Args:
        task: its id.
        offers: one per bidder.
        reserve: minimum price, µUSD.
        recent: the winners of the last awards, or how many of them each keeper won.
        rules: the number of ranks, and the limit on one keeper's share of recent awards.
    """
    order = sorted(
        (offer for offer in offers if offer.price >= reserve),
        key=lambda offer: (offer.in_cooldown, -offer.price, keccak(task + offer.bidder)),
    )
    if not order:
        return None
    first = _winner_index(order, Counter(recent), rules)
    order = [order[first], *order[:first], *order[first + 1 :]]
    winner = order[0]
    others = [offer.price for offer in order[1:] if offer.price <= winner.price]
    price = max([reserve, *others])
    return AuctionOutcome(tuple(offer.bidder for offer in order[: rules.ranks]), price)


def _winner_index(
    order: Sequence[EligibleBid], wins: Mapping[bytes, int], rules: RankingRules
) -> int:
    """Return the index of the winner: the best bid, unless its bidder has more than its share."""

    def above_share(bidder: bytes) -> bool:
        return wins.get(bidder, 0) * PPM > rules.recent_awards * rules.share_ppm

    if not above_share(order[0].bidder):
        return 0
    threshold = order[0].price * (PPM - rules.rival_ppm)
    for index, offer in enumerate(order):
        if offer.in_cooldown is not order[0].in_cooldown:
            break
        if offer.price * PPM >= threshold and not above_share(offer.bidder):
            return index
    return 0
