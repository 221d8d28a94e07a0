"""Measure whether the bid that a sweep recommends is also good against other numbers of rivals."""

from policies.api import LiquidationPolicy, MarketView, TaskQuote, setting
from policies.backtest.sweeps.search import sweep
from policies.backtest.world import WorldOptions
from policies.data.sources import Opening
from tests.support.figures import at_least

PERCENTS = [85, 91, 93, 95, 97, 99, 100]
RIVALS = (1, 2, 3, 4)


class Share(LiquidationPolicy):
    """The tutorials' policy, with its share as a setting."""

    percent = setting(99, "Percent of the profit to bid.")

    def bid(self, quote: TaskQuote, view: MarketView) -> int:
        """Return the bid."""
        return quote.profit * self.percent // 100


def _profits(rivals: int) -> dict[int, int]:
    """Return each setting's profit with rewards against a number of `closer`s."""
    world = WorldOptions(
        against=["closer"] * rivals,
        rivals="crowd",
        unlimited_bond=True,
        opening=Opening(accounts=200, step_s=60),
    )
    found = sweep("sample", Share, {"percent": PERCENTS}, test_worlds=0, world=world)
    return {row["percent"]: row["total"] for row in found.best()}


def _worst_percent() -> float:
    """Return the lowest profit of any sweep's best setting in another, relative to its best."""
    sweeps = [_profits(rivals) for rivals in RIVALS]
    chosen = {max(profits, key=profits.__getitem__) for profits in sweeps}
    return min(100 * profits[best] / max(profits.values()) for profits in sweeps for best in chosen)


def print_sweep() -> None:
    """Print the figure."""
    at_least("arena.sweep.best_setting", _worst_percent(), "% of the best profit", 90)
