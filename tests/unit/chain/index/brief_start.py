"""Start a watcher without letting it read the chain."""

import trio
import trio.testing

from keeper.chain.index.watcher import Watcher


async def start_briefly(watcher: Watcher) -> None:
    """Stop a watcher before its first request."""
    with trio.move_on_after(0):
        await watcher.run()
