"""A network's governance parameters: every number that all keepers must share.

    Parameters ─┬─ margin.py       underlyings, assets, markets, chains, venues, latency, scenarios
                ├─ liquidation.py  target, close factor, bonus, dust, windows
                ├─ breakers.py     circuit breaker limits
                ├─ clearing.py     expiry of decisions, netting
                ├─ competition.py  auctions: time windows, bond at stake, reserve price
                └─ rotation.py     committee size, durations of epochs and key generation

    parameter_set.py  canonical bytes, digest          checks.py  validation
    change_limits.py  size and delay of changes        devnet.py  values for a devnet only
    json_format.py    the editable JSON form             capacity.py  queues

Keepers compare the digest, which every vote signs, and never a local file.
Volatilities are part of the signed set and are never computed from a keeper's own prices. Rates are
in ppm, money in µUSD and times in seconds. Fields that end in `_blocks` are also in seconds, except
on networks of the first release, whose contracts count blocks.
"""

from keeper.common.bridge_class import BridgeClass
from keeper.settings.parameters.breakers import BreakerParameters
from keeper.settings.parameters.clearing import ClearingParameters
from keeper.settings.parameters.competition import CompetitionParameters
from keeper.settings.parameters.liquidation import LiquidationParameters
from keeper.settings.parameters.margin import (
    AssetParameters,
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
