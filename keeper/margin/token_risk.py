"""Compute what a pool keeps if its volatile tokens fall by their price gap. Amounts are µUSD."""

from dataclasses import dataclass

from keeper.common.units import ceil_div


@dataclass(frozen=True, slots=True)
class TokenRisk:
    """A pool's value, that of its volatile tokens, and their loss in the gap.

    A leaving lender takes its share of the tokens, and so of the loss. Tokens above the pool's
    value back traders' gains, and their loss stays.
    """

    value: int = 0
    tokens: int = 0
    loss: int = 0

    def kept(self, staying: int) -> int:
        """Return the value after the gap, if lenders have first left only `staying`."""
        whole = max(self.value, self.tokens, 1)
        return staying - ceil_div(self.loss * (whole - max(0, self.value - staying)), whole)

    def needed(self, promised: int) -> int:
        """Return the value that must stay for the pool to keep `promised` after the gap."""
        whole, spare = max(self.value, self.tokens), self.value - self.loss - promised
        if spare < 0 or not self.loss:
            return promised + self.loss
        return self.value - spare * whole // (whole - self.loss) if whole > self.loss else 0
