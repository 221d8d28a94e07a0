"""Format a sweep as one HTML page."""

from collections.abc import Mapping, Sequence
from html import escape
from statistics import mean
from typing import Any

from policies.backtest.charts import Chart, Trace, html_of
from policies.backtest.report import UUSD_PER_USD, document, format_usd, html_table

Rows = Sequence[Mapping[str, Any]]
SHOWN_ROWS = 20
GOALS = {"net": "net profit", "total": "net profit with rewards"}
"""The label of each column that may rank the settings."""
HELD_OUT_TITLE = "the best settings on prices that they were not chosen on"
FAILED_TITLE = "settings with which the policy failed"


def held_out_table(held_out: Rows, goal: str) -> list[tuple[str, ...]]:
    """Return the results on other prices as a table, with its header."""
    return [
        (f"{GOALS[goal]} on", "best settings", f"built-in {held_out[0]['built_in']}"),
        *(
            (row["source"], f"failed: {row['fault']}", "")
            if "fault" in row
            else (row["source"], format_usd(row[goal]), format_usd(row[f"built_in_{goal}"]))
            for row in held_out
        ),
    ]


def failed_table(names: Sequence[str], failed: Rows) -> list[tuple[object, ...]]:
    """Return the settings that failed as a table, with its header."""
    columns = (*names, "runs", "fault")
    return [columns, *(tuple(row[name] for name in columns) for row in failed)]


def page(
    names: Sequence[str],
    ranking: Rows,
    held_out: Rows,
    goal: str,
    failed: Rows,
    remarks: Sequence[str],
) -> str:
    """Return the page of a sweep. `ranking` has one row per combination, the best first."""
    best = [
        (*names, GOALS[goal], "max drawdown"),
        *(
            (*(row[name] for name in names), format_usd(row[goal]), format_usd(row["drawdown"]))
            for row in ranking[:SHOWN_ROWS]
        ),
    ]
    body = "".join(f"<p>{escape(remark)}</p>" for remark in remarks)
    if held_out:
        body += f"<p>These are {HELD_OUT_TITLE}.</p>{html_table(held_out_table(held_out, goal))}"
    body += html_of([_chart(name, ranking, goal) for name in names]) + html_table(best)
    if failed:
        body += f"<p>These are {FAILED_TITLE}.</p>"
        body += html_table(failed_table(names, failed[:SHOWN_ROWS]))
    return document("Sweep", f"<h1>Sweep</h1>{body}")


def _chart(name: str, ranking: Rows, goal: str) -> Chart:
    """Return the best and the mean profit at each value of a setting."""
    title = f"{GOALS[goal].capitalize()} in USD over {name}"
    values = [row[name] for row in ranking]
    if not all(isinstance(value, int | float) for value in values):
        labels = sorted(set(map(str, values)))
        title += f" ({', '.join(f'{at}: {label}' for at, label in enumerate(labels))})"
        values = [labels.index(str(value)) for value in values]
    profits: dict[float, list[float]] = {}
    for value, row in zip(values, ranking, strict=True):
        profits.setdefault(float(value), []).append(row[goal] / UUSD_PER_USD)
    xs = sorted(profits)
    traces = [Trace("best", xs, [max(profits[x]) for x in xs])]
    if len(xs) < len(ranking):
        traces.append(Trace("mean over the other settings", xs, [mean(profits[x]) for x in xs]))
    return Chart(title, traces, over_time=False)
