"""Search for a way of ordering that gains at martingale prices, with the constants of the rules.

Seconds are a random walk with a given volatility for each minute. The feed looks every 10 s, and
its round arrives 10 s later. A strategy knows the true price, the feed and the volatility. It
orders at most once a minute on each side, and chooses its size, its limit, and as late as it can
among the outcomes that its situation allows. It pays one trading fee, because it can keep the
position. The best strategy on one seed is measured on another.
"""

from enum import StrEnum
from itertools import product
from typing import NamedTuple

import numpy as np
import numpy.typing as npt

from keeper.common.units import PPM
from keeper.contracts.quotes import QUOTE_S
from keeper.margin.impact import MAX_IMPACT_PPM
from keeper.network.books.service import WINDOW_S
from keeper.settings.parameters.clearing import DEFAULT_DEPTH_UUSD
from keeper.snapshot.quotes.pricing import BAND_PPM, OBSERVED_AGE_S, QUOTED_AGES_S, UNCHANGED_AGE_S

Floats = npt.NDArray[np.float64]
Ints = npt.NDArray[np.int64]

FEE, THRESHOLD, HEARTBEAT_S = 0.0005, 0.0015, 1_200
"""The trading fee of a new network, and the terms of Chainlink's feed of ether on Base."""
BOUND = 0.05
"""`BOUND_PPM` of Rounds.vy."""
LOOK_S, ARRIVAL_S, ORDER_EVERY_S = 10, 10, 10
SIZES, SLACKS = (1e5, 5e5, 2e6, 5e6), (0, 0.001, 1)
"""The dollars of an order, and how far its limit lies beyond its bound."""
_LAGS = np.array([5, 10, 15, 20, 30, 50, 100, 10_000]) / 10_000
_VOLATILITIES = np.array([0, 2, 4, 6, 10, 15, 25]) / 10_000
MIN_ORDERS = 10


class Situation(StrEnum):
    """What gives an order its price."""

    QUOTED = "members quote and send"
    NO_EXCHANGES = "members have no exchanges"
    NO_CONSENSUS = "there is no consensus"
    UNSENT = "members quote but never send"
    UNSENT_ON_VERSION_6 = "members never send on version 6"


class Rule(NamedTuple):
    """Order while the feed lags the price by a share in a range, and seconds are this volatile."""

    least_lag: float
    most_lag: float
    volatility: float


class Gain(NamedTuple):
    """Dollars a day, with their standard error."""

    usd: float
    error_usd: float


