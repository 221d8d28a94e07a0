"""Simulate a Uniswap v3 swap in integers, exact to the wei.

    price ──step──▶ next tick of the bitmap's word ──cross──▶ new liquidity ──step──▶ …
            each step rounds the input up and the output down, as the pool does

The pool searches for its next tick in bitmap words of 256 ticks, and rounds at every word boundary
even if liquidity does not change there. An exact result needs the same steps. `sqrt_price` is
√(token 1 per token 0) · 2**96. Source: the Uniswap v3 whitepaper, section 6. The amounts equal
QuoterV2's.
"""

import math
from bisect import bisect_left, bisect_right
from dataclasses import dataclass
from decimal import Context, Decimal
from functools import lru_cache

from keeper.common.units import PPM, ceil_div
from keeper.route.pools import Range

MIN_TICK, MAX_TICK = -887_272, 887_272
"""The ticks at which the price 1.0001**tick reaches 2**±128."""
MAX_INITIALIZED_TICKS = 4_096
"""Ticks with liquidity kept per pool: the deepest pools have some two thousand."""
_TICKS_PER_WORD = 256
_Q96 = 1 << 96
_UINT256_LIMIT = 1 << 256
_HIGH_PRECISION = Context(prec=100)
_BIT_RATIOS = tuple(
    int(
        _HIGH_PRECISION.divide(
            Decimal(1 << 128),
            _HIGH_PRECISION.power(_HIGH_PRECISION.sqrt(Decimal("1.0001")), Decimal(1 << bit)),
        ).to_integral_value()
    )
    for bit in range(20)
)
"""2**128 / √1.0001**(2**bit), rounded to nearest. `sqrt_ratio` multiplies one per set bit."""


@lru_cache(maxsize=1 << 16)
def sqrt_ratio(tick: int) -> int:
    """Return the square root of a tick's price, in 2**-96, as the pool computes it.

    Raises:
        ValueError: there is no such tick.
    """
    if not MIN_TICK <= tick <= MAX_TICK:
        raise ValueError(f"tick {tick} is outside ±{MAX_TICK}")
    ratio = 1 << 128
    for bit, step in enumerate(_BIT_RATIOS):
        if abs(tick) >> bit & 1:
            ratio = ratio * step >> 128
    if tick > 0:
        ratio = (_UINT256_LIMIT - 1) // ratio
    return ceil_div(ratio, 1 << 32)


MIN_SQRT, MAX_SQRT = sqrt_ratio(MIN_TICK), sqrt_ratio(MAX_TICK)


def tick_at(sqrt_price: int) -> int:
    """Return the greatest tick whose price is not above this one."""
    if not MIN_SQRT <= sqrt_price < MAX_SQRT:
        raise ValueError(f"price {sqrt_price} is outside every tick")
    guess = math.floor(2 * math.log(sqrt_price / _Q96) / math.log(1.0001))
    guess = min(max(guess, MIN_TICK), MAX_TICK - 1)
    while sqrt_ratio(guess) > sqrt_price:
        guess -= 1
    while sqrt_ratio(guess + 1) <= sqrt_price:
        guess += 1
    return guess


