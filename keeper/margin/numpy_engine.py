"""Evaluate the margin model over columns, with the results of engine.py, which has the formulas.

The product of a size a and a price p needs 128 bits before it is divided by d. A floating-point
estimate of the quotient q is off by at most a few units, so the remainder r is small and wrapping
64-bit arithmetic computes it exactly:

    q ≈ a·p / d (float)      r = a·p − q·d (mod 2^64)      q += ⌊r / d⌋

The guards keep every estimate within a few units and every sum within 64 bits. The engine reports
the accounts outside the guards, and the reference engine evaluates those (batch.py).
"""

from collections.abc import Sequence
from dataclasses import dataclass
from itertools import pairwise
from typing import NamedTuple

import numpy as np

from keeper.common.legs import LegKind
from keeper.common.memoize import memoize_by_identity
from keeper.common.units import PPM
from keeper.margin import columns as col
from keeper.margin.columns import Margins
from keeper.margin.engine import CONCENTRATION_UNIT, FUNDING_UNIT, HEALTH_LIMIT
from keeper.margin.marks import Marks, Rate, RateKey
from keeper.margin.portfolio import GROUP_COUNT
from keeper.margin.positions import INT_BOUND, SCALE, Bools, Ints, Positions
from keeper.settings.parameters import MarginParameters, RiskGroup

VALUE_LIMIT = 2**52
"""µUSD per leg, 4.5 billion dollars: float estimates are then off by at most three units."""
RATIO_LIMIT = 2**23
LEGS_LIMIT = 64
"""2^52 · 2^23 / 10^6 · 64 legs stays below 2^62."""
DIVISOR_LIMIT = 10**17
CONCENTRATION_LIMIT = 2**30
CHUNK_LEGS = 8_192
"""The legs that are evaluated together. Their arrays fit the processor's cache."""

_PERP, _DEBT, _COLLATERAL = int(LegKind.PERP), int(LegKind.DEBT), int(LegKind.COLLATERAL)
_NO_PRICE = Rate(_COLLATERAL, 0, DIVISOR_LIMIT * SCALE, *[0] * 11)
"""A rate at which every leg is worth nothing."""


class _Keys(NamedTuple):
    """The constants of each key: the fields of `Rate`, and four more.

    Args:
        is_split: whether the two parts of an amount are valued apart, because the token has many
            decimals. `divisor` is then that of the high part.
        chain: the index of the key's chain.
        surcharge: the ppm on a hedge across chains that the chain's bridge adds.
        is_outside: whether the rate is outside the guards.
    """

    kind: Ints
    price: Ints
    divisor: Ints
    weight: Ints
    maintenance: Ints
    maintenance_floor: Ints
    initial: Ints
    initial_floor: Ints
    concentration: Ints
    latency: Ints
    funding: Ints
    underlying: Ints
    group: Ints
    venue: Ints
    is_split: Ints
    chain: Ints
    surcharge: Ints
    is_outside: Ints


@dataclass(frozen=True, slots=True)
class _ParameterArrays:
    """The parameters, with the distinct scenarios and each underlying's basis as arrays."""

    parameters: MarginParameters
    shocks: Ints
    basis: Ints


def _model(parameters: MarginParameters) -> _ParameterArrays | None:
    """Return the parameters as arrays, or None if they are outside the guards."""
    basis = [underlying.basis_ppm for underlying in parameters.underlyings]
    shocks = sorted(set(parameters.scenarios))
    ratios = [*basis, *parameters.bridge_class_ppm, *(abs(s) for shock in shocks for s in shock)]
    shares = [parameters.local_ppm, *parameters.local_of.values()]
    if max(ratios) >= RATIO_LIMIT // 2 or max(shares) > PPM or parameters.leg_cost >= VALUE_LIMIT:
        return None
    return _ParameterArrays(parameters, np.array(shocks, np.int64), np.array(basis, np.int64))


_model_of = memoize_by_identity(_model, maxsize=8)


