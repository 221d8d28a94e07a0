"""Compute portfolio margin: the requirement R of an account's perps and debts over all venues.

    R_u = ⌈|net_u| · r_u⌉ + ⌈min(long_u, short_u) · (basis_u + bridge class)⌉   per underlying
    R   = max( Σ R_u, worst of 16 scenarios ) + leg costs

A leg is one position or debt, and its cost is a keeper's expense for closing it. Basis is the
assumed price gap between venues. A hedge across chains pays a surcharge by the trust model (class)
of their bridges. A risk group is a set of assets that move together.

net is computed from notionals that are rounded up, and r is the largest margin ratio of the
underlying's legs. A scenario moves whole risk groups. Its loss is that of perps and debts, less the
haircut that equity already deducts for debts. Collateral has its own haircut, so it never
raises a requirement. For initial margin, r is the initial ratio and the loss is weighted by
`initial_scenario_ppm`.

The loss is linear in the shock, so only the extreme scenarios matter: for an account in one risk
group, the lowest and the highest shock. `Scenarios` precomputes them for each set of groups.
"""

from collections.abc import Sequence

import msgspec

from keeper.common.units import PPM, ceil_div
from keeper.settings.parameters import MarginParameters, RiskGroup

GROUP_COUNT = len(RiskGroup)


class Hedge(msgspec.Struct, frozen=True):
    """One underlying's positions over all venues of an account.

    Args:
        long, short: the notional of each side in µUSD, rounded up per leg.
        maintenance, initial: the largest ratios of the legs, with size and latency add-ons, ppm.
        chains: bit set of chains, by position in `MarginParameters.chains`.
    """

    long: int
    short: int
    maintenance: int
    initial: int
    chains: int


class Scenarios:
    """The candidate worst-case shocks for each set of risk groups (a bit mask)."""

    def __init__(self, shocks: Sequence[Sequence[int]]) -> None:
        self.by_mask = tuple(self._needed(shocks, mask) for mask in range(1 << GROUP_COUNT))

    @staticmethod
    def _needed(shocks: Sequence[Sequence[int]], mask: int) -> tuple[tuple[int, ...], ...]:
        rows = {tuple(s if mask >> g & 1 else 0 for g, s in enumerate(row)) for row in shocks}
        if mask.bit_count() == 1:
            rows = {min(rows, key=sum), max(rows, key=sum)}
        return tuple(sorted(rows))

    def worst_loss(self, deltas: Sequence[int]) -> int:
        """Return the largest loss in µUSD over the scenarios, rounded up, for µUSD per group."""
        first, second, third = deltas  # unrolled, because this is a hot path
        mask = (first != 0) | (second != 0) << 1 | (third != 0) << 2
        return -(min([first * a + second * b + third * c for a, b, c in self.by_mask[mask]]) // PPM)


def bridge_surcharge(parameters: MarginParameters, chains: int) -> int:
    """Return the surcharge of the worst bridge class when a bit set holds more than one chain."""
    if chains & (chains - 1) == 0:
        return 0
    classes = [c.bridge_class for i, c in enumerate(parameters.chains) if chains >> i & 1]
    return max(parameters.bridge_class_ppm[kind] for kind in classes)


def hedge_requirement(hedge: Hedge, ratio: int, divergence: int) -> int:
    """Return R_u in µUSD for a ratio and for basis plus surcharge, both ppm."""
    net = abs(hedge.long - hedge.short)
    hedged = min(hedge.long, hedge.short)
    return ceil_div(net * ratio, PPM) + ceil_div(hedged * divergence, PPM)
