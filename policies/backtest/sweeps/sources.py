"""What a sweep runs each combination of settings on: many worlds, prices, or a node's record.

A run's settings select its period by `first` and `ticks`. On a node's record, they count views.
"""

import math
from bisect import bisect_left
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from itertools import chain, product
from pathlib import Path

from msgspec.structs import replace

from policies.backtest import notebook
from policies.backtest.assumptions import assumptions_of, caveats_of, limits_of
from policies.backtest.judge import Description, Runner, Worlds, score_or_fault
from policies.backtest.parallel import Run
from policies.backtest.records import recorded
from policies.backtest.records.time_range import Moment, range_ms, within
from policies.backtest.runner import OnResult, count_ticks
from policies.backtest.score import Score
from policies.backtest.sweeps.setting_ranges import MAX_RUNS
from policies.backtest.trial import Settings
from policies.backtest.world import ON_ORDERS, WorldOptions
from policies.data.sources import notes_in
from policies.records.format import views_of
from policies.sandbox.process import PolicySpec
from policies.sandbox.session import run_blocking
from policies.views import DEFINITIONS


@dataclass(frozen=True, slots=True)
class SweepSource:
    """The backtests of one combination of settings, and how to run them."""

    cases: Sequence[tuple[int, Run]]
    """Each run with the number of its period."""
    run: Callable[[Sequence[Run], OnResult], None]
    headline: str
    remarks: Sequence[str]
    """A node's record adds what it lacks while it runs."""
    settings: Settings | None
    """The simulator's settings, or None for a node's record."""
    has_rest: bool = False
    """Whether prices follow those of the search."""

    @property
    def goal(self) -> str:
        """The field of a score that ranks settings. Rewards count where real rivals share them."""
        if (settings := self.settings) is None:
            return "total"
        has_rewards = settings.kind not in ON_ORDERS and (settings.against or settings.bond)
        return "total" if has_rewards else "net"


@dataclass(frozen=True, slots=True)
class Periods:
    """The range of one source, the number of its equal parts, and the runs of each part."""

    start: Moment
    end: Moment
    stretches: int
    seeds: int

    def cases_of(self, run: Run, ticks: int) -> list[tuple[int, Run]]:
        """Return the runs that divide one run over so many ticks.

        Raises:
            ValueError: a number is below 1, or the ticks are too few.
        """
        if self.seeds < 1 or self.stretches < 1:
            raise ValueError(
                f"seeds and stretches must be at least 1, not {self.seeds} and {self.stretches}"
            )
        if self.stretches > max(ticks, 1):
            raise ValueError(f"cannot split {ticks:,} ticks into {self.stretches:,} periods")
        if self.seeds * self.stretches > MAX_RUNS:
            raise ValueError(f"more than {MAX_RUNS:,} runs; use fewer seeds or stretches")
        length, cases = ticks // self.stretches, []
        for stretch, seed in product(range(self.stretches), range(self.seeds)):
            settings = replace(run.settings, seed=run.settings.seed + seed)
            if self.stretches > 1:
                settings = replace(settings, first=settings.first + stretch * length, ticks=length)
            cases.append((stretch, replace(run, settings=settings)))
        return cases


def of_worlds(
    worlds: Worlds, spec: PolicySpec, description: Description, runner: Runner
) -> SweepSource:
    """Return the source that plays all worlds."""
    runs = worlds.runs_of(spec, description)
    cases = [(0, run) for run in runs]
    return SweepSource(cases, runner.run, worlds.headline, worlds.remarks, runs[0].settings)


def of_record(
    run: Run, name: str, venue: str, options: WorldOptions, periods: Periods, runner: Runner
) -> SweepSource:
    """Return the source that plays a run's record, which a node wrote or which holds prices."""
    if not recorded.is_recorded(Path(run.record)):
        return _of_prices(run, name, options, periods, runner)
    options.check_recorded(name)
    return _of_node(run, name, venue, periods, runner)


def _of_prices(
    run: Run, name: str, options: WorldOptions, periods: Periods, runner: Runner
) -> SweepSource:
    """Return the source that plays a run's record of prices.

    Raises:
        ValueError: an option is invalid, or the range is empty.
    """
    record = Path(run.record)
    settings = options.settings_for(run.settings.kind, record)
    settings = within(record, settings, periods.start, periods.end)
    all_ticks = count_ticks(record)
    ticks = settings.ticks or all_ticks - settings.first
    remarks = assumptions_of(record, settings), limits_of(settings), caveats_of(settings)
    return SweepSource(
        cases=periods.cases_of(replace(run, settings=settings), ticks),
        run=runner.run,
        headline=notebook.headline_of(name, record, ticks, settings),
        remarks=(*chain(*remarks), *notes_in(record)),
        settings=settings,
        has_rest=settings.first + bool(settings.first) + ticks < all_ticks,
    )


def _of_node(run: Run, name: str, venue: str, periods: Periods, runner: Runner) -> SweepSource:
    """Return the source that plays a node's record, as far as it is written now.

    Raises:
        RecordError: the record is damaged, or has no views for this kind of policy.
        ValueError: a record cannot judge this kind, or the range is empty.
    """
    if runner.cluster or periods.seeds > 1:
        raise ValueError(f"{name} is a node's record; omit --on and --seeds")
    record, venue = Path(run.record), venue or DEFINITIONS[run.settings.kind].label
    if reason := recorded.why_not_judged(venue):
        raise ValueError(reason)
    views, entries = recorded.length_of(record, venue)
    every_time = sorted(view.now_ms for view in views_of(record, venue))
    times = (*dict.fromkeys(every_time[:views]), math.inf)
    first, last = (bisect_left(times, at_ms) for at_ms in range_ms(periods.start, periods.end))
    if first == last:
        raise ValueError(f"{record}: has no views in this range of time")
    remarks = list(recorded.limits_of(venue))

    def backtest(one: Run) -> Score:
        settings, local = one.settings, runner.local
        rerun = partial(
            recorded.rerun_policy,
            one.policy,
            record,
            views=settings.ticks,
            venue=venue,
            entries=entries,
            between=(times[settings.first], times[settings.first + settings.ticks]),
            local=local.create(one.policy) if one.policy in local else None,
        )
        return run_blocking(rerun)

    def run_all(runs: Sequence[Run], on_result: OnResult) -> None:
        for at, one in enumerate(runs):
            result = score_or_fault(partial(backtest, one))
            if at == 0 and isinstance(result, Score):
                remarks.extend(text for text in result.caveats if text not in remarks)
            on_result(at, result)

    ranged = replace(run, settings=replace(run.settings, first=first, ticks=last - first))
    return SweepSource(
        cases=periods.cases_of(ranged, last - first),
        run=run_all,
        headline=notebook.recorded_headline(name, venue, last - first),
        remarks=remarks,
        settings=None,
        has_rest=times[last] < math.inf,
    )
