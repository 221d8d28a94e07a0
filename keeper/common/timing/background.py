"""Run tasks beside a block of code, for as long as the block lasts."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import trio


@asynccontextmanager
async def background_tasks() -> AsyncIterator[trio.Nursery]:
    """Yield a nursery whose tasks are cancelled when the block ends.

    An error of the block is raised as it is, and not in an exception group.
    """
    error: BaseException | None = None
    async with trio.open_nursery() as nursery:
        try:
            yield nursery
        except (Exception, KeyboardInterrupt, SystemExit) as raised:  # noqa: BLE001 raised below
            error = raised
        nursery.cancel_scope.cancel()
    if error is not None:
        raise error
