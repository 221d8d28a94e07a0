"""Draw a line chart as SVG, without a plotting library, external fonts or scripts."""

from collections.abc import Iterable
from html import escape

AXIS, LABEL = "#8886", "#777"
"""Greys that are readable on light and dark backgrounds."""


class LineChart:
    """One chart. Positions are fractions of the plot area, from (0, 0) at its lower left corner.

    Args:
        title: the accessible name.
        size: width and height in pixels.
        margins: pixels above, right of, below and left of the plot area.
        background: a colour, or "none".
    """

    def __init__(
        self,
        title: str,
        size: tuple[int, int],
        margins: tuple[int, int, int, int],
        background: str = "none",
    ) -> None:
        (width, height), (self._top, right, bottom, self._left) = size, margins
        self._right, self._bottom = width - right, height - bottom
        self._attributes = (
            f'viewBox="0 0 {width} {height}" role="img" aria-label="{escape(title)}" '
            'font-family="sans-serif" font-size="12"'
        )
        self._parts = [f'<rect width="{width}" height="{height}" fill="{background}"/>']

    def _x(self, share: float) -> float:
        return self._left + (self._right - self._left) * share

    def _y(self, share: float) -> float:
        return self._bottom - (self._bottom - self._top) * share

    def text(self, x: float, y: float, text: str, anchor: str = "start", fill: str = LABEL) -> None:
        """Write text at a position in pixels."""
        place = f'x="{x:.1f}" y="{y:.1f}" text-anchor="{anchor}"'
        self._parts.append(f'<text {place} fill="{fill}">{escape(text)}</text>')

    def grid_line(self, y: float, label: str) -> None:
        """Draw a horizontal grid line, labelled on the left."""
        at = self._y(y)
        ends = f'x1="{self._left}" y1="{at:.1f}" x2="{self._right}" y2="{at:.1f}"'
        self._parts.append(f'<line {ends} stroke="{AXIS}"/>')
        self.text(self._left - 8, at + 4, label, "end")

    def tick(self, x: float, label: str, anchor: str = "middle") -> None:
        """Label a position on the horizontal axis."""
        self.text(self._x(x), self._bottom + 18, label, anchor)

    def curve(self, points: Iterable[tuple[float, float]], colour: str, gap: int = 0) -> None:
        """Draw a curve, dashed if it has a `gap` in pixels."""
        line = " ".join(f"{self._x(x):.1f},{self._y(y):.1f}" for x, y in points)
        style = f'fill="none" stroke="{colour}" stroke-width="1.8"'
        dashes = f' stroke-dasharray="6 {gap}"' if gap else ""
        self._parts.append(f'<polyline points="{line}" {style}{dashes}/>')

    def dots(self, points: Iterable[tuple[float, float]], colour: str) -> None:
        """Draw a dot at each point."""
        marks = (
            f'<circle cx="{self._x(x):.1f}" cy="{self._y(y):.1f}" r="2.5"/>' for x, y in points
        )
        self._parts.append(f'<g fill="{colour}">{"".join(marks)}</g>')

    def svg(self, *, inline: bool = False) -> str:
        """Return the chart as a file, or as an element of an HTML page."""
        namespace = "" if inline else 'xmlns="http://www.w3.org/2000/svg" '
        return "\n".join([f"<svg {namespace}{self._attributes}>", *self._parts, "</svg>\n"])
