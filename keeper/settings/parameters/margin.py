"""Parameters of the margin model: volatilities, latencies, haircuts and margin ratios.

underlyings ─┬─ assets (haircut)    chains ── latency buckets ─▶ λ(asset, L)
             └─ markets (ratios)    stress scenarios, watch threshold

λ is the share by which a price may move during the latency L of bringing funds from another chain.
IMR and MMR are the initial and maintenance margin requirements. An `OmitDefault` field is left out
of the encoding while it has its default.
"""

from dataclasses import dataclass, field
from enum import IntEnum

from keeper.common.storage.codec import OmitDefault
from keeper.common.units import ChainId


class RiskGroup(IntEnum):
    """Underlyings that a scenario moves together."""

    MAJOR = 0
    ALT = 1
    STABLE = 2


@dataclass(frozen=True, slots=True)
class LatencyParameters:
    """How the haircut λ grows with a latency L. `UnderlyingParameters` holds J and both σ.

    Args:
        bucket_s: the durations to which a latency is rounded up. Above the last, λ is 100 %.
        k: the factor in λ = J(L) + k · max(σ_ewma, 2 σ_long) · √L, with L in minutes.
    """

    bucket_s: tuple[int, ...]
    k: int


@dataclass(frozen=True, slots=True)
class UnderlyingParameters:
    """The price risk of an underlying, such as ETH for both WETH and the market ETH-USD.

    Args:
        group: its `RiskGroup`: 0 for a major coin, 1 for an altcoin and 2 for a stablecoin.
        jump_ppm: J, the minimum price jump that is assumed, for each latency bucket.
        sigma_ewma_ppm: volatility per √minute in the previous epoch.
        sigma_long_ppm: long-run volatility per √minute.
        basis_ppm: how far a pair of opposite positions may diverge.
        depth: market depth in µUSD: selling x multiplies the price by exp(−x / depth). 0 if it is
            not traded. Governance sets it in steps, because a flash loan can inflate a pool's depth
            for one block.
    """

    symbol: bytes
    group: int
    jump_ppm: tuple[int, ...]
    sigma_ewma_ppm: int
    sigma_long_ppm: int
    basis_ppm: int
    depth: int


@dataclass(frozen=True, slots=True)
class AssetParameters:
    """A collateral or debt asset. Its price is published under its own symbol.

    Args:
        underlying: the coin whose price risk it has.
        decimals: those of its token, on every chain.
        haircut_ppm: the share of its value that secures nothing, in addition to λ.
    """

    symbol: bytes
    underlying: bytes
    decimals: int
    haircut_ppm: int


@dataclass(frozen=True, slots=True)
class MarketParameters:
    """A perpetual market.

    Args:
        underlying: the coin over which its positions are netted.
        decimals: those of a position's size.
        initial_ppm: the margin ratio to open a position (IMR).
        maintenance_ppm: the margin ratio to keep it open (MMR).
        concentration: raises the ratios of large positions by concentration · √size / 10**6 ppm.
        venue_initial_ppm: the share of a position that uses credit at a venue, whose contract fixes
            it; 0 for `initial_ppm`.
    """

    symbol: bytes
    underlying: bytes
    decimals: int
    initial_ppm: int
    maintenance_ppm: int
    concentration: int
    venue_initial_ppm: OmitDefault[int] = 0

    @property
    def credit_ppm(self) -> int:
        """The share of a position that uses credit at a venue."""
        return self.venue_initial_ppm or self.initial_ppm


