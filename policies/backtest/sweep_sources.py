"""Run the backtests of a sweep on simulated prices or on a node's record.

A run's settings select its period by `first` and `ticks`. On a node's record, they count views.
"""

import math
from bdb import BdbQuit
from bisect import bisect_left
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from msgspec.structs import replace

from policies.backtest import recorded
from policies.backtest.assumptions import assumptions_of, caveats_of, limits_of
from policies.backtest.in_process import LocalPolicies
from policies.backtest.parallel import Run, run_local, run_on_cluster
from policies.backtest.runner import OnResult, count_ticks
from policies.backtest.score import Score
from policies.backtest.time_range import Moment, range_ms, within
from policies.backtest.trial import Settings
from policies.data.sources import notes_in
from policies.records.format import RecordError, views_of
from policies.sandbox.process import PolicyFault
from policies.sandbox.session import run_blocking
from policies.views import DEFINITIONS


class PriceSource:
    """A range of a record of prices. `has_rest` is whether prices follow it."""

    def __init__(
        self,
        record: Path,
        settings: Settings,
        between: tuple[Moment, Moment],
        cluster: str,
        processes: int,
    ) -> None:
        self._record = record
        self._cluster = cluster
        self._processes = processes
        self.assumptions = assumptions_of(record, settings)
        self.limits = limits_of(settings)
        self.notes = notes_in(record)
        self.caveats = caveats_of(settings)
        self.settings = within(record, settings, *between)
        first = self.settings.first
        all_ticks = count_ticks(record)
        self.ticks = self.settings.ticks or all_ticks - first
        self.has_rest = first + bool(first) + self.ticks < all_ticks

    def run(self, runs: Sequence[Run], local: LocalPolicies, on_result: OnResult) -> None:
        """Run backtests of one policy in parallel, and keep only their scores."""
        ticks = runs[0].settings.ticks or self.ticks
        if self._cluster:
            run_on_cluster(self._cluster, runs, self._record, ticks, on_result)
        elif runs[0].policy in local:
            for at, run in enumerate(runs):
                backtest = partial(local.run, run, self._record, ticks, closes=False)
                on_result(at, score_or_fault(backtest))
        else:
            work = partial(run_local, runs, self._record, ticks, on_result)
            run_blocking(partial(work, max_processes=self._processes, closes=False))


class RecordedSource:
    """A range of a node's record, as far as it was written when the sweep began.

    Raises:
        RecordError: the record is damaged, or has no views for this kind of policy.
        ValueError: a record cannot judge this kind, or the range is empty.
    """

    notes: tuple[str, ...] = ()

    def __init__(
        self, record: Path, settings: Settings, between: tuple[Moment, Moment], venue: str
    ) -> None:
        self._record = record
        self._venue = venue or DEFINITIONS[settings.kind].label
        if reason := recorded.why_not_judged(self._venue):
            raise ValueError(reason)
        views, self._entries = recorded.length_of(record, self._venue)
        times = sorted(view.now_ms for view in views_of(record, self._venue))
        self._times = (*dict.fromkeys(times[:views]), math.inf)
        first, last = (bisect_left(self._times, at_ms) for at_ms in range_ms(*between))
        if first == last:
            raise ValueError(f"{record}: has no views in this range of time")
        self.ticks = last - first
        self.settings = replace(settings, first=first, ticks=self.ticks)
        self.has_rest = self._times[last] < math.inf
        self.assumptions: tuple[str, ...] = ()
        self.limits = recorded.limits_of(self._venue)
        self.caveats: tuple[str, ...] = ()

    def run(self, runs: Sequence[Run], local: LocalPolicies, on_result: OnResult) -> None:
        """Run backtests one after another, and keep the caveats of the first."""
        for at, run in enumerate(runs):
            result = score_or_fault(partial(self._backtest, run, local))
            if isinstance(result, Score):
                self.caveats = self.caveats or tuple(result.caveats)
            on_result(at, result)

    def _backtest(self, run: Run, local: LocalPolicies) -> Score:
        first = run.settings.first
        rerun = partial(
            recorded.rerun_policy,
            run.policy,
            self._record,
            views=run.settings.ticks,
            venue=self._venue,
            entries=self._entries,
            between=(self._times[first], self._times[first + run.settings.ticks]),
            local=local.create(run.policy) if run.policy in local else None,
        )
        return run_blocking(rerun)


def score_or_fault(backtest: Callable[[], Score]) -> Score | PolicyFault:
    """Return a backtest's score, or the exception of its policy as a fault."""
    try:
        return backtest()
    except (RecordError, BdbQuit):
        raise
    except PolicyFault as fault:
        return fault
    except Exception as error:  # noqa: BLE001  a policy may raise anything
        return PolicyFault("exception", f"{type(error).__name__}: {error}")