@dataclass(frozen=True, slots=True)
class TickState:
    """A Uniswap v3 pool's state at one block.

    Args:
        spacing: the tick spacing.
        fee_ppm: deducted from the input.
        sqrt_price, tick: the current price and tick.
        liquidity: the active liquidity.
        initialized_ticks: (tick, liquidity added when the price rises through it), ascending.
        first_word, last_word: the range of bitmap words that were read; ticks outside it are
            unknown.

    Raises:
        ValueError: the state is invalid.
    """

    spacing: int
    fee_ppm: int
    sqrt_price: int
    tick: int
    liquidity: int
    initialized_ticks: tuple[tuple[int, int], ...]
    first_word: int
    last_word: int

    def __post_init__(self) -> None:
        if (
            self.spacing <= 0
            or not 0 <= self.fee_ppm < PPM
            or len(self.initialized_ticks) > MAX_INITIALIZED_TICKS
        ):
            raise ValueError("invalid pool: bad tick spacing or fee, or too many ticks")
        at = tick_at(self.sqrt_price)
        # A price that fell exactly to a tick has already crossed it.
        if at != self.tick and (at - 1, sqrt_ratio(at)) != (self.tick, self.sqrt_price):
            raise ValueError(f"price {self.sqrt_price} is not in tick {self.tick}")
        ticks = [tick for tick, _ in self.initialized_ticks]
        inside = range(
            self.first_word * _TICKS_PER_WORD * self.spacing,
            (self.last_word + 1) * _TICKS_PER_WORD * self.spacing,
        )
        if ticks != sorted(set(ticks)) or any(
            tick % self.spacing or tick not in inside or not MIN_TICK <= tick <= MAX_TICK
            for tick in ticks
        ):
            raise ValueError("ticks must ascend, match the spacing and lie in the words read")
        if self.tick not in inside or any(amount < 0 for _, _, amount in self.spans()):
            raise ValueError("liquidity is negative, or the price is outside the words read")

    def spans(self) -> list[tuple[int, int, int]]:
        """Return (lower tick, upper tick, liquidity) of every range read, rising."""
        word_width = self.spacing * _TICKS_PER_WORD
        bottom = max(self.first_word * word_width, MIN_TICK)
        top = min((self.last_word + 1) * word_width, MAX_TICK)
        here = bisect_right(self.initialized_ticks, (self.tick, _UINT256_LIMIT))
        spans, upper, amount = [], self._next(here, top), self.liquidity
        for tick, net in self.initialized_ticks[:here][::-1]:
            spans.append((tick, upper, amount))
            upper, amount = tick, amount - net
        spans = [(bottom, upper, amount), *spans[::-1]]
        amount = self.liquidity
        for index in range(here, len(self.initialized_ticks)):
            tick, net = self.initialized_ticks[index]
            amount += net
            spans.append((tick, self._next(index + 1, top), amount))
        return [span for span in spans if span[0] < span[1]]

    def _next(self, index: int, top: int) -> int:
        return self.initialized_ticks[index][0] if index < len(self.initialized_ticks) else top

    def ranges(self) -> tuple[Range, ...]:
        """Return the ranges as the optimiser takes them."""
        return tuple(
            Range((sqrt_ratio(low) / _Q96) ** 2, (sqrt_ratio(high) / _Q96) ** 2, float(amount))
            for low, high, amount in self.spans()
            if amount
        )

    @property
    def price(self) -> float:
        """Return token 1 per token 0."""
        return (self.sqrt_price / _Q96) ** 2

    def next_tick(self, tick: int, down: bool) -> tuple[int, int | None]:
        """Return the tick where the next step ends at the latest, and the liquidity added there.

        It is the next one with liquidity in this word of the bitmap, or the word's end.
        """
        compressed_tick = tick // self.spacing + (0 if down else 1)
        word = compressed_tick // _TICKS_PER_WORD
        if down:
            end = word * _TICKS_PER_WORD * self.spacing
            at = bisect_right(self.initialized_ticks, (tick, _UINT256_LIMIT)) - 1
            if at >= 0 and self.initialized_ticks[at][0] >= end:
                return self.initialized_ticks[at]
            return max(end, MIN_TICK), None
        end = (word * _TICKS_PER_WORD + _TICKS_PER_WORD - 1) * self.spacing
        at = bisect_left(self.initialized_ticks, (compressed_tick * self.spacing, -_UINT256_LIMIT))
        if at < len(self.initialized_ticks) and self.initialized_ticks[at][0] <= end:
            return self.initialized_ticks[at]
        return min(end, MAX_TICK), None

    def is_word_loaded(self, tick: int, down: bool) -> bool:
        """Return whether the bitmap word that a step from this tick needs was read."""
        word = (tick // self.spacing + (0 if down else 1)) // _TICKS_PER_WORD
        return self.first_word <= word <= self.last_word


@dataclass(frozen=True, slots=True)
class Sale:
    """The result of an exact-input swap. Some input stays unspent if the known ticks run out.

    `sqrt_price` is the price afterwards, and `crossed` counts the initialized ticks passed.
    """

    amount_in: int
    amount_out: int
    sqrt_price: int
    crossed: int


def sell(pool: TickState, amount: int, down: bool) -> Sale:
    """Simulate selling an amount of token 0 if `down`, otherwise of token 1.

    Raises:
        ValueError: the amount is outside the range that a pool accepts.
    """
    if not 0 < amount < 1 << 255:
        raise ValueError(f"{amount} cannot be sold")
    limit = MIN_SQRT + 1 if down else MAX_SQRT - 1
    price, tick, liquidity = pool.sqrt_price, pool.tick, pool.liquidity
    remaining, amount_out, crossed = amount, 0, 0
    while remaining and price != limit and pool.is_word_loaded(tick, down):
        end, net = pool.next_tick(tick, down)
        ratio = sqrt_ratio(end)
        target = max(ratio, limit) if down else min(ratio, limit)
        start = price
        price, paid, out = _step(price, target, liquidity, remaining, pool.fee_ppm)
        remaining -= paid
        amount_out += out
        if price == ratio:
            if net is not None:
                liquidity += -net if down else net
                crossed += 1
            tick = end - 1 if down else end
        elif price != start:
            tick = tick_at(price)
    return Sale(amount - remaining, amount_out, price, crossed)


def _step(
    price: int, target: int, liquidity: int, remaining: int, fee_ppm: int
) -> tuple[int, int, int]:
    """Swap within one range. Return the new price, the input including its fee, and the output."""
    down = price >= target
    after_fee = remaining * (PPM - fee_ppm) // PPM
    needed = _amount0(target, price, liquidity) if down else _amount1(price, target, liquidity)
    if after_fee >= needed:
        after = target
        paid = needed + ceil_div(needed * fee_ppm, PPM - fee_ppm)
    else:
        after = _next_sqrt_price(price, liquidity, after_fee, down)
        paid = remaining  # the remainder is taken as the fee
    if down:
        return after, paid, liquidity * (price - after) // _Q96
    return after, paid, (liquidity << 96) * (after - price) // after // price


def _amount0(low: int, high: int, liquidity: int) -> int:
    """Return token 0 between two prices, rounded up."""
    return ceil_div(ceil_div((liquidity << 96) * (high - low), high), low)


def _amount1(low: int, high: int, liquidity: int) -> int:
    """Return token 1 between two prices, rounded up."""
    return ceil_div(liquidity * (high - low), _Q96)


def _next_sqrt_price(price: int, liquidity: int, amount: int, down: bool) -> int:
    """Return the price after an input, rounded against the trader."""
    if not down:
        return price + (amount << 96) // liquidity
    numerator = liquidity << 96
    if amount * price < _UINT256_LIMIT and numerator + amount * price < _UINT256_LIMIT:
        return ceil_div(numerator * price, numerator + amount * price)
    return ceil_div(numerator, numerator // price + amount)  # the pool's overflow fallback
