"""Fit the margins of the set "main" to the delay that keepers really have.

Margins cover a chain's finality and the execution of a liquidation. They cover no bridge, because
clearing moves no collateral between chains. A venue asks for the same initial margin as keepers,
so a dollar of credit needs about a dollar of collateral.
"""

from collections.abc import Collection, Mapping
from dataclasses import replace

from keeper.common.chains.finality import FINALITY
from keeper.common.units import PPM, ChainId
from keeper.margin.latency import bucket, latency_haircut, time_to_act
from keeper.network.deploy.block_timing import BlockTiming
from keeper.settings.parameters import MarginParameters, MarketParameters, Parameters

BUCKETS_S = (1_200, 3_600, 5_400, 7_200, 14_400, 86_400)
"""Fast chains get no shorter bucket, because ether has fallen by 10 % within a minute."""
TARGET_HEALTH_PPM = 1_120_000
"""A liquidated position gets no further award until that is final. It needs the same margin as a
new position, which keepers do not see for as long."""


def with_known_finality(timings: Mapping[ChainId, BlockTiming]) -> dict[ChainId, BlockTiming]:
    """Return the timings with each known chain's longest finality instead of the measured one.

    A measurement stays if it exceeds even the reserve of a half that the set adds.
    """
    return {
        chain: replace(timing, final_s=known.longest_s)
        if (known := FINALITY.get(chain)) and 2 * timing.final_s <= 3 * known.longest_s
        else timing
        for chain, timing in timings.items()
    }


def with_margin_terms(parameters: Parameters, venues: Collection[ChainId]) -> Parameters:
    """Return the set without bridge latencies, and with this module's other terms."""
    margin = parameters.margin
    chains = tuple(replace(chain, bridge_p95_s=0) for chain in margin.chains)
    margin = _with_buckets(replace(margin, chains=chains))
    liquidation = replace(parameters.liquidation, target_health_ppm=TARGET_HEALTH_PPM)
    return with_venue_ratios(replace(parameters, margin=margin, liquidation=liquidation), venues)


def with_venue_ratios(parameters: Parameters, venues: Collection[ChainId]) -> Parameters:
    """Return the set in which venues ask for the keepers' initial margin on the fastest venue.

    A slower venue's ratio would limit the leverage on the others.
    """
    margin = parameters.margin
    latencies_s = [time_to_act(chain, 0) for chain in margin.chains if chain.chain in venues]

    def ratio_ppm(market: MarketParameters) -> int:
        underlying = margin.underlying_of[market.underlying]
        haircut = latency_haircut(margin.latency, underlying, min(latencies_s, default=0))
        return min(PPM, market.initial_ppm + haircut)

    markets = tuple(replace(row, venue_initial_ppm=ratio_ppm(row)) for row in margin.markets)
    return replace(parameters, margin=replace(margin, markets=markets))


def _with_buckets(margin: MarginParameters) -> MarginParameters:
    """Give each of `BUCKETS_S` the jump of the bucket that has covered it."""
    covering = [bucket(margin.latency, time_s) for time_s in BUCKETS_S]
    underlyings = tuple(
        replace(row, jump_ppm=tuple(PPM if old is None else row.jump_ppm[old] for old in covering))
        for row in margin.underlyings
    )
    latency = replace(margin.latency, bucket_s=BUCKETS_S)
    return replace(margin, latency=latency, underlyings=underlyings)
