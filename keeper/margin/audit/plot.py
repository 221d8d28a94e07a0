"""Plot for `keeper audit risk`, as SVG, the value liquidated and the bad debt by price move.

left axis: µUSD as dollars, logarithmic      bottom axis: move of the market
red: liquidated      dark: bad debt      left of zero prices fall, right of it they rise
"""

from keeper.common.chart import LineChart
from keeper.common.units import PPM
from keeper.margin.audit.report import Report

WIDTH, HEIGHT, LEFT, BOTTOM, TOP, RIGHT = 760, 420, 90, 50, 40, 20
RED, DARK = "#c0392b", "#2c3e50"


def compact_dollars(amount: int) -> str:
    """Return µUSD as short dollars: 1.2 M$."""
    value, sign = abs(amount) / PPM, "-" if amount < 0 else ""
    for unit, size in (("T", 10**12), ("B", 10**9), ("M", 10**6), ("k", 10**3)):
        if value >= size:
            return f"{sign}{value / size:.1f} {unit}$"
    return f"{sign}{value:.0f} $"


def percent(ppm: int) -> str:
    """Return ppm as percent."""
    return f"{ppm / 10_000:g} %"


def svg(report: Report) -> str:
    """Return the plot of a report."""
    # `points` has one entry per price fall, and `rising` one per price rise, of size `fall_ppm`.
    top = max([p.liquidated for p in (*report.points, *report.rising)] + [10 * PPM])
    decades = len(str(top // PPM))
    widest = max(p.fall_ppm for p in report.points)

    def x(move: int) -> float:
        return (move + widest) / (2 * widest)

    def y(amount: int) -> float:
        level = 0.0 if amount < PPM else len(str(amount // PPM)) - 1 + _fraction(amount // PPM)
        return min(level / decades, 1.0)

    title = (
        f"Liquidation at risk: {report.count} accounts, {compact_dollars(report.gross)} notional"
    )
    chart = LineChart(title, (WIDTH, HEIGHT), (TOP, RIGHT, BOTTOM, LEFT), "#fff")
    chart.text(LEFT, 22, title, fill="#000")
    for decade in range(decades + 1):
        chart.grid_line(y(10**decade * PPM), compact_dollars(10**decade * PPM))
    for move in (-widest, -widest // 2, 0, widest // 2, widest):
        chart.tick(x(move), percent(move))
    moves = [(-p.fall_ppm, p) for p in reversed(report.points)]
    moves += [(p.fall_ppm, p) for p in report.rising]
    chart.curve([(x(move), y(p.liquidated)) for move, p in moves], RED)
    chart.curve([(x(move), y(p.bad_debt)) for move, p in moves], DARK)
    chart.text(LEFT, HEIGHT - 6, "liquidated", fill=RED)
    chart.text(LEFT + 80, HEIGHT - 6, "bad debt", fill=DARK)
    # The cascade multiplier is the largest further fall that liquidations cause, per unit of fall.
    note = f"move of all but stables; cascade multiplier {report.multiplier_ppm / PPM:.2f}"
    chart.text(WIDTH - RIGHT, HEIGHT - 6, note, "end")
    return chart.svg()


def _fraction(number: int) -> float:
    """Return the linear part of a logarithmic position inside its decade."""
    base = float(10 ** (len(str(number)) - 1))
    return (number / base - 1) / 9
