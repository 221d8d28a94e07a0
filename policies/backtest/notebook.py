"""Run a backtest in one call, from a command or a notebook.

    run(source, policy, …) ─▶ Results ─▶ print, tables for pandas and polars, one HTML page

The source is a record, a node's folder of records, a price file, or a built-in scenario such as
`sample`. report.py formats the results, and score.py computes them.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from policies.api import Kind
from policies.backtest import report
from policies.backtest.assumptions import (
    assumptions_of,
    caveats_of,
    limits_of,
    too_slow,
    what_seeds_vary,
)
from policies.backtest.in_process import LocalPolicies
from policies.backtest.parallel import Run, run_local, run_on_cluster
from policies.backtest.records import recorded
from policies.backtest.records.time_range import Moment, needed_prices, range_ms, within
from policies.backtest.runner import count_ticks
from policies.backtest.score import Score
from policies.backtest.simulators.deleverage import own_accounts
from policies.backtest.trial import Settings, load
from policies.backtest.world import MEMBER_POLICY, WorldOptions
from policies.data import export
from policies.data.export import Columns
from policies.data.sources import notes_in
from policies.records.format import PATH_SEED, head_of
from policies.sandbox.discovery import describe, fields_of, spec_of, with_settings
from policies.sandbox.host import PolicyFault, PolicySpec
from policies.sandbox.session import run_blocking
from policies.views import DEFINITIONS

Progress = Callable[[str, int, int], None]
"""Receives (policy, ticks done, total ticks)."""
MAX_SEEDS = 10_000


@dataclass(frozen=True, slots=True)
class Results:
    """The results of a backtest: one score per policy and seed."""

    source: str
    settings: Settings | None
    """The simulator's settings, or None for a node's record."""
    scores: tuple[tuple[Score, ...], ...]
    headline: str = ""
    """The line that names the world."""
    notes: tuple[str, ...] = ()
    """Corrections to the prices and accounts, and warnings about them."""
    assumptions: tuple[str, ...] = ()
    """The simulator's assumptions about gas, depth and bonds."""
    caveats: tuple[str, ...] = ()
    """Why the auctions may differ from live ones: weak rivals, or what a record lacks."""
    limits: tuple[str, ...] = ()
    """What the backtest cannot judge, such as the use of a scarce bond."""

    @property
    def remarks(self) -> tuple[str, ...]:
        """All sentences that follow the table."""
        return (*self.assumptions, *self.limits, *self.notes, *self.caveats)

    @property
    def table(self) -> Columns:
        """One row per policy and seed, as columns; money in µUSD."""
        rows = []
        for seeds in self.scores:
            for at, score in enumerate(seeds):
                row = score.table()
                del row["places"]  # the nested results per market
                rows.append({"seed": at + (self.settings.seed if self.settings else 0), **row})
        return export.columns_of(rows)

    @property
    def closes(self) -> Columns:
        """Every award and how it ended."""
        return export.closes_of([seed for seeds in self.scores for seed in seeds])

    @property
    def decisions(self) -> Columns:
        """Every decision with its reason, if `run` was asked to keep them."""
        return export.decisions_of([seed for seeds in self.scores for seed in seeds])

    @property
    def values(self) -> Columns:
        """The values that the policies passed to `policies.api.plot`, at the charts' points."""
        return export.values_of([seeds[0] for seeds in self.scores])

    def page(self) -> str:
        """Return the report as one HTML page that loads nothing."""
        return report.page(self.scores, self.settings, self.source, self.remarks, self.headline)

    def save(self, path: Path | str) -> None:
        """Write the report (.html), or all closes (.csv, .parquet).

        Raises:
            OSError: it cannot be written.
            ValueError: the name has another ending.
        """
        path = Path(path)
        if path.suffix == ".html":
            path.write_text(self.page(), encoding="utf-8")
        else:
            export.save(self.closes, path)

    def as_json(self) -> dict[str, Any]:
        """Return all totals as plain data."""
        remarks = {"assumptions": list(self.assumptions), "notes": list(self.notes)}
        remarks["caveats"] = list(self.caveats)
        remarks["limits"] = list(self.limits)
        about = {"world": self.headline, **remarks}
        return report.as_json(self.scores, self.settings, self.source) | about

    def __str__(self) -> str:
        lines = [
            ("", *(seeds[0].policy for seeds in self.scores)),
            *report.rows(self.scores, self.settings),
        ]
        return "\n".join((self.headline, report.text_table(lines), *self.remarks))

    def _repr_html_(self) -> str:
        return report.framed(self.page())


