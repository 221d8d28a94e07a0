"""The child process of backtests, which runs the simulator and the policy together.

    TrialJob ─▶ Simulator.view ─▶ decide ─▶ apply_decisions ─▶ TrialProgress … TrialFinished

At each tick of the record, the policy receives a view: the prices, accounts and positions that it
can act on.

Each trial runs in a forked process, so no module state survives from an earlier policy, and numpy
and the simulator are loaded only once. The sandbox is the same as on a node. Views are passed in
memory, which is several times faster than a pipe, but decisions are still encoded and validated.
"""

import gc
import hashlib
import mmap
import os
import resource
import signal
import sys
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from itertools import islice
from typing import Protocol

import msgspec

from keeper.common.formulas.quantile import P50, P99, quantile
from policies import api
from policies.api import Act, Defer, MarketView
from policies.backtest.rival_policies import Launch, RivalFault, RunningRival
from policies.backtest.routing import flow
from policies.backtest.routing.simulator import OrderSimulator
from policies.backtest.score import (
    MAX_EXTRA_POINTS,
    MAX_POINTS,
    AwardResult,
    ReportedDecision,
    Score,
)
from policies.backtest.simulators.deleverage import DeleverageSimulator
from policies.backtest.simulators.hedging import HedgingSimulator
from policies.backtest.simulators.network import NetworkSimulator
from policies.backtest.simulators.protection import ProtectionSimulator
from policies.backtest.trial import LiquidationSimulator, Settings, load, load_with_settings
from policies.pacing import Pacing  # noqa: F401  the usual rival, imported before the forks
from policies.records.format import RecordedMarket, RecordError, decisions_bytes
from policies.sandbox import worker as sandbox
from policies.sandbox.audit import AuditHook
from policies.sandbox.diagnosis import decoding_error, missing_size
from policies.views import ViewFeed

ROWS_PER_MESSAGE = 2_000
"""Rows sent to the host at once, which keeps a message far below the pipe's size limit."""
PLOTTED_MOVE = 500
"""A price move of one part in this many gets a point in the charts."""
WALL_TIME_FACTOR = 12
"""A view may last this many times its CPU limit, so that a busy machine does not end a backtest."""


class TrialJob(msgspec.Struct, frozen=True):
    """The host's request for one backtest."""

    name: str
    target: str
    """The policy's class, as `module:Class` or `file.py:Class`."""
    path: str
    """The policy's import path."""
    config: str
    """The policy's settings as JSON."""
    memory: int
    """The operator's limit in bytes, in addition to the simulator; 0: the manifest's."""
    alarm_s: float
    """A view that takes more CPU time ends the process; 0: never."""
    record: str
    settings: Settings
    ticks: int
    """The record's number of ticks, which sets the sampling interval of the plots."""
    closes: bool
    """Whether liquidations and progress are sent back in addition to the score."""
    decisions: bool
    """Whether every decision is sent back too."""
    launches: tuple[Launch | None, ...] = ()
    """How to start each of the settings' rival policies; None for a built-in one."""


class TrialProgress(msgspec.Struct, frozen=True, tag="rows"):
    """A progress message: the ticks done, and the liquidations and decisions since the last one."""

    ticks: int
    closes: list[AwardResult]
    decisions: list[ReportedDecision]


class TrialFinished(msgspec.Struct, frozen=True, tag="done"):
    """The last message of a trial that succeeded."""

    score: Score


class Simulator(Protocol):
    """The interface of the simulators, of which each kind of policy has one."""

    score: Score

    def view(self, at_ms: int, prices: tuple[tuple[bytes, int], ...]) -> MarketView:
        """Move to the next prices and return the policy's view."""
        ...

    def apply_decisions(self, view: MarketView, decisions: tuple[api.Decision, ...]) -> None:
        """Apply the policy's decisions to the simulated market."""
        ...

    def sample(self) -> None:
        """Add a point to the score's time series, such as profit and equity."""
        ...

    def finish(self) -> Score:
        """Return the final score."""
        ...


