"""Search for the most profitable settings, on a grid or at random, over seeds and periods.

A sweep runs one backtest for each combination of settings, period and seed. It appends each result
to OUT.part, so that an interrupted sweep resumes, and finally writes the output file OUT in the
order of the runs. OUT has the same bytes whether one machine or a cluster wrote it.

A run in which the policy fails is a row with its `fault` and without results.

A walk-forward test splits the record into periods (`stretches`), and scores the best settings of
each period on the next.
"""

import hashlib
import itertools
import json
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from statistics import mean
from typing import Any

import msgspec

from policies.api import Kind
from policies.backtest import report, sweep_report
from policies.backtest.in_process import LocalPolicies
from policies.backtest.notebook import (
    check_accounts_apply,
    check_recorded,
    description_of,
    kind_of,
    resolve_policy,
    with_accounts,
    with_rival_policies,
)
from policies.backtest.notebook import (
    run as backtest,
)
from policies.backtest.parallel import Run
from policies.backtest.recorded import is_recorded
from policies.backtest.rivals import read_rivals
from policies.backtest.score import Score
from policies.backtest.setting_ranges import MAX_RUNS, SettingRange, combinations
from policies.backtest.sweep_sources import PriceSource, RecordedSource
from policies.backtest.time_range import Moment, needed_prices
from policies.backtest.trial import Settings
from policies.data import export
from policies.data.export import Columns
from policies.data.series import ReadOptions
from policies.data.sources import Opening, as_record
from policies.records.format import files_in
from policies.sandbox.discovery import fields_of, source_of
from policies.sandbox.own_files import files_of
from policies.sandbox.process import PolicyFault

SCORE_COLUMNS = (
    "net", "return_ppm", "drawdown", "executed", "lost", "void", "no_shows", "win_ppm", "volume",
    "paid", "gas", "max_inventory", "bad_debt", "regret", "rewards", "total", "decisions_hash",
)  # fmt: skip
"""The fields of `Score` that a row reports. All but the last are numbers.

`lost` counts the tasks that went to rivals, `void` the actions without effect (as when the account
had recovered), and `no_shows` the awards that were won and not executed. In µUSD, `paid` is the
auction prices or fees, `max_inventory` the most own funds in use at once, and `regret` the best
possible profit less the actual one. `total` is the net profit with the `rewards`.
"""
Row = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Sweep:
    """The results of a sweep, with one row per run."""

    rows: tuple[Row, ...]
    names: tuple[str, ...]
    """The settings that vary."""
    assumptions: tuple[str, ...] = ()
    notes: tuple[str, ...] = ()
    """Corrections to the prices and accounts, and warnings about them."""
    held_out: tuple[Row, ...] = ()
    """For each period that was not searched: the `net` of the best settings, and `built_in_net`."""
    caveats: tuple[str, ...] = ()
    """Why the auctions may be easier than live ones."""
    goal: str = "net"
    """What ranks the settings: `net`, or `total` with a bond, rival policies or a node's record."""
    limits: tuple[str, ...] = ()
    """What the backtests cannot judge, such as the use of a scarce bond."""

    def page(self) -> str:
        """Return a page with the profit over each setting, which loads nothing."""
        return sweep_report.page(
            self.names, self.best(), self.held_out, self.goal, self.failed(), self.caveats
        )

    def _repr_html_(self) -> str:
        return report.framed(self.page())

    @property
    def table(self) -> Columns:
        """All runs as columns; money in µUSD."""
        return export.columns_of(self.rows)

    def best(self, stretch: int | None = None) -> list[Row]:
        """Return one row of means per combination of settings that never failed, the best first."""
        means = []
        for runs in self._by_settings():
            rows = [row for row in runs if stretch in (None, row["stretch"])]
            if rows and not any(row["fault"] for row in runs):
                scores = {
                    name: round(mean(row[name] for row in rows)) for name in SCORE_COLUMNS[:-1]
                }
                means.append({**self._settings_of(rows[0]), "runs": len(rows), **scores})
        return sorted(means, key=lambda row: -row[self.goal])

    def failed(self) -> list[Row]:
        """Return each combination with failed runs: their number, and the first `fault`."""
        failures = ([row for row in runs if row["fault"]] for runs in self._by_settings())
        return [
            {**self._settings_of(rows[0]), "runs": len(rows), "fault": rows[0]["fault"]}
            for rows in failures
            if rows
        ]

    def forward(self) -> list[Row]:
        """Return the walk-forward test: the profit of each period's best settings in the next."""
        last = max(row["stretch"] for row in self.rows)
        results = []
        for stretch in range(last):
            settings, next_ranking = (
                self._settings_of(self.best(stretch)[0]),
                self.best(stretch + 1),
            )
            next_result = next(row for row in next_ranking if settings.items() <= row.items())
            results.append(
                {
                    "stretch": stretch + 1,
                    **settings,
                    "net": next_result["net"],
                    "total": next_result["total"],
                    "best": next_ranking[0][self.goal],
                }
            )
        return results

    def _settings_of(self, row: Row) -> Row:
        return {name: row[name] for name in self.names}

    def _by_settings(self) -> Iterable[list[Row]]:
        groups: dict[tuple[str, ...], list[Row]] = {}
        for row in self.rows:
            groups.setdefault(tuple(str(row[name]) for name in self.names), []).append(row)
        return groups.values()


