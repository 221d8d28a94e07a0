"""One model for every account that can be liquidated. No I/O.

The guard uses it for loans and perpetuals alike.

    surplus = equity − maintenance margin          the account is liquidated below zero
    maintenance margin of a holding = max over its tiers of (|value| · rate − deduction)

A loan fits the same model: collateral is a long holding with the rate 1 − liquidation threshold,
and debt is a short holding with the rate 0. Amounts are exact decimals in dollars, as venues report
them; the guard converts them to integers.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from decimal import Decimal, InvalidOperation
from functools import cached_property

ZERO, ONE = Decimal(0), Decimal(1)
TOLERANCE = Decimal("0.001")
"""Our liquidation price may differ from the venue's by this fraction of the account's exposure, at
the present price or at the liquidation price, whichever is higher."""
_MAX_TIERS = 32
Tiers = tuple[tuple[Decimal, Decimal], ...]
"""(maintenance rate, deduction), by rising rate."""
Moves = Mapping[str, Decimal]
"""By underlying, the relative change of its price."""


def decimal_of(value: object) -> Decimal:
    """Return a number of a venue's answer.

    Raises:
        ValueError: it is not a finite number of a plausible size.
    """
    try:
        number = Decimal(str(value))
    except InvalidOperation:
        number = Decimal("NaN")
    if not number.is_finite() or number.adjusted() > 24:
        raise ValueError(f"{str(value)[:40]!r} is not a number")
    return number


def price_text(price: Decimal) -> str:
    """Format a price with cents, or with five significant digits if it is small."""
    return f"{price:,.{max(2, 4 - price.adjusted()) if 0 < price < 10 else 2}f}"


@dataclass(frozen=True, slots=True)
class MarginHolding:
    """A position, a collateral or a debt.

    Args:
        symbol: the venue's name for it.
        underlying: the asset whose price it follows; empty for a dollar stablecoin.
        size: in units of the underlying; negative for a short or a debt.
        price: the mark price of one unit of the underlying.
        kind: perp, spot, collateral or debt.
        tiers: its maintenance margin.
        reported: the venue's liquidation price. 0 means that the venue states that there is none,
            and None that it states nothing.
        lot: the step of an order's size.
        haircut: the fraction of its value that does not count as equity.
        side: "long" or "short" in hedge mode, in which a market can have both at once.
        yearly_rate: the funding or interest that it earns in a year, as a fraction of its signed
            value; None if that was not read.
        accrued: the funding that it has earned, in dollars; None if that was not read.
        accrued_days: the period of `accrued`; 0 means since the position was opened.
    """

    symbol: str
    underlying: str
    size: Decimal
    price: Decimal
    kind: str = "perp"
    tiers: Tiers = ((ZERO, ZERO),)
    reported: Decimal | None = None
    lot: Decimal = ZERO
    haircut: Decimal = ZERO
    side: str = ""
    yearly_rate: Decimal | None = None
    accrued: Decimal | None = None
    accrued_days: int = 0

    @property
    def value(self) -> Decimal:
        """Its signed value."""
        return self.size * self.price

    @property
    def counted(self) -> Decimal:
        """Its signed value after the haircut."""
        return self.value * (1 - self.haircut) if self.haircut else self.value

    def margin(self, move: Decimal = ZERO) -> tuple[Decimal, Decimal]:
        """Return (maintenance margin, its rate) after a price move."""
        notional = abs(self.value) * (1 + move)
        return max((notional * rate - deduction, rate) for rate, deduction in self.tiers)

    def gain(self, move: Decimal) -> Decimal:
        """Return the effect of a price move on the account's surplus."""
        return self.counted * move - self.margin(move)[0] + self.margin()[0]


