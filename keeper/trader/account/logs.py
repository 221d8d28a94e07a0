"""Read an account's events at its vaults and venues, newest first, with a bounded number of calls.

A network can have years of blocks, and a free RPC plan allows few of them in a query. What was read
is therefore kept, so that the next call reads the new blocks and then continues into the past.
"""

import threading
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import cached_property, partial
from pathlib import Path

import msgspec

from keeper.chain.evm import codec
from keeper.chain.evm.client import EvmChain
from keeper.chain.log_ranges import LogSpan, query_logs
from keeper.chain.port import Log
from keeper.common.errors import LocalError
from keeper.common.storage.files import replace_file
from keeper.common.units import ChainId
from keeper.contracts.records.escrow import PREPARED_TOPIC
from keeper.contracts.records.events import unsigned
from keeper.contracts.records.perps import ORDERED_TOPIC
from keeper.settings.network import ChainSpec
from keeper.trader.account.final_state import MAX_QUERIES
from keeper.trader.account.newest import vaults
from keeper.trader.connection.reader import LOG_SPAN, REORG_BLOCKS, Head
from keeper.trader.connection.session import Connection, hex_of

MAX_LOGS = 10_000
"""The newest events that are kept for one chain. Anyone can add some, with tiny deposits."""


class _ChainCache(msgspec.Struct):
    """The events of the `ranges` of blocks, ascending. `anchor` is the hash of their last block."""

    span: LogSpan = msgspec.field(default_factory=lambda: LogSpan(LOG_SPAN))
    ranges: list[tuple[int, int]] = []
    logs: list[Log] = []
    anchor: bytes = b""


@dataclass(frozen=True, slots=True)
class ChainLogs:
    """An account's events on a chain up to `head`, oldest first.

    `runs` has those of each unbroken range of blocks. `unread` is the newest block that was wanted
    and not read, or None. `is_from_start` means that one range reaches back to the deployment.
    """

    head: Head
    runs: Sequence[Sequence[Log]]
    unread: int | None
    is_from_start: bool

    def since(self, block: int) -> list[Log]:
        """Return the events from a block on."""
        return [log for run in self.runs for log in run if log.block.number >= block]