class Market:
    """One price path, and the moments at which a strategy may order."""

    def __init__(self, volatility: Floats, seed: int) -> None:
        sigma = volatility[:, None]
        steps = sigma * np.random.default_rng(seed).standard_normal((len(sigma), 60)) - sigma**2 / 2
        self._prices: Floats = np.exp(np.cumsum(steps))
        self._rounds = self._observations()
        self._placed = np.arange(123, len(self._prices) - 1_800, ORDER_EVERY_S)
        self._placed = self._placed[: len(self._placed) // 6 * 6]
        self.days = len(self._placed) * ORDER_EVERY_S / 86_400
        self._volatility = volatility[self._placed // 60]
        self._known = self._feed(self._placed)
        self._fed_at = self._first_round_after(QUOTE_S)
        self._quoted_at = self._placed + QUOTED_AGES_S.start
        for _ in QUOTED_AGES_S:  # an order waits while the exchanges are outside the band
            gap = abs(self._prices[self._quoted_at] / self._feed(self._quoted_at) - 1)
            self._quoted_at += gap > BAND_PPM / PPM
        self._worst = {side: self._worst_in_delay(side) for side in (1, -1)}

    def _observations(self) -> Ints:
        times, last, since = [], 0.0, 0
        for step, price in enumerate(self._prices[::LOOK_S].tolist()):
            if abs(price - last) >= THRESHOLD * last or step * LOOK_S - since >= HEARTBEAT_S:
                last, since = price, step * LOOK_S
                times.append(since)
        return np.array(times)

    def _feed(self, at: Ints) -> Floats:
        return self._prices[
            self._rounds[np.searchsorted(self._rounds + ARRIVAL_S, at, "right") - 1]
        ]

    def _first_round_after(self, age_s: int) -> Ints:
        return self._rounds[np.searchsorted(self._rounds, self._placed + age_s, "right")]

    def _worst_in_delay(self, side: int) -> Floats:
        """Return the worst of each order's bound and of the rounds in its delay."""
        first = np.searchsorted(self._rounds + ARRIVAL_S, self._placed, "right") - 1
        last = np.searchsorted(self._rounds, self._fed_at) - 1
        later = range(1, (QUOTE_S + ARRIVAL_S) // LOOK_S + 1)
        between = [self._prices[self._rounds[np.minimum(first + at, last)]] for at in later]
        bound = self._known * (1 + side * THRESHOLD)
        worst: Floats = side * np.max(side * np.array([bound, *between]), axis=0)
        return worst

    def _quote(self, side: int, size: float) -> Floats:
        seconds = [self._prices[self._quoted_at - back] for back in range(round(WINDOW_S))]
        impact = min(size / 2 / (DEFAULT_DEPTH_UUSD / PPM), MAX_IMPACT_PPM / PPM)
        quote: Floats = side * np.max(side * np.array(seconds), axis=0) * (1 + side * impact)
        return quote

    def _quote_without_exchanges(self, side: int) -> Floats:
        observed, last_at = self._first_round_after(OBSERVED_AGE_S), self._placed + UNCHANGED_AGE_S
        unchanged = self._feed(last_at) * (1 + side * THRESHOLD)
        return np.where(observed + ARRIVAL_S <= last_at, self._prices[observed], unchanged)

    def gains(self, side: int, size: float, slack: float, situation: Situation) -> Floats:
        """Return the gain of an order at each moment, valued when its outcome is fixed."""
        prices, placed = self._prices, self._placed
        limit = self._known * (1 + side * (THRESHOLD + slack))

        def gain(price: Floats, at: Ints) -> Floats:
            is_filled = side * price <= side * limit * (1 + side * 1e-12)
            profit = side * (prices[at] - price) - FEE * price
            return np.where(is_filled, size * profit / prices[placed], 0)

        if situation is Situation.UNSENT_ON_VERSION_6:  # it fills only a winner, after two minutes
            price = prices[placed + 40] * (1 + side * THRESHOLD)
            return np.maximum(0, gain(price, placed + 120))
        if situation is Situation.NO_EXCHANGES:
            return gain(self._quote_without_exchanges(side), placed + UNCHANGED_AGE_S)
        after = prices[self._fed_at]
        floor = np.minimum(side * self._worst[side], side * limit)
        bounded = np.minimum(floor, side * after * (1 + side * BOUND))
        by_feed = gain(side * np.maximum(side * after, bounded), self._fed_at)
        if situation is Situation.NO_CONSENSUS:
            return by_feed
        quote = self._quote(side, size)
        best = gain(quote, self._quoted_at)
        if situation is Situation.UNSENT:  # it decides in the quote's last second
            at_end = gain(quote, placed + QUOTE_S)
            below = (side * prices[placed + QUOTE_S] - floor) / prices[placed]
            hoped = size * (np.clip(below, -BOUND, 0) - FEE - 0.3 * self._volatility)
            best += (hoped > at_end) * (by_feed - at_end)
        return np.where(self._quoted_at - placed < QUOTED_AGES_S.stop, best, by_feed)

    def moments(self, side: int, rule: Rule) -> Ints:
        """Return the index of the first moment of each minute at which a rule orders."""
        lag = side * (self._prices[self._placed] / self._known - 1)
        is_wanted = (rule.least_lag <= lag) & (lag <= rule.most_lag)
        by_minute = (is_wanted & (self._volatility >= rule.volatility)).reshape(-1, 6)
        minutes = np.flatnonzero(by_minute.any(axis=1))
        moments: Ints = 6 * minutes + by_minute[minutes].argmax(axis=1)
        return moments


class Search:
    """Some random rules, each with every size and slack, on two paths of one volatility."""

    def __init__(self, volatility: Floats, seed: int, rules: int = 300) -> None:
        self._used, self._unused = Market(volatility, 2 * seed), Market(volatility, 2 * seed + 1)
        draw, lags = np.random.default_rng(seed), np.concatenate([-_LAGS, [0], _LAGS])
        self._moments: dict[Rule, dict[int, Ints]] = {}
        for _ in range(rules):
            least, most = np.sort(draw.choice(lags, 2, replace=False))
            rule = Rule(least, most, draw.choice(_VOLATILITIES))
            moments = {side: self._used.moments(side, rule) for side in (1, -1)}
            if sum(map(len, moments.values())) >= MIN_ORDERS:
                self._moments[rule] = moments

    def best_gain(self, situation: Situation) -> Gain:
        """Return what the best strategy of the used path gains on the unused one."""
        scores = {}
        for size, slack in product(SIZES, SLACKS):
            gains = {side: self._used.gains(side, size, slack, situation) for side in (1, -1)}
            for rule, moments in self._moments.items():
                scores[size, slack, rule] = sum(gains[at][moments[at]].sum() for at in gains)
        size, slack, rule = max(scores, key=scores.__getitem__)
        market = self._unused
        got = np.concatenate(
            [market.gains(at, size, slack, situation)[market.moments(at, rule)] for at in (1, -1)]
        )
        return Gain(got.sum() / market.days, np.sqrt((got**2).sum()) / market.days)
