"""Compute margin and health factors in Python integers. Other engines must match this exactly.

IMR and MMR are the initial and maintenance margin requirements, and h is a haircut. λ, the latency
haircut (latency.py), covers the price risk during the time that it takes to reach funds on a chain.
R is the maintenance requirement after hedges are netted (portfolio.py). A perp's quote is its cash
balance in µUSD (negative for a long), ΔF the change of its funding index, and conc a surcharge for
large positions. V is a leg's value, N its notional, and dec the decimals of its size. A `Rate`
holds one leg's price and risk parameters; it is not an interest rate. The leg cost is the amount
that a keeper spends to close a leg. A venue's local fraction is the share of its MMR that the
account must hold at that venue. Scenarios shock prices by risk group: major, alt or stable.

    legs ──▶ value, notional per leg ──▶ per venue (local) ──▶ Σ equity ─┐
                                    └──▶ per underlying (portfolio) ─▶ R ─┴─▶ healthy?

    V = ⌊size · price / 10^(dec+2)⌋          N = ⌈|size| · price / 10^(dec+2)⌉
    equity += ⌊V · (1 − h − λ)⌋                      collateral
    equity += V + quote + ⌊−size · ΔF / 10^12⌋       perp
    equity −= ⌈N · (1 + h + λ)⌉                      debt
    equity −= ⌈net gain · (1 − payable share)⌉       each chain whose pool is insolvent
    ratio   = max(m, 0.8 m + conc · √size) + λ       perp, for m = maintenance and initial
    MMR    += ⌈N · ratio⌉ + leg cost                 perp; a debt adds its leg cost

Assets are rounded down and liabilities up, so rounding never favours the account.
Floats are not deterministic enough: five summation orders disagree on a third of all accounts.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from functools import cached_property
from operator import attrgetter
from typing import Final

from keeper.common.legs import Leg, LegKind
from keeper.common.memoize import memoize_by_identity
from keeper.common.units import PPM, ChainId, ppm_ceil
from keeper.margin.latency import sqrt_ceil
from keeper.margin.marks import Marks, Rate
from keeper.margin.portfolio import (
    GROUP_COUNT,
    Hedge,
    Scenarios,
    bridge_surcharge,
    hedge_requirement,
)

FUNDING_UNIT = 10**12
CONCENTRATION_UNIT = 10**6
HEALTH_LIMIT = 2**62
"""The health factor, in ppm, of an account without liabilities, and the cap for all others."""

Row = tuple[Rate, int, int, int]
"""(rate, size, quote, funding index at the last settlement): a leg with its rate resolved."""


# A view makes thousands of margins, and a frozen dataclass takes five times as long to make.
@dataclass(slots=True, unsafe_hash=True)
class VenueMargin:
    """An account's margin at one venue, without any funds from other chains."""

    chain: Final[ChainId]
    venue: Final[bytes]
    equity: Final[int]
    imr: Final[int]
    mmr: Final[int]
    healthy: Final[bool]


@dataclass(slots=True, unsafe_hash=True)
class AccountMargin:
    """One account at one tick, µUSD.

    Args:
        equity: collateral after haircuts + unrealised profit − debt − `unpayable`.
        initial_equity: the same with a positive unrealised profit at its initial weight.
        imr, mmr: gross requirements, Σ over venues.
        requirement: the maintenance requirement R, with offsets over venues and the scenarios.
        initial_requirement: the same for initial margin.
        healthy_global: equity ≥ requirement.
        healthy_local: every venue holds its local fraction of its own MMR.
        health_ppm: ⌊equity / requirement⌋ in ppm, within ± `HEALTH_LIMIT`.
        venues: by (chain, venue), with gains at their face value.
        unpayable: the part of its gains that their pools cannot pay.
    """

    equity: Final[int]
    initial_equity: Final[int]
    imr: Final[int]
    mmr: Final[int]
    requirement: Final[int]
    initial_requirement: Final[int]
    healthy_global: Final[bool]
    healthy_local: Final[bool]
    health_ppm: Final[int]
    venues: Final[tuple[VenueMargin, ...]]
    unpayable: Final[int] = 0

    @property
    def healthy(self) -> bool:
        """Whether the account is safe from liquidation."""
        return self.healthy_global and self.healthy_local

    @property
    def free_collateral(self) -> int:
        """Return the amount available for new positions or withdrawals. It can be negative."""
        return self.initial_equity - self.initial_requirement


