"""Gas prices and market depth that respond to a crash, for backtests that name a chain.

    stress = price range of the last 15 minutes ÷ 10 %, at most 1
    gas    = calm price + (crash price − calm price) · stress²
    depth  = usual depth · (1 − stress ÷ 2), less recent sales, which recover by half each minute

The gas prices are assumptions of the right order of magnitude, not measurements.
"""

from collections import defaultdict, deque
from collections.abc import Mapping
from dataclasses import dataclass, replace

import msgspec

from keeper.common.units import PPM
from policies.api import Depth, Gas, MarketView, Wide
from policies.data.initial_state import ETH, PRICE_UNIT
from policies.lib.sizing import impact_ppm

GWEI = 10**9
STRESS_MINUTES = 15
CRASH_PPM = 100_000
"""The price range within `STRESS_MINUTES` that counts as a full crash."""
RECOVERY_MS = 60_000
"""Arbitrage restores half of the depth that sales consumed within this time."""


@dataclass(frozen=True, slots=True)
class ChainCosts:
    """The gas prices of a chain, in wei.

    Args:
        calm_wei: in a calm market.
        crash_wei: in a full crash.
        token: the native token.
        token_price: its price in 10**-8 USD. ETH follows the backtest's prices if they have it.
    """

    calm_wei: int
    crash_wei: int
    token: str = "ETH"
    token_price: int = 3_000 * PRICE_UNIT


CHAINS = {
    "ethereum": ChainCosts(10 * GWEI, 350 * GWEI),
    "arbitrum": ChainCosts(GWEI // 50, 5 * GWEI),
    "base": ChainCosts(GWEI // 100, 2 * GWEI),
    "optimism": ChainCosts(GWEI // 100, 2 * GWEI),
    "polygon": ChainCosts(30 * GWEI, 1_000 * GWEI, "POL", PRICE_UNIT // 2),
}


def costs_of(chain: str, calm_wei: int = 0, crash_wei: int = 0) -> ChainCosts | None:
    """Return a chain's costs with the gas prices that are given, or None without a chain.

    Raises:
        ValueError: the chain is unknown, or the gas prices do not fit it.
    """
    if not chain:
        if calm_wei or crash_wei:
            raise ValueError("a gas price needs a chain; name one with --chain")
        return None
    if (usual := CHAINS.get(chain.lower())) is None:
        raise ValueError(f"no gas prices for chain {chain!r}; choose one of {', '.join(CHAINS)}")
    calm = calm_wei or usual.calm_wei
    crash = crash_wei or max(calm, usual.crash_wei)
    if not 0 < calm <= crash <= 10**6 * GWEI:
        raise ValueError(
            f"gas of {calm / GWEI:g} gwei when calm and {crash / GWEI:g} in a crash is impossible;"
            " the crash price must lie between the calm price and 1,000,000 gwei"
        )
    return replace(usual, calm_wei=calm, crash_wei=crash)


class MarketConditions:
    """The gas price and the depth of each market as a backtest goes on."""

    def __init__(self, start: MarketView, costs: ChainCosts) -> None:
        self._start, self._costs, self._now_ms = start, costs, start.now_ms
        self._ranges = defaultdict[bytes, deque[tuple[int, int, int]]](deque)
        """Per market: (minute, lowest price, highest price) of the recent minutes."""
        self._extremes: dict[bytes, tuple[int, int]] = {}
        """Per market: the lowest and the highest price of those minutes."""
        self._sold: dict[bytes, int] = {}
        self._token_price = costs.token_price
        self.stress_ppm = 0

    def advance(self, at_ms: int, prices: Mapping[bytes, int]) -> None:
        """Move to the next prices."""
        if self._sold:
            left_ppm = round(PPM * 0.5 ** (max(0, at_ms - self._now_ms) / RECOVERY_MS))
            self._sold = {market: size * left_ppm // PPM for market, size in self._sold.items()}
        self._now_ms = at_ms
        widest = max(self._range_ppm(market, price) for market, price in prices.items())
        self.stress_ppm = min(PPM, widest * PPM // CRASH_PPM)
        if self._costs.token == "ETH":
            self._token_price = prices.get(ETH, self._token_price)

    def _range_ppm(self, market: bytes, price: int) -> int:
        minute, recent = self._now_ms // 60_000, self._ranges[market]
        if recent and recent[-1][0] == minute:
            _, low, high = recent[-1]
            recent[-1] = minute, min(low, price), max(high, price)
            low, high = self._extremes[market]
            low, high = min(low, price), max(high, price)
        else:
            recent.append((minute, price, price))
            while recent[0][0] <= minute - STRESS_MINUTES:
                recent.popleft()
            _, lows, highs = zip(*recent, strict=True)
            low, high = min(lows), max(highs)
        self._extremes[market] = low, high
        return (high - low) * PPM // max(high, 1)

    def sell(self, market: bytes, size: int) -> None:
        """Consume depth with a sale."""
        self._sold[market] = self._sold.get(market, 0) + size

    def gas(self) -> tuple[Gas, ...]:
        """Return the current gas prices."""
        calm, crash = self._costs.calm_wei, self._costs.crash_wei
        wei = calm + (crash - calm) * self.stress_ppm**2 // PPM**2
        return tuple(Gas(row.chain, wei, self._token_price) for row in self._start.gas)

    def depth(self) -> tuple[Depth, ...]:
        """Return the current depth. A sale continues on the curve where recent sales stopped."""
        return tuple(
            msgspec.structs.replace(curve, points=self._points(curve))
            for curve in self._start.depth
        )

    # A point is (size sold, price impact in ppm), and `Wide` is a 128-bit integer.
    def _points(self, curve: Depth) -> tuple[tuple[Wide, int], ...]:
        share_ppm, sold = PPM - self.stress_ppm // 2, self._sold.get(curve.market, 0)
        thinned = [(size * share_ppm // PPM, impact) for size, impact in curve.points]
        current_impact = impact_ppm(thinned, sold)
        rest = [(Wide(size - sold), impact) for size, impact in thinned if size > sold + 1]
        if current_impact is None or not rest:  # the depth is used up: any sale loses 100 %
            return ((Wide(1), PPM),)
        return ((Wide(1), current_impact), *rest) if current_impact else tuple(rest)
