"""Build a story once, and run its cases in forked copies of the process.

    build on real time ─▶ fork ─▶ run without faults ─┬────────┬─▶ …     on virtual time
                                                      └▶ case  └▶ case   forked at its first fault

A case therefore pays for no import, no deployment and nothing before its first fault. The chains
and the home are put back after it, so it cannot affect the next one.
"""

import gc
import json
import math
import os
import random
import signal
import sys
import tempfile
import threading
import time
import traceback
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, asynccontextmanager
from functools import partial
from importlib import import_module
from itertools import accumulate
from pathlib import Path
from typing import Any, NamedTuple
from unittest.mock import patch

import structlog
import trio

from keeper.node.monitoring.notifier import receivers_of
from tests.support.faults import clock
from tests.support.faults.alerted import alert_events
from tests.support.faults.catalog import LAG_S, Event, Fault
from tests.support.faults.chain import ANSWERS, unpruned_anvils
from tests.support.faults.checker import Baseline, Checker, Outcome
from tests.support.faults.forks import MAX_CPU_S, MAX_WAIT_S, PROCESS
from tests.support.faults.inline_policy import instant_policies
from tests.support.faults.lasting import events_of
from tests.support.faults.story import Story
from tests.support.faults.world import Sent, World

BRIEF_CALM_S = 100
_MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None
_Trace = tuple[list[Sent], frozenset[int]]
"""A run's requests, and the seconds at which its incident was not handled."""
_NO_TRACE: _Trace = [], frozenset()


class Case(NamedTuple):
    """Faults, and the prices that follow the incident. Without prices there is no incident."""

    faults: Sequence[Fault] = ()
    prices: Sequence[float] | None = ()


