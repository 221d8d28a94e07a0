"""The reward that the network pays to the keepers that execute their liquidation awards.

A share of each price goes into a pool, which the keepers divide in proportion to
(awards executed)² / (awards executed + missed). A backtest treats its whole run as one period.
"""

from collections import Counter
from collections.abc import Hashable
from fractions import Fraction

from keeper.common.formulas.rewards import consistency, gas_refund, pool_shares
from keeper.common.units import PPM
from policies.backtest.network_terms import TERMS


class RewardPool:
    """The pool of one backtest, in µUSD."""

    def __init__(self) -> None:
        self._pool = 0
        self._executed, self._missed = Counter[Hashable](), Counter[Hashable]()

    def on_executed(self, winner: Hashable, price: int, reward_ppm: int) -> None:
        """Count an executed award, and add its share of the price."""
        self._pool += price * reward_ppm // PPM
        self._executed[winner] += 1

    def on_missed(self, winner: Hashable) -> None:
        """Count an award that its winner did not execute."""
        self._missed[winner] += 1

    def reward_of(self, keeper: Hashable) -> int:
        """Return a keeper's part of the pool."""
        weights = {
            winner: Fraction(executed**2, executed + self._missed[winner])
            for winner, executed in self._executed.items()
        }
        if keeper not in weights:
            return 0
        return int(self._pool * weights[keeper] / sum(weights.values()))


class NetworkRewards:
    """The rewards of a backtest with a bond. Awards count by their bonus, and gas is refunded."""

    def __init__(self) -> None:
        self._prices = 0
        self._executed = Counter[bytes]()
        self._missed = Counter[bytes]()
        self._refunds = Counter[bytes]()

    def on_executed(self, winner: bytes, price: int, bonus: int, gas: int) -> None:
        """Count an executed award."""
        self._prices += price
        self._executed[winner] += bonus
        self._refunds[winner] += gas_refund(gas, TERMS.gas_allowance, bonus)

    def on_missed(self, winner: bytes, bonus: int) -> None:
        """Count an award that its winner did not execute."""
        self._missed[winner] += bonus

    def reward_of(self, keeper: bytes) -> int:
        """Return a keeper's part of the consistency pool, and its gas refunds."""
        weights = {
            winner: consistency(executed, self._missed[winner])
            for winner, executed in self._executed.items()
        }
        rewards = pool_shares(self._prices * TERMS.consistency_ppm // PPM, weights)
        refundable = min(self._refunds.total(), self._prices * TERMS.protocol_ppm // PPM)
        return rewards.get(keeper, 0) + pool_shares(refundable, self._refunds).get(keeper, 0)
