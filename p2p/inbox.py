"""Queue inbound frames (encoded messages): one bounded queue per peer, served round-robin.

    peer a ▮▮▮▮▮▮▮▮ (full: oldest dropped, counted)
    peer b ▮                                          ──► a, b, c, a, c, a, a …
    peer c ▮▮

A flood from one peer fills only its own queue and delays others by at most one frame per round.
"""

from collections import deque
from collections.abc import Callable

import trio

from p2p.port import Inbound, Limits


class FairInbox:
    """Implements `p2p.port.Inbox`.

    Invariants: a peer holds at most `inbox_frames` frames and `inbox_bytes` bytes, except that a
    single frame may be larger; a peer is in `_round_robin` exactly when it has a frame.
    """

    def __init__(self, limits: Limits, on_drop: Callable[[bytes], None]) -> None:
        """Create an empty inbox; `on_drop(peer)` is called for each frame lost to a full queue."""
        self._limits, self._on_drop = limits, on_drop
        self._queues: dict[bytes, deque[Inbound]] = {}
        self._bytes: dict[bytes, int] = {}
        self._round_robin: deque[bytes] = deque()
        self._waiting = trio.lowlevel.ParkingLot()

    def put(self, item: Inbound) -> None:
        """Add a frame, and drop the sender's oldest frames while its queue is over a limit."""
        queue = self._queues.setdefault(item.peer, deque())
        queued_bytes = self._bytes.get(item.peer, 0) + len(item.frame)
        if not queue:
            self._round_robin.append(item.peer)
        queue.append(item)
        while len(queue) > 1 and (
            len(queue) > self._limits.inbox_frames or queued_bytes > self._limits.inbox_bytes
        ):
            queued_bytes -= len(queue.popleft().frame)
            self._on_drop(item.peer)
        self._bytes[item.peer] = queued_bytes
        self._waiting.unpark()

    def receive_nowait(self) -> Inbound | None:
        """Return the next frame, or None."""
        if not self._round_robin:
            return None
        peer = self._round_robin.popleft()
        queue = self._queues[peer]
        item = queue.popleft()
        if queue:
            self._bytes[peer] -= len(item.frame)
            self._round_robin.append(peer)
        else:
            del self._queues[peer], self._bytes[peer]
        return item

    async def receive(self) -> Inbound:
        """Return the next frame; waits for one. Safe to cancel."""
        if self._round_robin:
            await trio.lowlevel.checkpoint()
        while (item := self.receive_nowait()) is None:
            await self._waiting.park()
        return item

    def forget(self, peer: bytes) -> None:
        """Drop the queued frames of a disconnected peer."""
        if self._queues.pop(peer, None) is not None:
            del self._bytes[peer]
            self._round_robin.remove(peer)

    def __len__(self) -> int:
        return sum(map(len, self._queues.values()))
