"""The results of a backtest, per policy, liquidation and decision. Money is in µUSD."""

from dataclasses import asdict, dataclass, field, replace
from typing import Any

import msgspec

from keeper.common.units import PPM
from policies.backtest.bonds import AuctionedBid
from policies.interface.view import MarketView
from policies.sandbox.limits import extra_s

MAX_POINTS = 600
"""Points of a plotted curve, about one per pixel."""
MAX_EXTRA_POINTS = 20_000
"""Further points at ticks with a price move or a liquidation, for a reader who zooms in."""
CURVES = ("at_ms", "price", "profit", "bad_debt", "regret", "equity")


class AwardResult(msgspec.Struct, frozen=True, array_like=True):
    """How one award ended."""

    at_ms: int
    result: str
    """executed, lost (a rival closed it), void (the account had healed), reverted, no-show.

    A duty is won or lost, and later served or missed. Each of its rescues is executed.
    """
    kind: str
    """perp, lending, order or duty."""
    market: str
    account: str
    task: str
    by: str
    """The policy, or the rival that won."""
    volume: int = 0
    """The value that was liquidated."""
    bid: int = 0
    """The policy's bid, or 0 without one."""
    price: int = 0
    """The price that the policy pays, or the winning rival's bid."""
    gas: int = 0
    profit: int = 0
    """The profit after every cost."""
    predicted: int = 0
    why: str = ""


class ReportedDecision(msgspec.Struct, frozen=True, array_like=True):
    """One decision on one view."""

    at_ms: int
    view: int
    task: str
    what: str
    """act, skip or defer."""
    price: int
    size: str
    """In decimal digits, because it may need 128 bits."""
    profit: int
    why: str


@dataclass(slots=True)
class MarketScore:
    """The tasks of one venue type and market, and the policy's results on them."""

    tasks: int = 0
    executed: int = 0
    lost: int = 0
    volume: int = 0
    net: int = 0
    possible: int = 0
    """The profit of all its tasks if each were won at its best moment for the minimum bid."""


