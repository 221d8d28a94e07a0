"""Share an uncovered loss among profitable accounts, pro rata (auto-deleveraging).

A queue would take far more than is missing from the first account in it. Shares are rounded down,
and the remainder goes by largest fraction, with ties by account id. They therefore add up exactly,
and every keeper computes the same ones.
"""

from collections.abc import Mapping


def pro_rata(amount: int, profits: Mapping[bytes, int]) -> dict[bytes, int]:
    """Return each profitable account's share of an amount. No share exceeds its profit.

    Args:
        amount: µUSD; capped at the sum of the profits.
        profits: unrealised profit by account; zero and negative values are ignored.

    Raises:
        ValueError: the amount is negative.
    """
    if amount < 0:
        raise ValueError(f"cannot share a negative amount {amount}")
    winners = {account: profit for account, profit in sorted(profits.items()) if profit > 0}
    total = sum(winners.values())
    amount = min(amount, total)
    if amount == 0:
        return {}
    shares = {account: amount * profit // total for account, profit in winners.items()}
    missing = amount - sum(shares.values())
    by_remainder = sorted(winners, key=lambda a: (-(amount * winners[a] % total), a))
    for account in by_remainder[:missing]:
        shares[account] += 1
    return {account: share for account, share in shares.items() if share}
