"""Keep the events of the network's contracts as of each recent final block of one chain.

    block 7 ──▶ Table ──▶ block 8 ──▶ Table ──▶ block 9 ──▶ Table    (the last `RETAINED_S`)

Only final blocks are added, in order, so nothing is ever rolled back. Tables share their unchanged
parts, so a block costs memory only for its changes. The index also keeps the blocks that the next
view's cut may name, however long consensus stalls while the chain advances. With `folds`, a table
replaces finished records, such as closed orders, by a running hash. The index drops those records
once an agreed cut includes their block.

On a sampled chain (one with slow finality, see `follower.py`) most blocks are added without their
hash, because each header is a billed call. A caller that needs such a block gets None, as if this
keeper were lagging, and the block's number goes into `missing_hashes`. The watcher then fetches the
header.
"""

from collections import OrderedDict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field, replace
from itertools import islice

from keeper.chain.index.observation import HEADS_PER_CHAIN, SeenHead
from keeper.chain.index.table import IndexedLog, Table, initial_table
from keeper.common.chains.facts import FACTS, MAIN_NETWORK_OF
from keeper.common.units import ChainId

RETAINED_S, RETAINED_BLOCKS = 900, 1024
"""Blocks are kept for a keeper that lags by this long, and at least this many."""
PINNED_S, PINNED_BLOCKS = 400, 256
"""The same from the latest agreed cut on, because the next cuts lie shortly after it. On a rollup,
one epoch of Ethereum (384 s) becomes final at once."""


@dataclass(frozen=True, slots=True)
class IndexedBlock:
    """A final block, the table after it and that table's cached root. `hash` may be empty."""

    number: int
    hash: bytes
    timestamp: int
    table: Table
    root: bytes = field(init=False)

    def __post_init__(self) -> None:
        object.__setattr__(self, "root", self.table.root)


class AccountIndex:
    """The index of one chain.

    Invariants: blocks are in the order of the chain; the newest is the highest final block added.
    """

    def __init__(self, chain: ChainId, *, folds: bool = False) -> None:
        self.chain = chain
        facts = FACTS.get(MAIN_NETWORK_OF.get(chain, chain))
        self.retained_blocks = max(RETAINED_BLOCKS, facts.blocks_in(RETAINED_S) if facts else 0)
        self.pinned_blocks = max(PINNED_BLOCKS, facts.blocks_in(PINNED_S) if facts else 0)
        self.distrusted = False
        """Set if a state proof contradicts the records. The keeper then stops using the index."""
        self.differs_at: int | None = None
        """A block at which members have agreed on another root. Any thread may set it."""
        self.disputed: tuple[SeenHead, ...] | None = None
        """What observations report while the chain contradicts the index or the agreed cut."""
        self.missing_hashes: set[int] = set()
        """Blocks whose hash a caller needed. Any thread may add to it."""
        self.on_missing_hash: Callable[[], None] = lambda: None
        """Is called, in the caller's thread, when `missing_hashes` gets a new block."""
        self._initial_table = initial_table(folds=folds)
        self._blocks: OrderedDict[int, IndexedBlock] = OrderedDict()
        self._agreed = -1
        self._pinned: dict[int, IndexedBlock] = {}
        """Blocks before the newest `retained_blocks` but within `pinned_blocks` of `_cut`."""
        self._cut = -1

    @property
    def newest(self) -> IndexedBlock | None:
        """The highest block added, or None before the first."""
        return next(reversed(self._blocks.values())) if self._blocks else None

    def begin(self, number: int, block_hash: bytes, timestamp: int, table: Table) -> None:
        """Add a final block with the table after it, skipping any blocks in between.

        Raises:
            ValueError: the block lies below the newest one.
        """
        last = self.newest
        if last is not None and number <= last.number:
            raise ValueError(f"block {number} does not follow block {last.number}")
        if last is None:
            self._cut = number
        self._add(IndexedBlock(number, block_hash, timestamp, table))

    def append(
        self, number: int, block_hash: bytes, timestamp: int, logs: Iterable[IndexedLog]
    ) -> None:
        """Add the next final block with the logs of all watched contracts, in order.

        Raises:
            ValueError: the block does not follow the newest one.
        """
        last = self.newest
        if last is not None and number != last.number + 1:
            raise ValueError(f"block {number} does not follow block {last.number}")
        before = self._initial_table if last is None else last.table
        table = before.apply(logs)
        self._add(IndexedBlock(number, block_hash, timestamp, table.prune(self._agreed)))

    def _add(self, block: IndexedBlock) -> None:
        self._blocks[block.number] = block
        while len(self._blocks) > self.retained_blocks:
            old, evicted = self._blocks.popitem(last=False)
            if self._cut <= old < self._cut + self.pinned_blocks:
                self._pinned[old] = evicted

    def mark_agreed(self, number: int) -> None:
        """Record that an agreed state includes this block."""
        self._agreed = self._cut = max(self._agreed, number)
        for old in [old for old in self._pinned if old < self._cut]:
            del self._pinned[old]

    def block(self, number: int) -> IndexedBlock | None:
        """Return a block of the index, even if its hash is not known."""
        return self._blocks.get(number) or self._pinned.get(number)

    def _find(self, number: int) -> IndexedBlock | None:
        block = self.block(number)
        if block is not None and not block.hash:
            if number not in self.missing_hashes:
                self.missing_hashes.add(number)
                self.on_missing_hash()
            return None
        return block

    def set_header(self, number: int, block_hash: bytes, timestamp: int) -> None:
        """Add the hash and the time of a block that entered without them."""
        for blocks in (self._blocks, self._pinned):
            if number in blocks:
                blocks[number] = replace(blocks[number], hash=block_hash, timestamp=timestamp)
        self.missing_hashes.discard(number)

    def at(self, number: int, block_hash: bytes, account_root: bytes) -> Table | None:
        """Return the table after a block, or None unless its hash and root match the index."""
        block = None if self.distrusted else self._find(number)
        if block is None or block.hash != block_hash or block.root != account_root:
            return None
        return block.table

    def compare(self, agreed: SeenHead) -> IndexedBlock | None:
        """Return an agreed block if the index has its root. Another root sets `differs_at`."""
        block = self._find(agreed.number)
        if block is None or block.hash != agreed.hash:
            return None
        if block.root == agreed.account_root:
            return block
        if self.differs_at is None:
            self.differs_at = agreed.number
        return None

    def hash_at(self, number: int) -> bytes | None:
        """Return the hash of a final block, or None if it is unknown or disputed."""
        block = self._find(number)
        return None if block is None or self.disputed is not None else block.hash

    def hashed_blocks(self) -> list[IndexedBlock]:
        """Return the blocks whose hash is known, oldest first."""
        return [block for block in (*self._pinned.values(), *self._blocks.values()) if block.hash]

    def head_of(self, block: IndexedBlock) -> SeenHead:
        """Return a block as an observation names it."""
        return SeenHead(self.chain, block.number, block.hash, block.root, block.timestamp)

    def conflict_with(self, agreed: SeenHead) -> tuple[SeenHead] | None:
        """Return this index's block at the height of an agreed one, if it has another hash."""
        block = self._find(agreed.number)
        return None if block is None or block.hash == agreed.hash else (self.head_of(block),)

    def recent(self) -> tuple[SeenHead, ...]:
        """Return the newest blocks for this keeper's signed observation, oldest first."""
        if self.disputed is not None:
            return self.disputed
        count = 0 if self.distrusted else HEADS_PER_CHAIN
        blocks = list(islice(reversed(self._blocks.values()), count))[::-1]
        return tuple(map(self.head_of, blocks))
