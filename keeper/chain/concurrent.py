"""Run independent requests concurrently, so that they take one round trip."""

from collections.abc import Awaitable, Callable, Sequence

import trio

from keeper.common.errors import RemoteFault


async def gather[T](jobs: Sequence[Callable[[], Awaitable[T]]]) -> list[T]:
    """Return the results of all jobs in order.

    Raises:
        RemoteFault, ValueError: the first one that a job raised, not wrapped in a group. The other
            jobs are cancelled. A ValueError is usually an answer that cannot be decoded.
    """
    if len(jobs) == 1:  # the usual case needs no nursery
        return [await jobs[0]()]
    results: dict[int, T] = {}
    faults: list[Exception] = []

    async def run(index: int, scope: trio.CancelScope) -> None:
        try:
            results[index] = await jobs[index]()
        except (RemoteFault, ValueError) as fault:
            faults.append(fault)
            scope.cancel()

    async with trio.open_nursery() as nursery:
        for index in range(len(jobs)):
            nursery.start_soon(run, index, nursery.cancel_scope)
    if faults:
        raise faults[0]
    return [results[index] for index in range(len(jobs))]
