"""What governance set for a network: every number that all keepers must share.

    Parameters ─┬─ margin.py       underlyings, assets, markets, chains, venues, latency, scenarios
                ├─ liquidation.py  target, close factor, bonus, dust, windows
                ├─ breakers.py     the limits that stop contagion
                ├─ clearing.py     lives of decisions, netting
                ├─ competition.py  windows, locks, reserve, split
                └─ rotation.py     seats, lives of epochs and ceremonies
    parameter_set.py  canonical bytes, digest      checks.py  what no set may say
    change_limits.py  how far and how fast a set may move      devnet.py  values for a devnet only
    json_format.py   JSON to read and edit

Keepers compare the digest, never a local file; `config` of the agreement binds it. A volatility is
part of the signed set and is never computed from a keeper's own ticks. Rates are ppm, money is
µUSD, times are seconds. Names in `_blocks` are seconds too: the first release, whose contracts
count blocks, gave them, and for its networks they say blocks.
"""

from keeper.settings.parameters.breakers import BreakerParameters
from keeper.settings.parameters.clearing import ClearingParameters
from keeper.settings.parameters.competition import CompetitionParameters
from keeper.settings.parameters.liquidation import LiquidationParameters
from keeper.settings.parameters.margin import (
    AssetParameters,
    BridgeClass,
    ChainParameters,
    LatencyParameters,
    MarginParameters,
    MarketParameters,
    RiskGroup,
    UnderlyingParameters,
    VenueParameters,
)
from keeper.settings.parameters.parameter_set import Parameters
from keeper.settings.parameters.rotation import RotationParameters

__all__ = [
    "AssetParameters",
    "BreakerParameters",
    "BridgeClass",
    "ChainParameters",
    "ClearingParameters",
    "CompetitionParameters",
    "LatencyParameters",
    "LiquidationParameters",
    "MarginParameters",
    "MarketParameters",
    "Parameters",
    "RiskGroup",
    "RotationParameters",
    "UnderlyingParameters",
    "VenueParameters",
]
