"""Present a backtest on orders as a table, as JSON or as one HTML page."""

from collections.abc import Callable
from dataclasses import dataclass
from html import escape
from pathlib import Path
from typing import Any

from keeper.common.formatting import count
from keeper.common.units import PPM
from policies.api import USD
from policies.backtest import report
from policies.backtest.charts import Chart, Trace, html_of
from policies.backtest.routing.flow import OrderFlow
from policies.backtest.routing.simulator import FILLED, TOO_LARGE, TRANSFERS
from policies.backtest.score import MarketScore, Score
from policies.backtest.trial import Settings
from policies.data import export
from policies.data.orders import DAY_MS

BUILT_IN = "routing@max_security=3"
"""The built-in policy, allowed to use the simulated bridge."""
NO_ROUTING = "no routing"


@dataclass(frozen=True, slots=True)
class RoutingResults:
    """The scores of the tested policies, of the built-in one, and for routing of no routing."""

    source: str
    flow: OrderFlow
    settings: Settings
    scores: tuple[Score, ...]
    assumptions: tuple[str, ...]
    world: str
    """The words that name the keeper and its rivals."""

    @property
    def title(self) -> str:
        """The line above the table, which names the world."""
        orders = self.flow.orders
        days = count((orders[-1].at_ms - orders[0].at_ms) // DAY_MS + 1, "day")
        return f"{self.source}: {count(len(orders), 'order')} in {days}; {self.world}; money in USD"

    @property
    def remarks(self) -> tuple[str, ...]:
        """The sentences that follow the table. The last names the policy that earned most."""
        caveats = dict.fromkeys(text for score in self.scores for text in score.caveats)
        best = max(reversed(self.scores), key=lambda score: score.net)  # a tie goes to a baseline
        result = f"{best.policy} earns most on these orders."
        if len(level := [score.policy for score in self.scores if score.net == best.net]) > 1:
            result = f"{' and '.join(level)} earn the same on these orders."
        if best.policy == NO_ROUTING:
            result = "Doing nothing is best on these orders: no policy earns more by its transfers."
        advice = "`keeper policy compare` tells whether that is more than luck."
        return (*self.assumptions, *caveats, f"{result} {advice}")

    def rows(self) -> list[tuple[str, ...]]:
        """Return the table, the header first."""

        def row(label: str, cell: Callable[[Score], str]) -> tuple[str, ...]:
            return label, *map(cell, self.scores)

        def group(name: str) -> Callable[[Score], str]:
            return lambda score: _number_and_value(score.places.get(name, MarketScore()))

        causes = sorted({cause for score in self.scores for cause in _missed(score)})
        return [
            row("", lambda score: score.policy),
            row("net profit", lambda score: report.format_usd(score.net)),
            row("fees earned", lambda score: report.format_usd(score.gross)),
            row("rebates paid", lambda score: report.format_usd(score.rebates)),
            row("bridge fees", lambda score: report.format_usd(score.paid)),
            row("gas", lambda score: report.format_usd(score.gas)),
            row("transfers (value)", group(TRANSFERS)),
            row("orders filled (value)", group(FILLED)),
            row("share of the fillable value", lambda one: report.format_percent(self._share(one))),
            *(row(f"missed: {cause}", group(cause)) for cause in causes),
        ]

    def _share(self, score: Score) -> int:
        """Return the filled share of the orders' value, without those larger than all funds."""
        too_large = score.places.get(TOO_LARGE, MarketScore()).volume
        fillable = sum(order.amount for order in self.flow.orders) - too_large
        return score.volume * PPM // max(1, fillable)

    def as_json(self) -> dict[str, Any]:
        """Return all totals as plain data; money in µUSD."""
        return {
            "source": self.source,
            "world": self.title,
            "orders": len(self.flow.orders),
            "funds": self.settings.funds,
            "policies": [self._json_of(score) for score in self.scores],
            "remarks": list(self.remarks),
        }

    def _json_of(self, score: Score) -> dict[str, Any]:
        transfers = score.places.get(TRANSFERS, MarketScore())
        return {
            "policy": score.policy,
            "net": score.net,
            "fees": score.gross,
            "rebates": score.rebates,
            "bridge_fees": score.paid,
            "gas": score.gas,
            "transfers": transfers.tasks,
            "transferred": transfers.volume,
            "refused": score.refused,
            "filled": score.executed,
            "filled_ppm": self._share(score),
            "missed": {
                cause: {"orders": group.tasks, "value": group.volume, "fees": group.possible}
                for cause, group in _missed(score).items()
            },
        }

    def page(self) -> str:
        """Return the report as one HTML page that loads nothing."""
        traces = [
            Trace(one.policy, one.curves["at_ms"], [net / USD for net in one.curves["profit"]])
            for one in self.scores
        ]
        remarks = "".join(f"<li>{escape(text)}</li>" for text in self.remarks)
        return report.document(
            f"Backtest of {self.source}",
            f"<h1>Backtest</h1><p>{escape(self.title)}</p>{report.html_table(self.rows())}"
            f"<ul>{remarks}</ul>{html_of([Chart('Net profit', traces)])}",
        )

    def save(self, path: Path | str) -> None:
        """Write the report (.html), or every order's outcome and every transfer (.csv, .parquet).

        Raises:
            OSError: it cannot be written.
            ValueError: the name has another ending.
        """
        if (path := Path(path)).suffix == ".html":
            path.write_text(self.page(), encoding="utf-8")
        else:
            columns = export.closes_of(self.scores)
            ends = [lane.split() for lane in columns.pop("account")]
            columns["origin"] = [int(origin) for origin, _ in ends]
            columns["destination"] = [int(destination) for _, destination in ends]
            columns["reason"] = columns.pop("why")
            export.save(columns, path)

    def __str__(self) -> str:
        return "\n".join((self.title, report.text_table(self.rows()), *self.remarks))

    def _repr_html_(self) -> str:
        return report.framed(self.page())


def _missed(score: Score) -> dict[str, MarketScore]:
    return {name: one for name, one in score.places.items() if name not in (FILLED, TRANSFERS)}


def _number_and_value(group: MarketScore) -> str:
    return f"{group.tasks:,} ({group.volume // USD:,})"
