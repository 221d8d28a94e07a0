"""The parameters of a new network with 16 minutes to finality, for backtests with a bond.

Backtests cannot import the network's settings, so a test compares these values with them.
"""

from dataclasses import dataclass

from keeper.common.units import PPM, symbol
from policies.api import USD

WEI_PER_ETH = 10**18
FINALITY_S = 960
ROUND_MS = 4_000
"""The two views for which a node reserves bond for a bid."""
EXECUTION_MS = 10_000
"""From the price that sizes a task to the block with its execution, as whole members take."""
EXECUTION_GAS = 225_000
"""The gas of executing an award with its votes."""
MAX_BIDS = 32
"""One keeper's bids in a round."""
MAX_STANDING = 16
"""The healthy positions that take bids in advance."""
MIN_STANDING_PPM = 250_000
"""Such bids count only if they reach this share of the real bonus."""
MAINTENANCE_PPM = {
    symbol("ETH-USD"): 183_000,
    symbol("BTC-USD"): 159_700,
    symbol("SOL-USD"): 249_400,
}
"""Maintenance margin ratios with the latency haircut. Other markets get the highest."""
CASH_HAIRCUT_PPM = 4_800
COLLATERAL_SURCHARGE_PPM = 20_000
"""A coin's haircut as collateral exceeds its maintenance ratio by this much."""
MIN_CAPPED_BONUS_PPM = 200
MIN_CAPPED_BONUS = 5 * USD
"""A bonus that the account's equity caps stays above both of these."""


@dataclass(frozen=True, slots=True)
class NetworkTerms:
    """Governed parameters, with their names in docs/reference/parameters.md."""

    target_health_ppm: int = 1_120_000
    close_factor_ppm: int = 500_000
    full_health_ppm: int = 950_000
    full_value: int = 2_000 * USD
    dust_value: int = 1_000 * USD
    bonus_ppm: int = 5_000
    bonus_slope_ppm: int = 200_000
    bonus_max_ppm: int = 25_000
    reserve_ppm: int = 50_000
    lock_minimum: int = 10 * USD
    lock_price_ppm: int = PPM
    lock_value_ppm: int = 2_000
    bond_per_unit: int = 400_000_000
    consistency_ppm: int = 150_000
    protocol_ppm: int = 100_000
    gas_allowance: int = 2 * USD


TERMS = NetworkTerms()


def maintenance_ppm(market: bytes) -> int:
    """Return a market's maintenance margin ratio."""
    return MAINTENANCE_PPM.get(market, max(MAINTENANCE_PPM.values()))


def bond_value(ether: float) -> int:
    """Return the µUSD for which a bond counts, whatever the price of ether."""
    return round(ether * (WEI_PER_ETH // TERMS.bond_per_unit))