class Runner:
    """Runs the cases of a built story."""

    def __init__(self, story: Story, world: World) -> None:
        self.story, self.world, self.verbose = story, world, False
        self._start, self._case = 0.0, Case()
        self._baseline = Baseline()
        self._checker: Checker | None = None
        self.calm_requests: list[Sent] = []
        self.calm_over_s = 0.0

    async def prepare(self, *, virtual: bool) -> None:
        """Make the story's set-up final, and give the chains a past that a node can lag in."""
        world = self.world
        await world.next_blocks()
        for chain in world.chains:
            chain.settled = len(chain.blocks) - 1
        world.machine.save()
        if not virtual:
            return
        if self.story.warm_up_s:
            warm_up(world, self.story.warm_up_s, self.story.warm_up, self.story.background)
        self._start = 60 * math.ceil((clock.now() + LAG_S) / 60)
        import_shared_modules()
        clock.go_virtual(self._start)
        for chain in world.chains:
            chain.block_hash(len(chain.blocks) - 1)
        clock.CLOCKS.virtual, clock.CLOCKS.offset_s = None, 0.0
        world.machine.close_databases()
        world.machine.restore()
        gc.collect()
        gc.freeze()

    def lasting_events(self) -> dict[str, Event]:
        """Return the story's lasting and alerted faults, which begin just before its incident."""
        story, at_s = self.story, self.story.incident_at_s - 2
        events = events_of(story.lasting_faults(self.world), at_s)
        if "alerted_faults" in vars(type(story)):
            events |= alert_events(story.alerted_faults(self.world), at_s)
        return events

    def run_calm(self, *, notes_sites: bool = False, is_brief: bool = False) -> Outcome:
        """Run the story without faults, and record its requests.

        A brief run allows a longer case fewer calls. A case that needs more is judged again.
        """
        length_s = BRIEF_CALM_S if is_brief else self.story.calm_run_s
        self.world.notes_sites = notes_sites
        outcome, (self.calm_requests, _) = self._from_the_start(Case(), length_s)
        self.world.notes_sites = False
        self.calm_over_s = outcome.over_s
        self._baseline = Baseline(_calls_by_second(self.calm_requests, length_s))
        return outcome

    def idle_calls_a_day(self) -> Counter[str]:
        """Return each service's calls on a first day without the incident, after its first minute.

        A new guard follows its helper's deployment to finality. That happens once, so only the hour
        after it stands for the rest of the day.
        """
        settled_s, hour_s = 1_800, 3_600
        _, (sent, _) = self._from_the_start(Case(prices=None), settled_s + hour_s)
        first = Counter(s.service for s in sent for _ in s.kinds if 60 < s.at <= settled_s)
        hourly = Counter(s.service for s in sent for _ in s.kinds if s.at > settled_s)
        later_s = 24 * hour_s - settled_s
        return first + Counter({name: calls * later_s // hour_s for name, calls in hourly.items()})

    def run(self, faults: Sequence[Fault], prices: Sequence[float] = ()) -> Outcome:
        case = Case(faults, prices)
        return self._judged_fairly(case, self._from_the_start(case, 0)[0])

    def _judged_fairly(self, case: Case, outcome: Outcome) -> Outcome:
        """Judge a late or costly case again, if it was compared with a run that has less work.

        A storm needs the run with the same prices and no faults.
        """
        if "cost" in outcome.violations and len(self._baseline.calls) < self.story.calm_run_s:
            brief = self._baseline  # other cases of a batch were compared with it too
            self.run_calm()
            outcome, self._baseline = self.run(case.faults, case.prices or ()), brief
            return outcome
        if not (case.faults and case.prices and outcome.violations.keys() & {"recovery", "cost"}):
            return outcome
        calm, verbose, length_s = self._baseline, self.verbose, self.story.calm_run_s
        self.verbose = False
        _, (sent, unhandled) = self._from_the_start(Case((), case.prices), length_s)
        self._baseline = Baseline(_calls_by_second(sent, length_s), unhandled)
        outcome = self._from_the_start(case, 0)[0]
        self._baseline, self.verbose = calm, verbose
        return outcome

    def run_all(self, cases: Sequence[Case]) -> Iterator[tuple[int, Outcome]]:
        """Yield each case's index and what `run` returns for it, in any order and sooner."""
        left = dict(enumerate(cases))
        if self.story.can_branch and len(cases) > 1:
            for at, outcome in list(self._forked(partial(self._branch_all, left))):
                yield at, self._judged_fairly(left.pop(at), outcome)
        for at, case in left.items():
            yield at, self._judged_fairly(case, self._from_the_start(case, 0)[0])

    def run_beside_node[T](self, work: Callable[[], Awaitable[T]]) -> tuple[Outcome, T | None]:
        """Run work in place of the incident and the checker. The outcome has any crash."""

        async def play() -> None:
            async with trio.open_nursery() as nursery:
                self._start_node(nursery, ())
                _report(Outcome(), await work())

        for outcome, result, _ in list(self._forked(play)):
            return outcome, None if outcome.violations else result
        return out_of_time(), None

    async def run_process(self, faults: Sequence[Fault]) -> Outcome:
        """Run one case with `keeper run` as a process on real time. It uses up the world."""
        outcomes: list[Outcome] = []
        await trio.sleep(clock.CLOCKS.offset_s)  # anvil's timestamps can be ahead
        clock.CLOCKS.offset_s = 0.0
        async with trio.open_nursery() as nursery:
            await self.world.network.serve_on_sockets(nursery)
            self._case = Case(faults)
            await self._play(0, outcomes.append)
            nursery.cancel_scope.cancel()
        return outcomes[0]

    async def _play(self, at_least_s: float, report: Callable[[Outcome], None]) -> None:
        story, world = self.story, self.world

        async def incident() -> None:
            await trio.sleep(story.incident_at_s - 0.01)
            if (prices := self._case.prices) is not None:
                world.log("the incident begins")
                await story.incident(world, prices)

        async with trio.open_nursery() as nursery:
            self._start_node(nursery, self._case.faults)
            nursery.start_soon(incident)
            self._checker = Checker(story, world, self._baseline)
            report(await self._checker.watch(at_least_s))
            nursery.cancel_scope.cancel()

    def _start_node(self, nursery: trio.Nursery, faults: Sequence[Fault]) -> None:
        story, world = self.story, self.world
        world.begin(nursery, faults, {**story.events(), **self.lasting_events()})
        if self.verbose:
            show = partial(print, file=sys.stderr)  # a story may capture a command's stderr
            world.log = lambda text: show(f"{world.elapsed():7.2f} {text}")
        nursery.start_soon(world.machine.run)
        nursery.start_soon(story.background, world)

    def _from_the_start(self, case: Case, at_least_s: float) -> tuple[Outcome, _Trace]:
        def report(outcome: Outcome) -> None:
            assert self._checker is not None
            trace = self.world.sent, frozenset(self._checker.unhandled)
            _report(outcome, trace if at_least_s else None)

        self._case = case
        for outcome, trace, answers in list(self._forked(partial(self._play, at_least_s, report))):
            ANSWERS.learn(answers)
            return outcome, trace or _NO_TRACE
        return out_of_time(), _NO_TRACE

    async def _branch_all(self, cases: dict[int, Case]) -> None:
        """Run without faults, and fork each case just before its first fault can begin."""
        world, trio_thread = self.world, threading.get_ident()

        def branch(is_due: Callable[[Fault], bool]) -> None:
            due = [at for at, case in cases.items() if any(map(is_due, case.faults))]
            if threading.get_ident() != trio_thread:  # a fork would have no event loop
                for at in due:
                    del cases[at]  # it runs from the start
                return
            if due:
                world.machine.share_files()
                gc.freeze()
            for at in due:
                self._case, snapshots = cases.pop(at), self._snapshots()
                if (received := PROCESS.fork()) is None:
                    PROCESS.become_branch()
                    world.before_faults = lambda _: None
                    world.inject(self._case.faults)
                    return
                for outcome, _, answers in received:
                    ANSWERS.learn(answers)
                    PROCESS.send((at, outcome))
                self._put_back(snapshots)
            self._case = Case()
            if not cases:
                PROCESS.end()

        def report(outcome: Outcome) -> None:
            if PROCESS.is_branch:
                _report(outcome, [])
            PROCESS.end()

        self._case, world.before_faults, world.keeps_answers = Case(), branch, True
        try:
            await self._play(0, report)
        finally:
            PROCESS.end()  # the cases that are left show the error when they run from the start

    def _snapshots(self) -> list[str]:
        return [chain.anvil("evm_snapshot") for chain in self.world.chains]

    def _put_back(self, snapshots: Sequence[str]) -> None:
        self.world.machine.restore()
        for chain, snapshot in zip(self.world.chains, snapshots, strict=True):
            chain.revert(snapshot)

    def _forked(self, work: Callable[[], Awaitable[None]]) -> Iterator[Any]:
        """Run work on virtual time in a copy of this process, and yield what it sends."""

        def child() -> None:
            try:
                gc.set_threshold(50_000)
                _configure_logs(self.world if self.verbose else None)
                _on_virtual_time(work, self._start)
            except BaseException:  # noqa: BLE001  a fork must never return into its parent's code
                _report(Outcome({"harness": traceback.format_exc()[-3000:]}), [])

        snapshots = self._snapshots()
        if (received := PROCESS.fork()) is None:
            thread = threading.Thread(target=child)
            thread.start()
            thread.join()
            PROCESS.end()
        yield from received
        self._put_back(snapshots)


def _calls_by_second(requests: Sequence[Sent], length_s: int) -> list[int]:
    """Return the calls up to each second."""
    per_second = [0] * (length_s + 1)
    for sent in requests:
        per_second[min(int(sent.at), length_s)] += len(sent.kinds)
    return list(accumulate(per_second))


def out_of_time() -> Outcome:
    """Return the outcome of a case that was killed, or has not ended."""
    return Outcome({"cost": f"no result within {MAX_CPU_S} s of CPU time and {MAX_WAIT_S} s"})


def _report(outcome: Outcome, result: object) -> None:
    """End a case's process."""
    outcome.cpu_s = round(time.process_time(), 3)
    PROCESS.send((outcome, result, ANSWERS.new))
    PROCESS.end()


def _on_virtual_time(work: Callable[[], Any], start: float) -> None:
    """Run on virtual time. Call it in a new thread, because the first is inside `trio.run`."""
    scheduler: Any = sys.modules["trio._core._run"]
    scheduler._ALLOW_DETERMINISTIC_SCHEDULING = True
    scheduler._r.seed(0)
    random.seed(0)
    trio.run(work, clock=clock.go_virtual(start))


def warm_up(
    world: World,
    at_most_s: float,
    work: Callable[[World], Awaitable[None]],
    *background: Callable[[World], Awaitable[None]],
) -> None:
    """Run the keeper on virtual time until some work is done, and keep its home as it is then."""

    async def run() -> None:
        async with trio.open_nursery() as nursery:
            world.begin(nursery, (), {})
            nursery.start_soon(world.machine.run)
            for task in background:
                nursery.start_soon(task, world)
            with trio.fail_after(at_most_s):
                await work(world)
            world.machine.kill(math.inf)
            await trio.sleep(10)
            nursery.cancel_scope.cancel()

    world.machine.save()
    with ThreadPoolExecutor(1) as thread:
        thread.submit(_on_virtual_time, run, clock.now()).result()
    start, clock.CLOCKS.virtual, clock.CLOCKS.offset_s = clock.now(), None, 0.0
    clock.skip_to(start)


def _configure_logs(world: World | None) -> None:
    """Pass the keeper's log to the world's, or drop it."""

    def show(logger: Any, level: str, event: Any) -> Any:
        if world is not None:
            world.log(f"log: {json.dumps(event, default=str)}")
        raise structlog.DropEvent

    structlog.configure(
        processors=[structlog.processors.format_exc_info, show],
        wrapper_class=structlog.make_filtering_bound_logger("info" if world else "critical"),
    )


def import_shared_modules() -> None:
    """Import what the product imports on first use, so that no copy of this process has to."""
    receivers_of(["json://127.0.0.1"])  # Apprise's plug-ins
    import_module("keeper.chain.trio_web3")
    if "keeper.guard" in sys.modules:  # a change of the guard must not repeat the network's stories
        import_module("keeper.cli.guard.app")


def new_world(stack: AsyncExitStack) -> World:
    """Return an empty world in a temporary folder, in memory where the system offers that."""
    _configure_logs(None)
    world = World(Path(stack.enter_context(tempfile.TemporaryDirectory(dir=_MEMORY))))
    stack.enter_context(instant_policies())
    stack.enter_context(unpruned_anvils())
    for hook in ("add_instrument", "remove_instrument"):  # a task's step takes no virtual time
        stack.enter_context(patch.object(trio.lowlevel, hook, lambda _: None))
    os.environ["TOKIO_WORKER_THREADS"] = "1"  # anvil gets one request at a time
    world.network.install()
    stack.callback(world.network.uninstall)
    return world


@asynccontextmanager
async def built(story: Story, *, virtual: bool = True) -> AsyncIterator[Runner]:
    async with AsyncExitStack() as stack:
        world = new_world(stack)
        signal.alarm(MAX_WAIT_S)
        await story.build(world, stack)
        world.add_owner()
        runner = Runner(story, world)
        await runner.prepare(virtual=virtual)
        signal.alarm(0)
        yield runner
