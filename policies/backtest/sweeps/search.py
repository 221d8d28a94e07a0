"""Search for the most profitable settings, and judge them in worlds that the search did not see.

    grid, random or guided settings ─▶ a backtest in each world ─▶ the best ─▶ verdict elsewhere

The best of many settings owes a part of its profit to luck, which does not come again. The verdict
therefore compares it with the untuned policy in other worlds.

The output file has the same bytes whether one machine or a cluster wrote it. A run in which the
policy fails is a row with its `fault` and without results.
"""

from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path
from statistics import mean
from tempfile import TemporaryDirectory
from typing import Any

from policies.api import Kind
from policies.backtest import notebook
from policies.backtest.assumptions import too_slow
from policies.backtest.in_process import LocalPolicies
from policies.backtest.judge import (
    RANKED_KINDS,
    Description,
    Runner,
    Worlds,
    judge,
    seeds_of,
    write_worlds,
)
from policies.backtest.parallel import Run
from policies.backtest.records.time_range import Moment, needed_prices
from policies.backtest.routing.runs import count_weeks
from policies.backtest.sweeps.guided_search import GuidedSearch
from policies.backtest.sweeps.results import Row, Sweep, column_of
from policies.backtest.sweeps.runs import SweepRuns
from policies.backtest.sweeps.setting_ranges import MAX_RUNS, SettingRange, combinations
from policies.backtest.sweeps.sources import Periods, SweepSource, of_record, of_worlds
from policies.backtest.trial import Settings
from policies.backtest.world import MEMBER_POLICY, ON_ORDERS, WorldOptions
from policies.data import export
from policies.data.sources import Opening, as_record
from policies.sandbox.discovery import fields_of
from policies.sandbox.process import PolicyFault, PolicySpec

CRASHES, WEEKS = 30, 8
"""The worlds that a search uses."""
TEST_WORLDS = 30
UNSEEN_SEED = 1_000_000
"""Added to the seed for the verdict's worlds. No search has as many."""