def _key_columns(
    keys: Sequence[RateKey], rates: Sequence[Rate | None], parameters: MarginParameters
) -> _Keys:
    chains = {
        entry.chain: (at, parameters.bridge_class_ppm[entry.bridge_class])
        for at, entry in enumerate(parameters.chains)
    }
    rows = []
    for key, known in zip(keys, rates, strict=True):
        rate = known or _NO_PRICE
        is_outside = (
            rate.divisor > (DIVISOR_LIMIT if rate.kind == _PERP else DIVISOR_LIMIT * SCALE)
            or max(rate.price, abs(rate.funding)) >= VALUE_LIMIT
            or rate.concentration >= CONCENTRATION_LIMIT
            or max(*rate[3:8], rate.latency) >= RATIO_LIMIT
        )
        rate = _NO_PRICE if is_outside else rate
        is_split = rate.divisor > DIVISOR_LIMIT
        divisor = rate.divisor // SCALE if is_split else rate.divisor
        place = chains.get(key[1], (0, 0))
        rows.append((rate.kind, rate.price, divisor, *rate[3:], is_split, *place, is_outside))
    return _Keys(*np.array(rows, np.int64).reshape(-1, len(_Keys._fields)).T.copy())


def mul_floor(
    a: Ints, b: Ints, divisor: Ints | int, extra: Ints | None = None
) -> tuple[Ints, Ints, Bools]:
    """Return ⌊(a·b + extra) / divisor⌋, the remainder, and where the result may be wrong."""
    estimate, product = a.astype(np.float64) * b, a * b
    if extra is not None:
        estimate += extra
        product += extra
    estimate /= divisor
    wrong = np.abs(estimate) >= VALUE_LIMIT
    estimate[wrong] = 0
    quotient: Ints = estimate.astype(np.int64)
    rest: Ints = product - quotient * divisor
    carry: Ints = rest // divisor
    return quotient + carry, rest - carry * divisor, wrong


def ppm_floor(value: Ints, rate: Ints | int) -> Ints:
    """Return ⌊value · rate / 10^6⌋ for |value| < 2^61 and |rate| < 2^23."""
    quotient = value // PPM
    out: Ints = quotient * rate + (value - quotient * PPM) * rate // PPM
    return out


def ppm_ceil(value: Ints, rate: Ints | int) -> Ints:
    """Return ⌈value · rate / 10^6⌉ in the same bounds."""
    return -ppm_floor(-value, rate)


def sqrt_ceil(value: Ints) -> Ints:
    """Return the square root rounded up, for 0 ≤ value ≤ 2^62."""
    root = np.sqrt(value.astype(np.float64)).astype(np.int64)
    root -= root * root > value
    root += (root + 1) * (root + 1) <= value
    out: Ints = root + (root * root < value)
    return out


_HEALTH_BOUND = HEALTH_LIMIT // PPM - 1


def health(equity: Ints, requirement: Ints) -> Ints:
    """Return equity / requirement in ppm, rounded down, or ± `HEALTH_LIMIT` if it is near that."""
    safe = np.maximum(requirement, 1)
    quotient, rest = np.divmod(equity, safe)
    part = (rest.astype(np.float64) * PPM / safe).astype(np.int64)
    out: Ints = quotient * PPM + part + (rest * PPM - part * safe) // safe
    is_unbounded = (requirement == 0) | (quotient > _HEALTH_BOUND) | (quotient < -_HEALTH_BOUND)
    out[is_unbounded] = np.where(equity[is_unbounded] >= 0, HEALTH_LIMIT, -HEALTH_LIMIT)
    return out


def margins(book: Positions, marks: Marks, rates: Sequence[Rate | None]) -> tuple[Margins, Bools]:
    """Return the margins and a mask of accounts outside the guards, whose entries are invalid.

    Args:
        book: the legs of all accounts.
        marks: the marks that resolved `rates`.
        rates: the rate of each of the book's keys. Legs without one count as worthless.
    """
    out, starts = Margins.empty(len(book), len(book.key)), book.starts
    model = _model_of(marks.parameters)
    if model is None:
        return out, np.ones(len(book), np.bool_)
    keys = _key_columns(book.keys, rates, marks.parameters)
    local_of, local_ppm = marks.parameters.local_of, marks.parameters.local_ppm
    shares = [local_of.get(venue, local_ppm) for venue in marks.venues]
    outside = starts[1:] - starts[:-1] > LEGS_LIMIT
    firsts = starts.searchsorted(np.arange(0, starts[-1], CHUNK_LEGS)).tolist()
    for first, end in pairwise(dict.fromkeys([*firsts, len(book)])):
        accounts, legs = slice(first, end), slice(starts[first], starts[end])
        owner = book.owner[legs] - first
        chunk = _Chunk(book.rows[:, legs], out.legs[:, legs], owner, end - first, keys, model)
        chunk.write(out.values[:, accounts])
        for venue, share in enumerate(shares):
            if share:
                out.local[accounts] &= chunk.holds_locally(venue, share)
        outside[book.owner[legs][chunk.wrong]] = True
    return out, outside | ((np.abs(out.health) == HEALTH_LIMIT) & (out.requirement > 0))


