"""The way in which one chain's feed follows the price of ether."""

import random
from dataclasses import dataclass

from keeper.common.units import PPM

THRESHOLD_PPM = 1_500
MAX_DELAY_S = 18


@dataclass(frozen=True, slots=True)
class Feed:
    """A feed that publishes once the price that it sees has moved by `threshold_ppm`.

    It sees the price `delay_s` late, and its sources differ from the others' by `bias_ppm`.
    """

    delay_s: int = 0
    threshold_ppm: int = THRESHOLD_PPM
    bias_ppm: int = 0

    def answer(self, price: float) -> float:
        """Return its answer for a price."""
        return round(price * (PPM + self.bias_ppm) / PPM, 2)

    def is_due(self, published: float, answer: float) -> bool:
        """Return whether an answer needs a round."""
        return abs(answer - published) * PPM >= published * self.threshold_ppm


def differing_feeds(seed: int) -> tuple[Feed, ...]:
    """Return a seed's feeds for the hub and two venues.

    Chainlink's ETH/USD has a threshold of 0.05 % on Arbitrum and 0.15 % on Base.
    """
    choices = random.Random(f"feeds {seed}")
    columns = (0, 6, MAX_DELAY_S), (500, 1_000, 1_500), (-300, 0, 300)
    return tuple(
        map(Feed, *(choices.sample(column, len(column)) for column in columns), strict=False)
    )