@dataclass(frozen=True, slots=True)
class ChainParameters:
    """A chain's delays, which add up to its latency L, its bridge's class, and its costs.

    Args:
        finality_s, bridge_p95_s, execution_s: the parts of the latency L: the time to finality, of
            a slow bridge transfer, and of executing a liquidation.
        bridge_class: 0 to 3 for a canonical, optimistic, bonded or multisig bridge.
        transfer_minimum: µUSD; keepers make no smaller transfer in this chain's vault, because they
            pay its gas. 0 means that only `ClearingParameters.transfer_minimum` applies.
        transaction_cost: µUSD that a member is refunded for relaying one decision to this chain.
        confirmations: the blocks on top of a deposit after which it counts for credit, although it
            is not final. 0 means never.
        allowance: µUSD of such deposits that may count at once. Insurance bears them if a reorg
            removes them.
    """

    chain: ChainId
    finality_s: int
    bridge_p95_s: int
    execution_s: int
    bridge_class: int
    transfer_minimum: OmitDefault[int] = 0
    transaction_cost: OmitDefault[int] = 0
    confirmations: OmitDefault[int] = 0
    allowance: OmitDefault[int] = 0


@dataclass(frozen=True, slots=True)
class VenueParameters:
    """A venue that ignores collateral elsewhere, so `local_ppm` of its MMR must be held there."""

    chain: ChainId
    venue: bytes
    local_ppm: int


SEAL_ALL = 10**12
"""A watch threshold above any health factor, so every account's margin is sealed and provable."""
NEAR_PPM = 1_200_000
"""The health factor that counts as near liquidation if the watch threshold is `SEAL_ALL`."""


@dataclass(frozen=True, slots=True)
class MarginParameters:
    """Parameters of the margin model (docs/explanation/margin.md).

    Args:
        positive_pnl_ppm: weight of a profit that is not realised, for the initial margin.
        concentration_floor_ppm: a position's ratio is max(r, this share of r + concentration),
            where r is its market's ratio.
        leg_cost: µUSD a keeper needs to close one perp or debt leg.
        local_ppm: the share of a venue's maintenance margin that an account must hold at that
            venue; 0 if venues rely on credit.
        venues: the venues with a `local_ppm` of their own.
        bridge_class_ppm: extra margin on notional that is hedged across chains, by the least safe
            `BridgeClass` among them.
        scenarios: stress scenarios; each is a price move in ppm per `RiskGroup`.
        initial_scenario_ppm: the weight of the worst scenario's loss in the initial requirement.
        watch_health_ppm: the watch threshold. A snapshot commits to the margin of each account
            below this health factor, and of every account if it is `SEAL_ALL` or more.
    """

    latency: LatencyParameters
    underlyings: tuple[UnderlyingParameters, ...]
    assets: tuple[AssetParameters, ...]
    markets: tuple[MarketParameters, ...]
    chains: tuple[ChainParameters, ...]
    venues: tuple[VenueParameters, ...]
    scenarios: tuple[tuple[int, ...], ...]
    initial_scenario_ppm: int
    bridge_class_ppm: tuple[int, ...]
    positive_pnl_ppm: int
    concentration_floor_ppm: int
    leg_cost: int
    local_ppm: int
    watch_health_ppm: int
    underlying_of: dict[bytes, UnderlyingParameters] = field(
        init=False, repr=False, compare=False, hash=False
    )
    asset_of: dict[bytes, AssetParameters] = field(
        init=False, repr=False, compare=False, hash=False
    )
    market_of: dict[bytes, MarketParameters] = field(
        init=False, repr=False, compare=False, hash=False
    )
    chain_of: dict[ChainId, ChainParameters] = field(
        init=False, repr=False, compare=False, hash=False
    )
    local_of: dict[tuple[ChainId, bytes], int] = field(
        init=False, repr=False, compare=False, hash=False
    )

    @property
    def near_ppm(self) -> int:
        """The health factor below which an account is near liquidation."""
        return self.watch_health_ppm if self.watch_health_ppm < SEAL_ALL else NEAR_PPM

    def __post_init__(self) -> None:
        put = object.__setattr__
        put(self, "underlying_of", {u.symbol: u for u in self.underlyings})
        put(self, "asset_of", {a.symbol: a for a in self.assets})
        put(self, "market_of", {m.symbol: m for m in self.markets})
        put(self, "chain_of", {c.chain: c for c in self.chains})
        put(self, "local_of", {(v.chain, v.venue): v.local_ppm for v in self.venues})