def simulator_for(
    name: str, start: MarketView, settings: Settings, against: Sequence[RunningRival]
) -> Simulator:
    """Return the simulator for a kind of policy."""
    match settings.kind:
        case api.Kind.ROUTING | api.Kind.FILLING:
            raise ValueError(
                f"a {settings.kind} policy is judged on orders, and not on prices; omit the"
                " prices, or call `policies.backtest_routing`"
            )
        case api.Kind.DELEVERAGE:
            return DeleverageSimulator(name, start, settings.delay)
        case api.Kind.HEDGING:
            return HedgingSimulator(name, start, settings.seed)
        case api.Kind.PROTECTION:
            return ProtectionSimulator(name, start, settings)
        case _ if settings.bond:
            return NetworkSimulator(name, start, settings, against)
        case _:
            return LiquidationSimulator(name, start, settings, against)


def _reported_decision(view: MarketView, decision: api.Decision) -> ReportedDecision:
    row = (view.now_ms, view.view, decision.task.hex())
    match decision:
        case Act():
            size = str(int(decision.size))
            return ReportedDecision(
                *row, "act", decision.price, size, decision.profit, decision.why
            )
        case Defer():
            return ReportedDecision(*row, "defer", 0, "0", 0, decision.why)
        case _:
            return ReportedDecision(*row, "skip", 0, "0", 0, decision.why)


class _RawAnswer(msgspec.Struct, frozen=True, tag="answer"):
    """An answer whose decisions are still bytes."""

    decisions: tuple[msgspec.Raw, ...]


class PolicyCaller:
    """Calls a policy in this process, and validates its answers as a node does.

    `hook` denies calls that a pure function does not need, and remembers the first one.
    Without it, the policy's exceptions propagate, so that a debugger can inspect them.
    """

    def __init__(self, policy: api.Policy, hook: AuditHook | None) -> None:
        self._policy, self._hook, self._state = policy, hook, b""
        self._encode, self._decode = api.encoder().encode, api.decoder(api.Answer)
        self._decode_raw = api.decoder(_RawAnswer)

    def decide(self, view: MarketView) -> tuple[api.Decision, ...] | api.Fault:
        """Return the decisions on a view, or the policy's fault."""
        try:
            decisions, self._state = sandbox.decide(self._policy, view, self._state)
            if decisions:
                answer = api.Answer(view.view, decisions, b"")
                try:
                    reply = self._encode(answer)
                except (TypeError, OverflowError, ValueError) as error:
                    return sandbox.encoding_fault(error, answer)
                try:
                    decisions = self._decode(reply).decisions
                except msgspec.ValidationError as error:
                    return self._type_fault(view.view, reply, error)
                if problem := self._exceeded_limit(reply, decisions):
                    return api.Fault("oversize", problem)
                if problem := missing_size(view.view, decisions):
                    return api.Fault("schema", problem)
        except BaseException as error:  # a plug-in's call may raise anything
            if self._hook is None:
                raise
            return self._hook.fault_of(error, view.view)
        if len(self._state) > api.MAX_STATE_BYTES:
            return api.Fault("oversize", f"state of {len(self._state)} bytes")
        return (self._hook and self._hook.denial(view.view)) or decisions

    def is_idle_on(self, view: MarketView) -> bool:
        """Return whether the policy would neither act on a view nor change its state."""
        state, answer = self._state, self.decide(view)
        is_unchanged, self._state = self._state == state, state
        if isinstance(answer, api.Fault):
            return False
        return is_unchanged and not any(isinstance(decision, Act) for decision in answer)

    def _type_fault(self, view: int, reply: bytes, error: Exception) -> api.Fault:
        """Return the fault for the first decision that has a field of the wrong type."""
        decode = api.decoder(api.Decision)
        for raw in self._decode_raw(reply).decisions:
            try:
                decode(raw)
            except msgspec.ValidationError as field_error:
                return api.Fault("schema", decoding_error(view, raw, field_error))
        return api.Fault("schema", f"view {view}: {error}")

    def _exceeded_limit(self, reply: bytes, decisions: tuple[api.Decision, ...]) -> str:
        """Return the size limit that an answer exceeds, as a message, or an empty string."""
        if len(reply) <= api.MAX_DECISION_BYTES:
            return ""
        if len(decisions) > api.MAX_DECISIONS:
            return f"{len(decisions)} decisions"
        longest = max(len(memoryview(raw)) for raw in self._decode_raw(reply).decisions)
        if longest > api.MAX_DECISION_BYTES:
            return f"a decision of {longest} bytes"
        steps = sum(len(decision.steps) for decision in decisions if isinstance(decision, Act))
        return f"more than {api.MAX_ALL_STEPS} steps" if steps > api.MAX_ALL_STEPS else ""


