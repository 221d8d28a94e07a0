"""Context managers around the part of a test that needs running tasks, or that must fail."""

from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import asynccontextmanager, contextmanager

import pytest

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks


@asynccontextmanager
async def in_background(*tasks: Callable[[], Awaitable[object]]) -> AsyncIterator[None]:
    """Run tasks until the block ends."""
    async with background_tasks() as nursery:
        for task in tasks:
            nursery.start_soon(task)
        yield


@contextmanager
def raises_fault(
    reason: Reason, match: str | None = None
) -> Iterator[pytest.ExceptionInfo[RemoteFault]]:
    """Require the block to raise a `RemoteFault` with this reason."""
    with pytest.raises(RemoteFault, match=match) as caught:
        yield caught
    assert caught.value.reason is reason
