"""Limit the gas that a keeper spends on the claims and withdrawals of standby orders.

Anyone can cause these decisions cheaply, with false fills on another chain or with dust locks. A
member therefore relays only a fixed number a day for others. Every keeper, also outside the
committee, relays its own claims without that limit, so a flood that uses it up holds back none of
them once it is decided. The withdrawals of orders that a member has served have a reserved part of
its allowance, which locks without a duty cannot use up.
"""

from collections.abc import Callable

from keeper.common.units import ChainId
from keeper.contracts.leaves import STANDBY_CLAIM, STANDBY_WITHDRAWAL
from keeper.contracts.standby import DAY_S
from keeper.snapshot.decisions import Decision
from p2p.scoring import PeerRateLimiter

DAILY_RELAYS = {STANDBY_CLAIM.name: 24, STANDBY_WITHDRAWAL.name: 48}
"""Decisions that a member relays for others on one chain in a day, and the most that it saves up.
One member's withdrawals match the 45 a day at which 4,096 orders of 90 days end."""
RESERVED_WITHDRAWALS = 16
"""The saved allowance that only served orders may use. It refills before the rest does."""


class StandbyAllowance:
    """The standby decisions that one keeper may pay for. It outlasts epochs, but not a restart.

    Args:
        is_mine: whether this keeper has earned the claim of an order and a payee.
        has_spare_gas: whether a transaction on a chain leaves the gas for this keeper's duties.
        has_served: whether this keeper has filled an order, or has had a duty for it.
    """

    def __init__(
        self,
        is_mine: Callable[[object, object], bool] = lambda *_: False,
        has_spare_gas: Callable[[ChainId], bool] = lambda _: True,
        has_served: Callable[[object], bool] = lambda _: False,
    ) -> None:
        self._is_mine, self._has_spare_gas, self._has_served = is_mine, has_spare_gas, has_served
        self._left: dict[tuple[ChainId, str], PeerRateLimiter] = {}

    def is_own(self, decision: Decision) -> bool:
        """Return whether a decision is a claim that this keeper has earned."""
        return decision.kind == STANDBY_CLAIM.name and self._is_mine(*decision.fields[:2])

    def refusal(self, decision: Decision, now: float) -> str:
        """Return why this keeper must not pay for a standby decision now, or ""."""
        limiter, needed = self._limiter(decision), 1
        if decision.kind == STANDBY_WITHDRAWAL.name and not self._has_served(decision.fields[0]):
            needed += RESERVED_WITHDRAWALS
        if not self.is_own(decision) and limiter.seconds_until_available(now, needed):
            return f"a member relays only {DAILY_RELAYS[decision.kind]} a day for others"
        return "" if self._has_spare_gas(decision.chain) else "this keeper's duties need its gas"

    def charge(self, decision: Decision, now: float) -> None:
        """Count a standby decision for which this keeper has paid gas."""
        if not self.is_own(decision):
            self._limiter(decision).take(now)

    def _limiter(self, decision: Decision) -> PeerRateLimiter:
        key, daily = (decision.chain, decision.kind), DAILY_RELAYS[decision.kind]
        return self._left.setdefault(key, PeerRateLimiter(daily / DAY_S, daily))
