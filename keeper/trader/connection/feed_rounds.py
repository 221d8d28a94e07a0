"""Read the past rounds of a price feed, newest first."""

from keeper.common.abi import calldata
from keeper.common.units import ChainId, feed_price_e8
from keeper.contracts.records.events import signed, unsigned
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.reader import wrong_contract
from keeper.trader.connection.session import Connection

MAX_ROUNDS = 400
"""The rounds that are kept of each feed: one for every two pixels of a wide chart."""


class FeedRounds:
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

    def update(self, max_calls: int, since: int = 0) -> None:
        """Read the latest round, and then missing ones back to the one in force at a time."""
        latest = self._read(calldata("latestRoundData()"))
        wanted = range(latest, max(latest - MAX_ROUNDS, min(latest, self._first) - 1), -1)
        self._rounds = {number: self._rounds[number] for number in wanted if number in self._rounds}
        for number in [number for number in wanted if number not in self._rounds][:max_calls]:
            if 0 < self._rounds[number + 1][0] <= since:
                break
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
