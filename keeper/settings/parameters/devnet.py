"""Governance parameters that are safe for a devnet only. The imported classes document each field.

Ratios are in parts per million (ppm), and money is in µUSD. Fields that end in `_blocks` hold
seconds; their names are released.
"""

from collections.abc import Sequence

from keeper.common.bridge_class import BridgeClass
from keeper.common.units import ChainId, symbol
from keeper.settings.parameters.breakers import BreakerParameters
from keeper.settings.parameters.clearing import ClearingParameters
from keeper.settings.parameters.competition import CompetitionParameters
from keeper.settings.parameters.liquidation import LiquidationParameters
from keeper.settings.parameters.margin import (
    SEAL_ALL,
    AssetParameters,
    ChainParameters,
    LatencyParameters,
    MarginParameters,
    MarketParameters,
    RiskGroup,
    UnderlyingParameters,
)
from keeper.settings.parameters.rotation import RotationParameters

_USD = 1_000_000  # µUSD
# The minimum price jump in ppm for each latency bucket.
_MAJOR_JUMPS = (20_000, 40_000, 50_000, 60_000, 80_000, 120_000)
_STABLE_JUMPS = (1_000, 2_000, 3_000, 4_000, 8_000, 12_000)
_SCENARIOS = (  # price moves in ppm of majors, altcoins and stablecoins
    *((sign * 15_000, sign * 25_000, 0) for sign in (1, -1)),
    *((sign * 30_000, sign * 50_000, 0) for sign in (1, -1)),
    *((sign * 50_000, sign * 75_000, 0) for sign in (1, -1)),
    *((sign * 50_000, -sign * 75_000, 0) for sign in (1, -1)),
    *((sign * 50_000, 0, 0) for sign in (1, -1)),
    *((0, sign * 75_000, 0) for sign in (1, -1)),
    *((sign * 60_000, sign * 90_000, 0) for sign in (1, -1)),
    (-50_000, -75_000, -50_000),
    (0, 0, -50_000),
)


def margin(chains: Sequence[int]) -> MarginParameters:
    """Return the margin parameters for the given chains."""

    def underlying(
        name: str, group: RiskGroup, sigma_ewma_ppm: int, sigma_long_ppm: int, depth_usd: int
    ) -> UnderlyingParameters:
        stable = group is RiskGroup.STABLE
        jumps = _STABLE_JUMPS if stable else _MAJOR_JUMPS
        basis = 1_000 if stable else 5_000
        return UnderlyingParameters(
            symbol(name), int(group), jumps, sigma_ewma_ppm, sigma_long_ppm, basis, depth_usd * _USD
        )

    return MarginParameters(
        latency=LatencyParameters(bucket_s=(60, 300, 1_200, 3_600, 14_400, 86_400), k=5),
        underlyings=(  # name, group, recent and long-run volatility, market depth in dollars
            underlying("BTC", RiskGroup.MAJOR, 500, 900, 200_000_000),
            underlying("ETH", RiskGroup.MAJOR, 600, 1_200, 100_000_000),
            underlying("SOL", RiskGroup.ALT, 900, 1_800, 20_000_000),
            underlying("USD", RiskGroup.STABLE, 10, 10, 0),
        ),
        assets=(
            AssetParameters(symbol("USDC"), symbol("USD"), decimals=6, haircut_ppm=0),
            AssetParameters(symbol("WETH"), symbol("ETH"), decimals=18, haircut_ppm=50_000),
            AssetParameters(symbol("WBTC"), symbol("BTC"), decimals=8, haircut_ppm=50_000),
        ),
        markets=(  # symbol, underlying, decimals, initial_ppm, maintenance_ppm, concentration
            MarketParameters(symbol("ETH-USD"), symbol("ETH"), 8, 50_000, 30_000, 50_000),
            MarketParameters(symbol("BTC-USD"), symbol("BTC"), 8, 50_000, 30_000, 200_000),
            MarketParameters(symbol("SOL-USD"), symbol("SOL"), 8, 100_000, 50_000, 10_000),
        ),
        chains=tuple(
            ChainParameters(
                ChainId(chain),
                finality_s=2,
                bridge_p95_s=30,
                execution_s=10,
                bridge_class=BridgeClass.CANONICAL,
            )
            for chain in chains
        ),
        venues=(),
        scenarios=_SCENARIOS,
        initial_scenario_ppm=1_500_000,  # weight of the worst scenario's loss
        bridge_class_ppm=(2_000, 5_000, 10_000, 20_000),  # extra margin, by bridge trust
        positive_pnl_ppm=900_000,  # weight of unrealised profit
        concentration_floor_ppm=800_000,  # base ratio's share in a large position's ratio
        leg_cost=100_000,  # a keeper's cost of closing one leg
        local_ppm=0,  # margin that must be held on the venue's own chain
        watch_health_ppm=SEAL_ALL,  # seal the margin of every account
    )


