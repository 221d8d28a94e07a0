"""Run policies over recorded market data, each in its own simulator (`worker.py`).

    run_policy ── TrialJob ──▶ child process: simulator, rivals, policy
               ◀── TrialProgress …, then TrialFinished or Fault

A backtest runs the policy's real code in the same sandbox as a node does. The same record, policy
and settings give an identical report.

A sweep runs many backtests to compare settings.
"""

from collections.abc import Callable, Iterator
from pathlib import Path

import msgspec
import trio

from policies import api
from policies.backtest.rival_policies import Launch, RivalPolicy
from policies.backtest.score import MAX_POINTS, Score
from policies.backtest.trial import Settings, load
from policies.backtest.worker import WALL_TIME_FACTOR, TrialFinished, TrialJob, TrialProgress
from policies.records.format import RecordError
from policies.sandbox.process import (
    CAUSES,
    EXIT_OUTPUT_S,
    SINGLE_THREAD_NUMPY_ENV,
    ChildProcess,
    PolicyFault,
    PolicySpec,
    child_command,
    search_path,
)

TIMEOUT_S = 5.0
"""The CPU time of one view."""
TRIAL_BOOT_S = 600.0
"""Timeout of a trial's start, which includes reading the record up to the trial's first tick."""
Progress = Callable[[str, int], None]
OnResult = Callable[[int, Score | PolicyFault], None]
"""Receives the index of a run, and its score or the fault that ended it."""
__all__ = ["MAX_POINTS", "TIMEOUT_S", "Score", "Settings", "count_ticks", "load", "run_policy"]

_RIVAL_MAIN = (
    "from policies.sandbox.worker import main;"
    f"main(sys.argv[2],sys.argv[3].encode(),0,{TIMEOUT_S * WALL_TIME_FACTOR / 2},0)"
)
"""A rival that does not answer ends before the backtest's own alarm blames the tested policy."""
_decode = msgspec.msgpack.Decoder(TrialProgress | TrialFinished | api.Fault).decode


class LoadFault(PolicyFault):
    """A policy did not load, so it would fail in the same way on any prices."""


async def run_policy(
    spec: PolicySpec,
    path: Path | str,
    settings: Settings,
    ticks: int,
    progress: Progress = lambda _name, _done: None,
    *,
    closes: bool = True,
    decisions: bool = False,
) -> Score:
    """Return the score of one policy over a record.

    Args:
        spec: the policy.
        path: the record.
        settings: the simulator's settings.
        ticks: the record's number of ticks, which sets the sampling interval of the plots.
        progress: receives (policy, ticks done).
        closes: keep every liquidation and report progress; a sweep needs neither.
        decisions: keep every decision with its reason.

    Raises:
        PolicyFault: the policy crashed, timed out or gave an invalid answer.
        RecordError: the record is damaged.
    """
    child = await ChildProcess.open_backtest_worker(spec, quiet=False)
    try:
        async with trio.open_nursery() as nursery:
            nursery.start_soon(child.drain)
            job = job_of(spec, path, settings, ticks, closes=closes, decisions=decisions)
            outcome = await _run_job(child, job, lambda done: progress(spec.name, done))
            await child.close_input()
            nursery.cancel_scope.deadline = trio.current_time() + EXIT_OUTPUT_S
    finally:
        await child.close()
    if isinstance(outcome, PolicyFault):
        outcome.add_output(child.printed)
    if isinstance(outcome, Exception):
        raise outcome
    outcome.prints = child.printed
    return outcome


async def run_sequence(
    jobs: Iterator[tuple[int, PolicySpec, TrialJob]], on_result: OnResult
) -> None:
    """Run backtests in sequence in one process, and pass each score or fault on with its index.

    Raises:
        RecordError: the record is damaged.
    """
    child: ChildProcess | None = None
    try:
        for run_index, spec, job in jobs:
            child = child or await ChildProcess.open_backtest_worker(spec, quiet=True)
            result = await _run_job(child, job)
            if isinstance(result, RecordError):
                raise result
            if isinstance(result, PolicyFault):  # the process may have ended or be stuck
                await child.close()
                child = None
            on_result(run_index, result)
    finally:
        if child is not None:
            await child.close()


def job_of(
    spec: PolicySpec,
    path: Path | str,
    settings: Settings,
    ticks: int,
    *,
    closes: bool = False,
    decisions: bool = False,
) -> TrialJob:
    """Return the request for a backtest's process; see `run_policy`."""
    return TrialJob(
        name=spec.name,
        target=spec.target,
        path=search_path(spec.target, spec.root),
        config=msgspec.json.encode(dict(spec.config)).decode(),
        memory=spec.memory_bytes,
        alarm_s=TIMEOUT_S,
        record=str(Path(path).absolute()),
        settings=settings,
        ticks=ticks,
        closes=closes,
        decisions=decisions,
        launches=tuple(None if one.is_built_in else _launch(one) for one in settings.against),
    )


def _launch(rival: RivalPolicy) -> Launch:
    config = msgspec.json.encode(rival.config).decode()
    command = child_command(rival.target, _RIVAL_MAIN, rival.target, config)
    return Launch(tuple(command), {"PYTHONHASHSEED": "0", **SINGLE_THREAD_NUMPY_ENV})


async def _run_job(
    child: ChildProcess, job: TrialJob, progress: Callable[[int], None] = lambda _done: None
) -> Score | PolicyFault | RecordError:
    try:
        await child.send(msgspec.json.encode(job))
        await child.load(TRIAL_BOOT_S, causes=CAUSES | {"record"})
    except PolicyFault as fault:
        if fault.cause == "record":
            return RecordError(fault.detail)
        return LoadFault(fault.cause, fault.detail, fault.trace)
    return await _receive_score(child, progress)


async def _receive_score(
    child: ChildProcess, progress: Callable[[int], None]
) -> Score | PolicyFault | RecordError:
    """Return a backtest's score with all rows that it sent, or the error that ended it."""
    rows = TrialProgress(0, [], [])
    while True:
        try:
            frame: TrialProgress | TrialFinished | api.Fault = _decode(await child.frame())
        except PolicyFault as fault:
            return fault
        match frame:
            case TrialProgress():
                rows.closes.extend(frame.closes)
                rows.decisions.extend(frame.decisions)
                progress(frame.ticks)
            case TrialFinished():
                # `closes` are the liquidations, and `said` the decisions with their reasons.
                frame.score.closes, frame.score.said = rows.closes, rows.decisions
                return frame.score
            case api.Fault(cause="record"):
                return RecordError(frame.detail)
            case api.Fault():
                return PolicyFault(frame.cause, frame.detail, frame.trace)


def count_ticks(path: Path | str) -> int:
    """Return how many market ticks a record has, checking all of it.

    Raises:
        RecordError: it is damaged.
    """
    return sum(1 for _ in load(path)[1])
