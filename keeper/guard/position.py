"""A borrowing position, and what a price or a payment does to its health. Pure.

    health = what the collateral is good for / debt      below one it is liquidated

    x = D · (1 − h/t)                  to repay, so that health goes from h to t
    x = D · (t − h) / (t − l·(1 + c))  the same with collateral of threshold l, sold at a cost c

Values are µUSD, ratios ppm; what is needed is rounded up.
"""

from dataclasses import dataclass

from keeper.chain.port import BlockRef
from keeper.common.units import PPM, ceil_div

NO_DEBT = 1 << 62
"""Health of a position without debt."""


@dataclass(frozen=True, slots=True)
class TokenPosition:
    """One token that a position owes, or has as collateral.

    Args:
        token: 20 bytes.
        symbol: as people call it.
        decimals: of the token.
        amount: in its smallest unit.
        price: 10**-8 USD for a whole one, by the venue's own oracle.
        threshold_ppm: as collateral: which part of it debts may reach; 0 for a debt.
        shut: why the venue takes none of it now, or empty.
    """

    token: bytes
    symbol: str
    decimals: int
    amount: int
    price: int
    threshold_ppm: int = 0
    shut: str = ""

    @property
    def value(self) -> int:
        """Return what it is worth in µUSD, rounded down."""
        value: int = self.amount * self.price // 10 ** (self.decimals + 2)
        return value

    def units(self, value: int) -> int:
        """Return how much of the token a value in µUSD is, rounded up."""
        return ceil_div(value * 10 ** (self.decimals + 2), self.price) if self.price else 0


@dataclass(frozen=True, slots=True)
class Position:
    """One account at one venue, whole, at one block.

    Args:
        owner: 20 bytes.
        at: the block.
        health_ppm: by the venue's own word.
        debts, collaterals: largest first.
        penalty_ppm: what a liquidation takes of the debt that it closes.
        first_out: symbols of collateral that backs no new debt: the venue lets go of no other while
            it is pledged and anything is owed. A stranger can give somebody a speck of it.
    """

    owner: bytes
    at: BlockRef
    health_ppm: int
    debts: tuple[TokenPosition, ...]
    collaterals: tuple[TokenPosition, ...]
    penalty_ppm: int = 50_000
    first_out: tuple[str, ...] = ()

    @property
    def debt(self) -> int:
        """Return everything that is owed, in µUSD."""
        return sum(debt.value for debt in self.debts)

    @property
    def at_stake(self) -> int:
        """Return what a liquidation would cost the owner, in µUSD."""
        return self.debt * self.penalty_ppm // PPM

    def held_back(self, symbol: str) -> str:
        """Return why the venue lets go of no part of a collateral, or nothing."""
        return "" if symbol in self.first_out else self.advice

    @property
    def advice(self) -> str:
        """Return what the owner should do at the venue, or nothing."""
        if not self.first_out or len(self.first_out) == len(self.collaterals):
            return ""
        names = " and ".join(self.first_out)
        return (
            f"{names} is pledged, and backs no new debt: until it is switched off as collateral,"
            " the venue lets go of no other while anything is owed"
        )


def to_repay(debt: int, health_ppm: int, target_ppm: int) -> int:
    """Return how much of a debt must be repaid to bring its health to a target."""
    return max(0, ceil_div(debt * (target_ppm - health_ppm), target_ppm))


def to_unwind(
    debt: int, health_ppm: int, target_ppm: int, threshold_ppm: int, cost_ppm: int
) -> int:
    """Return how much of a debt must be repaid with collateral to bring its health to a target.

    All of the debt where no part of it is enough.
    """
    lost = ceil_div(threshold_ppm * (PPM + cost_ppm), PPM)
    if target_ppm <= lost:
        return debt
    return min(debt, max(0, ceil_div(debt * (target_ppm - health_ppm), target_ppm - lost)))


def after_repaying(debt: int, health_ppm: int, repaid: int) -> int:
    """Return the health after a repayment in ppm, rounded down."""
    left = debt - repaid
    return health_ppm * debt // left if left > 0 else NO_DEBT


def after_fall(health_ppm: int, fall_ppm: int) -> int:
    """Return the health once the collateral has lost a part of its value against the debt."""
    return health_ppm if health_ppm >= NO_DEBT else health_ppm * (PPM - fall_ppm) // PPM
