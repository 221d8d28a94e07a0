"""Liquidation parameters: close factor and bonus."""

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class LiquidationParameters:
    """The close factor and bonus of liquidations, and the rate limit of flows.

    Ratios are in parts per million (ppm), and values in millionths of a dollar (µUSD). Fields that
    end in `_blocks` are in seconds, or in blocks for the first release of the contracts.

    Args:
        target_health_ppm: the health factor that a partial liquidation restores.
        close_factor_ppm: the largest share closed at once while health is above `full_health_ppm`.
        full_health_ppm: at or below this health factor, the whole position may be closed.
        full_value: µUSD; a smaller position may be closed whole at once.
        dust_value: µUSD; a smaller remainder is closed too.
        bonus_ppm, bonus_slope_ppm, bonus_max_ppm: the bonus is
            min(bonus_max_ppm, bonus_ppm + bonus_slope_ppm · (1 − health factor)).
        window_blocks, window_value: per market, flows may trade `window_value` µUSD of notional
            in each window of `window_blocks` seconds.
        public_after_blocks: the seconds for which the keepers must be gone before anyone may
            liquidate without an award.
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