def sweep(
    source: Path | str | None,
    policy: str | PolicySpec | type[Any],
    choices: Mapping[str, Sequence[Any]] | Sequence[SettingRange],
    *,
    draw: int = 0,
    guided: int = 0,
    worlds: int = 0,
    test_worlds: int = TEST_WORLDS,
    prices: Sequence[Path | str] | Path | str = (),
    test: Sequence[Path | str] | Path | str = (),
    seeds: int = 1,
    stretches: int = 1,
    start: Moment = None,
    end: Moment = None,
    desk: str = "",
    out: Path | str | None = None,
    on: str = "",
    at_once: int = 0,
    progress: Callable[[int, int], None] = lambda _done, _all: None,
    against: Sequence[str] | str = (),
    settings: Settings | None = None,
    world: WorldOptions | None = None,
    **changes: Any,
) -> Sweep:
    """Run a policy with many settings, and return what each earned and the verdict on the best.

    Args:
        source: None for the worlds of `compare`; or one record, price file or named day.
        policy: a name, `module:Class` or `file.py:Class`; or a class, which runs in this process.
        choices: the values of each setting.
        draw: the number of random combinations; 0: all combinations.
        guided: the number of trials that Optuna chooses instead.
        worlds: the number of worlds to search on; 0: 30 crashes, 8 weeks, or half a file's weeks.
        test_worlds: the number of other worlds for the verdict; 0: no verdict.
        prices: price files or named days whose crashes replace the invented ones in the search.
        test: the same for the verdict. With a source, the best settings are backtested on each.
        seeds: with a source, the runs per combination, with other bids of the rivals.
        stretches: with a source, the number of its equal periods, each run separately.
        start: the first time of the source to search on.
        end: the time at which the search stops. The best settings are then tested on the rest.
        desk: a venue in a node's record; empty: the network's own tasks.
        out: a .csv or .parquet file for the rows, which also lets the sweep resume.
        on: the address of a Ray cluster, or `ray` to start one here.
        at_once: processes on this machine; 0: one per core.
        progress: receives (runs done, total runs) of the search, and then of the verdict.
        against: the rival policies, instead of the default ones.
        settings: the simulator's settings.
        world: the options of the world; by default, a new network.
        changes: single fields of `WorldOptions`.

    Raises:
        LookupError: there is no such policy, or it has no such setting.
        OSError: a file cannot be read or written.
        PolicyFault: the policy failed with every combination of settings.
        RecordError: the record is damaged.
        ValueError: there are no choices, or too many, or an option is invalid.
    """
    options = notebook.world_of(world, against, settings, changes)
    prices, tests = notebook.listed(prices), notebook.listed(test)
    if source is None and (seeds, stretches, start or end or desk or "") != (1, 1, ""):
        raise ValueError("--seeds, --walk-forward, --from, --to and --venue need a file or a day")
    if source is not None and (worlds or prices):
        raise ValueError(f"{source} is one world; omit it, or --worlds and --prices")
    if guided < 0 or (guided and draw):
        raise ValueError("a search is either random or guided, with at least one trial")
    path = None if out is None else Path(out)
    if path is not None:
        export.check_path(path)
    runner = Runner(LocalPolicies(), on, at_once)
    spec = notebook.resolve_policy(policy, runner.local, False, on)
    description = notebook.description_of(spec, runner.local)
    kind = notebook.kind_of([description["kind"]])
    ranges = _ranges_of(choices, spec, description)
    defaults = {name: one.get("default") for name, one in fields_of(description["schema"]).items()}
    search = (
        GuidedSearch(ranges, {**defaults, **spec.config}, options.settings.seed) if guided else None
    )
    configs = [] if search else combinations(ranges, draw, options.settings.seed)
    seen, unseen = _seeds_of(options, kind, worlds, test_worlds)
    with ExitStack() as stack:
        folder = Path(stack.enter_context(TemporaryDirectory(prefix="flowkeeper-")))
        if source is None:
            drawn = write_worlds(options, kind, seen, prices, folder)
            searched = of_worlds(drawn, spec, description, runner)
        else:
            for other in tests:  # a wrong name must not waste the search
                with as_record(other, options.how, Opening(1, step_s=3_600), options.data):
                    pass
            needed = needed_prices(start, end, [description], options.rival_names)
            record = stack.enter_context(options.as_record(source, needed))
            with_accounts = notebook.with_accounts(spec, description, record)
            run = Run(with_accounts, Settings(kind=kind), str(record))
            periods = Periods(start, end, stretches, seeds)
            searched = of_record(run, Path(source).name, desk, options, periods, runner)
        others: Worlds | None = None
        test_prices = tests if source is None else ()
        is_invented = bool(source or prices) and not test_prices
        lacks_signals = is_invented and options.settings.signals is not None
        if unseen and kind in RANKED_KINDS and not lacks_signals:
            test_options = _for_invented(options, searched) if is_invented else options
            others = write_worlds(test_options, kind, unseen, test_prices, folder)
        total = (guided or len(configs)) * len(searched.cases)
        if total > MAX_RUNS:
            raise ValueError(f"more than {MAX_RUNS:,} runs; use fewer settings, worlds or seeds")
        # A class has no file to hash, so its sweep cannot resume.
        saved_beside = None if spec in runner.local else path
        runs = SweepRuns(searched, saved_beside, lambda done: progress(done, total))
        if search:
            search.run(guided, runs.profits_of)
        else:
            runs.profits_of(configs)
        result = _result_of(runs, searched, ranges, spec, kind, path)
        varied = {choice.name for choice in ranges}
        kept = {name: value for name, value in spec.config.items() if name not in varied}
        untuned = replace(spec, config=kept)
        if others is not None:
            result = _with_verdict(result, untuned, description, others, runner, progress)
        runs.close()
    if source is None:
        return result
    rests: list[tuple[Path | str, Moment]] = [(source, end)] if end and searched.has_rest else []
    rests += ((other, None) for other in tests)
    tested = policy if isinstance(policy, type) else untuned
    return _with_held_out(result, tested, rests, seeds, desk, options)


def _ranges_of(
    choices: Mapping[str, Sequence[Any]] | Sequence[SettingRange],
    spec: PolicySpec,
    description: Description,
) -> list[SettingRange]:
    if isinstance(choices, Mapping):
        choices = [SettingRange(name, tuple(values)) for name, values in choices.items()]
    known = fields_of(description["schema"])
    for choice in choices:
        if choice.name not in known:
            raise LookupError(
                f"{spec.name} has no setting {choice.name!r} (known: {', '.join(known)})"
            )
    return list(choices)


