"""A finality that advances in steps, like that of Ethereum and its rollups."""

from dataclasses import dataclass
from math import ceil


@dataclass(frozen=True, slots=True)
class FinalitySteps:
    """The final block is `lag_s` old after each step, and a step comes every `step_s`."""

    lag_s: int
    step_s: int

    def age_s(self, now_s: float) -> float:
        return self.lag_s + now_s % self.step_s

    def final_at(self, mined_s: float) -> int:
        """Return when a block becomes final."""
        return ceil((mined_s + self.lag_s) / self.step_s) * self.step_s


ETHEREUM_STEPS = FinalitySteps(768, 384)
"""Two epochs, and one."""
