"""Read the rounds of the feeds at which venues fill orders, for the page's chart."""

from typing import Any

from keeper.common.abi import calldata
from keeper.common.errors import FlowkeeperError
from keeper.common.units import ChainId, feed_price_e8, symbol_text
from keeper.contracts.records.events import signed, unsigned
from keeper.flows.client import RefusedError
from keeper.flows.client.account import read_venue
from keeper.flows.client.connection import Connection
from keeper.flows.client.reader import wrong_contract
from keeper.settings.network import ChainSpec

MAX_ROUNDS = 400
"""The rounds that are kept of each feed: one for every two pixels of a wide chart."""
MAX_ROUND_CALLS = 60
"""The earlier rounds that one poll reads on a chain, so that a free endpoint's limit suffices."""


class _FeedRounds:
    """The latest rounds of one Chainlink feed."""

    def __init__(self, connection: Connection, chain: ChainId, feed: bytes) -> None:
        self._connection, self._chain, self._feed = connection, chain, feed
        self._decimals: int | None = None
        self._rounds: dict[int, tuple[int, int]] = {}
        self._first = 1

    def points(self) -> list[tuple[int, int]]:
        """Return the time and the price in 10**-8 USD of each valid round, oldest first."""
        rounds = (self._rounds[number] for number in sorted(self._rounds))
        return [(time, price) for time, price in rounds if time and price > 0]

    def update(self, max_calls: int) -> None:
        """Read the latest round, and then missing ones, newest first."""
        latest = self._read(calldata("latestRoundData()"))
        wanted = range(latest, max(latest - MAX_ROUNDS, min(latest, self._first) - 1), -1)
        self._rounds = {number: self._rounds[number] for number in wanted if number in self._rounds}
        for number in [number for number in wanted if number not in self._rounds][:max_calls]:
            try:
                exists = self._read(calldata("getRoundData(uint80)", number)) == number
            except RefusedError:
                exists = False
            if not exists:  # the numbers begin anew when a feed's aggregator is replaced
                self._first = number + 1
                break

    def _read(self, data: bytes) -> int:
        if self._decimals is None:
            self._decimals = self._connection.read_word(self._chain, self._feed, "decimals()")
        raw = self._connection.call(self._chain, self._feed, data)
        if len(raw) < 5 * 32:
            raise wrong_contract(self._chain, self._feed, "latestRoundData()")
        number = unsigned(raw, 0)
        self._rounds[number] = unsigned(raw, 3), feed_price_e8(signed(raw, 1), self._decimals)
        return number


class VenuePrices:
    """The markets of one venue, with their prices over time."""

    def __init__(self, connection: Connection, chain: ChainSpec) -> None:
        self._connection, self._chain = connection, chain
        self._feeds: dict[bytes, _FeedRounds] = {}

    def read(self) -> list[dict[str, Any]]:
        """Return each market's name and rounds, and the error of a feed that cannot be read."""
        connection, chain, markets = self._connection, self._chain, []
        (names,) = read_venue(connection, chain, "markets")
        for name in names:
            if name not in self._feeds:
                ((_, feed, *_),) = read_venue(connection, chain, "market", name)
                self._feeds[name] = _FeedRounds(connection, chain.id, bytes.fromhex(feed[2:]))
            problem = ""
            try:
                self._feeds[name].update(MAX_ROUND_CALLS // len(names))
            except FlowkeeperError as error:
                problem = str(error)
            rounds = self._feeds[name].points()
            markets.append({"market": symbol_text(name), "rounds": rounds, "error": problem})
        return markets
