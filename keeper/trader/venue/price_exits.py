"""Close a position at a stop loss or a take profit, as a part of `protect`.

The step's `terms.exits` are the `PriceExits`. Its `progress.reached` names the limit that the
price has reached, so that a close is completed after a restart or a rebound.
"""

from collections.abc import Callable
from dataclasses import dataclass

from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError
from keeper.common.units import symbol
from keeper.trader.account.state import MarginAccountState, PerpPosition
from keeper.trader.account.statement import Statement


@dataclass(frozen=True, slots=True)
class PriceExits:
    """The limits of the longs (`side` 1) or the shorts (-1) of one market. 0 means no limit."""

    market: str
    side: int
    stop_e8: int
    take_e8: int

    def __str__(self) -> str:
        return f"close the {self.market} {'long' if self.side > 0 else 'short'} at " + " or ".join(
            self._limits(lambda *_: True)
        )

    def positions(self, state: MarginAccountState) -> list[PerpPosition]:
        """Return the positions that the limits apply to."""
        return [
            position
            for position in state.positions
            if position.market == self.market and position.size * self.side > 0
        ]

    def reached(self, state: MarginAccountState) -> str:
        """Return the limit that the price has reached, or an empty text."""
        return self.reached_at(next((position.price_e8 for position in self.positions(state)), 0))

    def reached_at(self, price: int) -> str:
        """Return the limit that a price in 10**-8 USD reaches, or an empty text."""
        limits = self._limits(lambda limit, direction: (price - limit) * direction >= 0)
        return limits[0] if price and limits else ""

    def confirmed(self, inputs: Statement) -> str:
        """Return the limit that is `reached`: by both feeds, if two disagree."""
        limit, feeds = self.reached(inputs.state), inputs.doubted.get(symbol(self.market))
        return limit if feeds is None or limit == self.reached_at(feeds.other.price_e8) else ""

    def warnings(self, state: MarginAccountState) -> list[str]:
        """Return a warning if keepers would liquidate the position before its stop loss."""
        price = self.positions(state)[0].liquidation_price_e8
        if not (price and self.stop_e8) or (self.stop_e8 - price) * self.side > 0:
            return []
        return [f"LIQUIDATION BEGINS AT {dollars(price // 100)}, before the stop loss"]

    def _limits(self, matches: Callable[[int, int], bool]) -> list[str]:
        limits = ("stop loss", self.stop_e8, -self.side), ("take profit", self.take_e8, self.side)
        return [
            f"the {name} of {dollars(limit // 100)}"
            for name, limit, direction in limits
            if limit and matches(limit, direction)
        ]


def exits_for(state: MarginAccountState, market: str, stop_e8: int, take_e8: int) -> PriceExits:
    """Return the limits for an account's position. `market` may be empty if it holds only one.

    Raises:
        ConfigError: the position is absent or ambiguous, or it would be closed at once.
    """
    sides = {
        (position.market, 1 if position.size > 0 else -1)
        for position in state.positions
        if market.strip().lower() in ("", position.market.lower())
    }
    if len(sides) != 1:
        held = ", ".join(sorted({position.market for position in state.positions})) or "nothing"
        raise ConfigError(
            "a stop loss or take profit needs a position on one side of one market",
            where="--market",
            remedy=f"the account holds {held}; protect a hedge with a health level",
        )
    exits = PriceExits(*sides.pop(), stop_e8, take_e8)
    if limit := exits.reached(state):
        price = dollars(exits.positions(state)[0].price_e8 // 100)
        raise ConfigError(
            f"the price of {price} has already reached {limit}",
            remedy="choose another limit, or close the position with `keeper trade intent hold`",
        )
    return exits
