"""Compute the keepers' gas refunds and their shares of the reward pools.

The price is what the auction's winner pays. The numbers below are percentages.

    price ─▶ insurance 60 │ committee 15 │ consistency 15 │ protocol 10        the venue splits it
    committee pool   ─▶ members, by the views that they took part in
    consistency pool ─▶ keepers, by how reliably they executed the awards that they won

A member takes part in a view if the proposal carries its report of the chains. A view's members are
a bit set over their indices. Shares are rounded down. See docs/explanation/auctions.md.
The network's payouts and the backtests both use this, so a change raises `RULE_SET`.
"""

from collections.abc import Mapping

from keeper.common.units import PPM


def gas_refund(spent: int, allowed: int, bonus: int) -> int:
    """Return a winner's refund, µUSD: its cost plus half of what it saved, at most the bonus.

    The reward for saving is capped at the amount spent, so where gas is free, a keeper earns
    nothing by liquidating itself.

    Args:
        spent: what its transaction cost.
        allowed: what the network allows for one.
        bonus: the liquidation's bonus, which caps the refund.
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
    """Return a keeper's weight: its executions times its success rate, in ppm."""
    return executed**2 * PPM // (executed + missed) if executed else 0
