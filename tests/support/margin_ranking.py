"""Total a book and rank its accounts below the watch threshold, for the margin benchmark.

    Book + Marks ──▶ Tick(count, Σ equity, Σ IMR, Σ MMR, exposure per bridge class, watched…)

The book holds all accounts' balances, debts and positions (legs). The watch threshold is the health
factor below which an account counts as near liquidation. IMR and MMR are the initial and
maintenance margin requirements, and R is the MMR after hedges are netted.

Every engine gives the same Tick. The Python engine first screens each account with an upper bound
on its requirement, computed from sums that it needs anyway:

    R ≤ gross notional · max(largest margin ratio, half the largest margin on a hedged pair,
                             largest price move in a stress scenario) + closing costs + rounding

It evaluates the full model only if equity / bound is below the watch threshold.
"""

from bisect import bisect_right
from collections.abc import Iterable
from dataclasses import dataclass
from functools import cmp_to_key
from itertools import islice
from typing import NamedTuple, Protocol

import numpy as np

from keeper.common.legs import LegKind
from keeper.common.units import PPM, ceil_div
from keeper.margin.batch import PYTHON, evaluate_book
from keeper.margin.columns import LEGS_LIMIT, Margins
from keeper.margin.engine import (
    CONCENTRATION_UNIT,
    AccountMargin,
    Engine,
    ratios,
)
from keeper.margin.exposure import exposure
from keeper.margin.marks import Marks, Rate
from keeper.margin.positions import Positions
from keeper.settings.parameters import MarginParameters

MAX_ROUNDING_UUSD = 4 * LEGS_LIMIT
"""An upper bound, in µUSD, on the rounding error of R for up to `LEGS_LIMIT` legs."""
NO_SIZE_LIMIT = 1 << 256


@dataclass(frozen=True, slots=True)
class WatchedAccount:
    """An account below the watch threshold, or below a venue's own margin requirement.

    `requirement` is R. The account is `healthy` if its equity covers R and it meets the `local`
    rule: each venue holds a set share of the account's MMR at that venue.
    """

    index: int
    account: bytes
    equity: int
    imr: int
    mmr: int
    requirement: int
    health_ppm: int
    healthy: bool


@dataclass(frozen=True, slots=True)
class Tick:
    """All accounts at one tick, µUSD.

    Args:
        exposure: collateral before haircuts by the bridge class of its chain.
        watched: riskiest first; ties by larger MMR, then account id.
    """

    count: int
    equity: int
    imr: int
    mmr: int
    exposure: tuple[int, ...]
    watched: tuple[WatchedAccount, ...]


def assess(book: Positions, marks: Marks, engine: str = PYTHON) -> Tick:
    """Return the tick of a book.

    Raises:
        Unpriced: a key has no price or parameters.
        ValueError: there is no such engine, or a holding has a negative size.
    """
    threshold = marks.parameters.near_ppm
    if engine == PYTHON:
        totals, watched = _screened(book, marks, threshold)
    else:
        margins = evaluate_book(book, marks, engine)
        totals, watched = margins.totals(), _below_threshold(book, margins, threshold)
    return Tick(
        count=len(book),
        equity=totals[0],
        imr=totals[1],
        mmr=totals[2],
        exposure=exposure(book, marks),
        watched=tuple(by_risk(watched)),
    )


def by_risk(accounts: Iterable[WatchedAccount]) -> list[WatchedAccount]:
    """Return accounts riskiest first: exact health, then larger MMR, then account id."""
    ordered = sorted(accounts, key=lambda account: (account.health_ppm, account.account))
    out: list[WatchedAccount] = []
    start = 0
    for at in range(1, len(ordered) + 1):
        if at == len(ordered) or ordered[at].health_ppm != ordered[start].health_ppm:
            run = ordered[start:at]
            out += sorted(run, key=cmp_to_key(compare_risk)) if len(run) > 1 else run
            start = at
    return out


