"""An Aave v3 pool and some of its borrowers at one block."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM
from keeper.venues.aave_v3 import calls as aave_v3
from keeper.venues.swaps.uniswap_v3 import Asset

NO_DEBT = 2**62
"""The health factor, in ppm, of a user without debt."""


@dataclass(frozen=True, slots=True)
class Borrower:
    """One user's collateral and debts."""

    user: bytes
    account_data: aave_v3.UserAccountData
    legs: tuple[Leg, ...]
    collateral_terms: Mapping[bytes, tuple[int, int]]
    """Collateral → (liquidation threshold, bonus) in ppm, with the user's eMode applied."""

    @property
    def is_liquidatable(self) -> bool:
        """Whether the health factor is below one."""
        return self.account_data.health_ppm < PPM

    def size(self, kind: LegKind, asset: bytes) -> int:
        """Return the collateral or the debt in an asset."""
        return sum(leg.size for leg in self.legs if (leg.kind, leg.market) == (kind, asset))


@dataclass(frozen=True, slots=True)
class PoolState:
    """The state of the pool that a liquidation depends on, besides the borrower.

    Args:
        market: the pool's contracts and reserves. A leg's `market` is an asset's symbol instead.
        prices: asset → 10**-8 USD; 0 if the oracle has none.
        funds: asset → the keeper's balance.
        morpho_liquidity: asset → the amount that Morpho lends without a fee.
        premium_ppm: the pool's flash loan fee.
        onchain_prices: the on-chain prices of the assets whose entry in `prices` is a forecast,
            taken from an oracle update that is not mined yet.
    """

    market: aave_v3.AaveDeployment
    prices: Mapping[bytes, int] = field(default_factory=dict)
    funds: Mapping[bytes, int] = field(default_factory=dict)
    morpho_liquidity: Mapping[bytes, int] = field(default_factory=dict)
    premium_ppm: int = 0
    onchain_prices: Mapping[bytes, int] = field(default_factory=dict)

    @property
    def has_forecast_prices(self) -> bool:
        """Whether any price is a forecast."""
        return bool(self.onchain_prices)

    def lower_price(self, name: bytes) -> int:
        """Return the lower of an asset's forecast and on-chain price."""
        return min(self.prices[name], self.onchain_prices.get(name, self.prices[name]))

    def asset(self, name: bytes) -> Asset:
        """Return a reserve's token, decimals and price."""
        reserve = self.market.reserve(name)
        return Asset(reserve.token, reserve.decimals, self.prices.get(name, 0))

    def value(self, name: bytes, size: int) -> int:
        """Return the value of an amount in 10**-8 USD."""
        unit: int = 10 ** self.market.reserve(name).decimals
        return size * self.prices.get(name, 0) // unit

    def account_data(
        self, legs: tuple[Leg, ...], terms: Mapping[bytes, tuple[int, int]]
    ) -> aave_v3.UserAccountData:
        """Return collateral, debt and health factor at these prices, as the pool computes them."""
        collateral = weighted = debt = 0
        for leg in legs:
            value = self.value(leg.market, leg.size)
            if leg.kind is LegKind.DEBT:
                debt += value
            else:
                collateral += value
                weighted += value * terms[leg.market][0]
        return aave_v3.UserAccountData(collateral, debt, weighted // debt if debt else NO_DEBT)
