"""Detect reorgs with a window of headers linked by parent hash. No other module decides on them.

    window   a ── b ── c ── d         new head d'  (parent c')
                  └── c'── d'        NeedsParent(c'), then Retract d, Retract c, Advance c', d'

Notifications and block numbers are only hints. An unannounced rollback or reorg is detected too,
because the new head does not link to the tracked one. The module is pure: the caller fetches each
wanted header by hash and passes it to `offer`. `Advance` adds a block and `Retract` removes one.
`DeepReorg` reports a reorg of a final block, or with `tracked=False` one deeper than the window.
"""

from dataclasses import dataclass

from keeper.chain.port import Advance, DeepReorg, FinalizedBlock, Header, Retract
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason

RETAINED_HEADERS = 256
"""Headers kept. No supported chain has deeper reorgs, and anvil keeps as much history. The final
block may lie thousands of blocks lower, because a rollup finalizes with its L1.
"""


@dataclass(frozen=True, slots=True)
class NeedsParent:
    """The tracker needs the header with this hash before it can go on."""

    hash: bytes


Event = Advance | Retract | FinalizedBlock | DeepReorg


class Tracker:
    """The window of one chain.

    Invariants: every header is the parent of the next one, and one lower; every Retract names the
    newest block; `final` never goes back, and may lie far below the window.
    """

    def __init__(self, window: int = RETAINED_HEADERS) -> None:
        self._window_size = window
        self._window: list[Header] = []
        self._heights: dict[bytes, int] = {}
        self._branch: list[Header] = []
        """The offered headers that do not link to the window yet, newest first."""
        self._conflicting_final = b""
        self.final: Header | None = None

    @property
    def head(self) -> Header | None:
        """Return the newest tracked header."""
        return self._window[-1] if self._window else None

    def get(self, block_hash: bytes) -> Header | None:
        """Return a tracked header."""
        index = self._heights.get(block_hash)
        return None if index is None else self._window[index - self._first_height]

    def at_depth(self, depth: int) -> Header | None:
        """Return the header `depth` blocks below the head, if tracked."""
        return self._window[-1 - depth] if depth < len(self._window) else None

    def final_at(self, number: int) -> Header | None:
        """Return the tracked header at a height that is final."""
        if self.final is None or not self._first_height <= number <= self.final.ref.number:
            return None
        index = number - self._first_height
        return self._window[index] if index < len(self._window) else None

    @property
    def _first_height(self) -> int:
        return self._window[0].ref.number if self._window else 0

    def offer(self, header: Header) -> NeedsParent | tuple[Event, ...]:
        """Process a new head, or an ancestor that was requested.

        Returns:
            The next header to fetch, or the events that lead from the old head to the new one.

        Raises:
            RemoteFault: a block's number is not its parent's plus one.
        """
        if not self._branch or header.ref.hash != self._branch[-1].parent:
            self._branch = []
        if self._branch:
            self._check_height(header.ref.number, self._branch[-1])
        if header.parent in self._heights:
            self._check_height(self._heights[header.parent], header)
        self._branch.append(header)
        if not self._window:
            return self._apply(0)
        if header.ref.hash in self._heights:
            self._branch.pop()
            return self._apply(self._heights[header.ref.hash] - self._first_height + 1)
        if header.parent in self._heights:
            return self._apply(self._heights[header.parent] - self._first_height + 1)
        if header.ref.number <= self._first_height or len(self._branch) > self._window_size * 4:
            return self._reset()
        return NeedsParent(header.parent)

    def jump(self, header: Header) -> tuple[Event, ...]:
        """Replace the window with one header, without linking it to the previous head."""
        self._window, self._branch = [header], []
        self._heights = {header.ref.hash: header.ref.number}
        return (Advance(header),)

    def _check_height(self, parent: int, child: Header) -> None:
        """Reject a block whose number is not its parent's plus one."""
        if child.ref.number != parent + 1:
            self._branch = []
            detail = f"{child.ref} names block {parent} as its parent"
            raise RemoteFault(f"chain {child.ref.chain}", Reason.MALFORMED, detail)

    def _reset(self) -> tuple[Event, ...]:
        """Clear the window, because the fork point lies below it."""
        ref = self._branch[0].ref
        self._window, self._branch, self._heights = [], [], {}
        return (DeepReorg(ref, tracked=False),)

    def _apply(self, keep: int) -> tuple[Event, ...]:
        """Keep the first `keep` headers, retract the rest, and append the new branch."""
        events: list[Event] = []
        retracted, branch = self._window[keep:], self._branch[::-1]
        if self.final is not None and any(h.ref.hash == self.final.ref.hash for h in retracted):
            head = branch[-1] if branch else self._window[keep - 1]
            events.append(DeepReorg(head.ref, tracked=True))
        for depth, header in enumerate(reversed(retracted), 1):
            del self._heights[header.ref.hash]
            events.append(Retract(header.ref, depth))
        self._window = self._window[:keep] + branch
        self._branch = []
        for header in branch:
            self._heights[header.ref.hash] = header.ref.number
            events.append(Advance(header))
        for header in self._window[: -self._window_size]:
            del self._heights[header.ref.hash]
        self._window = self._window[-self._window_size :]
        return tuple(events)

    def finalize(self, header: Header) -> tuple[Event, ...]:
        """Record the block that the finality rule returned, if it is newer than the last one.

        A block below the window is accepted, because its hash was already agreed. A block that
        contradicts the tracked chain causes one DeepReorg event.
        """
        if self.final is not None and header.ref.number <= self.final.ref.number:
            return ()
        tracked = self.get(header.ref.hash)
        if tracked is not None:
            self.final = tracked
            return (FinalizedBlock(tracked.ref),)
        if self._window and header.ref.number < self._first_height:
            self.final = header
            return (FinalizedBlock(header.ref),)
        if header.ref.hash == self._conflicting_final:
            return ()
        if self._window and self._first_height <= header.ref.number <= self._window[-1].ref.number:
            self._conflicting_final = header.ref.hash
            return (DeepReorg(header.ref, tracked=True),)
        return ()