def sweep(
    source: Path | str,
    policy: str | type[Any],
    choices: Mapping[str, Sequence[Any]] | Sequence[SettingRange],
    *,
    draw: int = 0,
    seeds: int = 1,
    stretches: int = 1,
    rivals: str = "one",
    against: Sequence[str] | str = (),
    settings: Settings | None = None,
    opening: Opening | None = None,
    how: ReadOptions | None = None,
    data: Path | str = "",
    accounts: int | Path | str = 0,
    random_path: bool = False,
    out: Path | str | None = None,
    on: str = "",
    at_once: int = 0,
    progress: Callable[[int, int], None] = lambda _done, _all: None,
    start: Moment = None,
    end: Moment = None,
    test: Sequence[Path | str] | Path | str = (),
    desk: str = "",
) -> Sweep:
    """Run a policy with many settings and return what each earned.

    Args:
        source: a record, a price file, or a built-in scenario such as `sample`.
        policy: a name, `module:Class` or `file.py:Class`; or a class, which runs in this process.
        choices: the values of each setting.
        draw: the number of random combinations; 0: all combinations.
        seeds: runs per combination.
        stretches: the number of equal periods of the record, each run separately.
        rivals: `one` fixed bidder, a `crowd` of three that vary, or a JSON file.
        against: names of liquidation policies that also bid. The rewards then count in the ranking.
        settings: the simulator's settings.
        opening: the number of accounts, their seed and the tick length for a price file.
        how: resolves ambiguities of a price file.
        data: the folder with the files of real days; empty: the current one.
        accounts: a number of random accounts, or a file of accounts; 0: the source's.
        random_path: draw the path inside each candle from the settings' seed.
        out: a .csv or .parquet file for the rows, which also lets the sweep resume.
        on: the address of a Ray cluster, or `ray` to start one here.
        at_once: processes on this machine; 0: one per core.
        progress: receives (runs done, total runs).
        start: the first time of the source to search on.
        end: the time at which the search stops. The best settings are then tested on the rest.
        test: other sources on which the best settings are tested, beside the built-in policy.
        desk: a venue in a node's record; empty: the network's own tasks.

    Raises:
        LookupError: there is no such policy, or it has no such setting.
        OSError: a file cannot be read or written.
        PolicyFault: the policy failed with every combination of settings.
        RecordError: the record is damaged.
        ValueError: there are no choices, or too many, or more periods than ticks.
    """
    if seeds < 1 or stretches < 1:
        raise ValueError(f"seeds and stretches must be at least 1, not {seeds} and {stretches}")
    ranges = (
        [SettingRange(name, tuple(values)) for name, values in choices.items()]
        if isinstance(choices, Mapping)
        else list(choices)
    )
    path = None if out is None else Path(out)
    if path is not None:
        export.check_path(path)
    local = LocalPolicies()
    spec = named = resolve_policy(policy, local, False, on)
    description = description_of(spec, local)
    tests = [test] if isinstance(test, str | Path) else list(test)
    for other in tests:  # a wrong name must not waste the search
        with as_record(other, how, Opening(accounts=1, step_s=3_600), data):
            pass
    known = fields_of(description["schema"])
    for choice in ranges:
        if choice.name not in known:
            raise LookupError(
                f"{spec.name} has no setting {choice.name!r} (known: {', '.join(known)})"
            )
    run_settings = settings or Settings()
    run_settings = msgspec.structs.replace(
        run_settings,
        rivals=run_settings.rivals or read_rivals(rivals),
        kind=kind_of([description["kind"]]),
    )
    run_settings = with_rival_policies(run_settings, against, run_settings.kind)
    configs = combinations(ranges, draw, run_settings.seed)
    if len(configs) * seeds * stretches > MAX_RUNS:
        raise ValueError(f"more than {MAX_RUNS:,} runs; use fewer settings, seeds or stretches")
    check_accounts_apply(accounts, run_settings.kind)
    path_seed = run_settings.seed if random_path else None
    needed = needed_prices(start, end, [description], (one.target for one in run_settings.against))
    with as_record(source, how, opening, data, accounts, path_seed, needed) as record:
        searched: PriceSource | RecordedSource
        if is_recorded(record):
            check_recorded(str(source), settings or Settings(), against)
            if on or seeds > 1:
                raise ValueError(f"{source} is a node's record; omit --on and --seeds")
            searched = RecordedSource(record, run_settings, (start, end), desk)
        else:
            searched = PriceSource(record, run_settings, (start, end), on, at_once)
        ranged = searched.settings
        ticks = searched.ticks
        if stretches > max(ticks, 1):
            raise ValueError(f"{source}: cannot split {ticks:,} ticks into {stretches:,} periods")
        spec = with_accounts(spec, description, record)
        ticks_per_period = ticks // stretches
        plans: list[tuple[Row, Run]] = []
        for config, stretch, seed in itertools.product(configs, range(stretches), range(seeds)):
            plan_settings = msgspec.structs.replace(ranged, seed=run_settings.seed + seed)
            if stretches > 1:
                plan_settings = msgspec.structs.replace(
                    plan_settings,
                    first=ranged.first + stretch * ticks_per_period,
                    ticks=ticks_per_period,
                )
            row = {"run": len(plans), **config, "stretch": stretch, "seed": plan_settings.seed}
            plans.append((row, Run(replace(spec, config={**spec.config, **config}), plan_settings)))
        # A class has no file to hash, so its sweep cannot resume.
        digest = "" if spec in local else _digest(record, spec.target, plans, desk)
        saved = _SavedRows(path if digest else None, digest)
        remaining = [at for at in range(len(plans)) if at not in saved.rows]

        def save_score(run_index: int, result: Score | PolicyFault) -> None:
            at = remaining[run_index]
            saved.add(at, plans[at][0] | _columns_of(result))
            progress(len(saved.rows), len(plans))

        progress(len(saved.rows), len(plans))
        if remaining:
            searched.run([plans[at][1] for at in remaining], local, save_score)
    rows = tuple(saved.rows[at] for at in range(len(plans)))
    if path is not None:
        export.save(export.columns_of(rows), path)
        saved.close()
    names = tuple(choice.name for choice in ranges)
    has_rewards = against or run_settings.bond or isinstance(searched, RecordedSource)
    goal = "total" if has_rewards else "net"
    result = Sweep(
        rows,
        names,
        searched.assumptions,
        searched.notes,
        caveats=searched.caveats,
        goal=goal,
        limits=searched.limits,
    )
    if not result.best():
        first_failure = result.failed()[0]
        values = ", ".join(f"{name}={first_failure[name]}" for name in names)
        raise PolicyFault("every setting failed", f"with {values}: {first_failure['fault']}")
    best = {name: result.best()[0][name] for name in result.names}
    built_in = "closer" if run_settings.kind is Kind.LIQUIDATION else run_settings.kind.value

    assumed = list(result.assumptions)
    unswept = replace(named, config={k: v for k, v in named.config.items() if k not in best})

    def tested_on(other: Path | str, since: Moment = None) -> Row:
        row = {
            "source": Path(other).name + (f" from {since}" if since else ""),
            "built_in": built_in,
        }
        try:
            tested = backtest(
                other, policy if isinstance(policy, type) else unswept, built_in, config=best,
                seeds=seeds, settings=run_settings, how=how, opening=opening, data=data,
                accounts=accounts, random_path=random_path, start=since, desk=desk,
            )  # fmt: skip
        except PolicyFault as fault:  # the search's results must not be lost
            return row | {"fault": str(fault)}
        if (tested.settings is None) != isinstance(searched, RecordedSource):
            sentences = (*tested.assumptions, *tested.limits)
            assumed.extend(f"{row['source']}: {sentence}" for sentence in sentences)
        return row | {
            prefix + column: round(mean(getattr(score, column) for score in runs))
            for prefix, runs in zip(("", "built_in_"), tested.scores, strict=True)
            for column in ("net", "total")
        }

    held_out = [
        *([tested_on(source, end)] if end and searched.has_rest else []),
        *map(tested_on, tests),
    ]
    return replace(result, held_out=tuple(held_out), assumptions=tuple(assumed))


