"""Draw the profit of each fixed bid and of `pacing`, for each bond, on the scenario `sample`.

python -m scripts.tools.bids_picture > docs/images/bids.svg
"""

import sys
from collections.abc import Iterator, Sequence

import policies
from policies.api import USD
from policies.backtest.network_terms import bond_value
from policies.backtest.trial import Settings

BONDS_ETHER = (1, 4, 16)
BIDS_PERCENT = (10, 30, 50, 70, 90, 99)
PANEL_WIDTH = 240
AXIS_WIDTH = 200
LEFT = 65
TOP = 60
BOTTOM = 240
GRID_USD = 2_000
FIXED_COLOUR = "#1f6feb"
PACING_COLOUR = "#bc4c00"


def _profit_usd(policy: str, bond_ether: int) -> int:
    settings = Settings(bond=bond_value(bond_ether))
    results = policies.run("sample", policy, settings=settings, against=(), in_process=True)
    return results.scores[0][0].total // USD


def _text(x: float, y: float, text: str, anchor: str = "middle", colour: str = "#333") -> str:
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" fill="{colour}">{text}</text>'


def _panel(left: int, bond: int, fixed: Sequence[int], paced: int, top_usd: int) -> Iterator[str]:
    def x_of(percent: int) -> int:
        return left + AXIS_WIDTH * percent // 100

    def y_of(usd: int) -> int:
        return BOTTOM - (BOTTOM - TOP) * usd // top_usd

    yield _text(x_of(50), TOP - 12, f"Bonds of {bond} ETH")
    for usd in range(0, top_usd + 1, GRID_USD):
        yield f'<path d="M{left} {y_of(usd)}h{AXIS_WIDTH}" stroke="#ddd"/>'
        if left == LEFT:
            yield _text(left - 6, y_of(usd) + 4, f"${usd:,}", anchor="end")
    points = []
    for percent, usd in zip(BIDS_PERCENT, fixed, strict=True):
        points.append(f"{x_of(percent)},{y_of(usd)}")
        yield f'<circle cx="{x_of(percent)}" cy="{y_of(usd)}" r="3" fill="{FIXED_COLOUR}"/>'
        yield _text(x_of(percent), BOTTOM + 18, str(percent))
    yield f'<polyline points="{" ".join(points)}" fill="none" stroke="{FIXED_COLOUR}"/>'
    yield _text(x_of(50), BOTTOM + 38, "fixed bid, % of the profit", colour=FIXED_COLOUR)
    line = f"M{left} {y_of(paced)}h{AXIS_WIDTH}"
    yield f'<path d="{line}" stroke="{PACING_COLOUR}" stroke-dasharray="5 3"/>'
    yield _text(x_of(100), y_of(paced) - 7, "pacing", anchor="end", colour=PACING_COLOUR)


def plot() -> Iterator[str]:
    """Yield the lines of the SVG file."""
    fixed = {}
    paced = {}
    bidders = [f"closer@min_profit=0,bid_share_ppm={percent * 10_000}" for percent in BIDS_PERCENT]
    for bond in BONDS_ETHER:
        fixed[bond] = [_profit_usd(bidder, bond) for bidder in bidders]
        paced[bond] = _profit_usd("pacing", bond)
    highest = max(max(paced[bond], *fixed[bond]) for bond in BONDS_ETHER)
    top_usd = (highest // GRID_USD + 1) * GRID_USD
    width = LEFT + PANEL_WIDTH * len(BONDS_ETHER)
    yield (
        f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {BOTTOM + 50}"'
        ' font-family="sans-serif" font-size="12">'
    )
    yield '<rect width="100%" height="100%" fill="#fff"/>'
    yield _text(
        width / 2, 20, "Profit with rewards on the day sample, against two keepers with pacing"
    )
    for at, bond in enumerate(BONDS_ETHER):
        yield from _panel(LEFT + at * PANEL_WIDTH, bond, fixed[bond], paced[bond], top_usd)
    yield "</svg>"


if __name__ == "__main__":
    sys.stdout.writelines(f"{line}\n" for line in plot())
