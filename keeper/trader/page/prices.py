"""Read the rounds of the feeds at which venues fill orders, for the page's chart."""

from typing import Any

from keeper.common.errors import FlowkeeperError
from keeper.common.units import symbol_text
from keeper.settings.network import ChainSpec
from keeper.trader.account.newest import read_venue
from keeper.trader.account.stopped_markets import stopped_text
from keeper.trader.connection.feed_rounds import FeedRounds
from keeper.trader.connection.session import Connection

MAX_ROUND_CALLS = 60
"""The earlier rounds that one poll reads on a chain, so that a free endpoint's limit suffices."""


class VenuePrices:
    """The markets of one venue, with their prices over time."""

    def __init__(self, connection: Connection, chain: ChainSpec) -> None:
        self._connection, self._chain = connection, chain
        self._feeds: dict[bytes, FeedRounds] = {}

    def read(self) -> list[dict[str, Any]]:
        """Return each market's name and rounds, its stop, and the error of a feed that fails."""
        connection, chain, markets = self._connection, self._chain, []
        (names,) = read_venue(connection, chain, "markets")
        for name in names:
            if name not in self._feeds:
                ((_, feed, *_),) = read_venue(connection, chain, "market", name)
                self._feeds[name] = FeedRounds(connection, chain.id, bytes.fromhex(feed[2:]))
            problem = ""
            try:
                self._feeds[name].update(MAX_ROUND_CALLS // len(names))
            except FlowkeeperError as error:
                problem = str(error)
            market = symbol_text(name)
            markets.append(
                {
                    "market": market,
                    "rounds": self._feeds[name].points(),
                    "error": problem,
                    "stopped": stopped_text(connection, chain, market),
                }
            )
        return markets
