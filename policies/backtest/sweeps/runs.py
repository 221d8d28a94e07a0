"""Run the backtests of a sweep, and keep their rows so that an interrupted sweep resumes.

Each row is appended to OUT.part. The file counts only while the records, the code and the world are
unchanged, and a row only if the sweep asks for the same run again.
"""

import hashlib
import json
import math
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from statistics import fmean

import msgspec

from policies.backtest.assumptions import too_slow
from policies.backtest.parallel import Run
from policies.backtest.score import Score
from policies.backtest.sweeps.results import SCORE_COLUMNS, Row, column_of
from policies.backtest.sweeps.sources import SweepSource
from policies.records.format import files_in
from policies.sandbox.discovery import source_of
from policies.sandbox.own_files import files_of
from policies.sandbox.process import PolicyFault


class SweepRuns:
    """The rows of a sweep so far.

    Args:
        source: what each combination of settings is run on.
        out: the file beside which the rows are saved; None: they are not.
        progress: receives the number of finished runs.
    """

    def __init__(
        self, source: SweepSource, out: Path | None, progress: Callable[[int], None]
    ) -> None:
        self._source, self._progress = source, progress
        self._saved = _SavedRows(out, _digest(source) if out else "")
        self._tried: dict[str, range] = {}
        """The numbers of each combination's runs."""
        self._count = 0
        self.slow: dict[str, Score] = {}

    @property
    def rows(self) -> tuple[Row, ...]:
        """All rows, in the order of the runs."""
        return tuple(self._saved.rows[at] for at in range(self._count))

    def profits_of(self, configs: Sequence[Row]) -> list[float]:
        """Run the new combinations, and return each one's mean profit, or minus infinity."""
        plans: list[tuple[Row, Run]] = []
        for config in configs:
            if repr(config) not in self._tried:
                plans += self._plans_of(config)
        missing = [(row, run) for row, run in plans if not self._saved.has(row)]
        done = self._count - len(missing)

        def on_result(at: int, result: Score | PolicyFault) -> None:
            nonlocal done
            if isinstance(result, Score) and too_slow([result]):
                self.slow[result.policy] = result
            self._saved.add(missing[at][0] | _columns_of(result))
            done += 1
            self._progress(done)

        self._progress(done)
        self._source.run([run for _, run in missing], on_result)
        return [self._mean(self._tried[repr(config)]) for config in configs]

    def close(self) -> None:
        """Delete the saved rows, once the result is written."""
        self._saved.close()

    def _plans_of(self, config: Row) -> list[tuple[Row, Run]]:
        cases = self._source.cases
        numbers = self._tried[repr(config)] = range(self._count, self._count + len(cases))
        self._count = numbers.stop
        plans, values = [], {column_of(name): value for name, value in config.items()}
        for number, (stretch, run) in zip(numbers, cases, strict=True):
            row = {"run": number, **values, "stretch": stretch, "seed": run.settings.seed}
            policy = replace(run.policy, config={**run.policy.config, **config})
            plans.append((row, Run(policy, run.settings, run.record)))
        return plans

    def _mean(self, numbers: range) -> float:
        rows = [self._saved.rows[at] for at in numbers]
        if any(row["fault"] for row in rows):
            return -math.inf
        return fmean(row[self._source.goal] for row in rows)


def _columns_of(result: Score | PolicyFault) -> Row:
    if isinstance(result, PolicyFault):
        return {**dict.fromkeys(SCORE_COLUMNS), "fault": str(result)}
    return {**{name: getattr(result, name) for name in SCORE_COLUMNS}, "fault": ""}


def _digest(source: SweepSource) -> str:
    """Return a hash of the records, the code and the world."""
    runs = [run for _, run in source.cases]
    digest = hashlib.blake2b(source.headline.encode(), digest_size=16)
    for record in dict.fromkeys(run.record for run in runs):
        for path in files_in(Path(record)):
            with path.open("rb") as file:
                digest.update(hashlib.file_digest(file, "blake2b").digest())
    code = sorted(Path(__file__).parents[2].rglob("*.py"))
    for one in (runs[0].policy.target, *(rival.target for rival in runs[0].settings.against)):
        digest.update(one.encode())
        if path_of_code := source_of(one):
            code += sorted(path_of_code.parent.glob("*.py"))
        code += files_of(one).values() if ".py:" in one else ()
    for path in dict.fromkeys(code):
        digest.update(path.read_bytes())
    for run in runs:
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

    def has(self, plan: Row) -> bool:
        """Return whether a run with this number and these settings has a row."""
        row = self.rows.get(plan["run"], {})
        return all(name in row and row[name] == value for name, value in plan.items())

    def add(self, row: Row) -> None:
        """Keep a row."""
        self.rows[row["run"]] = row
        if self._path is not None:
            with self._path.open("a", encoding="utf-8") as file:
                file.write(json.dumps(row) + "\n")

    def close(self) -> None:
        """Delete the .part file, once the result is written."""
        if self._path is not None:
            self._path.unlink(missing_ok=True)