def _seeds_of(
    options: WorldOptions, kind: Kind, worlds: int, test_worlds: int
) -> tuple[range, range]:
    """Return the seeds of the search's worlds and of the verdict's. A file's are its weeks."""
    first = abs(options.settings.seed)
    last_week = count_weeks(options.orders, options.how) if kind in ON_ORDERS else None
    if last_week is None:
        seen = seeds_of(first, worlds or (WEEKS if kind in ON_ORDERS else CRASHES))
        return seen, seeds_of(UNSEEN_SEED + first, test_worlds) if test_worlds else range(0)
    seen = seeds_of(first, worlds or max(1, (last_week + 1 - first) // 2))
    if test_worlds and seen.stop > last_week:
        raise ValueError(
            f"the file ends with week {last_week}, which leaves none for the verdict; give more"
            " orders or fewer --worlds"
        )
    return seen, seeds_of(seen.stop, test_worlds) if test_worlds else range(0)


def _for_invented(options: WorldOptions, searched: SweepSource) -> WorldOptions:
    """Return the options for invented crashes, which lack the markets of a user's accounts."""
    settings = searched.settings
    has_no_bond = settings is not None and settings.kind is Kind.LIQUIDATION and not settings.bond
    accounts = options.accounts if str(options.accounts).isdecimal() else 0
    return replace(options, accounts=accounts, unlimited_bond=has_no_bond or options.unlimited_bond)


def _result_of(
    runs: SweepRuns,
    source: SweepSource,
    ranges: Sequence[SettingRange],
    spec: PolicySpec,
    kind: Kind,
    out: Path | None,
) -> Sweep:
    """Write the rows, and return them with the policy that has the best settings."""
    if out is not None:
        export.save(export.columns_of(runs.rows), out)
    result = Sweep(
        rows=runs.rows,
        names=tuple(column_of(choice.name) for choice in ranges),
        headline=source.headline,
        remarks=(*source.remarks, *too_slow(list(runs.slow.values()))),
        goal=source.goal,
        kind=kind,
    )
    if not (ranking := result.best()):
        runs.close()
        failure = result.failed()[0]
        values = ", ".join(f"{name}={failure[name]}" for name in result.names)
        raise PolicyFault("every setting failed", f"with {values}: {failure['fault']}")
    best = {**spec.config, **{one.name: ranking[0][column_of(one.name)] for one in ranges}}
    return replace(result, policy=replace(spec, config=best))


def _with_verdict(
    result: Sweep,
    untuned: PolicySpec,
    description: Description,
    worlds: Worlds,
    runner: Runner,
    progress: Callable[[int, int], None],
) -> Sweep:
    assert result.policy is not None
    name = untuned.name.partition("@")[0]
    pair = replace(result.policy, name=f"tuned {name}"), replace(untuned, name=f"untuned {name}")
    try:
        verdict = judge(worlds, [(one, description) for one in pair], runner, progress)
    except PolicyFault as fault:  # the search's results must not be lost
        return replace(result, no_verdict=f"There is no verdict: {fault}")
    return replace(result, verdict=verdict)


def _with_held_out(
    result: Sweep,
    untuned: PolicySpec | type[Any],
    periods: Sequence[tuple[Path | str, Moment]],
    seeds: int,
    desk: str,
    options: WorldOptions,
) -> Sweep:
    """Backtest the best settings beside the built-in policy, on sources from some times on."""
    built_in = MEMBER_POLICY if result.kind is Kind.LIQUIDATION else result.kind.value
    best, rows = result.settings_of(result.best()[0]), []
    for source, since in periods:
        name = Path(source).name + (f" from {since}" if since else "")
        row: Row = {"source": name, "built_in": built_in}
        rows.append(row)
        try:
            tested = notebook.run(
                source,
                untuned,
                built_in,
                config=best,
                seeds=seeds,
                start=since,
                desk=desk,
                world=options,
            )
        except PolicyFault as fault:  # the search's results must not be lost
            row["fault"] = str(fault)
            continue
        row["world"] = tested.headline
        for prefix, scores in zip(("", "built_in_"), tested.scores, strict=True):
            for column in ("net", "total"):
                row[prefix + column] = round(mean(getattr(score, column) for score in scores))
    return replace(result, held_out=tuple(rows))
