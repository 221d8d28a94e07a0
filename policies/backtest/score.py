"""What a backtest found out: one row per policy, one per close, one per decision; money in µUSD."""

from dataclasses import asdict, dataclass, field
from typing import Any

import msgspec

from keeper.common.units import PPM

MAX_POINTS = 600
"""Points of a plotted curve: more than a page has pixels helps nobody."""
CURVES = ("at_ms", "price", "profit", "bad_debt", "regret", "equity")


class AwardResult(msgspec.Struct, frozen=True, array_like=True):
    """How one award ended."""

    at_ms: int
    result: str
    """executed, lost (a rival closed it), void (the account had healed), reverted, no-show."""
    kind: str
    """perp or lending."""
    market: str
    account: str
    task: str
    by: str
    """The policy, or the rival that won."""
    volume: int = 0
    """What was closed."""
    bid: int = 0
    """What the policy offered; 0 where it did not bid."""
    price: int = 0
    """What the winner pays; of a rival, what it bid."""
    gas: int = 0
    profit: int = 0
    """After every cost."""
    predicted: int = 0
    why: str = ""


class ReportedDecision(msgspec.Struct, frozen=True, array_like=True):
    """One decision on one view."""

    at_ms: int
    view: int
    task: str
    what: str
    price: int
    size: int
    profit: int
    why: str


@dataclass(slots=True)
class MarketScore:
    """One kind of venue and market: what it offered, and what the policy made of it."""

    tasks: int = 0
    executed: int = 0
    lost: int = 0
    volume: int = 0
    net: int = 0
    possible: int = 0
    """What the best moments of its tasks would have brought at the reserve."""


@dataclass(slots=True)
class Score:
    """What one policy came to, µUSD."""

    policy: str
    ticks: int = 0
    tasks: int = 0
    executed: int = 0
    lost: int = 0
    void: int = 0
    no_shows: int = 0
    refused: int = 0
    """Acts that a node would not try: of no size, or repaying more than the own funds."""
    volume: int = 0
    gross: int = 0
    paid: int = 0
    net: int = 0
    predicted: int = 0
    bad_debt: int = 0
    worst_bad_debt: int = 0
    max_inventory: int = 0
    regret: int = 0
    gas: int = 0
    """Of executed and reverted closes; `gross` is after it."""
    capital: int = 0
    """Own funds at the start; 0 where they are not known."""
    drawdown: int = 0
    """The deepest fall of the net profit from a peak before."""
    win_ppm: int = 0
    """Awards won, of all that were given."""
    return_ppm: int = 0
    """Net profit over own funds."""
    per_close: int = 0
    """Net profit over closes executed."""
    funding: int = 0
    """Earned on positions, less what they paid."""
    inside_ppm: int = 0
    """Views without an announced stop in which a coin's net was within its band."""
    exposure: int = 0
    """What the net of a coin was worth on average, long or short."""
    tracking: int = 0
    """Tracking error: the root of the squared results of what stayed open, view by view."""
    reverted: int = 0
    """Liquidations that paid gas for nothing, because their sale would have lost money."""
    places: dict[str, MarketScore] = field(default_factory=dict)
    decide_p50_us: int = 0
    decide_p99_us: int = 0
    decisions_hash: str = ""
    curves: dict[str, list[int]] = field(default_factory=lambda: {name: [] for name in CURVES})
    closes: list[AwardResult] = field(default_factory=list)
    said: list[ReportedDecision] = field(default_factory=list)
    prints: str = ""
    _peak: int = 0

    def table(self) -> dict[str, Any]:
        """Return the numbers that follow from record, policy and settings: no curve, no time."""
        row = asdict(self)
        for name in ("curves", "decide_p50_us", "decide_p99_us", "closes", "said", "prints"):
            del row[name]
        del row["_peak"]
        return row

    def earn(self, amount: int) -> None:
        """Book a profit or a loss."""
        self.net += amount
        self._peak = max(self._peak, self.net)
        self.drawdown = max(self.drawdown, self._peak - self.net)

    def conclude(self) -> None:
        """Work out the shares once all is booked."""
        awards = self.executed + self.lost + self.void + self.no_shows + self.reverted
        self.win_ppm = (awards - self.lost) * PPM // awards if awards else 0
        self.per_close = self.net // self.executed if self.executed else 0
        self.return_ppm = self.net * PPM // self.capital if self.capital else 0
