"""Run policies in many worlds, which are crashes or weeks of orders, and compare their profits."""

from bdb import BdbQuit
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, islice
from pathlib import Path
from typing import Any, Protocol

from policies.api import Kind
from policies.backtest.assumptions import too_slow
from policies.backtest.comparison import PolicyComparison
from policies.backtest.crash_worlds import CrashWorlds
from policies.backtest.in_process import LocalPolicies
from policies.backtest.parallel import Run, run_local, run_on_cluster
from policies.backtest.routing.runs import OrderWorlds
from policies.backtest.runner import LoadFault, OnResult
from policies.backtest.score import Score
from policies.backtest.verdict import MAX_WORLDS, Outcomes, World
from policies.backtest.world import ON_ORDERS, WorldOptions
from policies.records.format import RecordError
from policies.sandbox.process import PolicyFault, PolicySpec
from policies.sandbox.session import run_blocking

RANKED_KINDS = (Kind.LIQUIDATION, Kind.DELEVERAGE, Kind.PROTECTION, *ON_ORDERS)
"""The kinds of policy whose purpose is a profit."""
_NO_CHARTS = 1 << 62
"""With this number of ticks, a backtest samples its charts only at the start and the end."""
Description = Mapping[str, Any]
"""A policy's manifest and the schema of its settings."""


class Worlds(Protocol):
    """Worlds whose records are written. `measure` names the figure that ranks policies."""

    worlds: tuple[World, ...]
    headline: str
    measure: str
    remarks: tuple[str, ...]

    def runs_of(self, spec: PolicySpec, description: Description) -> list[Run]:
        """Return the backtests that play a policy in all worlds."""
        ...

    def outcomes(self, name: str, results: Sequence[Score | PolicyFault]) -> Outcomes:
        """Return a policy's profit in each world, given the results of its backtests."""
        ...


class _Weeks:
    """Weeks of orders, which one backtest plays."""

    measure = "net profit"

    def __init__(self, options: WorldOptions, kind: Kind, seeds: range, folder: Path) -> None:
        options.check_on_orders(kind)
        weeks = OrderWorlds(options.orders, seeds, options.settings, options.how, options.against)
        self._weeks, self._kind, self._folder = weeks, kind, folder
        self.worlds, self.headline = weeks.worlds, weeks.headline
        self.remarks: tuple[str, ...] = weeks.remarks

    def runs_of(self, spec: PolicySpec, description: Description) -> list[Run]:
        return self._weeks.runs([spec], self._kind, self._folder)

    def outcomes(self, name: str, results: Sequence[Score | PolicyFault]) -> Outcomes:
        return self._weeks.outcomes(name, results[0])


def seeds_of(first: int, worlds: int) -> range:
    """Return the seeds of some worlds.

    Raises:
        ValueError: the first seed or the number is out of range.
    """
    if not 0 < worlds <= MAX_WORLDS:
        raise ValueError(f"the number of worlds must be 1 to {MAX_WORLDS:,}, not {worlds:,}")
    if not 0 <= first < 2**62:
        raise ValueError(f"the seed must be 0 to 2**62, not {first}")
    return range(first, first + worlds)


def write_worlds(
    options: WorldOptions, kind: Kind, seeds: range, prices: Sequence[Path | str], folder: Path
) -> Worlds:
    """Return the worlds of a kind of policy, with their records in a folder.

    Raises:
        OSError: a file cannot be read or written.
        ValueError: an option is invalid, or profit is not this kind's purpose.
    """
    if kind not in RANKED_KINDS:
        raise ValueError(
            f"profit alone cannot rank {kind} policies; use `keeper policy backtest --vs`"
        )
    if kind not in ON_ORDERS:
        return CrashWorlds(options, kind, seeds, prices, folder)
    if prices:
        raise ValueError(f"{kind} policies are judged on orders; omit the prices")
    return _Weeks(options, kind, seeds, folder)


@dataclass(frozen=True, slots=True)
class Runner:
    """Where backtests run: in this process, on a cluster, or in `processes` (0: one per core)."""

    local: LocalPolicies
    cluster: str = ""
    processes: int = 0

    def run(self, runs: Sequence[Run], on_result: OnResult) -> None:
        """Pass on each run's score or fault with its index. Every run names its own record."""
        indices = []
        for at, run in enumerate(runs):
            if run.policy in self.local:
                backtest = partial(self.local.run, run, Path(run.record), _NO_CHARTS, closes=False)
                on_result(at, score_or_fault(backtest))
            else:
                indices.append(at)
        if not indices:
            return
        others, record = [runs[at] for at in indices], Path(runs[0].record)

        def on_other(at: int, result: Score | PolicyFault) -> None:
            on_result(indices[at], result)

        if self.cluster:
            run_on_cluster(self.cluster, others, record, _NO_CHARTS, on_other)
        else:
            work = partial(run_local, others, record, _NO_CHARTS, on_other)
            run_blocking(partial(work, max_processes=self.processes, closes=False))


def score_or_fault(backtest: Callable[[], Score]) -> Score | PolicyFault:
    """Return a backtest's score, or the exception of its policy as a fault."""
    try:
        return backtest()
    except RecordError, BdbQuit:
        raise
    except PolicyFault as fault:
        return fault
    except Exception as error:  # noqa: BLE001  a policy may raise anything
        return PolicyFault("exception", f"{type(error).__name__}: {error}")


def judge(
    worlds: Worlds,
    policies: Sequence[tuple[PolicySpec, Description]],
    runner: Runner,
    progress: Callable[[int, int], None],
) -> PolicyComparison:
    """Run policies in all worlds, and return their comparison.

    Raises:
        PolicyFault: a policy did not load, or one that was not compared failed.
    """
    by_policy = [worlds.runs_of(*policy) for policy in policies]
    runs = list(chain(*by_policy))
    results: dict[int, Score | PolicyFault] = {}

    def on_result(at: int, result: Score | PolicyFault) -> None:
        if isinstance(result, LoadFault):
            detail = f"{runs[at].policy.name}: {result.detail}"
            raise PolicyFault(result.cause, detail, result.trace)
        if isinstance(result, PolicyFault) and result.cause == "rival":
            raise result
        results[at] = result
        progress(len(results), len(runs))

    progress(0, len(runs))
    runner.run(runs, on_result)
    in_order = (results[at] for at in range(len(runs)))
    outcomes = tuple(
        worlds.outcomes(own[0].policy.name, list(islice(in_order, len(own)))) for own in by_policy
    )
    scores = [result for _, result in sorted(results.items()) if isinstance(result, Score)]
    caveats = dict.fromkeys(text for score in scores for text in score.caveats)
    remarks = (*worlds.remarks, *caveats, *too_slow(scores))
    return PolicyComparison(worlds.worlds, outcomes, worlds.measure, remarks, worlds.headline)