class _Chunk:
    """Values consecutive accounts' `rows` into `legs`. `wrong` marks those outside the guards."""

    def __init__(
        self, rows: Ints, legs: Ints, owner: Ints, count: int, keys: _Keys, model: _ParameterArrays
    ) -> None:
        self._owner, self._count, self._keys, self._model = owner, count, keys, model
        self._key = key = rows[0]
        is_perp = keys.kind.take(key) == _PERP
        self.wrong: Bools = (keys.is_outside.take(key) != 0) | (rows[3] == INT_BOUND)
        self._legs = legs
        # Per leg: its signed value in the scenarios, its direction, IMR, MMR and cost of closing.
        self._delta, self._direction, self._imr, self._mmr, self._cost = np.zeros(
            (5, len(key)), np.int64
        )
        self._value_amounts(rows, (~is_perp).nonzero()[0])
        self._netted = self._value_positions(rows, is_perp.nonzero()[0])

    def _value_amounts(self, rows: Ints, at: Ints) -> None:
        """Value the collateral and the debts, and set the haircut on each account's debts."""
        keys = self._keys
        key, high, low = rows[:3].take(at, axis=1)
        price = keys.price.take(key)
        is_split = keys.is_split.take(key) != 0
        is_debt = keys.kind.take(key) == _DEBT
        sign = 1 - 2 * is_debt
        size = np.where(is_split, high, high * SCALE + low) * sign
        extra = mul_floor(low * sign * is_split, price, SCALE)[0] if is_split.any() else None
        value, _, wrong = mul_floor(size, price, keys.divisor.take(key), extra)
        self.wrong[at] |= (price > 0) & (
            wrong | (high < 0) | ((high >= INT_BOUND // SCALE) & ~is_split)
        )
        weighted = ppm_floor(value, keys.weight.take(key))
        self._legs[col.LEG_VALUE][at], self._legs[col.LEG_EQUITY][at] = value, weighted
        self._direction[at] = weighted
        owed = (is_debt & (value != 0)).nonzero()[0]
        debts, owner = at[owed], self._owner[at[owed]]
        self._delta[debts] = value[owed]
        self._imr[debts] = self._mmr[debts] = self._cost[debts] = self._model.parameters.leg_cost
        self._debt = self._sum(owner, -value[owed])
        self._debt_haircut = self._sum(owner, (value - weighted)[owed])

    def _value_positions(self, rows: Ints, at: Ints) -> Ints:
        """Value the perps, and return each account's requirement after hedges are netted."""
        keys, cost = self._keys, self._model.parameters.leg_cost
        key, size, quote, funding = rows.take(at, axis=1)
        value, rest, wrong = mul_floor(size, keys.price.take(key), keys.divisor.take(key))
        accrued, _, too_large = mul_floor(size, funding - keys.funding.take(key), FUNDING_UNIT)
        wrong |= too_large | ((np.abs(quote) | np.abs(funding)) >= VALUE_LIMIT)
        notional, magnitude = np.where(size > 0, value + (rest > 0), -value), np.abs(size)
        added = -(-keys.concentration.take(key) * sqrt_ceil(magnitude) // CONCENTRATION_UNIT)
        latency = keys.latency.take(key)
        keep = (
            np.maximum(keys.maintenance.take(key), keys.maintenance_floor.take(key) + added)
            + latency
        )
        initial = np.maximum(keys.initial.take(key), keys.initial_floor.take(key) + added) + latency
        self.wrong[at] |= wrong | ((keep | initial) >= RATIO_LIMIT)
        costs = (size != 0) * cost
        legs = self._legs
        legs[col.LEG_VALUE][at], legs[col.LEG_EQUITY][at] = value, value + quote + accrued
        legs[col.LEG_NOTIONAL][at], legs[col.LEG_SIZE][at] = notional, magnitude
        self._delta[at] = self._direction[at] = value
        self._imr[at] = ppm_ceil(notional, initial) + costs
        self._mmr[at], self._cost[at] = ppm_ceil(notional, keep) + costs, costs
        is_open = size.nonzero()[0]
        signed = np.where(size > 0, notional, -notional)
        return self._hedges(self._owner[at[is_open]], key[is_open], signed[is_open], keep[is_open])

    def _hedges(self, owner: Ints, key: Ints, signed: Ints, keep: Ints) -> Ints:
        """Return each account's requirement for its open positions, netted per underlying.

        The hedged part needs margin for the assumed price gap between venues (basis). A hedge
        across several chains adds the highest surcharge of their bridges.
        """
        keys, basis = self._keys, self._model.basis
        underlying = keys.underlying.take(key)
        place = owner * len(basis) + underlying
        order = place.argsort(kind="stable")
        ordered = place[order]
        is_first = np.ones(len(order), np.bool_)
        is_first[1:] = ordered[1:] != ordered[:-1]
        if is_first.all():  # no account has two positions in one underlying
            return self._sum(owner, ppm_ceil(np.abs(signed), keep))
        firsts, hedge = order[is_first], np.empty_like(order)
        hedge[order] = is_first.cumsum() - 1
        net, gross, ratio, surcharge, crosses = np.zeros((5, len(firsts)), np.int64)
        np.add.at(net, hedge, signed)
        np.add.at(gross, hedge, np.abs(signed))
        np.maximum.at(ratio, hedge, keep)
        np.maximum.at(surcharge, hedge, keys.surcharge.take(key))
        chain = keys.chain.take(key)
        crosses[hedge[chain != chain[firsts][hedge]]] = 1
        net, divergence = np.abs(net), basis[underlying[firsts]] + surcharge * crosses
        required = ppm_ceil(net, ratio) + ppm_ceil((gross - net) >> 1, divergence)
        return self._sum(owner[firsts], required)

    def _sum(self, owner: Ints, values: Ints) -> Ints:
        sums = np.zeros(self._count, np.int64)
        np.add.at(sums, owner, values)
        return sums

    def _worst_loss(self, group: Ints) -> Ints:
        """Return each account's largest loss over the scenarios."""
        deltas = np.zeros(GROUP_COUNT * self._count, np.int64)
        np.add.at(deltas, group * self._count + self._owner, self._delta)
        by_group, shocks = deltas.reshape(GROUP_COUNT, -1), self._model.shocks
        # Below 2^53, every product and sum of these floats is exact, in any order.
        gains = np.einsum("sg,ga->sa", shocks.astype(np.float64), by_group.astype(np.float64))
        limit = 2**53 // max(1, int(np.abs(shocks).max()))
        large = (np.abs(by_group).sum(axis=0) >= limit).nonzero()[0]
        least = gains.min(axis=0)
        least[large] = 0
        gain: Ints = least.astype(np.int64) // PPM
        if len(large):
            high, low = np.divmod(by_group[:, large], PPM)
            gain[large] = (shocks @ high + shocks @ low // PPM).min(axis=0)
        return -gain

    def write(self, values: Ints) -> None:
        """Write the accounts' rows of `Margins.values`."""
        owner, legs, group = self._owner, self._legs, self._keys.group.take(self._key)
        values[col.EQUITY] = self._sum(owner, legs[col.LEG_EQUITY])
        values[col.IMR], values[col.MMR] = self._sum(owner, self._imr), self._sum(owner, self._mmr)
        values[col.GROSS] = self._sum(owner, legs[col.LEG_NOTIONAL]) + self._debt
        values[col.DIRECTION] = self._sum(owner, self._direction * (group != int(RiskGroup.STABLE)))
        worst = np.maximum(self._netted, self._worst_loss(group) - self._debt_haircut)
        values[col.REQUIREMENT] = worst + self._sum(owner, self._cost)
        values[col.HEALTH] = health(values[col.EQUITY], values[col.REQUIREMENT])

    def holds_locally(self, venue: int, share_ppm: int) -> Bools:
        """Return whether each account holds at a venue the given share of its MMR there."""
        here = (self._keys.venue.take(self._key) == venue).nonzero()[0]
        equity = self._sum(self._owner[here], self._legs[col.LEG_EQUITY][here])
        return equity >= ppm_ceil(self._sum(self._owner[here], self._mmr[here]), share_ppm)
