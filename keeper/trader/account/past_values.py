"""Look up values of the past that an account's events lack: times, causes and feeds' answers.

Nodes keep no old state, but a feed's contract keeps its rounds. Every value is stored, and one
reading makes a bounded number of requests, so that a long history is completed by later readings.
"""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import msgspec

from keeper.chain.evm import codec
from keeper.chain.port import Log
from keeper.common.abi import calldata
from keeper.common.errors import LocalError, UnreachableError
from keeper.common.storage.files import replace_file
from keeper.common.units import ChainId, feed_price_e8
from keeper.contracts.records.events import signed, unsigned
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.reader import wrong_contract
from keeper.trader.connection.session import Connection, hex_of

MAX_VALUES = 100_000
"""Ten for each event that `AccountLogs` keeps of a chain. A larger store begins anew."""
_PHASE = 1 << 64
"""A Chainlink feed numbers its rounds from `phase * _PHASE + 1`, anew for each aggregator."""

_Round = tuple[int, int]
"""The time of a round's publication, and its answer."""


class PastValueStore:
    """The values that were found. With a `path`, later processes reuse them."""

    def __init__(self, path: Path | None) -> None:
        self._path = path
        self._saved = 0
        self._values: dict[str, list[int]] | None = None
        self.rounds: dict[tuple[ChainId, bytes], dict[int, _Round]] = {}
        """The rounds that searches have read, by feed and number."""

    @property
    def values(self) -> dict[str, list[int]]:
        """The values by key. A key names a block by its hash, so no reorg can falsify one."""
        if self._values is None:
            self._values = {}
            with suppress(OSError, ValueError, msgspec.DecodeError):  # the chains have them all
                stored = self._path.read_bytes() if self._path else b"{}"
                self._values = msgspec.json.decode(stored, type=dict[str, list[int]])
            self._saved = len(self._values)
        return self._values

    def save(self) -> None:
        """Write new values to the file."""
        if len(self.values) + sum(map(len, self.rounds.values())) > MAX_VALUES:
            self._values = {}
            self.rounds = {}
        if self._path and len(values := dict(self.values)) != self._saved:
            with suppress(OSError, LocalError):  # the next process then looks them up again
                self._path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
                replace_file(self._path, msgspec.json.encode(values))
                self._saved = len(values)


class PastValues:
    """One reading, of at most `requests` requests. Its methods then raise `UnreachableError`."""

    def __init__(self, connection: Connection, store: PastValueStore, requests: int) -> None:
        self._connection, self._store, self._left = connection, store, requests
        self._latest: dict[tuple[ChainId, bytes], int] = {}
        self._decimals: dict[tuple[ChainId, bytes], int] = {}

    def time(self, log: Log) -> int:
        """Return the time of an event's block."""

        def read() -> list[int]:
            self._spend()
            return [self._connection.head(log.block.chain, log.block.number).timestamp]

        return self._stored(log.block.hash.hex()[:24], read)[0]

    def from_receipt(self, log: Log, extract: Callable[[list[Log]], list[int]]) -> list[int]:
        """Return what `extract` finds in the same contract's earlier logs of a transaction."""
        chain = log.block.chain

        def decode(row: Any) -> tuple[Log, ...] | None:
            return None if row is None else codec.logs(chain, row["logs"])

        def read() -> list[int]:
            self._spend()
            name = hex_of(log.transaction)
            logs = self._connection.request(chain, "eth_getTransactionReceipt", name, decode=decode)
            if logs is None:
                raise UnreachableError(f"the endpoint of chain {chain} lacks the receipt of {name}")
            own = (other for other in logs if other.address == log.address)
            return extract([other for other in own if other.position < log.position])

        return self._stored(f"{log.block.hash.hex()[:24]} {log.position}", read)

    def prices(self, log: Log, feed: bytes) -> list[int]:
        """Return a feed's price at an event in 10**-8 USD, and then its previous one if any."""
        chain = log.block.chain

        def read() -> list[int]:
            number = self._round_at(chain, feed, self.time(log))
            rounds = self._round(chain, feed, number), self._round(chain, feed, number - 1)
            if (chain, feed) not in self._decimals:
                self._decimals[chain, feed] = self._connection.read_word(chain, feed, "decimals()")
            return [feed_price_e8(one[1], self._decimals[chain, feed]) for one in rounds if one]

        return self._stored(f"{log.block.hash.hex()[:24]} {feed.hex()[:12]}", read)

    def _stored(self, key: str, read: Callable[[], list[int]]) -> list[int]:
        if not (value := self._store.values.get(key)):
            value = self._store.values[key] = read()
        return value

    def _spend(self) -> None:
        if self._left <= 0:
            raise UnreachableError("older events are not valued yet; each call continues with them")
        self._left -= 1

    def _round_at(self, chain: ChainId, feed: bytes, time: int) -> int:
        """Return the number of the last round that was published by a time."""

        def is_published(number: int) -> bool:
            found = self._round(chain, feed, number)
            return found is not None and found[0] <= time

        if (chain, feed) not in self._latest:
            self._latest[chain, feed] = self._read(chain, feed, calldata("latestRoundData()"))
        latest = self._latest[chain, feed]
        if is_published(latest):
            return latest
        first = latest // _PHASE * _PHASE + 1
        while not is_published(first):
            if (first := first - _PHASE) < 0:
                raise UnreachableError(f"a feed of chain {chain} no longer has its old rounds")
        known = dict(self._store.rounds[chain, feed])
        numbers = [number for number in known if first <= number < first + _PHASE - 1]
        low = max(number for number in numbers if known[number][0] <= time)
        high = min((number for number in numbers if number > low), default=0)
        step = 1
        while not high:  # the last round of an earlier phase is not known
            low, high = (low + step, 0) if is_published(low + step) else (low, low + step)
            step *= 2
        while high - low > 1:
            middle = (low + high) // 2
            low, high = (middle, high) if is_published(middle) else (low, middle)
        return low

    def _round(self, chain: ChainId, feed: bytes, number: int) -> _Round | None:
        rounds = self._store.rounds.setdefault((chain, feed), {})
        if number not in rounds and number > 0:
            with suppress(RefusedError):  # there is no such round
                self._read(chain, feed, calldata("getRoundData(uint80)", number))
        return rounds.get(number)

    def _read(self, chain: ChainId, feed: bytes, data: bytes) -> int:
        """Remember the round that a call returns, and return its number."""
        self._spend()
        raw = self._connection.call(chain, feed, data)
        if len(raw) < 5 * 32:
            raise wrong_contract(chain, feed, "getRoundData(uint80)")
        number, published_at = unsigned(raw, 0), unsigned(raw, 3)
        if published_at:
            self._store.rounds.setdefault((chain, feed), {})[number] = published_at, signed(raw, 1)
        return number