@dataclass(frozen=True)
class MarginAccount:
    """Holdings that are liquidated together.

    Args:
        name: which of the owner's accounts it is there, such as "cross" or an isolated symbol.
        holdings: its positions.
        equity: its value at the mark prices.
        other_margin: maintenance margin that does not depend on the holdings' prices.
        withdrawable: the amount that the venue allows to be withdrawn.
        mismatch: how our liquidation price differed from the venue's. `other_margin` is then
            adjusted, so that all figures follow the venue's price.
        waived_margin: how much that adjustment lowered the maintenance margin.
        unsupported: why the guard does not act on it.
        can_be_liquidated: False for a plain balance.
        isolated: it is one position with its own margin.
        caveat: what its figures leave out. The guard still acts on it.
        margin_ratio: in a portfolio margin mode, the venue's own measure of risk, scaled so that
            it liquidates at 1. Liquidation prices are then estimates from that ratio.
        no_balances: the venue's list of balances was empty, and no total confirms that.
    """

    venue: str
    name: str
    holdings: tuple[MarginHolding, ...]
    equity: Decimal
    other_margin: Decimal = ZERO
    withdrawable: Decimal = ZERO
    mismatch: str = ""
    unsupported: str = ""
    can_be_liquidated: bool = True
    isolated: bool = False
    caveat: str = ""
    margin_ratio: Decimal | None = None
    waived_margin: Decimal = ZERO
    no_balances: bool = False

    def with_caveats(self, *texts: str) -> MarginAccount:
        """Return the account with further statements of what its figures leave out."""
        return replace(self, caveat="; ".join(dict.fromkeys(filter(None, (self.caveat, *texts)))))

    @cached_property
    def maintenance(self) -> Decimal:
        """Its maintenance margin."""
        return sum((holding.margin()[0] for holding in self.holdings), self.other_margin)

    @cached_property
    def exposure(self) -> Decimal:
        """The absolute value of its holdings, without stablecoins."""
        return sum((abs(holding.value) for holding in self.holdings if holding.underlying), ZERO)

    @property
    def unpriced(self) -> list[str]:
        """The symbols of the holdings that have no price, and so add nothing to the equity."""
        return [holding.symbol for holding in self.holdings if not holding.price]

    @cached_property
    def adverse_directions(self) -> dict[str, Decimal]:
        """By underlying, the direction that lowers the surplus: 1 for a rise and −1 for a fall."""
        slopes: dict[str, Decimal] = defaultdict(Decimal)
        for holding in self.holdings:
            if holding.underlying:
                slopes[holding.underlying] += (
                    holding.counted - abs(holding.value) * holding.margin()[1]
                )
        return {name: -ONE if slope > 0 else ONE for name, slope in slopes.items()}

    def adverse_moves(self, fraction: Decimal) -> dict[str, Decimal]:
        """Return the moves of every underlying by a fraction in its adverse direction."""
        return {name: direction * fraction for name, direction in self.adverse_directions.items()}

    def surplus(self, moves: Moves) -> Decimal:
        """Return equity minus maintenance margin after price moves."""
        total = self.equity - self.other_margin
        for holding in self.holdings:
            move = moves.get(holding.underlying, ZERO)
            total += holding.counted * move - holding.margin(move)[0]
        return total

    def moved(self, moves: Moves) -> MarginAccount:
        """Return the account after price moves."""
        holdings = tuple(
            replace(holding, price=holding.price * (1 + moves.get(holding.underlying, ZERO)))
            for holding in self.holdings
        )
        gain = sum((holding.counted for holding in holdings), ZERO) - sum(
            holding.counted for holding in self.holdings
        )
        return replace(self, holdings=holdings, equity=self.equity + gain)

    def _liquidating_move(self, directions: Moves) -> Decimal | None:
        """Return the move along some directions at which the surplus is zero, if there is one.

        The surplus is concave and piecewise linear, so Newton's method ends on the exact value.
        """
        fraction, previous = ZERO, None
        for _ in range(_MAX_TIERS):
            moves = {name: direction * fraction for name, direction in directions.items()}
            slope = sum(
                directions[holding.underlying]
                * (
                    holding.counted
                    - abs(holding.value) * holding.margin(moves[holding.underlying])[1]
                )
                for holding in self.holdings
                if holding.underlying in directions
            )
            if slope >= 0:
                return None
            if slope == previous:
                break
            fraction, previous = fraction - self.surplus(moves) / slope, slope
        return None if fraction >= 1 and max(directions.values()) < 0 else fraction

    @cached_property
    def distance(self) -> Decimal | None:
        """The fraction by which every underlying must move against it until it is liquidated.

        It is negative if the account can be liquidated now, and None if no price liquidates it.
        """
        return self._liquidating_move(self.adverse_directions) if self.can_be_liquidated else None

    def liquidation_price(self, holding: MarginHolding) -> Decimal | None:
        """Return the price of a holding that liquidates the account if no other price moves."""
        if self.mismatch and holding.reported is not None:
            return holding.reported or None
        if not holding.underlying or not self.can_be_liquidated:
            return None
        direction = self.adverse_directions[holding.underlying]
        fraction = self._liquidating_move({holding.underlying: direction})
        price = ZERO if fraction is None else holding.price * (1 + direction * fraction)
        return price if price > 0 else None

    def size_of(self, underlying: str) -> Decimal:
        """Return its net size in an underlying."""
        return sum(
            (holding.size for holding in self.holdings if holding.underlying == underlying), ZERO
        )

    def reconciled(self) -> MarginAccount:
        """Compare with the venue's liquidation prices, and follow those on a mismatch.

        A price that makes the account safer is not followed if another position's confirms ours.
        """
        surplus, mismatches, confirmed = self.surplus({}), [], False
        for holding in self.holdings:
            if holding.reported is None or (not holding.reported and holding.size < 0):
                continue
            # Venues differ in whether other holdings of the same underlying move with the price.
            move = holding.reported / holding.price - 1
            errors = surplus + holding.gain(move), self.surplus({holding.underlying: move})
            error = min(errors, key=abs) if holding.reported else max(errors)
            exposure = self.exposure + abs(holding.value) * max(move, ZERO)
            if (abs(error) if holding.reported else -error) > TOLERANCE * exposure:
                mismatches.append((abs(move), error, holding))
            elif holding.reported:
                confirmed = True
        if not mismatches:
            return self
        _, error, nearest = min(mismatches, key=lambda row: row[0])
        computed_price, venue_price = (
            price_text(price) if price else "none"
            for price in (self.liquidation_price(nearest), nearest.reported)
        )
        text = (
            f"the venue's liquidation price of {nearest.symbol} is {venue_price},"
            f" and ours is {computed_price}"
        )
        error = max(error, ZERO) if confirmed else error
        return replace(
            self, other_margin=self.other_margin + error, mismatch=text,
            waived_margin=max(-error, ZERO),
        )  # fmt: skip


def yearly_carry(holdings: Iterable[MarginHolding]) -> Decimal | None:
    """Return the dollars that holdings earn in a year; None if a position's rate is unknown."""
    total = ZERO
    for holding in holdings:
        if holding.yearly_rate is None and holding.kind != "spot":
            return None
        total += holding.value * (holding.yearly_rate or ZERO)
    return total


def net_delta(accounts: Iterable[MarginAccount]) -> dict[str, tuple[Decimal, Decimal]]:
    """Return (net size, net value) by underlying, the largest value first."""
    totals: dict[str, tuple[Decimal, Decimal]] = {}
    for account in accounts:
        for holding in account.holdings:
            if holding.underlying:
                size, value = totals.get(holding.underlying, (ZERO, ZERO))
                totals[holding.underlying] = size + holding.size, value + holding.value
    return dict(sorted(totals.items(), key=lambda row: -abs(row[1][1])))
