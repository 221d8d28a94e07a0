"""Split a task's price among the reward pools, and each pool among the keepers.

The price is what the auction's winner pays. The numbers below are percentages.

    price ─▶ insurance 60 │ committee 15 │ consistency 15 │ protocol 10        the venue splits it
    committee pool   ─▶ members by the views they took part in                  bitmaps
    consistency pool ─▶ keepers by executions that their awards promised        success

Participation counts the signers of consensus certificates, or the members whose reports of the
chains a proposal carries: both are bit sets over member indices. All shares are integers that sum
to the whole.
Source: docs/explanation/auctions.md.
"""

from collections.abc import Iterable, Mapping

from keeper.common.units import PPM


def participation(bitmaps: Iterable[int], size: int) -> tuple[int, ...]:
    """Return how many bit sets contain each member. Bits beyond the committee are ignored."""
    counts = [0] * size
    for bitmap in bitmaps:
        for member in range(size):
            counts[member] += bitmap >> member & 1
    return tuple(counts)


def gas_refund(spent: int, allowed: int, bonus: int) -> int:
    """Return a winner's refund, µUSD: its cost plus half of what it saved, at most the bonus.

    The reward for saving is capped at the amount spent, so where gas is free, a keeper earns
    nothing by liquidating itself.

    Args:
        spent: what its transaction cost.
        allowed: what the network allows for one.
        bonus: bound of any refund.
    """
    saved = max(0, allowed - spent)
    return min(bonus, min(spent, allowed) + min(saved // 2, spent))


def pool_shares(amount: int, weights: Mapping[bytes, int]) -> dict[bytes, int]:
    """Return keeper → share of a pool by weight; what rounding leaves stays in the pool."""
    total = sum(weight for weight in weights.values() if weight > 0)
    if total == 0:
        return {}
    return {
        keeper: amount * weight // total for keeper, weight in sorted(weights.items()) if weight > 0
    }


def consistency(executed: int, missed: int) -> int:
    """Return a keeper's weight: executions squared over awards, so that one miss costs twice."""
    return executed**2 * PPM // (executed + missed) if executed else 0
