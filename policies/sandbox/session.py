"""Pass a fixed sequence of views to a policy, as `check`, replays and recorded backtests do."""

import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import trio

from policies import api
from policies.sandbox.process import EXIT_OUTPUT_S, ChildProcess, PolicyFault, PolicySpec
from policies.views import ViewFeed

TIMEOUT_S = 5.0
"""A view that takes longer ends the session. A policy's own budget is shorter."""


class PolicySession:
    """A policy's child process, with its state and its past prices."""

    def __init__(self, child: ChildProcess) -> None:
        assert child.ready is not None
        self.child, self.ready, self.feed = child, child.ready, ViewFeed(child.ready)
        self.state = b""
        self.elapsed_us = 0
        """The latest decision's time without waits for a CPU; 0 if it imported a module."""
        self._encode = api.encoder().encode

    @property
    def printed(self) -> str:
        """The last output of the policy."""
        return self.child.printed

    async def decide(self, view: api.MarketView) -> api.Answer:
        """Return the answer to the next view of a record. It raises like `ask`."""
        return await self.ask(self.feed.next(view))

    async def ask(self, view: api.MarketView) -> api.Answer:
        """Return the answer to exactly this view.

        Raises:
            PolicyFault: the policy crashed, timed out or gave an invalid answer.
        """
        body = self._encode(api.Request(view, self.state))
        waited_here_s, (ran_s, waited_s) = _own_cpu_wait_s(), self.child.cpu_times()
        before = trio.current_time()
        try:
            answer = await self.child.decide(body, view.view, TIMEOUT_S)
        except PolicyFault as fault:
            if fault.cause != "slow":
                raise
            raise PolicyFault("slow", f"no answer to view {view.view} in {TIMEOUT_S:g} s") from None
        wall_s, (has_run_s, has_waited_s) = trio.current_time() - before, self.child.cpu_times()
        waits_s = max(0, has_waited_s - waited_s) + _own_cpu_wait_s() - waited_here_s
        # This process may have waited while the policy computed.
        elapsed_s = max(wall_s - waits_s, min(wall_s, has_run_s - ran_s))
        self.elapsed_us = 0 if self.child.imported else max(1, int(elapsed_s * 1e6))
        self.state = answer.state
        return answer


def _own_cpu_wait_s() -> float:
    """Return how long this thread has waited for a CPU, or 0 if that is unknown."""
    try:
        return int(Path("/proc/thread-self/schedstat").read_bytes().split()[1]) / 1e9
    except OSError, IndexError:
        return 0.0


@asynccontextmanager
async def open_session(spec: PolicySpec) -> AsyncIterator[PolicySession]:
    """Start a policy. Afterwards, `session.printed` holds its last output.

    Raises:
        PolicyFault: the policy did not load, or failed on a view. It carries the policy's output.
    """
    child = await ChildProcess.open(spec, 2 * TIMEOUT_S)
    failure = None
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(child.drain)
            try:
                yield PolicySession(child)
            except Exception as error:  # noqa: BLE001  raised below, outside an ExceptionGroup
                failure = error
            await child.close_input()
            nursery.cancel_scope.deadline = trio.current_time() + EXIT_OUTPUT_S
    finally:
        await child.close()
    if isinstance(failure, PolicyFault):
        failure.add_output(child.printed)
    if failure is not None:
        raise failure


def run_blocking[T](work: Callable[[], Awaitable[T]]) -> T:
    """Run async work and return its result, even inside another event loop, as in a notebook."""
    if threading.current_thread() is threading.main_thread() and not _has_loop():
        return trio.run(work)
    results: list[T] = []
    errors: list[BaseException] = []

    def inside() -> None:
        try:
            results.append(trio.run(work))
        except BaseException as error:  # noqa: BLE001  raised again in the calling thread
            errors.append(error)

    thread = threading.Thread(target=inside)
    thread.start()
    thread.join()
    if errors:
        raise errors[0]
    return results[0]


def _has_loop() -> bool:
    import asyncio

    for running in (asyncio.get_running_loop, trio.lowlevel.current_task):
        with suppress(RuntimeError):
            running()
            return True
    return False
