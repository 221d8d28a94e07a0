"""Decide when an index leaves a branch whose final blocks the chain has reverted.

    another block at an indexed height ─▶ keep the old tables, and report only the cut's height
        ├─ the old block is back ────────────────────────────▶ read on
        └─ the chain is cursed, or its cut was not reverted ─▶ follow the new branch

The next view needs the table of the agreed cut, even if its block is gone. If more members than may
be Byzantine report another block at that height, the view curses the chain (`margin/breaker.py`).
They report no later block before then, so the cut cannot change branches without a curse.
"""

from collections.abc import Callable

import trio

from keeper.chain.index.accounts import AccountIndex, IndexedBlock
from keeper.chain.index.observation import SeenHead
from keeper.chain.port import Chain

POLL_S = 2.0
INTACT_POLLS = 5
"""Polls that must find the cut intact. Views in flight can still move it onto the old branch."""


async def must_change_branch(
    chain: Chain,
    index: AccountIndex,
    cut: Callable[[], SeenHead | None],
    is_cursed: Callable[[], bool],
) -> bool:
    """Report the conflict until it is resolved. Return False if the indexed branch is back."""
    newest, intact_polls = index.newest, 0
    assert newest is not None, "an empty index has no conflict"
    while not await _is_canonical(chain, newest):
        if is_cursed() or intact_polls >= INTACT_POLLS:
            return True
        intact_polls += 1
        if (agreed := cut()) is not None:
            (own,) = await chain.by_number([agreed.number])
            if own.ref.hash != agreed.hash:
                # A block at the cut's height cannot become a cut, so it needs no account root.
                head = SeenHead(agreed.chain, agreed.number, own.ref.hash, bytes(32), own.timestamp)
                index.disputed, intact_polls = (head,), 0
        await trio.sleep(POLL_S)
    return False


async def last_common_block(
    chain: Chain, index: AccountIndex, cut: SeenHead | None
) -> IndexedBlock | None:
    """Return the newest indexed block up to the cut that the chain still has, by bisection."""
    if index.distrusted or index.differs_at is not None:
        return None
    blocks = [block for block in index.hashed_blocks() if not cut or block.number <= cut.number]
    common = None
    while blocks:
        middle = len(blocks) // 2
        if await _is_canonical(chain, blocks[middle]):
            blocks, common = blocks[middle + 1 :], blocks[middle]
        else:
            blocks = blocks[:middle]
    return common


async def _is_canonical(chain: Chain, block: IndexedBlock) -> bool:
    (header,) = await chain.by_number([block.number])
    return header.ref.hash == block.hash
