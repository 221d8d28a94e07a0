"""The values that a sweep tries for each setting, and their combinations."""

import itertools
import random
from collections.abc import Sequence
from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from policies.sandbox.discovery import value_of

MAX_RUNS = 1_000_000


@dataclass(frozen=True, slots=True)
class SettingRange:
    """The values that one setting may take: listed, or from one number to another."""

    name: str
    values: tuple[Any, ...] = ()
    low: float = 0
    high: float = 0

    def draw(self, rng: random.Random) -> Any:
        """Return a random value."""
        if self.values:
            return rng.choice(self.values)
        if isinstance(self.low, int) and isinstance(self.high, int):
            return rng.randint(self.low, self.high)
        return self.rounded(rng.uniform(self.low, self.high))

    def rounded(self, value: float) -> float:
        """Return a value with six digits, within the range."""
        return min(max(float(f"{value:.6g}"), self.low), self.high)


def parse_range(text: str) -> SettingRange:
    """Return the values of `name=1,2,3`, `name=10..50` or `name=0.5..0.9..0.2`.

    Raises:
        ValueError: it is none of them.
    """
    name, equals, values = text.partition("=")
    if not (name and equals and values):
        raise ValueError(f"{text!r} sets nothing; write name=1,2,3 or name=10..50..10")
    ends = values.split("..")
    if len(ends) == 1:
        return SettingRange(name.strip(), tuple(value_of(part) for part in values.split(",")))
    try:
        low, high, *steps = map(Decimal, ends)
        step = steps[0] if steps else 0
        if not (low + high + step).is_finite() or low > high or step < 0 or len(steps) > 1:
            raise ValueError
        count = min(int((high - low) / step) + 1, MAX_RUNS + 1) if step else 0
    except ValueError, ArithmeticError:
        raise ValueError(f"{text!r}: a range is FROM..TO or FROM..TO..STEP, in order") from None
    number = float if any(mark in end for end in ends for mark in ".eE") else int
    listed = tuple(number(low + at * step) for at in range(count))
    return SettingRange(name.strip(), listed, number(low), number(high))


def combinations(choices: Sequence[SettingRange], count: int, seed: int) -> list[dict[str, Any]]:
    """Return every combination of settings, or `count` random ones drawn from a seed.

    Raises:
        ValueError: a range without a step in a grid, or too many combinations.
    """
    if not 0 <= count <= MAX_RUNS:
        raise ValueError(f"cannot draw {count:,} combinations; the limit is {MAX_RUNS:,}")
    if count:
        rng = random.Random(seed)
        return [{choice.name: choice.draw(rng) for choice in choices} for _ in range(count)]
    for choice in choices:
        if not choice.values:
            raise ValueError(
                f"{choice.name}: a grid needs a step, {choice.low}..{choice.high}..STEP; a random"
                " or a guided search needs none"
            )
    total = 1
    for choice in choices:
        total *= len(choice.values)
    if total > MAX_RUNS:
        raise ValueError(f"{total:,} combinations, more than {MAX_RUNS:,}; draw some with --random")
    rows = itertools.product(*(choice.values for choice in choices))
    return [dict(zip((choice.name for choice in choices), row, strict=True)) for row in rows]
