"""The margin model as one numba loop over columns; imported only if numba is installed.

It uses the overflow guards and wrapping remainder described in columns.py, and processes one
account at a time without allocating. All values except the estimates are 64-bit integers.

engine.py defines the model and its terms. `keep` and `open_` are the maintenance and initial
ratios. `kind` is a `LegKind`: 0 for collateral, 1 for a debt and 2 for a perpetual position.
"""

import numba as nb
import numpy as np
import numpy.typing as npt

from keeper.common.units import PPM
from keeper.margin import columns as col
from keeper.margin.columns import BookColumns, Margins, excluded, int_columns
from keeper.margin.engine import CONCENTRATION_UNIT, FUNDING_UNIT, HEALTH_LIMIT
from keeper.margin.positions import Positions
from keeper.settings.parameters import RiskGroup

_LIMIT, _RATIO, _HEALTH_LIMIT = col.VALUE_LIMIT, col.RATIO_LIMIT, HEALTH_LIMIT
_MAX_HEALTH_QUOTIENT = HEALTH_LIMIT // PPM - 1
_KIND, _PRICE, _DIVISOR, _SCALE, _WEIGHT = col.KIND, col.PRICE, col.DIVISOR, col.SCALE, col.WEIGHT
_MAINTENANCE, _MAINTENANCE_FLOOR, _INITIAL, _INITIAL_FLOOR = 5, 6, 7, 8
_CONCENTRATION, _LATENCY, _FUNDING, _UNDERLYING, _GROUP, _VENUE, _CHAIN = 9, 10, 11, 12, 13, 14, 15
_FUNDING_UNIT, _CONC_UNIT, _PPM, _STABLE = (
    FUNDING_UNIT,
    CONCENTRATION_UNIT,
    PPM,
    int(RiskGroup.STABLE),
)


@nb.njit(inline="always")
def _mul_floor(a, b, divisor, extra):  # type: ignore[no-untyped-def]  # numba compiles it
    estimate = (np.float64(a) * np.float64(b) + np.float64(extra)) / np.float64(divisor)
    if not abs(estimate) < _LIMIT:
        return np.int64(0), np.int64(0), False
    quotient = np.int64(np.floor(estimate))
    rest = a * b + extra - quotient * divisor
    while rest < 0:
        quotient -= 1
        rest += divisor
    while rest >= divisor:
        quotient += 1
        rest -= divisor
    return quotient, rest, True


@nb.njit(inline="always")
def _ppm_floor(value, rate):  # type: ignore[no-untyped-def]  # numba compiles it
    quotient = value // _PPM
    return quotient * rate + (value - quotient * _PPM) * rate // _PPM


@nb.njit(inline="always")
def _sqrt_ceil(value):  # type: ignore[no-untyped-def]  # numba compiles it
    root = np.int64(np.sqrt(np.float64(value)))
    if root * root > value:
        root -= 1
    if (root + 1) * (root + 1) <= value:
        root += 1
    if root * root < value:
        root += 1
    return root


@nb.njit(inline="always")
def _health(equity, requirement):  # type: ignore[no-untyped-def]  # numba compiles it
    if requirement == 0:
        return _HEALTH_LIMIT if equity >= 0 else -_HEALTH_LIMIT
    quotient = equity // requirement
    if quotient > _MAX_HEALTH_QUOTIENT:
        return _HEALTH_LIMIT
    if quotient < -_MAX_HEALTH_QUOTIENT:
        return -_HEALTH_LIMIT
    rest = equity - quotient * requirement
    part = np.int64(np.float64(rest) * _PPM / np.float64(requirement))
    left = rest * _PPM - part * requirement
    while left < 0:
        part -= 1
        left += requirement
    while left >= requirement:
        part += 1
        left -= requirement
    return quotient * _PPM + part