LIQUIDATION = LiquidationParameters(
    target_health_ppm=1_020_000,
    close_factor_ppm=500_000,
    full_health_ppm=950_000,  # below this, a position is closed in full
    full_value=2_000 * _USD,  # so is a smaller position
    dust_value=1_000 * _USD,
    bonus_ppm=5_000,
    bonus_slope_ppm=200_000,
    bonus_max_ppm=25_000,
    window_blocks=30,  # flows may trade `window_value` per market in this time
    window_value=10_000_000 * _USD,
    public_after_blocks=300,  # without keepers for this long, anyone may liquidate
)
BREAKERS = BreakerParameters(
    oracle_age_s=120,
    divergence_ppm=100_000,
    confidence_ppm=20_000,
    state_soft_age_s=60,  # with an older chain state, positions can only shrink
    state_hard_age_s=600,  # an even older one backs no initial margin
    lane_capacity=1_000_000 * _USD,  # token bucket for one direction of a bridge
    lane_rate=1_000 * _USD,
    outflow_window_s=3_600,
    outflow_retained_ppm=700_000,
    outflow_begin=100_000 * _USD,  # a vault that holds less has no outflow limit
    negative_gate_blocks=50,  # withdrawal pause after uninsured bad debt
    cascade_ppm=1_000_000,  # limit on the further fall that liquidations cause
    cascade_probe_ppm=300_000,  # size of the simulated price shock
    insurance_ppm=1_000_000,  # limit on simulated bad debt, relative to the insurance fund
    insurance_probe_ppm=50_000,  # size of the simulated price shock
    bad_debt_begin=1_000 * _USD,  # less bad debt never trips the breaker
    step_ppm=100_000,  # size, delay and expiry of a parameter change
    step_delay_s=259_200,
    step_expiry_s=21_600,
    slow_window_ppm=250_000,  # retired
    slow_initial_ppm=250_000,  # surcharge on new credit while throttled
    hold_s=10,  # time until a breaker resets
    grace_s=300,  # no liquidations for this long after a pause
    class_cap_ppm=(1_000_000, 500_000, 300_000, 150_000),  # collateral share, by bridge trust
)
CLEARING = ClearingParameters(
    settlement_assets=(symbol("USDC"),),
    credit_blocks=120,  # lifetimes of a credit, an approved withdrawal (release) and a transfer
    release_blocks=120,
    transfer_blocks=120,
    netting_ticks=4,
    transfer_minimum=10_000,
)
COMPETITION = CompetitionParameters(
    reserve_ppm=50_000,  # minimum bid, as a share of the liquidation bonus
    start_blocks=2,  # delay before the winner's window
    exclusive_blocks=10,
    step_blocks=4,  # delay between the windows of the runners-up
    ranks=4,
    lock_minimum=10 * _USD,  # the `lock_` fields set the bond that a winner risks
    lock_price_ppm=1_000_000,
    lock_value_ppm=2_000,
    lapse_blocks=60,  # lifetime of an award once any keeper may execute it
    bond_per_unit=400_000_000,  # wei per µUSD
    no_reveal_penalty=5 * _USD,
    jail_after=3,  # maximum doublings of the cooldown for missed awards
    open_awards=64,
    recent_awards=32,
    share_ppm=600_000,  # a keeper that won more of the recent awards yields to an equal bid
    rival_ppm=50_000,  # retired
    standing_health_ppm=1_050_000,  # below this, keepers may bid in advance
    insurance_ppm=600_000,  # these four split the winning bid
    committee_ppm=150_000,
    consistency_ppm=150_000,  # for keepers that execute their awards
    protocol_ppm=100_000,
    reward_ticks=120,
    gas_allowance=2 * _USD,
)
ROTATION = RotationParameters(
    seats=31,
    epoch_ticks=60,
    settle_ticks=20,  # how long the next committee's membership must be stable
    ceremony_ticks=240,  # timeout of its key generation
    barred_ticks=2_400,  # exclusion of a keeper that missed it
)
