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
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import mean
from typing import Any

import msgspec

from policies.api import Kind
from policies.backtest import sweep_noise
from policies.backtest.assumptions import too_slow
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
from policies.backtest.sweep_results import SCORE_COLUMNS, Row, Sweep
from policies.backtest.sweep_sources import PriceSource, RecordedSource
from policies.backtest.time_range import Moment, needed_prices
from policies.backtest.trial import Settings
from policies.data import export
from policies.data.series import ReadOptions
from policies.data.sources import Opening, as_record
from policies.records.format import files_in
from policies.sandbox.discovery import fields_of, source_of
from policies.sandbox.own_files import files_of
from policies.sandbox.process import PolicyFault, PolicySpec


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
    noise_draws: int = 0,
) -> Sweep:
    """Run a policy with many settings and return what each earned.

    Args:
        source: a record, a price file, or a built-in scenario such as `sample`.
        policy: a name, `module:Class` or `file.py:Class`; or a class, which runs in this process.
        choices: the values of each setting.
        draw: the number of random combinations; 0: all combinations.
        seeds: runs per combination, with other bids of the rivals.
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
        noise_draws: the draws of other accounts on which the best two settings are run again.

    Raises:
        LookupError: there is no such policy, or it has no such setting.
        OSError: a file cannot be read or written.
        PolicyFault: the policy failed with every combination of settings.
        RecordError: the record is damaged.
        ValueError: there are no choices, or too many, or more periods than ticks.
    """
    if seeds < 1 or stretches < 1:
        raise ValueError(f"seeds and stretches must be at least 1, not {seeds} and {stretches}")
    sweep_noise.check_draws(noise_draws)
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

        slow: dict[str, Score] = {}

        def save_score(run_index: int, result: Score | PolicyFault) -> None:
            at = remaining[run_index]
            if isinstance(result, Score) and too_slow([result]):
                slow[result.policy] = result
            saved.add(at, plans[at][0] | _columns_of(result))
            progress(len(saved.rows), len(plans))

        progress(len(saved.rows), len(plans))
        if remaining:
            searched.run([plans[at][1] for at in remaining], local, save_score)
        rows = tuple(saved.rows[at] for at in range(len(plans)))
        if path is not None:
            export.save(export.columns_of(rows), path)
        has_rewards = against or run_settings.bond or isinstance(searched, RecordedSource)
        result = Sweep(
            rows,
            tuple(choice.name for choice in ranges),
            searched.assumptions,
            searched.notes,
            caveats=(*searched.caveats, *too_slow(list(slow.values()))),
            goal="total" if has_rewards else "net",
            limits=searched.limits,
            kind=run_settings.kind,
            settings=run_settings if isinstance(searched, PriceSource) else None,
        )
        noise = sweep_noise.ONE_RECORD
        if isinstance(searched, PriceSource):
            done = itertools.count(len(plans) + 1)
            noise = sweep_noise.measure_noise(
                _best_two(result, spec),
                searched,
                record,
                range(abs(run_settings.seed), abs(run_settings.seed) + noise_draws),
                result.goal,
                local,
                on_run=lambda: progress(next(done), len(plans) + 2 * noise_draws),
            )
    saved.close()
    if not result.best():
        first_failure = result.failed()[0]
        values = _text_of(result.settings_of(first_failure))
        raise PolicyFault("every setting failed", f"with {values}: {first_failure['fault']}")
    best = result.settings_of(result.best()[0])
    profits = [row[result.goal] for row in result.best()]
    if 1 < profits.count(profits[0]) < len(profits):
        ties = f"The first {profits.count(profits[0])} rows earned exactly the same."
        noise = replace(noise, sentence=f"{ties} {noise.sentence}")
    result = replace(result, noise=noise, policy=replace(named, config={**named.config, **best}))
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


def _text_of(config: Row) -> str:
    return ", ".join(f"{name}={value}" for name, value in config.items())


def _best_two(result: Sweep, spec: PolicySpec) -> dict[str, PolicySpec]:
    """Return the best settings and the first that earned less, if there are any, by name."""
    by_profit = {row[result.goal]: row for row in reversed(result.best())}
    configs = (result.settings_of(by_profit[profit]) for profit in sorted(by_profit)[:-3:-1])
    return {_text_of(one): replace(spec, config={**spec.config, **one}) for one in configs}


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
