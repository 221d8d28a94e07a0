"""Validate a parameter set, even a signed one, because the code divides and indexes by its values.

A valid set may still be unwise, but it cannot crash an honest keeper.

The first message for a refused proposal becomes part of the agreed state
(keeper/snapshot/committee/governance.py), so keepers that word or order the checks differently
would derive different snapshots. Do not change the messages. In them, "one" is 100 %, "healthy" is
a health factor of 1, a "class" is a bridge's trust model, and a "lane" is a bridge's token bucket.
"""

import dataclasses
from collections.abc import Iterable, Iterator, Sequence

from keeper.common.bridge_class import BridgeClass
from keeper.common.units import PPM
from keeper.settings.parameters.breakers import BreakerParameters
from keeper.settings.parameters.clearing import ClearingParameters
from keeper.settings.parameters.competition import CompetitionParameters
from keeper.settings.parameters.liquidation import LiquidationParameters
from keeper.settings.parameters.margin import MarginParameters, RiskGroup
from keeper.settings.parameters.rotation import RotationParameters

MAX_VALUE = 2**62
"""The maximum of any number, so that sums of a few values and wire integers fit in 64 bits."""
MAX_ROWS = 256
"""The row limit of each table, which keeps a set far below the block gas limit."""
MAX_DECIMALS = 18
MAX_SEATS = 31
"""The largest committee with which consensus and sealing were measured."""
MAX_PRICE_AGE_S = 300
"""Prices are kept for five minutes to compute their mean. Older prices count as this old."""
MAX_GRACE_S = 4 * 3600
"""The limit in `Breaker.vy`: one pause cannot delay liquidations for longer."""
MAX_BORROWING_RATE_PPM, MAX_BORROWING_PERIOD_S = 2 * PPM, 4 * 3600
"""One period's borrowing fee stays below the trading fees for closing and reopening a position."""

MAX_RANKS = 4
"""The limit in `awarding.vy`: the contracts cannot read an award that ranks more keepers."""


def faults(
    margin: MarginParameters,
    liquidation: LiquidationParameters,
    breakers: BreakerParameters,
    clearing: ClearingParameters,
    competition: CompetitionParameters,
    rotation: RotationParameters,
) -> tuple[str, ...]:
    """Return one message for each violated constraint. A valid set has none."""
    out_of_range = [
        f"{name} is {value}"
        for section in (margin, liquidation, breakers, clearing, competition, rotation)
        for name, value in _numbers(section)
        if not (-PPM if name.startswith("scenarios") else 0) <= value <= MAX_VALUE
    ]
    checks = (
        *_margin(margin),
        *_liquidation(liquidation),
        *_breakers(breakers),
        *_clearing(clearing, margin),
        *_competition(competition),
        *_rotation(rotation),
    )
    return (*out_of_range, *(text for holds, text in checks if not holds))


def _numbers(value: object, name: str = "") -> Iterator[tuple[str, int]]:
    """Yield every number of a section with the name of its field."""
    if dataclasses.is_dataclass(value):
        for field in dataclasses.fields(value):
            if field.init:
                yield from _numbers(getattr(value, field.name), f"{name}.{field.name}".lstrip("."))
    elif isinstance(value, tuple):
        for item in value:
            yield from _numbers(item, name)
    elif isinstance(value, int):
        yield name, value


Check = tuple[bool, str]
"""Whether a constraint holds, and the message if it does not."""


def _distinct(rows: Sequence[object], table: str) -> Check:
    return len(set(rows)) == len(rows) <= MAX_ROWS, f"{table}: repeated, or more than {MAX_ROWS}"


def _positive(section: object, names: Iterable[str]) -> Iterator[Check]:
    for name in names:
        yield getattr(section, name) > 0, f"{name} is not positive"


def _at_most_one(section: object, names: Iterable[str]) -> Iterator[Check]:
    for name in names:
        yield getattr(section, name) <= PPM, f"{name} is above one"


def _margin(margin: MarginParameters) -> Iterator[Check]:
    # A chain's latency falls into one bucket. A jump is the smallest price move assumed for it.
    buckets = margin.latency.bucket_s
    yield (
        0 < len(buckets) <= MAX_ROWS and list(buckets) == sorted(set(buckets)),
        "latency buckets do not ascend",
    )
    yield _distinct([row.symbol for row in margin.underlyings], "underlyings")
    yield _distinct([a.symbol for a in margin.assets], "assets")
    yield _distinct([market.symbol for market in margin.markets], "markets")
    yield _distinct([c.chain for c in margin.chains], "chains")
    yield _distinct([(v.chain, v.venue) for v in margin.venues], "venues")
    symbols = {*margin.underlying_of, *margin.asset_of, *margin.market_of}
    yield all(len(symbol) == 32 for symbol in symbols), "a symbol has not 32 bytes"
    yield all(len(v.venue) == 20 for v in margin.venues), "a venue has not 20 bytes"
    for row in margin.underlyings:
        yield row.group in set(RiskGroup), "an underlying is of no risk group"
        yield len(row.jump_ppm) == len(buckets), "an underlying needs one jump per latency bucket"
    instruments = [(asset.underlying, asset.decimals) for asset in margin.assets]
    instruments += [(market.underlying, market.decimals) for market in margin.markets]
    for underlying, decimals in instruments:
        yield underlying in margin.underlying_of, "an asset or a market names no underlying"
        yield decimals <= MAX_DECIMALS, f"more than {MAX_DECIMALS} decimals"
    yield all(a.haircut_ppm <= PPM for a in margin.assets), "a haircut is above one"
    for market in margin.markets:
        traded = margin.underlying_of.get(market.underlying)
        yield traded is None or traded.depth > 0, "a market's underlying has no depth"
        yield (
            0 < market.maintenance_ppm <= market.initial_ppm <= 10 * PPM,
            "a market's ratios are not 0 < maintenance ≤ initial ≤ 10",
        )
        yield (
            not market.venue_initial_ppm or market.initial_ppm <= market.venue_initial_ppm <= PPM,
            "venue_initial_ppm is not between its market's initial_ppm and one",
        )
    yield all(c.bridge_class in set(BridgeClass) for c in margin.chains), "no such bridge class"
    yield (
        {v.chain for v in margin.venues} <= set(margin.chain_of),
        "a venue's chain has no parameters",
    )
    # The local fraction is the share of a venue's maintenance margin that must be held there.
    yield all(v.local_ppm <= PPM for v in margin.venues), "a local fraction is above one"
    yield 0 < len(margin.scenarios) <= MAX_ROWS, "there are no scenarios, or too many"
    yield all(len(row) == len(RiskGroup) for row in margin.scenarios), "a scenario misses a group"
    yield len(margin.bridge_class_ppm) == len(BridgeClass), "bridge_class_ppm misses a class"
    names = ("positive_pnl_ppm", "concentration_floor_ppm", "local_ppm")
    yield from _at_most_one(margin, names)
    # The watch line is the health factor below which a snapshot lists an account's margin.
    yield margin.watch_health_ppm > PPM, "the watch line is not above healthy"