def _columns_of(result: Score | PolicyFault) -> Row:
    if isinstance(result, PolicyFault):
        return {**dict.fromkeys(SCORE_COLUMNS), "fault": str(result)}
    return {**{name: getattr(result, name) for name in SCORE_COLUMNS}, "fault": ""}


def _digest(record: Path, target: str, plans: Sequence[tuple[Row, Run]], desk: str = "") -> str:
    """Return a hash of the record, the code and the runs, which must match to resume a sweep."""
    digest = hashlib.blake2b(digest_size=16)
    digest.update(desk.encode())
    for path in files_in(record):
        with path.open("rb") as file:
            digest.update(hashlib.file_digest(file, "blake2b").digest())
    code = sorted(Path(__file__).parents[1].rglob("*.py"))
    for one in (target, *(rival.target for rival in plans[0][1].settings.against)):
        digest.update(one.encode())
        if source := source_of(one):
            code += sorted(source.parent.glob("*.py"))
        code += files_of(one).values() if ".py:" in one else ()
    for path in dict.fromkeys(code):
        digest.update(path.read_bytes())
    for _, run in plans:
        digest.update(msgspec.json.encode((run.policy.config, run.settings)))
    return digest.hexdigest()


class _SavedRows:
    """The finished rows, saved beside the output file until the sweep is complete."""

    def __init__(self, out: Path | None, digest: str) -> None:
        self.rows: dict[int, Row] = {}
        self._path = None if out is None else out.with_name(out.name + ".part")
        if self._path is None:
            return
        lines = self._path.read_text("utf-8").splitlines() if self._path.exists() else []
        if lines and lines[0] == digest:
            for line in lines[1:]:
                try:
                    row = json.loads(line)
                except ValueError:  # the last line of a process that was killed
                    break
                self.rows[row["run"]] = row
        text = "".join(json.dumps(row) + "\n" for row in self.rows.values())
        self._path.write_text(f"{digest}\n{text}", encoding="utf-8")

    def add(self, at: int, row: Row) -> None:
        """Keep a row."""
        self.rows[at] = row
        if self._path is not None:
            with self._path.open("a", encoding="utf-8") as file:
                file.write(json.dumps(row) + "\n")

    def close(self) -> None:
        """Delete the .part file, once the result is written."""
        if self._path is not None:
            self._path.unlink(missing_ok=True)