@nb.njit(cache=True, boundscheck=False)
def _run(  # type: ignore[no-untyped-def]  # numba compiles it
    starts,
    key,
    size,
    quote,
    funding,
    rates,
    shocks,
    basis,
    classes,
    local,
    scalars,
    bad,
    out,
    holds,
):
    cost, positive_pnl_ppm, scenario_ppm = scalars[0], scalars[1], scalars[2]
    width, venues = basis.size, local.size
    long = np.zeros(width, np.int64)
    short = np.zeros(width, np.int64)
    max_keep = np.zeros(width, np.int64)
    max_open = np.zeros(width, np.int64)
    chains = np.zeros(width, np.int64)
    own = np.zeros(venues, np.int64)
    need = np.zeros(venues, np.int64)
    any_local = False
    for v in range(venues):
        any_local = any_local or local[v] != 0
    for i in range(starts.size - 1):
        if bad[i]:
            continue
        equity = np.int64(0)
        initial = np.int64(0)
        imr = np.int64(0)
        mmr = np.int64(0)
        gross = np.int64(0)
        costs = np.int64(0)
        premium = np.int64(0)
        d0 = np.int64(0)
        d1 = np.int64(0)
        d2 = np.int64(0)
        moving = np.int64(0)
        used = np.int64(0)
        fits = True
        for j in range(starts[i], starts[i + 1]):
            k = key[j]
            s = size[j]
            kind = rates[k, _KIND]
            delta = np.int64(0)
            term = np.int64(0)
            leg_mmr = np.int64(0)
            if kind == 2:
                if (
                    not abs(np.float64(quote[j])) < _LIMIT
                    or not abs(np.float64(funding[j])) < _LIMIT
                ):
                    fits = False
                    break
                value, rest, ok = _mul_floor(s, rates[k, _PRICE], rates[k, _DIVISOR], 0)
                moved = np.int64(0)
                if rates[k, _FUNDING] != funding[j]:
                    moved, _, in_range = _mul_floor(
                        -s, rates[k, _FUNDING] - funding[j], _FUNDING_UNIT, 0
                    )
                    ok = ok and in_range
                if not ok:
                    fits = False
                    break
                term = value + quote[j] + moved
                initial += _ppm_floor(term, positive_pnl_ppm) if term > 0 else term
                if s != 0:
                    notional = -value
                    if s > 0:
                        notional = value + (1 if rest > 0 else 0)
                    added = np.int64(0)
                    if rates[k, _CONCENTRATION] != 0:
                        added = -((-rates[k, _CONCENTRATION] * _sqrt_ceil(abs(s))) // _CONC_UNIT)
                    keep = (
                        max(rates[k, _MAINTENANCE], rates[k, _MAINTENANCE_FLOOR] + added)
                        + rates[k, _LATENCY]
                    )
                    open_ = (
                        max(rates[k, _INITIAL], rates[k, _INITIAL_FLOOR] + added)
                        + rates[k, _LATENCY]
                    )
                    if keep >= _RATIO or open_ >= _RATIO:
                        fits = False
                        break
                    imr += cost - _ppm_floor(-notional, open_)
                    leg_mmr = cost - _ppm_floor(-notional, keep)
                    costs += cost
                    gross += notional
                    delta = value
                    u = rates[k, _UNDERLYING]
                    if used >> u & 1 == 0:
                        used |= np.int64(1) << u
                        long[u] = 0
                        short[u] = 0
                        max_keep[u] = 0
                        max_open[u] = 0
                        chains[u] = 0
                    if s > 0:
                        long[u] += notional
                    else:
                        short[u] += notional
                    max_keep[u] = max(max_keep[u], keep)
                    max_open[u] = max(max_open[u], open_)
                    chains[u] |= np.int64(1) << rates[k, _CHAIN]
            else:
                sign = np.int64(1) if kind == 0 else np.int64(-1)
                extra = np.int64(0)
                ok = True
                low = np.int64(0)
                if rates[k, _SCALE] != 1:
                    low = sign * quote[j]
                    extra, _, ok = _mul_floor(low, rates[k, _PRICE], rates[k, _SCALE], 0)
                value, _, in_range = _mul_floor(
                    sign * s, rates[k, _PRICE], rates[k, _DIVISOR], extra
                )
                if not (ok and in_range):
                    fits = False
                    break
                term = _ppm_floor(value, rates[k, _WEIGHT])
                initial += term
                if kind == 1:
                    premium += value - term
                    delta = value
                    gross -= value
                    if s != 0 or low != 0:
                        leg_mmr = cost
                        imr += cost
                        costs += cost
            equity += term
            mmr += leg_mmr
            g = rates[k, _GROUP]
            if g != _STABLE:
                moving += value if kind == 2 else term
            if g == 0:
                d0 += delta
            elif g == 1:
                d1 += delta
            else:
                d2 += delta
            if any_local:
                own[rates[k, _VENUE]] += term
                need[rates[k, _VENUE]] += leg_mmr
        if any_local:
            healthy = True
            for j in range(starts[i], starts[i + 1]):
                v = rates[key[j], _VENUE]
                if local[v] != 0 and own[v] < -_ppm_floor(-need[v], local[v]):
                    healthy = False
            for j in range(starts[i], starts[i + 1]):
                v = rates[key[j], _VENUE]
                own[v] = 0
                need[v] = 0
            holds[i] = healthy
        if not fits:
            bad[i] = True
            continue
        loss = np.int64(0)
        if d0 != 0 or d1 != 0 or d2 != 0:
            q0 = d0 // _PPM
            q1 = d1 // _PPM
            q2 = d2 // _PPM
            r0 = d0 - q0 * _PPM
            r1 = d1 - q1 * _PPM
            r2 = d2 - q2 * _PPM
            gain = np.int64(_HEALTH_LIMIT)
            for x in range(shocks.shape[0]):
                a, b, c = shocks[x, 0], shocks[x, 1], shocks[x, 2]
                high = q0 * a + q1 * b + q2 * c
                gain = min(gain, high + (r0 * a + r1 * b + r2 * c) // _PPM)
            loss = -gain
        net_keep = np.int64(0)
        net_open = np.int64(0)
        u = 0
        while used >> u != 0:
            if used >> u & 1:
                divergence = basis[u]
                if chains[u] & (chains[u] - 1):
                    worst = np.int64(0)
                    for c in range(classes.size):
                        if chains[u] >> c & 1:
                            worst = max(worst, classes[c])
                    divergence += worst
                net = abs(long[u] - short[u])
                hedged = -_ppm_floor(-min(long[u], short[u]), divergence)
                net_keep += hedged - _ppm_floor(-net, max_keep[u])
                net_open += hedged - _ppm_floor(-net, max_open[u])
            u += 1
        loss_open = -_ppm_floor(-loss, scenario_ppm) - premium
        keep_all = costs + max(net_keep, max(loss - premium, np.int64(0)))
        out[0, i] = equity
        out[1, i] = initial
        out[2, i] = imr
        out[3, i] = mmr
        out[4, i] = keep_all
        out[5, i] = costs + max(net_open, max(loss_open, np.int64(0)))
        out[6, i] = _health(equity, keep_all)
        out[7, i] = gross
        out[8, i] = moving


def margins(book: Positions, table: BookColumns) -> tuple[Margins, npt.NDArray[np.bool_]]:
    """Return the margins and a mask of accounts outside the guards, whose entries are invalid."""
    bad = excluded(book, table.usable)
    if len(table.basis) > 62:  # one bit of `used` per underlying
        bad[:] = True
    values = np.zeros((9, len(book)), np.int64)
    holds = np.ones(len(book), np.bool_)
    scalars = np.array(
        [table.leg_cost, table.positive_pnl_ppm, table.initial_scenario_ppm], np.int64
    )
    rates, shocks = table.rates, table.shocks
    _run(
        *int_columns(book),
        rates,
        shocks,
        table.basis,
        table.classes,
        table.local,
        scalars,
        bad,
        values,
        holds,
    )
    return Margins.of(values, holds), bad
