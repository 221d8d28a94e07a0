"""The arena's market: its prices, its margin parameters, and its keepers' policies.

A day of prices becomes a few minutes of steps. The replay plays them forwards, then backwards, and
so on, so that the price never jumps and the arena needs no end.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from itertools import pairwise
from pathlib import Path

import msgspec

from keeper.common.errors import ConfigError
from keeper.common.storage.files import replace_file
from keeper.common.units import PPM, ceil_div, symbol
from keeper.devnet.cluster import Strategy
from keeper.devnet.control import new_start
from keeper.devnet.feeds import read_series
from keeper.settings.parameters import Parameters
from policies.data.datasets import sample

MARKET = "ETH-USD"
SAMPLES = 32
"""The prices that are taken from a day at equal intervals, besides its lowest and its highest."""
MAX_STEP_PPM = 7_500
"""A larger move takes several steps, so that keepers liquidate before a loss exceeds the margin."""
MIN_RANGE_PPM, MAX_RANGE_PPM = 10_000, 9 * PPM
"""How far the highest price is above the lowest. A smaller range liquidates nobody. A larger one
would take the price so low that a liquidation's bonus no longer pays for its gas, or is a typo.
"""
INITIAL_PPM, MAINTENANCE_PPM = 102_000, 100_000
"""The ratios are close, so that a move of 1 % liquidates a new position, and high, so that a crash
leaves no bad debt.
"""
TARGET_HEALTH_PPM = 1_250_000
"""A liquidation closes about a quarter of a position. With the usual target, it would close too
little to be worth a bid, and every step would liquidate the same accounts again.
"""
MIN_PROFIT = 100_000
EARLY_FILLS = "early_risk_ppm = 50\n\n[filling]\nearly_exposure_usd = 20000\n"
REPLAY = "replay.json"


def _strategy(
    policy: str, share_ppm: int, min_profit: int, margin_ppm: int, more: str = ""
) -> Strategy:
    return Strategy(
        policy,
        f"\n[policy.liquidation]\nbid_share_ppm = {share_ppm}\n"
        f"min_profit = {min_profit}\ntarget_ppm = {TARGET_HEALTH_PPM}\n"
        f"\n[policy.filling]\nleast_profit_ppm = {margin_ppm}\n{more}",
    )


STRATEGIES = (
    _strategy("closer", 880_000, MIN_PROFIT, 400, EARLY_FILLS),
    _strategy("closer", 970_000, 5_000_000, 300),
    _strategy("liquidation", 930_000, 2_000_000, 200),
    _strategy("closer", 500_000, MIN_PROFIT, 100),
)
"""The keepers' policies. None limits its volume, so all keep bidding through a crash. A higher
share comes with a higher minimum profit, so the best bidder depends on a task's size. The last
keeper wins the orders' auctions, and the first delivers the orders that expire before finality.
None bids as much as the policy that `keeper policy new` writes.
"""


def parameters(devnet: Parameters) -> Parameters:
    """Return the devnet's parameters, changed for a day that passes in minutes."""
    margin, calm = devnet.margin, (0,) * len(devnet.margin.latency.bucket_s)
    underlyings = tuple(
        replace(row, jump_ppm=calm, sigma_ewma_ppm=10, sigma_long_ppm=10)
        for row in margin.underlyings
    )
    markets = tuple(
        replace(row, initial_ppm=INITIAL_PPM, maintenance_ppm=MAINTENANCE_PPM, concentration=0)
        if row.symbol == symbol(MARKET)
        else row
        for row in margin.markets
    )
    return replace(
        devnet,
        margin=replace(margin, underlyings=underlyings, markets=markets),
        liquidation=replace(
            devnet.liquidation, full_health_ppm=PPM, target_health_ppm=TARGET_HEALTH_PPM
        ),
        # Every account is near liquidation, and a step outdates a bid that is made in advance.
        competition=replace(devnet.competition, standing_health_ppm=PPM),
        # A replayed price is always far from its mean of five minutes.
        breakers=replace(devnet.breakers, divergence_ppm=PPM),
    )


def steps_of(series: Sequence[int]) -> list[int]:
    """Return a series' first, last, lowest, highest and sampled prices, with steps between them."""
    last = len(series) - 1
    chosen = {last * at // SAMPLES for at in range(SAMPLES + 1)}
    chosen |= {series.index(min(series)), series.index(max(series))}
    steps = [series[0]]
    for start, end in pairwise(series[at] for at in sorted(chosen)):
        parts = max(1, ceil_div(abs(end - start) * PPM, min(start, end) * MAX_STEP_PPM))
        steps += [start + (end - start) * part // parts for part in range(1, parts + 1)]
    return steps


def read_steps(path: Path | None) -> list[int]:
    """Return the steps of a price file, or those of the invented day `sample`.

    Raises:
        ConfigError: the file cannot be read, or its prices move too little or too far.
    """
    series = [bar.close for bar in sample()] if path is None else read_series(path)
    range_ppm = (max(series) - min(series)) * PPM // max(1, min(series))
    if not MIN_RANGE_PPM <= range_ppm <= MAX_RANGE_PPM:
        raise ConfigError(
            f"the highest price is {range_ppm * 100 / PPM:,.1f} % above the lowest",
            where=str(path),
            remedy=f"the arena needs {MIN_RANGE_PPM * 100 // PPM} to"
            f" {MAX_RANGE_PPM * 100 // PPM} %",
        )
    return steps_of(series)


@dataclass(slots=True)
class PriceReplay:
    """The steps of a day, and the number of steps that have been played."""

    steps: list[int]
    played: int = 0

    def change_ppm(self, ahead: int) -> int:
        """Return the change of the price during the next steps."""
        return self._price(self.played + ahead) * PPM // self._price(self.played) - PPM

    def advance(self, price: int) -> int:
        """Play one step, and return the price after it. The change of a shock therefore lasts."""
        self.played += 1
        before, after = self._price(self.played - 1), self._price(self.played)
        return (price * after + before // 2) // before

    def _price(self, step: int) -> int:
        last = len(self.steps) - 1
        return self.steps[last - abs(step % (2 * last) - last)]

    def save(self, folder: Path) -> None:
        """Write the replay into a devnet's directory."""
        replace_file(folder / REPLAY, msgspec.json.encode(self))

    @classmethod
    def load(cls, folder: Path) -> PriceReplay:
        """Return the replay of a stopped arena.

        Raises:
            ConfigError: its file is missing or damaged.
        """
        try:
            return msgspec.json.decode((folder / REPLAY).read_bytes(), type=cls)
        except (OSError, msgspec.DecodeError) as error:
            raise ConfigError(
                f"the arena's prices cannot be read: {error}",
                where=str(folder / REPLAY),
                remedy=f"add --prices FILE, or {new_start(folder)}",
            ) from error
