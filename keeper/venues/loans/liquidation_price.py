"""Find the price move that liquidates a loan. No I/O.

Tokens that follow one asset move together, so WETH and wstETH form one group, and dollar
stablecoins stay where they are. The move is that of the group which needs the smallest one. It is a
rise if the loan owes more of that asset than it holds. A loan whose collateral and debt are in one
group is liquidated only when the collateral falls against the debt.
"""

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from functools import lru_cache
from typing import Protocol

from keeper.common.formatting import percent
from keeper.common.units import PPM
from keeper.venues.underlyings import underlying_of

_STAKED_ASSETS = ("ETH", "BTC", "AVAX", "BNB")
"""A symbol that ends in one of these, such as wstETH, LBTC or sAVAX, follows that asset."""
_STAKED_TOKENS = {"ETHX": "ETH", "MATICX": "POL", "STMATIC": "POL"}
MAX_FALL_PPM = 990_000
"""A larger fall is a rounding error of a loan that no fall of the group liquidates."""


class PricedToken(Protocol):
    """A debt or a collateral; see `TokenPosition`."""

    @property
    def symbol(self) -> str: ...  # noqa: D102
    @property
    def price(self) -> int: ...  # noqa: D102
    @property
    def value(self) -> int: ...  # noqa: D102
    @property
    def threshold_ppm(self) -> int: ...  # noqa: D102


@dataclass(frozen=True, slots=True)
class LiquidatingMove:
    """The move of one token's price, in ppm and negative for a fall, at which a loan is liquidated.

    `against` is the debt in whose units the price is stated; None stands for dollars. `rises` is
    whether a higher price harms the loan, also once the loan is past its liquidation price.
    """

    token: PricedToken
    move_ppm: int
    price: int
    rises: bool = False
    against: PricedToken | None = None

    def price_text(self, price: int) -> str:
        """Return the token with a price that is given in 10**-8 USD."""
        if self.against is None:
            return f"{self.token.symbol} at ${price / 10**8:,.{2 if price >= 10**9 else 4}f}"
        return f"{self.token.symbol} at {price / self.against.price:,.4f} {self.against.symbol}"

    @property
    def text(self) -> str:
        """The price, and the direction in which the market has to move."""
        price = self.price_text(self.price)
        if (self.move_ppm > 0) is not self.rises:
            return f"{price}, which it has passed"
        direction = "rise" if self.rises else "fall"
        return f"{price}, after a {direction} of {percent(abs(self.move_ppm))}"


@lru_cache(maxsize=1_024)
def price_group(symbol: str) -> str:
    """Return the asset whose price a token follows; empty for a dollar stablecoin."""
    name = underlying_of(symbol)[0]
    staked = (asset for asset in _STAKED_ASSETS if name.upper().endswith(asset))
    return _STAKED_TOKENS.get(name.upper()) or next(staked, name)


@lru_cache(maxsize=1_024)
def _is_unstaked(symbol: str) -> bool:
    return underlying_of(symbol)[0] == price_group(symbol)


def liquidating_move(
    collaterals: Sequence[PricedToken], debts: Sequence[PricedToken], health_ppm: int
) -> LiquidatingMove | None:
    """Return the smallest move that liquidates a loan, or None if no single price can."""
    if not collaterals or not debts:
        return None
    surplus = (health_ppm - PPM) * sum(debt.value for debt in debts)
    groups: dict[str, list[tuple[PricedToken, int]]] = defaultdict(list)
    for part in collaterals:
        groups[price_group(part.symbol)].append((part, part.value * part.threshold_ppm))
    for part in debts:
        groups[price_group(part.symbol)].append((part, -part.value * PPM))
    main, owed = collaterals[0], debts[0]
    moves = []
    if price_group(main.symbol) == price_group(owed.symbol) and main.symbol != owed.symbol:
        moves.append(_move(main, main.value * main.threshold_ppm, surplus, owed))
    for group, parts in groups.items():
        if group:
            # The price shown is that of the asset itself if the loan has it, as WETH for ether.
            shown, _ = max(parts, key=lambda p: (_is_unstaked(p[0].symbol), abs(p[1])))
            moves.append(_move(shown, sum(exposure for _, exposure in parts), surplus))
    return min(filter(None, moves), key=lambda move: abs(move.move_ppm), default=None)


def _move(
    token: PricedToken, exposure: int, surplus: int, against: PricedToken | None = None
) -> LiquidatingMove | None:
    """Return the move that uses up a surplus, to which a doubled price would add `exposure`."""
    if not exposure or (against is not None and not against.price):
        return None
    move_ppm = -surplus * PPM // exposure
    if move_ppm < -MAX_FALL_PPM:
        return None
    price = token.price * (exposure - surplus) // exposure
    return LiquidatingMove(token, move_ppm, price, exposure < 0, against)