def health_ppm(equity: int, requirement: int) -> int:
    """Return the health factor in ppm, rounded down and clamped to ± `HEALTH_LIMIT`."""
    if requirement == 0:
        return HEALTH_LIMIT if equity >= 0 else -HEALTH_LIMIT
    health = equity * PPM // requirement
    return health if 0 <= health <= HEALTH_LIMIT else max(-HEALTH_LIMIT, min(HEALTH_LIMIT, health))


def ratios(rate: Rate, size: int) -> tuple[int, int]:
    """Return a perp's maintenance and initial ratios in ppm, including concentration and λ."""
    added = -(-rate.concentration * sqrt_ceil(abs(size)) // CONCENTRATION_UNIT)
    maintenance_ratio = max(rate.maintenance, rate.maintenance_floor + added)
    initial_ratio = max(rate.initial, rate.initial_floor + added)
    return maintenance_ratio + rate.latency, initial_ratio + rate.latency


_scenarios = memoize_by_identity(Scenarios, maxsize=8)
_EQUITY, _IMR, _MMR = range(3)
"""The places in a venue's running sums. Lists are faster than records in the inner loop."""
_LONG, _SHORT, _MAINTENANCE, _INITIAL, _CHAINS = range(5)
"""The places in an underlying's running sums, in the order of `Hedge`."""
_PERP, _COLLATERAL = LegKind.PERP, LegKind.COLLATERAL  # an enum lookup is slow
_place = attrgetter("chain", "venue")


class Engine:
    """Evaluates the margin model at one tick's marks.

    Invariants: the engine stores no account, and `margin` is deterministic.
    """

    def __init__(self, marks: Marks) -> None:
        self.marks, self.parameters = marks, marks.parameters
        self.scenarios = _scenarios(self.parameters.scenarios)
        self._chain_bit = {c.chain: 1 << i for i, c in enumerate(self.parameters.chains)}
        self._surcharge: dict[int, int] = {}

    @cached_property
    def live(self) -> Engine:
        """The engine for new credit and withdrawals, whose λ includes each chain's state age."""
        return self if self.marks.counts_ages else Engine(self.marks.live())

    def rows(self, legs: Iterable[Leg]) -> list[Row]:
        """Return legs with their rates.

        Raises:
            Unpriced: a leg has no price or parameters.
        """
        rate = self.marks.rate
        return [(rate(leg), leg.size, leg.quote, leg.funding) for leg in legs]

    def with_funding(self, leg: Leg) -> Leg:
        """Return a leg with its accrued funding added to its quote, or raise `Unpriced`."""
        index = self.marks.rate(leg).funding
        if index == leg.funding:
            return leg
        accrued = -leg.size * (index - leg.funding) // FUNDING_UNIT
        return Leg(leg.chain, leg.venue, leg.market, leg.kind, leg.size, leg.quote + accrued, index)

    def margin(self, rows: Iterable[Row]) -> AccountMargin:
        """Return one account's margin.

        Raises:
            ValueError: a collateral or a debt has a negative size.
        """
        cost, positive_pnl_ppm = self.parameters.leg_cost, self.parameters.positive_pnl_ppm
        venues: dict[int, list[int]] = {}  # venue → [equity, IMR, MMR]
        hedges: dict[int, list[int]] = {}  # underlying → [long, short, both ratios, chain bits]
        deltas = [0] * GROUP_COUNT  # signed value of perps and debts per risk group
        initial_equity = debt_haircut = costs = 0
        payable = self.marks.payable
        results = dict.fromkeys(payable, 0)  # the net result at each insolvent pool
        for rate, size, quote, last_funding in rows:
            sums = venues.get(rate.venue)
            if sums is None:
                sums = venues[rate.venue] = [0, 0, 0]
            value = size * rate.price // rate.divisor
            if rate.kind == _PERP:
                pnl = value + quote + -size * (rate.funding - last_funding) // FUNDING_UNIT
                sums[_EQUITY] += pnl
                initial_equity += pnl * positive_pnl_ppm // PPM if pnl > 0 else pnl
                if payable and (chain := self.marks.venues[rate.venue][0]) in payable:
                    results[chain] += pnl
                if size == 0:
                    continue
                notional = value if size > 0 else -value
                if size > 0 and value * rate.divisor != size * rate.price:
                    notional += 1
                maintenance_ratio, initial_ratio = ratios(rate, size)
                sums[_IMR] += cost - (-notional * initial_ratio // PPM)
                sums[_MMR] += cost - (-notional * maintenance_ratio // PPM)
                costs += cost
                deltas[rate.group] += value
                hedge = hedges.get(rate.underlying)
                if hedge is None:
                    hedge = hedges[rate.underlying] = [0, 0, 0, 0, 0]
                hedge[_LONG if size > 0 else _SHORT] += notional
                hedge[_MAINTENANCE] = max(hedge[_MAINTENANCE], maintenance_ratio)
                hedge[_INITIAL] = max(hedge[_INITIAL], initial_ratio)
                hedge[_CHAINS] |= self._chain_bit[self.marks.venues[rate.venue][0]]
            elif size < 0:
                raise ValueError(f"a collateral or a debt has a negative size {size}")
            elif rate.kind == _COLLATERAL:
                collateral_value = value * rate.weight // PPM  # the weight is 1 − h − λ
                sums[_EQUITY] += collateral_value
                initial_equity += collateral_value
            elif size:
                notional = -(-size * rate.price // rate.divisor)
                owed = -(-notional * rate.weight // PPM)  # the weight is 1 + h + λ
                sums[_EQUITY] -= owed
                initial_equity -= owed
                debt_haircut += owed - notional
                sums[_IMR] += cost
                sums[_MMR] += cost
                costs += cost
                deltas[rate.group] -= notional
        maintenance, initial = self._netted_requirements(hedges, deltas, debt_haircut)
        unpayable = 0
        for chain, result in results.items():
            unpayable += ppm_ceil(max(0, result), PPM - payable[chain])
        initial_equity -= ppm_ceil(unpayable, positive_pnl_ppm)
        return self._account(
            venues, initial_equity, maintenance + costs, initial + costs, unpayable
        )

    def _venue(self, place: tuple[ChainId, bytes], equity: int, imr: int, mmr: int) -> VenueMargin:
        local = self.parameters.local_of.get(place, self.parameters.local_ppm)
        return VenueMargin(*place, equity, imr, mmr, local == 0 or equity * PPM >= mmr * local)

    def _netted_requirements(
        self, hedges: Mapping[int, list[int]], deltas: Sequence[int], debt_haircut: int
    ) -> tuple[int, int]:
        """Return the maintenance and initial requirements, without leg costs.

        Equity is already net of `debt_haircut`, so it is subtracted from the worst scenario's loss.
        """
        if not hedges and not any(deltas):
            return 0, 0  # fast path for collateral-only accounts, which can be spammed
        loss = self.scenarios.worst_loss(deltas)
        worst = loss - debt_haircut
        worst_initial = -(-loss * self.parameters.initial_scenario_ppm // PPM) - debt_haircut
        maintenance_total = initial_total = 0
        for underlying, sums in hedges.items():
            hedge = Hedge(*sums)
            surcharge = self._surcharge.get(hedge.chains)
            if surcharge is None:
                surcharge = bridge_surcharge(self.parameters, hedge.chains)
                self._surcharge[hedge.chains] = surcharge
            # The margin rate on the hedged amount: the assumed price gap between venues (basis),
            # plus a surcharge for the riskiest bridge if the hedge spans chains.
            divergence = self.parameters.underlyings[underlying].basis_ppm + surcharge
            maintenance_total += hedge_requirement(hedge, hedge.maintenance, divergence)
            initial_total += hedge_requirement(hedge, hedge.initial, divergence)
        return max(maintenance_total, worst, 0), max(initial_total, worst_initial, 0)

    def _account(
        self,
        venues: Mapping[int, list[int]],
        initial_equity: int,
        maintenance_total: int,
        initial_total: int,
        unpayable: int,
    ) -> AccountMargin:
        parts, healthy_local = [], True
        equity, imr, mmr = -unpayable, 0, 0
        for index, (venue_equity, initial, maintenance) in venues.items():
            part = self._venue(self.marks.venues[index], venue_equity, initial, maintenance)
            parts.append(part)
            healthy_local &= part.healthy
            equity += venue_equity
            imr += initial
            mmr += maintenance
        parts.sort(key=_place)
        return AccountMargin(
            equity,
            initial_equity,
            imr,
            mmr,
            maintenance_total,
            initial_total,
            equity >= maintenance_total,
            healthy_local,
            health_ppm(equity, maintenance_total),
            tuple(parts),
            unpayable,
        )
