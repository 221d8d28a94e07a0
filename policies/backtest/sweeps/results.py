"""The rows of a sweep, and the rankings that follow from them."""

from collections.abc import Iterable
from dataclasses import dataclass
from statistics import mean
from typing import Any

import tomlkit

from policies.api import Kind
from policies.backtest import report
from policies.backtest.comparison import PolicyComparison
from policies.backtest.sweeps import page as sweep_report
from policies.data import export
from policies.data.export import Columns
from policies.sandbox.process import PolicySpec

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
_OWN_COLUMNS = {*SCORE_COLUMNS, "run", "runs", "stretch", "seed", "fault", "best"}
Row = dict[str, Any]


def column_of(setting: str) -> str:
    """Return a setting's column, which must not be that of a score."""
    return f"setting.{setting}" if setting in _OWN_COLUMNS else setting


@dataclass(frozen=True, slots=True)
class Sweep:
    """The results of a sweep, with one row per run."""

    rows: tuple[Row, ...]
    names: tuple[str, ...]
    """The columns of the settings that vary."""
    headline: str = ""
    """The line that names the worlds of the search."""
    remarks: tuple[str, ...] = ()
    """The backtests' assumptions and limits, and the corrections to their input."""
    goal: str = "net"
    """The ranking's key: `net`, or `total` with a bond, rival policies or a node's record."""
    kind: Kind = Kind.LIQUIDATION
    policy: PolicySpec | None = None
    """The policy with the best settings."""
    held_out: tuple[Row, ...] = ()
    """For each period that was not searched: the `net` of the best settings, and `built_in_net`."""
    verdict: PolicyComparison | None = None
    """The best settings against the untuned policy, in worlds that the search did not use."""
    no_verdict: str = "The best settings were not judged in other worlds, so expect less of them."

    @property
    def conclusion(self) -> tuple[str, ...]:
        """The sentences that end a sweep: a tie at the top, the verdict's worlds, the verdict."""
        profits = [row[self.goal] for row in self.best()]
        tied = profits.count(profits[0])
        ties = [f"The first {tied} rows earned exactly the same."] if tied > 1 else []
        if self.verdict is None:
            return (*ties, self.no_verdict)
        worlds = f"The verdict's worlds, which the search did not see: {self.verdict.headline}"
        return (*ties, worlds, self.verdict.sentence)

    @property
    def has_lost(self) -> bool:
        """Whether the verdict found the best settings worse than the untuned policy."""
        return self.verdict is not None and self.verdict.winner == self.verdict.outcomes[-1].policy

    def toml(self) -> str:
        """Return the best settings as the lines for `keeper.toml`."""
        config = self.policy.config if self.policy else {}
        values = {name: value for name, value in config.items() if value is not None}
        return tomlkit.dumps({"policy": {self.kind.value: values}}).strip()

    def as_json(self, top: int) -> dict[str, Any]:
        """Return the `top` best settings and the verdict as plain data; money in µUSD."""
        return {
            "world": self.headline,
            "runs": len(self.rows),
            "goal": self.goal,
            "best": self.best()[:top],
            "failed": self.failed(),
            "forward": self.forward(),
            "held_out": self.held_out,
            "remarks": self.remarks,
            "toml": "" if self.has_lost else self.toml(),
            "verdict": self.verdict and self.verdict.as_json(),
            "conclusion": self.conclusion,
        }

    def page(self) -> str:
        """Return a page with the profit over each setting, which loads nothing."""
        remarks = (self.headline, *self.conclusion)
        return sweep_report.page(
            self.names, self.best(), self.held_out, self.goal, self.failed(), remarks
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
                means.append({**self.settings_of(rows[0]), "runs": len(rows), **scores})
        return sorted(means, key=lambda row: -row[self.goal])

    def failed(self) -> list[Row]:
        """Return each combination with failed runs: their number, and the first `fault`."""
        failures = ([row for row in runs if row["fault"]] for runs in self._by_settings())
        return [
            {**self.settings_of(rows[0]), "runs": len(rows), "fault": rows[0]["fault"]}
            for rows in failures
            if rows
        ]

    def forward(self) -> list[Row]:
        """Return the walk-forward test: the profit of each period's best settings in the next."""
        last = max(row["stretch"] for row in self.rows)
        results = []
        for stretch in range(last):
            settings = self.settings_of(self.best(stretch)[0])
            next_ranking = self.best(stretch + 1)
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

    def settings_of(self, row: Row) -> Row:
        """Return the values of the settings that vary."""
        return {name: row[name] for name in self.names}

    def _by_settings(self) -> Iterable[list[Row]]:
        groups: dict[tuple[str, ...], list[Row]] = {}
        for row in self.rows:
            groups.setdefault(tuple(str(row[name]) for name in self.names), []).append(row)
        return groups.values()
