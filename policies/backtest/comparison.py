"""Present a verdict as tables, as JSON, or as one HTML page with a plot."""

from dataclasses import dataclass
from html import escape
from pathlib import Path
from statistics import fmean, median
from typing import Any

from keeper.common.amounts import approx_dollars
from policies.backtest import report
from policies.backtest.charts import Chart, Trace, html_of
from policies.backtest.verdict import (
    CONFIDENCE_PERCENT,
    MIN_WORLDS,
    UUSD_PER_USD,
    Outcomes,
    PairedDifference,
    PolicyVerdict,
    World,
)
from policies.data import export
from policies.data.export import Columns

Table = list[tuple[str, ...]]
"""Rows of text, the header first."""


@dataclass(frozen=True)
class PolicyComparison(PolicyVerdict):
    """A verdict with what its reader needs to know about the worlds."""

    measure: str = "profit"
    """The name of the compared figure."""
    remarks: tuple[str, ...] = ()
    """Sentences on the worlds' variables, constants and assumptions."""
    headline: str = ""
    """The line that names the worlds."""

    @property
    def title(self) -> str:
        """The heading of the tables."""
        return f"{self.measure} per world, over {len(self.worlds):,} worlds"

    @property
    def table(self) -> Columns:
        """One row per policy and world, as columns for pandas or polars; money in µUSD."""
        return export.columns_of(
            [
                {
                    "policy": one.policy,
                    "seed": world.seed,
                    "world": world.about,
                    "profit": None if isinstance(outcome, str) else outcome,
                    "fault": outcome if isinstance(outcome, str) else "",
                }
                for one in self.outcomes
                for world, outcome in zip(self.worlds, one.by_world, strict=True)
            ]
        )

    def tables(self) -> list[Table]:
        """Return the table of the policies, and that of their differences if there are any."""
        failed = [one for one in self.outcomes if one.faults]
        policies: Table = [("policy", "mean", "median", "lowest", "highest")]
        policies += (_policy_row(one) for one in (*self.ranking, *failed))
        interval = f"{CONFIDENCE_PERCENT} % interval"
        differences: Table = [("difference", "mean", interval, "ahead, behind", "worst world")]
        differences += map(_difference_row, self.differences)
        return [policies, differences] if self.differences else [policies]

    def details(self) -> list[str]:
        """Return a sentence for the worst world, and for each policy's first fault."""
        sentences = []
        if self.leads and (lead := min(self.leads, key=lambda one: one.worst)).worst:
            sentences.append(
                f"{lead.ahead} does worst against {lead.behind} in {_named(lead.worst_world)}."
            )
        for one in self.outcomes:
            for at, fault in list(one.faults.items())[:1]:
                sentences.append(f"{one.policy} first failed in {_named(self.worlds[at])}: {fault}")
        return sentences

    def as_json(self) -> dict[str, Any]:
        """Return the comparison as plain data; money in µUSD."""
        about = {"world": self.headline, "measure": self.measure, "remarks": list(self.remarks)}
        return super().as_json() | about

    def chart(self) -> Chart:
        """Return the leading policy's gain over each other, in each world and on average."""
        places = range(1, len(self.worlds) + 1)
        ends = [places[0], places[-1]]
        traces = []
        for lead in self.leads:
            gains = [gain / UUSD_PER_USD for gain in sorted(lead.by_world)]
            traces.append(Trace(f"{lead.ahead} less {lead.behind}", places, gains, dots=True))
        if self.leads and (interval := self.leads[0].interval):
            low, high = (end / UUSD_PER_USD for end in interval)
            name = f"{CONFIDENCE_PERCENT} % interval of the mean against {self.leads[0].behind}"
            traces.append(Trace(name, [*ends, *ends[::-1], ends[0]], [low, low, high, high, low]))
        traces.append(Trace("no difference", ends, [0, 0]))
        return Chart("Difference in USD in each world, from worst to best", traces, over_time=False)

    def page(self) -> str:
        """Return the comparison as one HTML page that loads nothing."""
        notes = "".join(f"<li>{escape(text)}</li>" for text in (*self.details(), *self.remarks))
        return report.document(
            "Comparison",
            f"<h1>Comparison</h1><p>{escape(self.headline)}</p>"
            f"<p><strong>{escape(self.sentence)}</strong></p>"
            f"{html_of([self.chart()] if self.leads else [])}<p>{escape(self.title)}</p>"
            f"{'<br>'.join(map(report.html_table, self.tables()))}<ul>{notes}</ul>",
        )

    def save(self, path: Path | str) -> None:
        """Write the page (.html), or a row per policy and world (.csv, .parquet).

        Raises:
            OSError: it cannot be written.
            ValueError: the name has another ending.
        """
        path = Path(path)
        if path.suffix == ".html":
            path.write_text(self.page(), encoding="utf-8")
        else:
            export.save(self.table, path)

    def __str__(self) -> str:
        tables = map(report.text_table, self.tables())
        ending = (*self.remarks, *self.details(), self.sentence)
        return "\n".join((self.headline, self.title, *tables, *ending))

    def _repr_html_(self) -> str:
        return report.framed(self.page())


def _named(world: World) -> str:
    return f"world {world.seed}" + (f" ({world.about})" if world.about else "")


def _policy_row(one: Outcomes) -> tuple[str, ...]:
    if one.faults:
        return one.policy, f"failed in {len(one.faults)}", "", "", ""
    return one.policy, *(
        approx_dollars(figure(one.profits)) for figure in (fmean, median, min, max)
    )


def _difference_row(one: PairedDifference) -> tuple[str, ...]:
    return (
        f"{one.ahead} less {one.behind}",
        approx_dollars(one.mean),
        " to ".join(map(approx_dollars, one.interval))
        if one.interval
        else f"needs {MIN_WORLDS} worlds",
        f"{sum(gain > 0 for gain in one.by_world)}, {sum(gain < 0 for gain in one.by_world)}",
        f"{approx_dollars(one.worst)} in {one.worst_world.seed}",
    )