@dataclass(slots=True)
class Score:
    """The totals of one policy, in µUSD."""

    policy: str
    ticks: int = 0
    tasks: int = 0
    executed: int = 0
    lost: int = 0
    void: int = 0
    """Acts without effect, such as awards whose account had recovered before the execution."""
    no_shows: int = 0
    """Awards that the policy won and did not execute."""
    refused: int = 0
    """Acts that a node would not try: without a size or steps, or above the own funds."""
    volume: int = 0
    gross: int = 0
    """The profit before auction prices."""
    paid: int = 0
    """Auction prices, or the fees of a policy that does not bid."""
    net: int = 0
    predicted: int = 0
    """The net profit that the policy itself expected."""
    bad_debt: int = 0
    worst_bad_debt: int = 0
    max_inventory: int = 0
    """The most own funds that were in use at once."""
    regret: int = 0
    """The best possible profit less the actual one."""
    gas: int = 0
    """Gas of executed and reverted liquidations. It is already deducted from `gross`."""
    capital: int = 0
    """Own funds at the start; 0 where they are not known."""
    drawdown: int = 0
    """The maximum drawdown of the net profit."""
    win_ppm: int = 0
    """Awards won, of all that were given."""
    return_ppm: int = 0
    """Net profit over own funds."""
    per_close: int = 0
    """Net profit over closes executed."""
    funding: int = 0
    """Net funding received on positions."""
    inside_ppm: int = 0
    """Hedging: the share of views with the exposure in bounds, while no venue was halted."""
    exposure: int = 0
    """The average absolute exposure to an asset."""
    tracking: int = 0
    """Tracking error: √Σ (profit or loss of the unhedged exposure in one view)²."""
    reverted: int = 0
    """Liquidations that paid gas for nothing, because their sale would have lost money."""
    duties: int = 0
    """Duties won. Their rescues count as `executed`, and their misses as `no_shows`."""
    premiums: int = 0
    """Premiums of the duties served, after rebates."""
    fees: int = 0
    """Fees earned by rescues."""
    penalties: int = 0
    """Bond lost by missed duties."""
    bond: int = 0
    """The most bond that the rules required for duties or awards at once."""
    duty_return_ppm: int = 0
    """Net profit over own funds and that bond."""
    yearly_premiums_ppm: int = 0
    """The premiums of a whole year at this rate, over own funds and that bond."""
    rewards: int = 0
    """The network's reward for executing awards; see rewards.py. It is not part of `net`."""
    total: int = 0
    """The net profit and the rewards."""
    rebates: int = 0
    """The part of `paid` that a simulated filler gave back to users."""
    bonuses: int = 0
    """With a bond: the bonuses of all keepers' liquidations."""
    collected: int = 0
    """The prices that all winners paid to the network for those."""
    collected_ppm: int = 0
    wait_ms: int = 0
    """With a bond: the mean time for which a task had no bid."""
    places: dict[str, MarketScore] = field(default_factory=dict)
    """The results by group of tasks, such as one market."""
    decide_p50_us: int = 0
    decide_p99_us: int = 0
    slow_views: int = 0
    """Views whose answer took more CPU time than a node allows a policy with `budget_ms`."""
    slowest_ms: int = 0
    budget_ms: int = 0
    decisions_hash: str = ""
    curves: dict[str, list[int]] = field(default_factory=lambda: {name: [] for name in CURVES})
    free_bonds: dict[str, list[int]] = field(default_factory=dict)
    """With a bond: each keeper's free bond at the times of `curves`, by its name."""
    bids: list[AuctionedBid] = field(default_factory=list)
    """With a bond: the policy's bids, thinned evenly to at most `MAX_EXTRA_POINTS`."""
    closes: list[AwardResult] = field(default_factory=list)
    said: list[ReportedDecision] = field(default_factory=list)
    """Every decision with its reason, if the backtest was asked to keep them."""
    values: dict[str, tuple[list[int], list[float]]] = field(default_factory=dict)
    """The times and values that the policy passed to `api.plot`, by name."""
    earnings: list[tuple[int, int]] = field(default_factory=list)
    """On orders: the time and the profit of each fill and transfer."""
    prints: str = ""
    """The last output that the policy printed."""
    of_duties: bool = False
    """Whether the backtest was one of protection policies."""
    of_orders: bool = False
    """Whether the backtest was one of filling policies on a node's record."""
    is_judged: bool = True
    """False if the source cannot show what this kind of policy earns."""
    caveats: list[str] = field(default_factory=list)
    """What the record lacks, in sentences."""
    _peak: int = 0

    def table(self) -> dict[str, Any]:
        """Return the deterministic totals, without curves and timings."""
        row = asdict(
            replace(self, curves={}, closes=[], said=[], values={}, free_bonds={}, bids=[])
        )
        for name in ("curves", "decide_p50_us", "decide_p99_us", "closes", "said", "prints"):
            del row[name]
        del row["_peak"], row["values"], row["of_duties"], row["of_orders"], row["caveats"]
        del row["is_judged"], row["slow_views"], row["slowest_ms"], row["budget_ms"]
        del row["free_bonds"], row["bids"], row["earnings"]
        return row

    def add_values(self, at_ms: int, values: dict[str, float]) -> None:
        """Add a point to the charts of the policy's own values."""
        for name, value in values.items():
            times, series = self.values.setdefault(name, ([], []))
            times.append(at_ms)
            series.append(value)

    def count_if_slow(self, view: MarketView, cpu_ms: int) -> None:
        """Count an answer for which a node would not have waited."""
        if cpu_ms > self.budget_ms and cpu_ms > self.budget_ms + 1000 * extra_s(view):
            self.slow_views += 1
            self.slowest_ms = max(self.slowest_ms, cpu_ms)

    def earn(self, amount: int) -> None:
        """Book a profit or a loss."""
        self.net += amount
        self._peak = max(self._peak, self.net)
        self.drawdown = max(self.drawdown, self._peak - self.net)

    def conclude(self) -> None:
        """Compute the ratios at the end of a run."""
        awards = self.executed + self.lost + self.void + self.no_shows + self.reverted
        if self.of_duties:  # one duty may have any number of rescues
            awards = self.duties + self.lost
        self.win_ppm = (awards - self.lost) * PPM // awards if awards else 0
        self.total = self.net + self.rewards
        self.per_close = self.net // self.executed if self.executed else 0
        self.return_ppm = self.net * PPM // self.capital if self.capital else 0
