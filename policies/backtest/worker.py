"""The child process of backtests, which runs the simulator and the policy together.

    TrialJob ─▶ Simulator.view ─▶ decide ─▶ apply_decisions ─▶ TrialProgress … TrialFinished

A trial is one backtest of one policy on a record, which is a file of market data. At each tick of
the record, the policy receives a view: the prices, accounts and positions that it can act on. The
host is the parent process.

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
from collections.abc import Iterator
from typing import Protocol

import msgspec

from keeper.common.quantile import P50, P99, quantile
from policies import api
from policies.api import Act, Defer, MarketView
from policies.backtest.score import MAX_POINTS, AwardResult, ReportedDecision, Score
from policies.backtest.simulators.deleverage import DeleverageSimulator
from policies.backtest.simulators.hedging import HedgingSimulator
from policies.backtest.simulators.inventory import InventorySimulator
from policies.backtest.trial import LiquidationSimulator, Settings, load_with_settings
from policies.records.format import RecordedMarket, RecordError, decisions_bytes
from policies.sandbox import worker as sandbox
from policies.sandbox.diagnosis import decoding_error, missing_size

ROWS_PER_MESSAGE = 2_000
"""Rows sent to the host at once, which keeps a message far below the pipe's size limit."""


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
    """Bytes that the policy may use in addition to the simulator."""
    alarm_s: float
    """A view that takes longer ends the process."""
    record: str
    settings: Settings
    ticks: int
    """The record's number of ticks, which sets the sampling interval of the plots."""
    closes: bool
    """Whether liquidations and progress are sent back in addition to the score."""
    decisions: bool
    """Whether every decision is sent back too."""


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


def simulator_for(name: str, start: MarketView, settings: Settings) -> Simulator:
    """Return the simulator for a kind of policy."""
    match settings.kind:
        case api.Kind.ROUTING | api.Kind.FILLING:
            return InventorySimulator(name, start, settings.kind, settings.seed, settings.costs())
        case api.Kind.DELEVERAGE:
            return DeleverageSimulator(name, start, settings.delay)
        case api.Kind.HEDGING:
            return HedgingSimulator(name, start, settings.seed)
        case _:
            return LiquidationSimulator(name, start, settings)


def _reported_decision(view: MarketView, decision: api.Decision) -> ReportedDecision:
    row = (view.now_ms, view.view, decision.task.hex())
    match decision:
        case Act():
            size = min(int(decision.size), (1 << 63) - 1)
            return ReportedDecision(
                *row, "act", decision.price, size, decision.profit, decision.why
            )
        case Defer():
            return ReportedDecision(*row, "defer", 0, 0, 0, decision.why)
        case _:
            return ReportedDecision(*row, "skip", 0, 0, 0, decision.why)


class _RawAnswer(msgspec.Struct, frozen=True, tag="answer"):
    """An answer whose decisions are still bytes."""

    decisions: tuple[msgspec.Raw, ...]


class _PolicyCaller:
    """Calls a policy in this process, and validates its answers as a node does.

    `hook` denies calls that a pure function does not need, and remembers the first one.
    """

    def __init__(self, policy: api.Policy, hook: sandbox.AuditHook) -> None:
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
        except BaseException as error:  # noqa: BLE001  a plug-in's call may raise anything
            return sandbox.denied_call_fault(self._hook, view.view) or sandbox.describe_fault(
                error, view.view
            )
        if len(self._state) > api.MAX_STATE_BYTES:
            return api.Fault("oversize", f"state of {len(self._state)} bytes")
        return sandbox.denied_call_fault(self._hook, view.view) or decisions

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
        trial_pid = os.fork()
        if not trial_pid:
            _run(job, current_view)
            return
        if code := os.waitstatus_to_exitcode(os.waitpid(trial_pid, 0)[1]):
            if code == -signal.SIGALRM and current_view[0] >= 0:
                message = f"no answer to view {current_view[0]} in {job.alarm_s:g} s"
                sandbox.Pipe().send(api.Fault("slow", message))
                return
            if code < 0:  # pass the signal on to the host as this process's own
                os.kill(os.getpid(), -code)
            sys.exit(code)


def _run(job: TrialJob, current_view: memoryview) -> None:
    """Run one trial and report to the host."""
    pipe = sandbox.Pipe()
    sys.path[:] = job.path.split(os.pathsep)
    try:
        start, ticks = load_with_settings(job.record, job.settings)
        simulator = simulator_for(job.name, start, job.settings)
    except (RecordError, ValueError, LookupError) as error:
        pipe.send(api.Fault("record", str(error)))
        return
    sandbox.limit(job.memory + sandbox.address_space())
    hook = sandbox.AuditHook()
    policy = sandbox.start(pipe, job.target, job.config.encode(), hook)
    if policy is None:
        return
    gc.collect()
    gc.freeze()
    try:
        pipe.send(
            _run_ticks(pipe, simulator, ticks, _PolicyCaller(policy, hook), job, current_view)
        )
    except RecordError as error:
        pipe.send(api.Fault("record", str(error)))


def _run_ticks(
    pipe: sandbox.Pipe,
    simulator: Simulator,
    ticks: Iterator[RecordedMarket],
    caller: _PolicyCaller,
    job: TrialJob,
    current_view: memoryview,
) -> TrialFinished | api.Fault:
    """Run the policy on every tick and send progress. Return the score or the policy's fault."""
    sample_every = max(1, job.ticks // MAX_POINTS)
    # `said` lists the policy's decisions.
    closes, reported = simulator.score.closes, simulator.score.said
    clock, count = time.perf_counter_ns, 0
    digest, times_us = hashlib.blake2b(digest_size=16), Counter[int]()
    for tick in ticks:
        count += 1
        view = simulator.view(tick.at_ms, tick.prices)
        current_view[0] = view.view
        signal.setitimer(signal.ITIMER_REAL, job.alarm_s)
        before = clock()
        answer = caller.decide(view)
        times_us[(clock() - before) // 1_000] += 1
        if isinstance(answer, api.Fault):
            signal.setitimer(signal.ITIMER_REAL, 0)
            return answer
        digest.update(decisions_bytes(answer))
        simulator.apply_decisions(view, answer)
        if job.decisions:
            reported.extend(_reported_decision(view, decision) for decision in answer)
        sampled = count % sample_every == 1 or sample_every == 1
        if sampled:
            simulator.sample()
        if not job.closes:
            closes.clear()
        elif sampled or len(closes) + len(reported) > ROWS_PER_MESSAGE:
            signal.setitimer(signal.ITIMER_REAL, 0)  # the alarm must not cut a frame short
            pipe.send(TrialProgress(count, closes, reported))
            closes.clear()
            reported.clear()
    signal.setitimer(signal.ITIMER_REAL, 0)
    simulator.sample()
    score = simulator.finish()
    if job.closes:
        pipe.send(TrialProgress(count, closes, reported))
    closes.clear()
    reported.clear()
    score.decisions_hash = digest.hexdigest()
    score.decide_p50_us, score.decide_p99_us = quantile(times_us, P50), quantile(times_us, P99)
    return TrialFinished(score)