def _below_threshold(book: Positions, margins: Margins, threshold: int) -> list[WatchedAccount]:
    low = np.flatnonzero((margins.health < threshold) | ~margins.local)
    watched = []
    for index in map(int, low):
        equity, _, imr, mmr, requirement, _, health, local = margins.row(index)
        healthy = local and equity >= requirement
        account = book.account(index)
        watched.append(
            WatchedAccount(index, account, equity, imr, mmr, requirement, health, healthy)
        )
    return watched


def watched_of(index: int, account: bytes, margin: AccountMargin) -> WatchedAccount:
    """Return an account's entry."""
    return WatchedAccount(
        index,
        account,
        margin.equity,
        margin.imr,
        margin.mmr,
        margin.requirement,
        margin.health_ppm,
        margin.healthy,
    )


class _ScreenRate(NamedTuple):
    """The constants that screening needs to value one kind of leg.

    A position larger than `flat_size` pays a concentration surcharge on the two margin ratios.
    """

    kind: int
    price: int
    divisor: int
    factor: int  # a perp's funding index, or the weight of a balance or debt after haircuts
    flat_size: int  # for a balance or debt, the factor by which its stored size is scaled
    negative_flat_size: int
    maintenance: int
    initial: int


def _screen_rate(rate: Rate, scale: int) -> _ScreenRate:
    if rate.kind != LegKind.PERP:
        return _ScreenRate(rate.kind, rate.price, rate.divisor, rate.weight, scale, 0, 0, 0)
    headroom = min(rate.maintenance - rate.maintenance_floor, rate.initial - rate.initial_floor)
    root = headroom * CONCENTRATION_UNIT // max(1, rate.concentration)
    flat_size = root * root if rate.concentration else NO_SIZE_LIMIT
    # `latency` is a surcharge for the time that it takes to reach funds on the leg's chain.
    maintenance, initial = rate.maintenance + rate.latency, rate.initial + rate.latency
    return _ScreenRate(
        rate.kind,
        rate.price,
        rate.divisor,
        rate.funding,
        flat_size,
        -flat_size,
        maintenance,
        initial,
    )


def requirement_factor(parameters: MarginParameters) -> int:
    """Return the minimum ratio, in ppm, for bounding R by gross notional."""
    shock = max((abs(s) for row in parameters.scenarios for s in row), default=0)
    basis = max((u.basis_ppm for u in parameters.underlyings), default=0)
    return max(shock, ceil_div(basis + max(parameters.bridge_class_ppm), 2))


def _screened(
    book: Positions, marks: Marks, threshold: int
) -> tuple[tuple[int, int, int], list[WatchedAccount]]:
    """Return totals and watched accounts of the Python engine."""
    parameters, engine = marks.parameters, Engine(marks)
    rates = [marks.rate_of(key) for key in book.keys]
    # `local_ppm` is the share of a venue's MMR that an account must hold at that venue.
    needs_full_model = parameters.local_ppm > 0 or any(v.local_ppm > 0 for v in parameters.venues)
    oversized = {owner(book, leg) for leg in book.wide}
    screen = MarginScreen(rates, book.scales, parameters)
    legs = zip(book.key, book.size, book.quote, book.funding, strict=True)
    equities = imrs = mmrs = start = 0
    watched: list[WatchedAccount] = []
    for index, end in enumerate(islice(book.starts, 1, None)):
        count, start = end - start, end
        equity, imr, mmr, bound = screen.sums(islice(legs, count))
        if (
            needs_full_model
            or index in oversized
            or count > LEGS_LIMIT
            or equity * PPM < threshold * bound
        ):
            entries = book.entries(index)
            margin = engine.margin(
                [(rates[k], size, quote, last_funding) for k, size, quote, last_funding in entries]
            )
            equity, imr, mmr = margin.equity, margin.imr, margin.mmr
            if margin.health_ppm < threshold or not margin.healthy_local:
                watched.append(watched_of(index, book.account(index), margin))
        equities += equity
        imrs += imr
        mmrs += mmr
    return (equities, imrs, mmrs), watched


