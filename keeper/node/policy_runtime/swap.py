"""Replace the code of a running policy, after running it in shadow beside the old code.

    `keeper policy swap` ─▶ KIND.request ─▶ shadow run ─▶ replay of recent views ─▶ KIND.answer

Both files are in the folder of versions (versions.py). The new code receives the same views as the
old, a little later, and its decisions are only compared. Any fault refuses the swap.
"""

from collections.abc import Sequence

import msgspec
import trio

from keeper.node.policy_runtime.versions import CodeVersion
from policies.api import Act, Decision, MarketView
from policies.sandbox.host import Outcome, PolicyHost, PolicySpec
from policies.views import has_work

MAX_QUEUED_VIEWS = 8
"""Views that wait for the new code. Later ones are dropped, so that it never delays the old."""
FIRST_VIEW_S = 30.0
"""How long a shadow run is extended while the node has had no view for the policy."""


class SwapRequest(msgspec.Struct, frozen=True):
    """A command's request to run a version. With `fresh_state`, it starts without the old state."""

    id: str
    version: CodeVersion
    shadow_s: float = 0.0
    fresh_state: bool = False


class SwapAnswer(msgspec.Struct):
    """The progress and the result of a request.

    Args:
        id: the request's.
        state: shadow, swapped or refused.
        views: those on which both versions decided.
        with_work: those of them that held a task or an order.
        differ: those on which the versions acted differently.
        error: why the swap was refused.
    """

    id: str
    state: str = "shadow"
    views: int = 0
    with_work: int = 0
    differ: int = 0
    error: str = ""


class ShadowRun:
    """New code beside one running policy."""

    def __init__(self, live: PolicyHost, spec: PolicySpec, answer: SwapAnswer, fresh: bool) -> None:
        self.host = PolicyHost(spec, state=b"" if fresh else live.state, absent=live.absent)
        self.host.feed.samples.extend(live.feed.samples)
        self._answer = answer
        self._sender, self._queue = trio.open_memory_channel[tuple[MarketView, Outcome]](
            MAX_QUEUED_VIEWS
        )

    def offer(self, view: MarketView, outcome: Outcome) -> None:
        """Queue a view and the old code's decisions on it. Never waits."""
        if self._sender.statistics().current_buffer_used < MAX_QUEUED_VIEWS:
            self._sender.send_nowait((view, outcome))

    async def compare(self) -> None:
        """Decide on the queued views, and return only after a fault. The host must be running."""
        answer = self._answer
        while not self.host.error:
            view, old = await self._queue.receive()
            new = await self.host.outcome(view)
            if not new.fault:
                answer.views += 1
                answer.with_work += has_work(view)
                answer.differ += _acts(new.decisions) != _acts(old.decisions)
        answer.error = f"it failed in shadow: {self.host.error}"


async def run_shadows(shadows: Sequence[ShadowRun], seconds: float, answer: SwapAnswer) -> None:
    """Run shadows for a time. A fault ends the run, and `answer.error` then describes it."""

    async def compare(shadow: ShadowRun) -> None:
        await shadow.compare()
        nursery.cancel_scope.cancel()

    async with trio.open_nursery() as nursery:
        for shadow in shadows:
            await nursery.start(shadow.host.run)
            nursery.start_soon(compare, shadow)
        await trio.sleep(seconds)
        deadline = trio.current_time() + FIRST_VIEW_S
        while not answer.views and trio.current_time() < deadline:  # noqa: ASYNC110  once a swap
            await trio.sleep(0.2)
        if not answer.views:
            answer.error = "it decided on no view in shadow; --shadow 0 swaps without that"
        nursery.cancel_scope.cancel()


def _acts(decisions: Sequence[Decision]) -> list[Act]:
    acts = (decision for decision in decisions if isinstance(decision, Act))
    return sorted((msgspec.structs.replace(act, why="") for act in acts), key=lambda act: act.task)