def _liquidation(section: LiquidationParameters) -> Iterator[Check]:
    yield section.target_health_ppm > PPM, "the target health is not above healthy"
    yield from _positive(section, ("close_factor_ppm", "window_blocks", "public_after_blocks"))
    yield from _at_most_one(section, ("close_factor_ppm", "full_health_ppm", "bonus_max_ppm"))
    yield section.bonus_ppm <= section.bonus_max_ppm, "the bonus is above its cap"


def _breakers(section: BreakerParameters) -> Iterator[Check]:
    yield from _positive(
        section, ("outflow_window_s", "slow_window_ppm", "cascade_probe_ppm", "lane_rate")
    )
    names = ("outflow_retained_ppm", "slow_window_ppm", "cascade_probe_ppm", "insurance_probe_ppm")
    yield from _at_most_one(section, (*names, "step_ppm"))
    # The state age is that of a chain's agreed block. Above the soft limit the chain's positions
    # can only shrink, and above the hard limit it backs no initial margin.
    yield (
        section.state_soft_age_s <= section.state_hard_age_s,
        "the soft state age is above the hard one",
    )
    yield section.oracle_age_s < MAX_PRICE_AGE_S, f"a price may be {MAX_PRICE_AGE_S} s old or more"
    yield section.lane_rate < section.lane_capacity, "a lane fills in a second"
    yield len(section.class_cap_ppm) == len(BridgeClass), "class_cap_ppm misses a class"
    yield all(cap <= PPM for cap in section.class_cap_ppm), "a cap of a class is above one"
    yield section.grace_s <= MAX_GRACE_S, f"the grace is above {MAX_GRACE_S} s"


def _clearing(section: ClearingParameters, margin: MarginParameters) -> Iterator[Check]:
    yield from _positive(
        section, ("credit_blocks", "release_blocks", "transfer_blocks", "netting_ticks")
    )
    yield bool(section.settlement_assets), "there is no settlement asset"
    yield set(section.settlement_assets) <= set(margin.asset_of), "a settlement asset is no asset"
    yield 0 < section.borrowing_kink_ppm < PPM, "borrowing_kink_ppm is not between 0 and 100 %"
    yield (
        section.borrowing_kink_rate_ppm <= section.borrowing_max_rate_ppm <= MAX_BORROWING_RATE_PPM,
        f"borrowing_max_rate_ppm is below the kink's rate or above {MAX_BORROWING_RATE_PPM}",
    )
    yield (
        0 < section.borrowing_period_s <= MAX_BORROWING_PERIOD_S,
        f"borrowing_period_s is not within 1 and {MAX_BORROWING_PERIOD_S}",
    )
    yield _distinct([(row.chain, row.market) for row in section.depths], "depths")
    for row in section.depths:
        is_known = row.chain in margin.chain_of and row.market in margin.market_of
        yield is_known, "depths: a row names no chain or no market"
        yield row.depth > 0, "depths: a depth is not positive"


def _competition(section: CompetitionParameters) -> Iterator[Check]:
    yield from _positive(section, ("exclusive_blocks", "step_blocks", "ranks", "lapse_blocks"))
    names = ("bond_per_unit", "open_awards", "recent_awards", "reward_ticks")
    yield from _positive(section, names)
    yield section.ranks <= MAX_RANKS, f"an award has more than {MAX_RANKS} ranks"
    # The price that a task's winner pays is split among these four pools.
    parts = (
        section.insurance_ppm,
        section.committee_ppm,
        section.consistency_ppm,
        section.protocol_ppm,
    )
    yield sum(parts) == PPM, "the split of a price does not sum to one"


def _rotation(section: RotationParameters) -> Iterator[Check]:
    yield from _positive(section, ("epoch_ticks", "settle_ticks", "ceremony_ticks"))
    yield 4 <= section.seats <= MAX_SEATS, f"seats are not within 4 and {MAX_SEATS}"
    yield _distinct(section.admitted, "admitted")
    yield all(len(one) == 20 for one in section.admitted), "admitted: an entry is not an address"
    yield not 0 < len(section.admitted) < 4, "admitted: a list needs at least 4 keepers"