class MarginScreen:
    """Exact equity, IMR and MMR of an account, and a bound of its requirement."""

    def __init__(self, rates: list[Rate], scales: list[int], parameters: MarginParameters) -> None:
        self._rates, self._cost = rates, parameters.leg_cost
        self._specs = [tuple(_screen_rate(r, s)) for r, s in zip(rates, scales, strict=True)]
        self._min_ratio = requirement_factor(parameters)

    def sums(self, legs: Iterable[tuple[int, int, int, int]]) -> tuple[int, int, int, int]:
        """Return equity, IMR, MMR and an upper bound of R of (key, size, quote, funding) legs.

        A perp's `quote` is the µUSD paid in so far, negative for a long, and its `funding` is the
        market's funding index at its last settlement.

        The inner loop of the Python engine: literals instead of names, and ⌈a/b⌉ = ⌊(a+b−1)/b⌋.
        """
        specs, worst = self._specs, self._min_ratio
        equity = imr = mmr = gross = count = 0
        for key, size, quote, last_funding in legs:
            kind, price, divisor, factor, flat_size, negative_flat_size, maintenance, initial = (
                specs[key]
            )
            if kind == 2:  # a perp; 0 is collateral and 1 a debt
                value = size * price
                if size > 0:
                    notional = (value + divisor - 1) // divisor
                    equity += value // divisor + quote
                else:
                    notional = -(value // divisor)
                    equity += quote - notional
                if factor != last_funding:
                    equity += size * (last_funding - factor) // 1_000_000_000_000
                if size > flat_size or size < negative_flat_size:
                    maintenance, initial = ratios(self._rates[key], size)
                if maintenance > worst:
                    worst = maintenance
                if size:
                    imr += (notional * initial + 999_999) // 1_000_000
                    mmr += (notional * maintenance + 999_999) // 1_000_000
                    gross += notional
                    count += 1
                continue
            if flat_size != 1:  # here a scale: `quote` holds the low digits of a huge balance
                size = size * flat_size + quote
            if kind == 0:
                equity += size * price // divisor * factor // 1_000_000
            elif size:
                notional = (size * price + divisor - 1) // divisor
                equity -= (notional * factor + 999_999) // 1_000_000
                gross += notional
                count += 1
        costs = count * self._cost
        bound = gross * worst // 1_000_000 + costs + MAX_ROUNDING_UUSD
        return equity, imr + costs, mmr + costs, bound


def owner(book: Positions, leg: int) -> int:
    """Return the account that a leg belongs to."""
    return bisect_right(book.starts, leg) - 1


class RiskRankable(Protocol):
    """The fields by which accounts are ranked by risk."""

    @property
    def equity(self) -> int:
        """The account's equity, in µUSD."""

    @property
    def requirement(self) -> int:
        """The netted maintenance requirement R, in µUSD."""

    @property
    def mmr(self) -> int:
        """Gross maintenance requirement, µUSD."""


def compare_risk(a: RiskRankable, b: RiskRankable) -> int:
    """Return −1 if account `a` is riskier, 1 if `b` is, and 0 at a tie.

    Health is compared by cross-multiplying; without a requirement it is plus or minus infinity by
    the sign of equity, and two such accounts compare by equity. Ties: larger MMR first.
    """
    left, right = a.equity * b.requirement, b.equity * a.requirement
    if a.requirement == 0 and b.requirement == 0:
        left, right = a.equity, b.equity
    elif a.requirement == 0:
        left, right = (1, 0) if a.equity >= 0 else (0, 1)
    elif b.requirement == 0:
        left, right = (0, 1) if b.equity >= 0 else (1, 0)
    return (left > right) - (left < right) or (a.mmr < b.mmr) - (a.mmr > b.mmr)
