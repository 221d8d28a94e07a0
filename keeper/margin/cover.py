"""Measure how well a liquidity pool covers its traders' gains, and rank the positions to close.

    cover ≥ 2 ── covered
    cover < 2 ── low            traders and operators are warned
    cover < 1 ── deleveraging   keepers close the largest gains until the cover is 1.5
    value < 0 ── insolvent      every gain counts only with the share that the pool can pay

The requirement follows the net open interest, and not the sum of the gains, so two opposite
positions leave the cover unchanged. Amounts are µUSD.
"""

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass
from enum import StrEnum

import numpy as np

from keeper.common.legs import LegKind
from keeper.common.storage.codec import BigInt
from keeper.common.units import PPM, ChainId, ppm_ceil
from keeper.margin import numpy_engine
from keeper.margin.book import Book
from keeper.margin.columns import LEG_EQUITY, LEG_NOTIONAL, Exact
from keeper.margin.engine import health_ppm
from keeper.margin.latency import latency_haircut
from keeper.margin.marks import RateKey
from keeper.margin.positions import Ints
from keeper.settings.network import ChainSpec
from keeper.settings.parameters import MarginParameters
from keeper.settings.venue_gaps import ASSUMED_GAP_PPM, gap_ppm

WARNING_PPM, TARGET_PPM = 2_000_000, 1_500_000
RESERVED_PPM = 2_500_000
"""Lenders cannot take a pool's cover below this, however old the venue's own figure of risk is."""
NOTICE_S = 600
"""For this long after a pool has become insolvent, its unpayable gains liquidate no account. A
wrong price passes, or keepers close the account's hedge without a charge."""
CHARGE_AFTER_S = 3_600
"""A shortfall is final once it has lasted this long, and its net exposure is closed. Debtors and
insurance have paid by then."""
CHARGE_LATEST_S = 7 * 86_400
"""It is final after this long in any case, so positions that no keeper closes lock no gains."""
MIN_PAYING_PPM = 999_900
"""A pool that can pay this share goes on paying, so tiny positions cannot suspend its payments."""


class CoverLevel(StrEnum):
    """The ranges of the module docstring."""

    COVERED = "covered"
    LOW = "low"
    DELEVERAGING = "deleveraging"
    INSOLVENT = "insolvent"


@dataclass(frozen=True, slots=True)
class PoolCover:
    """One pool in one view.

    Args:
        value: its value after all gains, and after the bad debts that insurance cannot pay.
        requirement: its loss if each market moves against it by `move_ppm`.
        payable_ppm: the share of each account's net gain that it can pay.
        insolvent_since: the unix second since which its value has been negative, or 0.
    """

    value: BigInt
    requirement: BigInt
    payable_ppm: int = PPM
    insolvent_since: int = 0

    @property
    def cover_ppm(self) -> int | None:
        """The value as a multiple of the requirement; None without a requirement."""
        return health_ppm(self.value, self.requirement) if self.requirement else None

    @property
    def pays(self) -> bool:
        """Whether it pays gains. Otherwise the first to close would take the others' shares."""
        return self.payable_ppm >= MIN_PAYING_PPM

    def has_final_shortfall(self, now_s: int) -> bool:
        """Return whether its value is negative, and a price move can no longer restore it."""
        # Positions that are too small to close may remain: up to 1 % of all gains at risk.
        is_closed = 100 * self.requirement * (PPM - self.payable_ppm) <= -self.value * PPM
        wait_s = CHARGE_AFTER_S if is_closed else CHARGE_LATEST_S
        return self.value < 0 and now_s >= self.insolvent_since + wait_s

    @property
    def level(self) -> CoverLevel:
        """The range of its cover."""
        if self.value < 0:
            return CoverLevel.INSOLVENT
        if self.value < self.requirement:
            return CoverLevel.DELEVERAGING
        is_low = self.value * PPM < self.requirement * WARNING_PPM
        return CoverLevel.LOW if is_low else CoverLevel.COVERED


Covers = Mapping[ChainId, PoolCover]


def cover_text(cover_ppm: int | None) -> str:
    """Return a cover with two decimals, rounded down."""
    return "-" if cover_ppm is None else f"{cover_ppm // 10_000 / 100:,.2f}"


def payable_shares(covers: Covers) -> dict[ChainId, int]:
    """Return the argument `payable` of `Marks`."""
    return {chain: pool.payable_ppm for chain, pool in covers.items() if pool.payable_ppm < PPM}


