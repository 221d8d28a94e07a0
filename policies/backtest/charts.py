"""Draw the charts of backtests and sweeps into a page that loads nothing.

With Plotly (the extra `research`), the charts can be zoomed and share their horizontal axis. The
page then embeds its script. Plain SVG is drawn without it, and for readers that run no scripts.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from html import escape

from keeper.common.chart import LineChart

WIDTH, HEIGHT, BOTTOM_MARGIN = 720, 220, 24
DIGIT_WIDTH = 7
COLOURS = ("#2563eb", "#ea580c", "#16a34a", "#9333ea", "#0891b2", "#dc2626", "#a16207", "#6b7280")
MAX_SVG_POINTS = 2 * WIDTH


@dataclass(frozen=True, slots=True)
class Trace:
    """One named series of a chart."""

    name: str
    x: Sequence[float]
    y: Sequence[float]
    dots: bool = False
    """Whether its points are separate events, which no line joins."""


@dataclass(frozen=True, slots=True)
class Chart:
    """Traces over the time in ms, or over the values of a setting."""

    title: str
    traces: Sequence[Trace]
    over_time: bool = True


def html_of(charts: Sequence[Chart]) -> str:
    """Return charts as a part of a page."""
    if not charts:
        return ""
    plain = "".join(map(svg_of, charts))
    try:
        return f"{_zoomable(charts)}<noscript>{plain}</noscript>"
    except ImportError:
        return f"{plain}<p>With the extra <code>research</code>, these charts can be zoomed.</p>"


def _zoomable(charts: Sequence[Chart]) -> str:
    from plotly.subplots import make_subplots

    over_time = charts[0].over_time
    # Plotly reads some tags in a text, and names come from policies.
    titles = [escape(chart.title, quote=False) for chart in charts]
    figure = make_subplots(rows=len(charts), shared_xaxes=over_time, subplot_titles=titles)
    colours: dict[str, str] = {}
    joined = "lines" if over_time else "lines+markers"
    for row, chart in enumerate(charts, 1):
        for trace in chart.traces:
            is_new = trace.name not in colours
            colour = colours.setdefault(trace.name, COLOURS[len(colours) % len(COLOURS)])
            figure.add_scatter(
                x=list(trace.x), y=list(trace.y), row=row, col=1,
                name=escape(trace.name, quote=False), legendgroup=trace.name, showlegend=is_new,
                mode="markers" if trace.dots else joined, line={"color": colour},
            )  # fmt: skip
    figure.update_xaxes(type="date" if over_time else "linear", showticklabels=True)
    figure.update_layout(
        height=(HEIGHT + 40) * len(charts) + 80, template="plotly_white", hovermode="x",
        margin={"l": 20, "r": 20, "t": 60, "b": 20},
    )  # fmt: skip
    options = {"displaylogo": False, "showSendToCloud": False}
    return str(figure.to_html(options, full_html=False, include_plotlyjs=True, div_id="charts"))


def svg_of(chart: Chart) -> str:
    """Return one chart as a figure without scripts."""
    series = [
        [(x, y) for x, y in zip(trace.x, trace.y, strict=True) if math.isfinite(y)]
        for trace in chart.traces
    ]
    xs, ys = zip(*([point for points in series for point in points] or [(0, 0)]), strict=True)
    left, right, low, high = min(xs), max(xs), min(ys), max(ys)
    labels = [f"{y:,.2f}" if abs(y) >= 1 or not y else f"{y:.3g}" for y in (low, high)]
    margin = 12 + DIGIT_WIDTH * max(10, *map(len, labels))
    svg = LineChart(chart.title, (WIDTH, HEIGHT), (10, 0, BOTTOM_MARGIN, margin))
    for height, label in enumerate(labels):
        svg.grid_line(height, label)
    for part, anchor in enumerate(("start", "middle", "end")):
        x = left + (right - left) * part / 2
        moment = (
            f"{datetime.fromtimestamp(x / 1000, UTC):%Y-%m-%d %H:%M}" if chart.over_time else ""
        )
        svg.tick(part / 2, moment or f"{x:,.10g}", anchor)
    keys = ""
    for number, (trace, points) in enumerate(zip(chart.traces, series, strict=True)):
        colour = COLOURS[number % len(COLOURS)]
        keys += f'<span class="key" style="background:{colour}"></span>{escape(trace.name)}'
        shown = (*points[: -1 : 1 + len(points) // MAX_SVG_POINTS], *points[-1:])
        scaled = (
            ((x - left) / (right - left or 1), (y - low) / (high - low or 1)) for x, y in shown
        )
        if trace.dots:
            svg.dots(scaled, colour)
        else:
            svg.curve(scaled, colour, 4 * number)  # different dashes keep equal curves visible
    caption = escape(chart.title) + (keys if len(series) > 1 else "")
    return f"<figure><figcaption>{caption}</figcaption>{svg.svg(inline=True)}</figure>"