def main() -> None:
    """Run one trial after another until the host closes the pipe or a trial's process fails."""
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))
    gc.freeze()
    jobs = sys.stdin.buffer
    # The number of the view in progress, in memory that is shared with the forked process.
    current_view = memoryview(mmap.mmap(-1, 8)).cast("q")
    while head := jobs.read(4):
        job = msgspec.json.decode(jobs.read(int.from_bytes(head, "big")), type=TrialJob)
        current_view[0] = -1
        with suppress(OSError, ValueError):  # the trial repeats this, and reports the error
            sandbox.prepare(job.target, job.path.split(os.pathsep))
        trial_pid = os.fork()
        if not trial_pid:
            _run(job, current_view)
            sys.stdout.flush()
            sys.stderr.flush()
            os._exit(0)  # an orderly end would copy and free every page of the parent
        if code := os.waitstatus_to_exitcode(os.waitpid(trial_pid, 0)[1]):
            if -code in (signal.SIGPROF, signal.SIGALRM) and current_view[0] >= 0:
                seconds = job.alarm_s * (WALL_TIME_FACTOR if -code == signal.SIGALRM else 1)
                message = f"no answer to view {current_view[0]} in {seconds:g} s"
                sandbox.Pipe().send(api.Fault("slow", message))
                return
            if code < 0:  # pass the signal on to the host as this process's own
                os.kill(os.getpid(), -code)
            sys.exit(code)


def _set_alarm(cpu_s: float) -> None:
    signal.setitimer(signal.ITIMER_PROF, cpu_s)
    signal.setitimer(signal.ITIMER_REAL, cpu_s * WALL_TIME_FACTOR)


def _run(job: TrialJob, current_view: memoryview) -> None:
    """Run one trial and report to the host."""
    pipe = sandbox.Pipe()
    sys.path[:] = job.path.split(os.pathsep)
    try:
        trial = Trial(job)
    except (RecordError, ValueError, LookupError) as error:
        pipe.send(api.Fault("record", str(error)))
        return
    hook = AuditHook()
    policy = sandbox.start(pipe, job.target, job.config.encode(), hook, job.memory)
    if policy is None:
        return

    def allow_import() -> None:
        hook.on_import = lambda: None
        _set_alarm(job.alarm_s + sandbox.IMPORT_S)

    def before_view(view: int) -> None:
        current_view[0], hook.on_import = view, allow_import
        _set_alarm(job.alarm_s)

    def send(message: object) -> None:
        _set_alarm(0)  # the alarm must not cut a frame short
        pipe.send(message)

    gc.collect()
    gc.freeze()
    try:
        send(trial.run(policy, hook, send, before_view))
    except RecordError as error:
        send(api.Fault("record", str(error)))


