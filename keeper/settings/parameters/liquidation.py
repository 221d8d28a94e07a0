"""Liquidation parameters: close factor, bonus and rate limit."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class LiquidationParameters:
    """The close factor, bonus and rate limit of liquidations.

    Args:
        target_health_ppm: the health factor that a partial liquidation restores.
        close_factor_ppm: the largest share closed at once while health is above `full_health_ppm`.
        full_value: µUSD; a smaller position is closed whole.
        dust_value: µUSD; a smaller remainder is closed too.
        bonus_ppm, bonus_slope_ppm, bonus_max_ppm: the bonus is
            min(bonus_max_ppm, bonus_ppm + bonus_slope_ppm · (1 − health factor)).
        window_blocks, window_value: per market, µUSD of notional that may be closed per window.
            Fields that end in `_blocks` are in seconds (blocks in the first release).
        public_after_blocks: how long the keepers must be gone before anyone may liquidate without
            an award.
    """

    target_health_ppm: int
    close_factor_ppm: int
    full_health_ppm: int
    full_value: int
    dust_value: int
    bonus_ppm: int
    bonus_slope_ppm: int
    bonus_max_ppm: int
    window_blocks: int
    window_value: int
    public_after_blocks: int