def move_ppm(parameters: MarginParameters, spec: ChainSpec, market: bytes) -> int:
    """Return the price move that a pool must withstand until keepers can close positions again.

    It is the maintenance ratio plus the latency haircut. Closing needs no bridge. The venue's gap
    limits it, so that no opening which the venue admits takes the cover below `RESERVED_PPM`.
    """
    times, listing = parameters.chain_of[spec.id], parameters.market_of[market]
    underlying = parameters.underlying_of[listing.underlying]
    latency = latency_haircut(parameters.latency, underlying, times.finality_s + times.execution_s)
    return min(gap_ppm(spec, market) * PPM // RESERVED_PPM, listing.maintenance_ppm + latency)


def pool_requirement(
    parameters: MarginParameters,
    spec: ChainSpec,
    exposures: Mapping[bytes, int],
    tokens: Mapping[bytes, int],
) -> int:
    """Return a pool's requirement, given the traders' net value in each market.

    `tokens` are the values of its volatile tokens, which lose while shorts of the same underlying
    gain. They count up to those shorts' value, so closing all positions leaves no requirement.
    """
    held = Counter[bytes]()
    for asset, value in tokens.items():
        held[parameters.asset_of[asset].underlying] += value
    requirement = 0
    for market, net in sorted(exposures.items()):
        underlying = parameters.market_of[market].underlying
        falling = min(held[underlying], max(0, -net))
        held[underlying] -= falling
        requirement += ppm_ceil(abs(net) + falling, move_ppm(parameters, spec, market))
    return requirement


def is_notable(volatile: int, pool_value: int) -> bool:
    """Return whether a pool's volatile tokens are over 1 % of its value. Anyone can add a few."""
    return 100 * volatile > max(0, pool_value)


def token_gap_ppm(parameters: MarginParameters, spec: ChainSpec, asset: bytes) -> int:
    """Return the fall of a volatile token that a pool must withstand: that of its markets."""
    underlying = parameters.asset_of[asset].underlying
    gaps = (gap_ppm(spec, at.symbol) for at in parameters.markets if at.underlying == underlying)
    return min(PPM, max(gaps, default=ASSUMED_GAP_PPM))


def gap_risks(book: Book, spec: ChainSpec) -> Counter[tuple[bytes, bool]]:
    """Return (market, whether long) → a pool's loss if the price gaps in favour of that side."""
    risks = Counter[tuple[bytes, bool]]()
    legs = book.open_positions(book.without(()), lambda key: key.chain == spec.id)
    longs = book.positions.size[legs] > 0
    for is_long, side in ((True, legs[longs]), (False, legs[~longs])):
        for (_, _, _, market), notional in book.sum_by_key(LEG_NOTIONAL, side).items():
            risks[market, is_long] += ppm_ceil(notional, gap_ppm(spec, market))
    return risks


def total_risk(risks: Counter[tuple[bytes, bool]]) -> int:
    """Return the sum of each market's larger side, as the venue's `at_risk` does."""
    markets = {market for market, _ in risks}
    return sum(max(risks[market, True], risks[market, False]) for market in markets)


def net_gains(book: Book, chain: ChainId) -> Exact:
    """Return each account's open and unsettled results at a chain's venue, or 0 for a net loss."""
    legs = book.legs_where(lambda key: key.kind == LegKind.PERP and key.chain == chain)
    gains: Exact = np.maximum(book.sum_by_account(LEG_EQUITY, legs), 0)
    return gains


def gain_ratios_bps(book: Book, legs: Ints) -> Ints:
    """Return each position's gain per dollar of its value, in the nearest basis points."""
    gains, notionals = book.columns.legs[LEG_EQUITY][legs], book.columns.legs[LEG_NOTIONAL][legs]
    if gains.dtype == object:  # an amount exceeds 64 bits
        ratios = np.array(list(map(health_ppm, gains, notionals, strict=False)), np.int64)
    else:
        ratios = numpy_engine.health(gains, notionals)
    return (ratios + 50) // 100


def deleveraging_queue(book: Book, key: RateKey, *, is_long: bool) -> Ints:
    """Return the legs on one side of a venue's market: the largest gain first, then by account.

    The gain counts per dollar, which splitting an account does not change.
    """

    def rank() -> Ints:
        legs = book.open_positions(book.columns.priced, lambda other: other == key)
        legs = legs[(book.positions.size[legs] > 0) == is_long]
        gains = gain_ratios_bps(book, legs)
        ranked: Ints = legs[(-gains).argsort(kind="stable")]
        return ranked

    return book.cached(f"deleveraging queue {key[1:]} {is_long}", (), rank)
