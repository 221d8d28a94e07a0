"""The rows of a sweep, and the rankings that follow from them."""

from collections.abc import Iterable
from dataclasses import dataclass
from statistics import mean
from typing import Any

import tomlkit

from policies.api import Kind
from policies.backtest import report, sweep_noise, sweep_report
from policies.backtest.sweep_noise import NoiseTest
from policies.backtest.trial import Settings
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
    """The ranking's key: `net`, or `total` with a bond, rival policies or a node's record."""
    limits: tuple[str, ...] = ()
    """Sentences on the backtests' omissions, such as a scarce bond."""
    noise: NoiseTest = sweep_noise.NOT_TESTED
    """Whether the best settings stay ahead of the next best with other accounts."""
    policy: PolicySpec | None = None
    """The policy with the best settings."""
    kind: Kind = Kind.LIQUIDATION
    settings: Settings | None = None
    """The simulator's settings, or None for a node's record."""

    @property
    def rivals(self) -> str:
        """The other bidders in the auctions; empty if there were none."""
        if self.settings is None:
            return "against the other keepers' bids"
        bids = self.kind in (Kind.LIQUIDATION, Kind.PROTECTION)
        return report.rivals_text(self.settings) if bids else ""

    def toml(self) -> str:
        """Return the best settings as the lines for `keeper.toml`."""
        config = self.policy.config if self.policy else {}
        values = {name: value for name, value in config.items() if value is not None}
        return tomlkit.dumps({"policy": {self.kind.value: values}}).strip()

    def page(self) -> str:
        """Return a page with the profit over each setting, which loads nothing."""
        remarks = (self.noise.sentence, *self.caveats)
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
            settings, next_ranking = (
                self.settings_of(self.best(stretch)[0]),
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

    def settings_of(self, row: Row) -> Row:
        """Return the values of the settings that vary."""
        return {name: row[name] for name in self.names}

    def _by_settings(self) -> Iterable[list[Row]]:
        groups: dict[tuple[str, ...], list[Row]] = {}
        for row in self.rows:
            groups.setdefault(tuple(str(row[name]) for name in self.names), []).append(row)
        return groups.values()