def run(
    source: Path | str,
    *policies: str | PolicySpec | type[Any],
    config: Mapping[str, Any] | None = None,
    seeds: int = 1,
    decisions: bool = False,
    desk: str = "",
    on: str = "",
    progress: Progress = lambda _name, _done, _all: None,
    start: Moment = None,
    end: Moment = None,
    in_process: bool = False,
    against: Sequence[str] | str = (),
    settings: Settings | None = None,
    world: WorldOptions | None = None,
    **changes: Any,
) -> Results:
    """Run policies over a record or a price file, and return their results.

    Args:
        source: a record, a price file, or a built-in scenario such as `sample`.
        policies: names, `module:Class` or `file.py:Class`, optionally with `@setting=value`. A
            class runs in this process.
        config: settings of the first policy.
        seeds: the number of runs with different rivals' bids, starting at the settings' seed.
            They share the prices and accounts, which `compare` varies.
        decisions: keep every decision, not only the liquidations.
        desk: a venue in a node's record; empty: the network's own tasks.
        on: the address of a Ray cluster.
        progress: receives the progress of each policy.
        start: the first time to play, such as "2024-08-05T01:30". Earlier prices fill the history.
        end: the time at which to stop.
        in_process: run the policies in this process, without the sandbox, as for a debugger.
        against: the rival policies, instead of the default ones.
        settings: the simulator's settings.
        world: the options of the world; by default, a new network.
        changes: single fields of `WorldOptions`.

    Raises:
        LookupError: there is no such policy.
        OSError: a file cannot be read.
        PolicyFault: a policy crashed, timed out or gave an invalid answer.
        RecordError: the record is damaged.
        ValueError: the source is neither a record nor prices, or policies are of several kinds.
    """
    if not 0 < seeds <= MAX_SEEDS:
        raise ValueError(f"the number of seeds must be 1 to {MAX_SEEDS}, not {seeds}")
    options = world_of(world, against, settings, changes)
    requested = policies or (MEMBER_POLICY,)
    local = LocalPolicies()
    specs = [resolve_policy(policy, local, in_process, on) for policy in requested]
    specs[0] = with_settings(specs[0], config)
    specs = distinct(specs)
    name = Path(source).name
    descriptions = [description_of(spec, local) for spec in specs]
    kind = kind_of([description["kind"] for description in descriptions])
    needed = needed_prices(start, end, descriptions, options.rival_names)
    with options.as_record(source, needed) as record:
        if recorded.is_recorded(record):  # a node wrote it, so nothing is simulated
            options.check_recorded(name)
            desk = desk or DEFINITIONS[kind].label
            rerun_scores = _rerun(specs, record, desk, progress, range_ms(start, end), local)
            lacks = tuple(dict.fromkeys(text for score in rerun_scores for text in score.caveats))
            return Results(
                source=name,
                settings=None,
                scores=tuple((score,) for score in rerun_scores),
                headline=recorded_headline(name, desk, rerun_scores[0].ticks),
                limits=recorded.limits_of(desk),
                caveats=(*lacks, *too_slow(rerun_scores)),
            )
        settings = within(record, options.settings_for(kind, record), start, end)
        specs = [
            with_accounts(spec, description, record)
            for spec, description in zip(specs, descriptions, strict=True)
        ]
        ticks = min(count_ticks(record) - settings.first, settings.ticks or 1 << 62)
        seeded_settings = [
            msgspec.structs.replace(settings, seed=settings.seed + at) for at in range(seeds)
        ]
        runs = [Run(spec, run_settings) for spec in specs for run_settings in seeded_settings]
        notes, assumed = notes_in(record), assumptions_of(record, seeded_settings[0])
        headline = headline_of(name, record, ticks, settings)

        def on_progress(run_index: int, done: int) -> None:
            progress(specs[run_index // seeds].name, done, ticks)

        rows = scores_of(runs, record, ticks, local, on_progress, cluster=on, decisions=decisions)
    grouped = tuple(tuple(rows[at : at + seeds]) for at in range(0, len(rows), seeds))
    return Results(
        source=name,
        settings=seeded_settings[0],
        scores=grouped,
        headline=headline,
        notes=notes,
        assumptions=assumed,
        caveats=(*caveats_of(seeded_settings[0]), *too_slow(rows)),
        limits=(*limits_of(seeded_settings[0]), *what_seeds_vary(seeded_settings[0], seeds)),
    )


def scores_of(
    runs: Sequence[Run],
    record: Path,
    ticks: int,
    local: LocalPolicies,
    progress: Callable[[int, int], None],
    *,
    cluster: str = "",
    decisions: bool = False,
) -> list[Score]:
    """Return each run's score, or raise its fault. `progress` gets (index of a run, ticks done)."""
    scores = {
        at: local.run(one, record, ticks, partial(progress, at), decisions=decisions)
        for at, one in enumerate(runs)
        if one.policy in local
    }
    others = [at for at in range(len(runs)) if at not in scores]

    def on_score(index: int, score: Score | PolicyFault) -> None:
        if isinstance(score, PolicyFault):
            raise score
        scores[others[index]] = score

    if cluster:
        run_on_cluster(cluster, runs, record, ticks, on_score)
    elif others:
        work = partial(run_local, [runs[at] for at in others], record, ticks, on_score)
        run_blocking(
            partial(work, progress=lambda at, done: progress(others[at], done), decisions=decisions)
        )
    return [scores[at] for at in range(len(runs))]


def world_of(
    world: WorldOptions | None,
    against: Sequence[str] | str,
    settings: Settings | None,
    changes: Mapping[str, Any],
) -> WorldOptions:
    """Return a world with the fields that a call gives as keywords."""
    world = replace(world or WorldOptions(), **changes)
    return replace(world, against=against or world.against, settings=settings or world.settings)


def listed(sources: Sequence[Path | str] | Path | str) -> list[Path | str]:
    """Return one source or several as a list."""
    return [sources] if isinstance(sources, str | Path) else list(sources)


def headline_of(name: str, record: Path, ticks: int, settings: Settings) -> str:
    """Return the line that names a backtest's world."""
    path = report.path_text(PATH_SEED in head_of(record))
    return f"{name}: {ticks:,} ticks with {path}; {report.world_text(settings)}."


def recorded_headline(name: str, venue: str, views: int) -> str:
    """Return the line that names a backtest on a node's record."""
    place = f" on {venue}" if venue else ""
    return f"{name}: {views:,} views of a node{place}, against the other keepers' bids."


def resolve_policy(
    policy: str | PolicySpec | type[Any], local: LocalPolicies, in_process: bool, cluster: str
) -> PolicySpec:
    """Return the spec of a policy, and add it to `local` if it runs in this process.

    Raises:
        LookupError: there is no such policy.
        ValueError: it is to run both here and on a cluster.
    """
    if cluster and (in_process or isinstance(policy, type)):
        raise ValueError("a cluster cannot run a policy of this process; name it as FILE:Class")
    if isinstance(policy, type):
        return local.add_class(policy)
    spec = policy if isinstance(policy, PolicySpec) else spec_of(policy)
    if in_process:
        local.import_spec(spec)
    return spec


def description_of(spec: PolicySpec, local: LocalPolicies) -> dict[str, Any]:
    """Return a policy's manifest and the schema of its settings."""
    return local.describe(spec) if spec in local else describe(spec.target)


def distinct(specs: Sequence[PolicySpec]) -> list[PolicySpec]:
    """Add the shortest distinct path to the names of different policies that have one name."""
    named = []
    for spec in specs:
        own = _location_of(spec)
        others = {_location_of(one) for one in specs if one.name == spec.name} - {own}
        ends = (own[-length:] for length in range(1, len(own)))
        end = next((end for end in ends if all(one[-len(end) :] != end for one in others)), own)
        named.append(replace(spec, name=f"{Path(*end)}:{spec.name}") if others else spec)
    return named


def _location_of(spec: PolicySpec) -> tuple[str, ...]:
    return Path(spec.target.rpartition(":")[0]).parts


def kind_of(kinds: Sequence[str]) -> Kind:
    """Return the kind of simulator that the policies need. An observer runs in any.

    Raises:
        ValueError: they need different ones.
    """
    needed = dict.fromkeys(kind for kind in kinds if kind != Kind.OBSERVER)
    if len(needed) > 1:
        raise ValueError(
            f"policies of kind {' and '.join(needed)} cannot be compared in one backtest"
        )
    return Kind(next(iter(needed), Kind.LIQUIDATION))


def with_accounts(spec: PolicySpec, description: Mapping[str, Any], record: Path) -> PolicySpec:
    """Give a deleverage policy the record's accounts, unless its settings name some."""
    if description["kind"] != Kind.DELEVERAGE or "accounts" not in fields_of(description["schema"]):
        return spec
    own = [account.hex() for account in own_accounts(load(record)[0])]
    if not own:
        raise ValueError("no account has a perp, which is what deleverage policies reduce")
    return replace(spec, config={"accounts": own, **spec.config})


def _rerun(
    specs: Sequence[PolicySpec],
    record: Path,
    venue: str,
    progress: Progress,
    between: tuple[float, float],
    local: LocalPolicies,
) -> list[Score]:
    views, entries = recorded.length_of(record, venue)

    def on_progress(name: str, done: int) -> None:
        progress(name, done, views)

    def rerun(spec: PolicySpec) -> Score:
        work = partial(recorded.rerun_policy, spec, record, views, venue, on_progress, entries)
        with local.imports_of(spec):
            return run_blocking(
                partial(work, between, local.create(spec) if spec in local else None)
            )

    return [rerun(spec) for spec in specs]
