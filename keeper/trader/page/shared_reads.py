"""Answer the page's polls from one aggregated call for each chain.

The page's sections repeat the same twenty calls, which singly would exhaust a free RPC plan. A call
that recurs is therefore read with all others of its chain, whose block is the head until the next
poll. Previews and transactions never use these answers.
"""

import math
import threading
import time
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field, fields
from functools import partial
from typing import Any

from keeper.chain.port import Call, Simulation
from keeper.chain.reads import READ_GAS
from keeper.common.abi import calldata
from keeper.common.units import ChainId
from keeper.trader.connection.errors import EARLY_PRICE, refusal
from keeper.trader.connection.reader import Head
from keeper.trader.connection.session import Connection

SELDOM_S = 60.0
"""The life of a result that changes slowly. A call is dropped after twice that without use."""
FRESH_S = 6.0
"""An older poll answers nothing."""
QUIET_POLLS = 7
"""While an account's getters do not change, its events are read only after this many polls."""
_EXPOSURE = calldata("exposure(bytes32)", bytes(32))[:4]
"""The one getter of an account that changes with the price."""


@dataclass
class _ChainPoll:
    """The results at one block. Other reads that were made since are in `others`.

    `own` has those of the account's getters, which `quiet` polls in a row have left unchanged.
    """

    head: Head
    results: dict[Call, Simulation]
    own: dict[Call, bytes]
    quiet: int
    events_head: Head
    at: float = field(default_factory=time.monotonic)
    others: dict[Hashable, Any] = field(default_factory=dict)


@dataclass(kw_only=True)
class SharedConnection(Connection):
    """A connection for reading, which several threads use."""

    _polls: dict[ChainId, _ChainPoll] = field(default_factory=dict)
    _asked: dict[tuple[ChainId, Call], tuple[float, float]] = field(default_factory=dict)
    """The first and the last time at which each call was asked for."""
    _kept: dict[Hashable, tuple[float, Any]] = field(default_factory=dict)
    _lock: threading.Lock = field(default_factory=threading.Lock)

    @classmethod
    def of(cls, connection: Connection) -> SharedConnection:
        """Return one with the settings and the endpoints of another connection."""
        values = {one.name: getattr(connection, one.name) for one in fields(Connection)}
        del values["_memories"]  # a preview must not reuse what a poll has read
        return cls(**values)

    def poll(self, chain: ChainId) -> Head:
        """Read a chain's recurring calls, and return their block."""
        with self._lock:
            now = time.monotonic()
            self._kept = {key: kept for key, kept in self._kept.items() if kept[0] > now}
            self._asked = {key: at for key, at in self._asked.items() if at[1] > now - 2 * SELDOM_S}
            calls = [
                call
                for (of, call), (first, last) in self._asked.items()
                if of == chain and last > first
            ]
        try:
            read = self.run(chain, lambda client: client.aggregate(calls, None, (), READ_GAS))
        except Exception:
            self._polls.pop(chain, None)
            raise
        head = Head(read.number, read.timestamp, base_fee=read.base_fee)
        results, last = dict(zip(calls, read.results, strict=True)), self._fresh(chain)
        own = {
            call: result.output
            for call, result in results.items()
            if self.account in call.data and not call.data.startswith(_EXPOSURE)
        }
        quiet = last.quiet + 1 if last and own and own == last.own else 0
        # The poll after a change reads the events again, because an endpoint's logs can lag.
        events_head = last.events_head if last and quiet > 1 and quiet % QUIET_POLLS else head
        self._polls[chain] = _ChainPoll(head, results, own, quiet, events_head)
        return head

    def events_head(self, chain: ChainId, head: Head) -> Head:
        """Return an earlier block if the account has not changed since."""
        poll = self._fresh(chain)
        return poll.events_head if poll and poll.head is head else head

    def forget(self) -> None:
        """Drop the results that change slowly, as after an action of the trader."""
        with self._lock:
            self._kept = {}
        for poll in list(self._polls.values()):
            poll.own = {}

    def _fresh(self, chain: ChainId) -> _ChainPoll | None:
        poll = self._polls.get(chain)
        return poll if poll and time.monotonic() - poll.at < FRESH_S else None

    def _once[T](self, chain: ChainId, key: Hashable, read: Callable[[], T]) -> T:
        """Return the result of a read, which is made once between two polls."""
        others = poll.others if (poll := self._fresh(chain)) else {}
        if key not in others:
            others[key] = read()
        result: T = others[key]
        return result

    def call(
        self, chain: ChainId, to: bytes, data: bytes, block: str = "latest", value: int = 0
    ) -> bytes:
        """Return a call's result from the last poll, or else from the chain."""
        read = partial(super().call, chain, to, data, block, value)
        if block != "latest" or value:
            return self._once(chain, (to, data, block, value), read)
        call, now = Call(to, data), time.monotonic()
        with self._lock:
            self._asked[chain, call] = self._asked.get((chain, call), (now,))[0], now
        if result := (poll := self._fresh(chain)) and poll.results.get(call):
            if result.ok:
                return result.output
            # The poll has another sender, on which only a venue's reasons never depend.
            if result.reason.startswith("perps: ") and result.reason != EARLY_PRICE:
                raise refusal(result.reason, chain)
        return self._once(chain, call, read)

    def head(self, chain: ChainId, number: int | None = None) -> Head:
        """Return the last poll's block, or the block with a number."""
        if number is not None:
            return self.seldom(("block", chain, number), partial(super().head, chain, number))
        return poll.head if (poll := self._fresh(chain)) else super().head(chain)

    def final_head(self, chain: ChainId) -> Head:
        """Return the final block."""
        return self._once(chain, "finalized", partial(super().final_head, chain))

    def seldom[T](self, key: Hashable, read: Callable[[], T]) -> T:
        """Return a result of the last minute, or else a new one."""
        until, result = self._kept.get(key, (-math.inf, None))
        if until <= time.monotonic():
            result = read()
            with self._lock:
                self._kept[key] = time.monotonic() + SELDOM_S, result
        kept: T = result
        return kept
