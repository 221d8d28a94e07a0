"""Count a liquidation policy's volume in a window of time.

A bid counts from the moment that it is made. Where the view has past auctions, repeated bids for
one task count once, and a lost bid stops counting. Without that evidence, every bid counts.
"""

import msgspec

from policies.interface.view import MarketView, Task
from policies.lib.memory import unpack_memory


class _CountedBid(msgspec.Struct, frozen=True, array_like=True):
    """A bid's value in µUSD. It has a `task` and a `view` only while its auction is open."""

    market: bytes
    at_ms: int
    value: int
    task: bytes = b""
    view: int = 0


def _stored_bids(state: bytes, *, has_limit: bool) -> list[_CountedBid]:
    """Return the bids in a state. Without a limit, the state may be the author's own."""
    _, state = unpack_memory(state)  # a swap can leave another policy's memory
    try:
        return msgspec.msgpack.decode(state, type=list[_CountedBid]) if state else []
    except msgspec.DecodeError:
        if not has_limit:
            return []
        raise ValueError(
            "max_volume needs the state that the last call returned; keep your own values in"
            " self.memory"
        ) from None


class VolumeWindow:
    """The bids that count at one view. `state` is the result of the previous view's `pack`."""

    def __init__(self, state: bytes, view: MarketView, window_ms: int, *, has_limit: bool) -> None:
        self._view = view
        stored = _stored_bids(state, has_limit=has_limit)
        recent = (bid for bid in stored if bid.at_ms > view.now_ms - window_ms)
        self._bids = [bid for bid in map(self._after_auctions, recent) if bid is not None]

    def _after_auctions(self, bid: _CountedBid) -> _CountedBid | None:
        """Return None for a lost bid. One whose auction may have been missed counts as won."""
        auctions, won = self._view.auctions, _CountedBid(bid.market, bid.at_ms, bid.value)
        if not bid.task or not auctions or auctions[0].view > bid.view:
            return won
        results = [past.won for past in auctions if past.task == bid.task and past.view > bid.view]
        if not results:
            return bid
        return won if any(results) else None

    def used_beside(self, task: Task) -> int:
        """Return the µUSD that count in a task's market, without an open bid for this task."""
        others = (bid for bid in self._bids if bid.task != task.task)
        return sum(bid.value for bid in others if bid.market == task.market)

    def add(self, task: Task, value: int) -> None:
        """Count a bid. An earlier one for the task may still win, so the larger counts."""
        view = self._view
        value = max([value, *(bid.value for bid in self._bids if bid.task == task.task)])
        self._bids = [bid for bid in self._bids if bid.task != task.task]
        open_task = task.task if view.auctions else b""
        self._bids.append(_CountedBid(task.market, view.now_ms, value, open_task, view.view))

    def pack(self) -> bytes:
        """Return the state for the next view; empty when no bid counts."""
        rows = [bid if bid.task else (bid.market, bid.at_ms, bid.value) for bid in self._bids]
        return msgspec.msgpack.encode(rows) if rows else b""