class Trial:
    """One backtest. Creating it opens the record and starts the rivals, before any confinement.

    Raises:
        RecordError: the record is damaged.
        RivalFault: a rival policy did not load.
    """

    def __init__(self, job: TrialJob) -> None:
        self._job = job
        self._rivals: list[RunningRival] = []
        try:
            for rival, launch in zip(job.settings.against, job.launches, strict=True):
                self._rivals.append(RunningRival(rival, launch))
            self._simulator, self._ticks = self._open()
        except Exception:
            self.close()
            raise
        skipped = job.settings.first
        self._earlier = islice(load(job.record)[1], skipped + 1) if skipped else ()

    def _open(self) -> tuple[Simulator, Iterator[RecordedMarket]]:
        job = self._job
        if job.settings.on_orders:
            simulator = OrderSimulator(
                job.name, job.target, flow.load(job.record), job.settings, self._rivals
            )
            return simulator, iter(())
        start, ticks = load_with_settings(job.record, job.settings)
        return simulator_for(job.name, start, job.settings, self._rivals), ticks

    def close(self) -> None:
        """End the processes of the rival policies."""
        for rival in self._rivals:
            rival.close()

    def run(
        self,
        policy: api.Policy,
        hook: AuditHook | None,
        send: Callable[[TrialProgress], None],
        before_view: Callable[[int], None] = lambda _: None,
    ) -> TrialFinished | api.Fault:
        """Run a policy on every tick and send progress. Return the score or the policy's fault."""
        job, simulator, caller = self._job, self._simulator, PolicyCaller(policy, hook)
        feed = ViewFeed(sandbox.ready_of(policy.manifest))
        feed.signals = job.settings.signals
        for tick in self._earlier:
            for observer in (feed, *(rival.feed for rival in self._rivals)):
                observer.observe(tick.at_ms, tick.prices)
        # `said` lists the policy's decisions.
        score = simulator.score
        score.budget_ms = policy.manifest.budget_ms
        closes, reported = score.closes, score.said
        clock, count, charts = time.perf_counter_ns, 0, _Charts(simulator, job)
        digest, times_us = hashlib.blake2b(digest_size=16), Counter[int]()
        api.plotted.clear()

        def is_idle_on(view: MarketView) -> bool:
            before_view(view.view)
            return caller.is_idle_on(feed.preview(view))

        ticks = self._ticks
        if isinstance(simulator, OrderSimulator):  # its rounds depend on the policy
            ticks = simulator.ticks(is_idle_on)
        for tick in ticks:
            count += 1
            awards = len(closes)
            try:
                view = simulator.view(tick.at_ms, tick.prices)
            except RivalFault as fault:
                return api.Fault("rival", str(fault))
            answer: tuple[api.Decision, ...] | api.Fault = ()
            if feed.is_due(view.now_ms):
                shown = feed.next(view)
                before_view(view.view)
                cpu_before, before = time.thread_time_ns(), clock()
                answer = caller.decide(shown)
                elapsed = clock() - before
                times_us[elapsed // 1_000] += 1
                if elapsed > score.budget_ms * 1_000_000:
                    score.count_if_slow(shown, (time.thread_time_ns() - cpu_before) // 1_000_000)
            if isinstance(answer, api.Fault):
                return answer
            digest.update(decisions_bytes(answer))
            try:
                simulator.apply_decisions(view, answer)
            except RivalFault as fault:
                return api.Fault("rival", str(fault))
            if job.decisions:
                reported.extend(_reported_decision(view, decision) for decision in answer)
            periodic = charts.on_tick(count, tick, len(closes) > awards)
            if not job.closes:
                closes.clear()
            elif periodic or len(closes) + len(reported) > ROWS_PER_MESSAGE:
                send(TrialProgress(count, closes, reported))
                closes.clear()
                reported.clear()
        simulator.sample()
        score = simulator.finish()
        if job.closes:
            send(TrialProgress(count, closes, reported))
        else:
            score.bids, score.free_bonds = [], {}
        closes.clear()
        reported.clear()
        score.decisions_hash = digest.hexdigest()
        score.decide_p50_us, score.decide_p99_us = quantile(times_us, P50), quantile(times_us, P99)
        return TrialFinished(score)


class _Charts:
    """Samples a simulator's curves at regular ticks, and more often where something happens."""

    def __init__(self, simulator: Simulator, job: TrialJob) -> None:
        self._simulator, self._every = simulator, max(1, job.ticks // MAX_POINTS)
        self._extra = MAX_EXTRA_POINTS if job.closes else 0
        self._prices: tuple[tuple[bytes, int], ...] = ()

    def on_tick(self, count: int, tick: RecordedMarket, has_award: bool) -> bool:
        """Add a point if one is due, and return whether it is a regular one."""
        periodic = count % self._every == 1 or self._every == 1
        if periodic or (self._extra and (has_award or self._has_moved(tick))):
            self._extra -= not periodic
            self._prices = tick.prices
            self._simulator.sample()
            self._simulator.score.add_values(tick.at_ms, api.plotted)
        return periodic

    def _has_moved(self, tick: RecordedMarket) -> bool:
        pairs = zip(self._prices, tick.prices, strict=False)
        return any(abs(new - old) * PLOTTED_MOVE > old for (_, old), (_, new) in pairs)