class AccountLogs:
    """The events of one account. With a `folder`, later processes reuse what was read."""

    def __init__(self, connection: Connection, folder: Path | None = None) -> None:
        self.connection, self._folder = connection, folder
        self._caches: dict[ChainId, _ChainCache] = {}
        self._newest: dict[ChainId, tuple[Head, _ChainCache]] = {}
        """The last reading of each chain, with the newest blocks."""
        self._lock = threading.Lock()

    @cached_property
    def flow_locks(self) -> AccountLogs:
        """Reads the `Prepared` events of all payers instead, which an escrow does not index."""
        return _FlowLocks(self.connection)

    def _query(self, chain: ChainSpec) -> dict[str, object]:
        contracts = [*vaults(self.connection, chain), *map(chain.contract, ("Perps", "House"))]
        return {
            "address": [hex_of(contract) for contract in contracts if contract],
            "topics": [None, hex_of(self.connection.account)],
        }

    def _end(self, chain: ChainId, head: Head) -> Head:
        return self.connection.events_head(chain, head)

    def read(self, chain: ChainSpec, first: int | None = None) -> ChainLogs:
        """Read back to block `first`, or else to the account's first order."""
        with self._lock:
            head = self.connection.head(chain.id)
            end = self._end(chain.id, head)
            last_end, cache = self._newest.get(chain.id, (None, None))
            if cache is None or last_end is not end:  # only a display's readers share a head
                cache = self._load(chain.id)
            ranges, logs = list(cache.ranges), list(cache.logs)
            query = self._query(chain)

            def newest_gap() -> tuple[int, int] | None:
                orders = (log for log in logs if log.topics[0] == ORDERED_TOPIC)
                blocks = (log.block.number for log in orders if unsigned(log.data, 0) == 1)
                lowest = next(blocks, chain.start_block) if first is None else first
                return _newest_gap(ranges, lowest, end.number)

            async def scan(client: EvmChain) -> None:
                for _ in range(MAX_QUERIES):
                    gap = newest_gap()
                    if not gap or sum(log.block.number > gap[1] for log in logs) >= MAX_LOGS:
                        return
                    blocks = max(gap[0], gap[1] - cache.span.blocks + 1), gap[1]
                    answer = await query_logs(
                        client.endpoints, query, *blocks,
                        lambda rows: codec.logs(chain.id, rows), cache.span,
                    )  # fmt: skip
                    if answer is not None:
                        logs.extend(answer)
                        ranges[:] = _merged([*ranges, blocks])

            self.connection.run(chain.id, scan)
            logs.sort(key=lambda log: (log.block.number, log.position))
            whole = _ChainCache(cache.span, ranges, logs)
            self._newest[chain.id] = end, whole
            self._keep(chain.id, whole, end.number)
        runs = [[log for log in logs if low <= log.block.number <= high] for low, high in ranges]
        is_from_start = len(ranges) == 1 and ranges[0][0] <= chain.start_block
        return ChainLogs(head, runs, gap[1] if (gap := newest_gap()) else None, is_from_start)

    def _load(self, chain: ChainId) -> _ChainCache:
        cache = self._caches.get(chain)
        if cache is None and (path := self._path(chain)):
            with suppress(OSError, ValueError, msgspec.DecodeError):  # the chain has it all
                cache = msgspec.json.decode(path.read_bytes(), type=_ChainCache)
        if not cache or (cache.ranges and self._hash(chain, cache.ranges[-1][1]) != cache.anchor):
            cache = _ChainCache()
        self._caches[chain] = cache
        return cache

    def _keep(self, chain: ChainId, read: _ChainCache, head: int) -> None:
        """Keep all but the newest blocks, which can be replaced, and whose logs can lag."""
        span, kept = min(LOG_SPAN, read.span.blocks), self._caches[chain]
        last = head - max(REORG_BLOCKS, span // 2)
        end = kept.ranges[-1][1] if kept.ranges else None
        if end is not None and 0 <= last - end < span // 4:  # a new anchor costs a request
            last = end
        first = read.logs[-MAX_LOGS].block.number if len(read.logs) > MAX_LOGS else 0
        clipped = ((max(low, first), min(high, last)) for low, high in read.ranges)
        ranges = [(low, high) for low, high in clipped if low <= high]
        logs = [log for log in read.logs if first <= log.block.number <= last]
        anchor = kept.anchor
        if not ranges or ranges[-1][1] != end:
            anchor = self._hash(chain, ranges[-1][1]) if ranges else b""
        self._caches[chain] = _ChainCache(read.span, ranges, logs, anchor)
        if ranges and ranges != kept.ranges and (path := self._path(chain)):
            with suppress(OSError, LocalError):  # the next process then reads the chain again
                path.parent.mkdir(parents=True, exist_ok=True, mode=0o700)
                replace_file(path, msgspec.json.encode(self._caches[chain]))

    def _path(self, chain: ChainId) -> Path | None:
        return self._folder and self._folder / f"{self.connection.index}-{chain}.json"

    def _hash(self, chain: ChainId, block: int) -> bytes:
        params = chain, "eth_getBlockByNumber", hex(block), False
        read = partial(self.connection.request, *params, decode=codec.claimed_hash)
        return self.connection.seldom(("hash", chain, block), read)


class _FlowLocks(AccountLogs):
    def _query(self, chain: ChainSpec) -> dict[str, object]:
        escrow = self.connection.address(chain, "Escrow")
        return {"address": [hex_of(escrow)], "topics": [hex_of(PREPARED_TOPIC)]}

    def _end(self, chain: ChainId, head: Head) -> Head:
        return head  # no getter of the account shows a new lock


def _merged(ranges: Sequence[tuple[int, int]]) -> list[tuple[int, int]]:
    merged: list[tuple[int, int]] = []
    for low, high in sorted(ranges):
        merged.append((merged.pop()[0] if merged and merged[-1][1] + 1 == low else low, high))
    return merged


def _newest_gap(ranges: Sequence[tuple[int, int]], first: int, last: int) -> tuple[int, int] | None:
    """Return the newest blocks of first..last that no range covers."""
    for low, high in reversed(ranges):
        if high < last:
            first = max(first, high + 1)
            break
        last = min(last, low - 1)
    return (first, last) if first <= last else None
