"""A drill's report: one line per account, and whether all were liquidated."""

from collections.abc import Callable
from dataclasses import asdict, dataclass
from typing import Any

from keeper.common.units import PPM

Progress = Callable[[str, int], None]


def silent(_label: str, _done: int) -> None:
    """Ignore progress."""


@dataclass(slots=True)
class AccountRow:
    """One account of the report.

    Args:
        account: in hex.
        liquidated: whether a close succeeded and left it healthier, or with nothing open.
        price_ppm: the price of the last attempt, relative to the starting price.
        closes: the number of successful closes.
        predicted, realised: µUSD over all closes, after gas.
        health_before_ppm, health_after_ppm: health before and after the closes.
        why: the reason for the last decision, or the error.
    """

    account: str
    liquidated: bool = False
    price_ppm: int = PPM
    closes: int = 0
    predicted: int = 0
    realised: int = 0
    health_before_ppm: int = 0
    health_after_ppm: int = 0
    why: str = "never fell below its requirement"


@dataclass(frozen=True, slots=True)
class Drill:
    """The report of a drill."""

    accounts: int
    liquidated: int
    lines: tuple[AccountRow, ...]

    @property
    def complete(self) -> bool:
        """Whether every account was liquidated."""
        return self.liquidated == self.accounts

    def as_json(self) -> dict[str, Any]:
        """Return the report as plain data."""
        return {**asdict(self), "complete": self.complete}
