"""The interface between `compare` and the code that runs one kind of policy in many worlds."""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from policies.api import Kind
from policies.backtest.comparison import PolicyComparison
from policies.backtest.in_process import LocalPolicies
from policies.backtest.parallel import Run, run_local, run_on_cluster
from policies.backtest.routing.flow import RoutingOptions
from policies.backtest.runner import LoadFault
from policies.backtest.score import Score
from policies.backtest.sweep_sources import score_or_fault
from policies.backtest.trial import Settings
from policies.data.series import ReadOptions
from policies.sandbox.process import PolicyFault, PolicySpec
from policies.sandbox.session import run_blocking

_NO_CHARTS = 1 << 62
"""With this number of ticks, a backtest samples its charts only at the start and the end."""


@dataclass(frozen=True, slots=True)
class CompareRequest:
    """The policies, the seeds of the worlds, and the other arguments of `compare`."""

    specs: Sequence[PolicySpec]
    descriptions: Sequence[Mapping[str, Any]]
    local: LocalPolicies
    kind: Kind
    seeds: range
    settings: Settings
    unlimited_bond: bool
    against: Sequence[str] | str
    prices: Sequence[Path | str]
    how: ReadOptions
    data: Path | str
    accounts: int | Path | str
    orders: RoutingOptions
    keep: Path | None
    on: str
    at_once: int
    progress: Callable[[int, int], None]


Judge = Callable[[CompareRequest], PolicyComparison]


def run_all(runs: Sequence[Run], request: CompareRequest) -> list[Score | PolicyFault]:
    """Return each run's score or fault. Every run names its own record.

    Raises:
        PolicyFault: a policy did not load, or one that was not compared failed.
    """
    results: dict[int, Score | PolicyFault] = {}

    def on_result(at: int, result: Score | PolicyFault) -> None:
        if isinstance(result, LoadFault):
            raise PolicyFault(
                result.cause, f"{runs[at].policy.name}: {result.detail}", result.trace
            )
        if isinstance(result, PolicyFault) and result.cause == "rival":
            raise result
        results[at] = result
        request.progress(len(results), len(runs))

    request.progress(0, len(runs))
    for at, run in enumerate(runs):
        if run.policy in request.local:
            backtest = partial(request.local.run, run, Path(run.record), _NO_CHARTS, closes=False)
            on_result(at, score_or_fault(backtest))
    indices = [at for at in range(len(runs)) if at not in results]
    others, record = [runs[at] for at in indices], Path(runs[0].record)

    def on_other(at: int, result: Score | PolicyFault) -> None:
        on_result(indices[at], result)

    if request.on:
        run_on_cluster(request.on, others, record, _NO_CHARTS, on_other)
    elif others:
        work = partial(run_local, others, record, _NO_CHARTS, on_other)
        run_blocking(partial(work, max_processes=request.at_once, closes=False))
    return [results[at] for at in range(len(runs))]
