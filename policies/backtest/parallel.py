"""Run many backtests in parallel, on this machine's cores or on a Ray cluster.

Locally there is one process per core. For a cluster, which needs the extra `cluster`, Ray sends
the market data and the policy to its workers.

A score depends only on the market data, policy and settings, so it is the same on any machine.

A `Run` describes one backtest, and its score holds the results.
"""

import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from importlib import import_module
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import msgspec
import trio

from keeper.common.errors import first_error, install_extra
from policies import api
from policies.backtest.runner import OnResult, job_of, run_policy, run_sequence
from policies.backtest.score import Score
from policies.backtest.trial import Settings
from policies.backtest.worker import TrialFinished, TrialJob
from policies.sandbox.own_files import files_of
from policies.sandbox.process import PolicyFault, PolicySpec

Progress = Callable[[int, int], None]
"""Receives (index of a run, ticks done)."""


class Run(msgspec.Struct, frozen=True):
    """One policy with one set of simulator settings."""

    policy: PolicySpec
    settings: Settings = Settings()
    record: str = ""
    """Its own market data file; empty: the one that all runs share."""


def cores() -> int:
    """Return how many backtests this machine can run at once."""
    return os.process_cpu_count() or 1


async def run_local(
    runs: Sequence[Run],
    record: Path,
    ticks: int,
    on_result: OnResult,
    *,
    max_processes: int = 0,
    progress: Progress = lambda _run, _done: None,
    closes: bool = True,
    decisions: bool = False,
) -> None:
    """Run backtests on this machine, and pass each result to `on_result` with its run's index.

    Args:
        runs: the backtests.
        record: the market data file.
        ticks: its number of ticks.
        on_result: receives each score or fault when it is ready, in no fixed order. If it raises,
            all runs end.
        max_processes: the number of processes; 0: one per core.
        progress: receives the progress of each run.
        closes: keep the details, which are every liquidation (close) and the policy's prints, and
            report progress.
        decisions: also keep every decision.

    Raises:
        RecordError: the record is damaged.
    """
    waiting = iter(enumerate(runs))

    async def run_with_details(run_index: int, run: Run) -> None:
        def report(_name: str, done: int) -> None:
            progress(run_index, done)

        result: Score | PolicyFault
        try:
            result = await run_policy(
                run.policy, run.record or record, run.settings, ticks, report, decisions=decisions
            )
        except PolicyFault as fault:
            result = fault
        on_result(run_index, result)

    def job(run: Run) -> TrialJob:
        return job_of(run.policy, run.record or record, run.settings, ticks)

    async def work() -> None:
        if closes:
            for run_index, run in waiting:
                await run_with_details(run_index, run)
        else:
            await run_sequence(((at, run.policy, job(run)) for at, run in waiting), on_result)

    try:
        async with trio.open_nursery() as nursery:
            for _ in range(min(max_processes or cores(), len(runs))):
                nursery.start_soon(work)
    except ExceptionGroup as group:
        raise first_error(group) from None


def run_on_cluster(
    address: str,
    runs: Sequence[Run],
    record: Path,
    ticks: int,
    on_result: OnResult,
) -> None:
    """Run backtests on the Ray cluster at `address`. Pass "ray" to start a local cluster.

    Flowkeeper must be installed there, and installed policies too; a policy given as a file is
    sent along with its modules and data files.

    Raises:
        ValueError: Ray is not installed, or a rival policy is given as a file.
    """
    if any(".py:" in rival.target for run in runs[:1] for rival in run.settings.against):
        raise ValueError("a cluster needs rival policies that are installed there, not files")
    try:
        ray: Any = import_module("ray")
    except ImportError:
        raise ValueError(f"a cluster needs Ray; {install_extra('cluster')}") from None
    started_here = not ray.is_initialized()
    if started_here:
        options = {} if address == "ray" else {"address": address}
        ray.init(**options, log_to_driver=False, include_dashboard=False, configure_logging=False)
    try:
        # Runs of one record follow each other, so only the latest record is kept.
        put_record = lru_cache(maxsize=1)(lambda path: ray.put(Path(path).read_bytes()))
        files = {run.policy.target: ray.put(_source_of(run.policy.target)) for run in runs}
        task = ray.remote(num_cpus=1)(_run_remote)
        waiting = list(enumerate(runs))[::-1]
        max_in_flight = 2 * max(1, int(ray.cluster_resources().get("CPU", 1)))
        in_flight: dict[Any, int] = {}
        while waiting or in_flight:
            while waiting and len(in_flight) < max_in_flight:
                run_index, run = waiting.pop()
                encoded = msgspec.msgpack.encode(run)
                record_ref = put_record(run.record or record)
                handle = task.remote(record_ref, files[run.policy.target], encoded, ticks)
                in_flight[handle] = run_index
            for done in ray.wait(list(in_flight))[0]:
                reply = msgspec.msgpack.decode(ray.get(done), type=TrialFinished | api.Fault)
                if isinstance(reply, api.Fault):
                    on_result(in_flight.pop(done), PolicyFault(reply.cause, reply.detail))
                else:
                    on_result(in_flight.pop(done), reply.score)
    finally:
        if started_here:
            ray.shutdown()


def _source_of(target: str) -> Mapping[str, bytes]:
    """Return the files of a policy that is given as a file; its own first."""
    path = Path(target.rpartition(":")[0])
    if path.suffix != ".py":
        return {}
    files = {path.name: path, **files_of(target)}
    return {name: file.read_bytes() for name, file in files.items()}


def _run_remote(
    record_bytes: bytes, files: Mapping[str, bytes], encoded_run: bytes, ticks: int
) -> bytes:
    """Run one backtest on a cluster worker, and return its encoded score."""
    run = msgspec.msgpack.decode(encoded_run, type=Run)
    with TemporaryDirectory(prefix="flowkeeper-") as folder:
        record = Path(folder) / "record"
        record.write_bytes(record_bytes)
        for name, text in files.items():
            (Path(folder) / name).parent.mkdir(parents=True, exist_ok=True)
            (Path(folder) / name).write_bytes(text)
        policy = run.policy
        if files:
            name = policy.target.rpartition(":")[2]
            policy = replace(policy, target=f"{Path(folder) / next(iter(files))}:{name}")
        try:
            score = trio.run(partial(run_policy, policy, record, run.settings, ticks, closes=False))
        except PolicyFault as fault:
            return msgspec.msgpack.encode(api.Fault(fault.cause, fault.detail))
    return msgspec.msgpack.encode(TrialFinished(score))
