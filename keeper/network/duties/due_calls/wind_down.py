"""List the calls of `Perps.wind_down` for the positions at a venue's retired feeds. No I/O.

An owner can close its losing position at the feed's last price, and keep the winning one until the
feed resumes. Members therefore close all positions as soon as the venue allows it, whatever the
agreed price. They read the feed's age anyway, so a working feed costs them no request.
"""

from collections.abc import Iterator, Mapping, Sequence
from itertools import islice

from keeper.chain.index.observation import SeenPrice
from keeper.contracts.records.perps import FEED_RETIRED_S
from keeper.margin.book import Book
from keeper.network.duties.due_calls.call import DueCall, first_for
from keeper.network.duties.venue_head import VenueHead
from keeper.settings.network import ChainSpec

LEAD_S = 60
"""Members simulate the calls from this long before a feed is retired, to miss no block."""
MAX_LISTED = 64
"""The calls of one market that are listed at once. Each closed position makes room for the next.

Flood: each account with $100 can hold a position there. The smallest are closed last.
"""
REFRESH_S = 60
"""The interval at which a retired market's positions are read again."""


class WindDowns:
    """The wind-downs of one chain."""

    def __init__(self, spec: ChainSpec) -> None:
        self._spec = spec
        self._owners: Mapping[bytes, Sequence[bytes]] = {}
        """Each retired market → the owners of its final positions, in the order of closing."""
        self._read_at = 0

    def update(self, book: Book, prices: Sequence[SeenPrice], block_time: int) -> None:
        """Find the retired markets, given the chain's own feeds at a block; 0 before any.

        A feed without an answer counts too, because the first call starts its three days.
        """
        published = {seen.market: seen.published_at for seen in prices}
        retired = {
            feed.market
            for feed in self._spec.feeds
            if block_time - published.get(feed.market, 0) > FEED_RETIRED_S - LEAD_S
        }
        if retired != self._owners.keys() or block_time >= self._read_at + REFRESH_S:
            self._owners = {market: self._in_order(book, market) for market in sorted(retired)}
            self._read_at = block_time

    def calls(self, head: VenueHead) -> Iterator[DueCall]:
        """Yield the calls for the next positions that are still open at the chain's head."""
        venue = self._spec.contract("Perps") or b""
        for market, owners in self._owners.items():
            still_open = (account for account in owners if head.size(account, market))
            first = first_for(market)  # one member sends both sides
            for account in islice(still_open, MAX_LISTED):
                arguments = account, market
                yield DueCall(
                    self._spec.id, venue, "wind_down", arguments, first=first, urgent=True
                )

    def _in_order(self, book: Book, market: bytes) -> list[bytes]:
        place = self._spec.id, market
        legs = book.open_positions(book.without(()), lambda key: (key.chain, key.market) == place)
        owners = (book.accounts[at] for at in book.positions.owner[legs].tolist())
        return balanced(dict(zip(owners, book.positions.size[legs].tolist(), strict=True)))


def balanced(sizes: Mapping[bytes, int]) -> list[bytes]:
    """Return the owners of signed sizes: always the largest of the side that has closed less.

    If the feed resumes midway, longs and shorts have then been closed about equally.
    """
    ascending = sorted(sizes, key=lambda account: (abs(sizes[account]), account))
    longs = [account for account in ascending if sizes[account] > 0]
    shorts = [account for account in ascending if sizes[account] < 0]
    order, closed = [], 0
    while longs and shorts:
        is_long = closed < 0 if closed else sizes[longs[-1]] >= -sizes[shorts[-1]]
        order.append((longs if is_long else shorts).pop())
        closed += sizes[order[-1]]
    return [*order, *reversed(longs or shorts)]
