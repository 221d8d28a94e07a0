"""Sample the carry of each group: its funding and interest in a year, at today's rates.

Sampling has its own task, so a slow answer delays no rescue. A failure leaves the carry unknown.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial

import structlog
import trio

from keeper.common.errors import UnreachableError
from keeper.common.observed import Observed
from keeper.guard.journal import Blocking
from keeper.guard.margin.directory import lending_of
from keeper.guard.margin.groups import GroupLeg, HedgeGroup
from keeper.guard.margin.hedging import HedgeMonitor
from keeper.guard.margin.state import margin_account_of
from keeper.guard.margin.venue import MarginVenue
from keeper.guard.port import VenueDirectory
from keeper.guard.portfolio.loans import with_interest
from keeper.guard.portfolio.view import micro
from keeper.guard.status import AccountStatus
from keeper.venues.loans.position import Position
from keeper.venues.margin_account import MarginHolding, yearly_carry

log = structlog.get_logger(__name__)

SAMPLE_S, CHECK_S, TIMEOUT_S = 900, 60, 30
"""Funding rates change hourly at most. A new group, or a failed sample, waits for `CHECK_S`."""
MAX_GAP_S = 4 * SAMPLE_S
"""A sample is evidence of the carry for this long."""


@dataclass(frozen=True, slots=True)
class GroupCarry:
    """The last sample of one group.

    Args:
        at_s: its unix time.
        holdings: each with the name of its leg. A loan's leg includes its debts.
        yearly: their carry in µUSD; None if a rate is unknown.
        history: (unix time, yearly µUSD) of the stored samples, oldest first.
    """

    at_s: int
    holdings: Sequence[tuple[str, MarginHolding]]
    yearly: int | None
    history: Sequence[tuple[int, int]]

    @property
    def negative_s(self) -> int:
        """For how long the samples have been negative without a gap."""
        since_s = end_s = self.history[-1][0] if self.history else 0
        for at_s, yearly in reversed(self.history):
            if yearly >= 0 or since_s - at_s > MAX_GAP_S:
                break
            since_s = at_s
        return end_s - since_s


class CarryMonitor:
    """Holds the last sample of each group."""

    def __init__(
        self,
        hedging: HedgeMonitor,
        venues: VenueDirectory,
        status_of: Callable[[bytes], AccountStatus | None],
        clock: Callable[[], float],
        run_blocking: Blocking,
    ) -> None:
        self._hedging, self._venues, self._status_of = hedging, venues, status_of
        self._clock, self._run_blocking = clock, run_blocking
        self._samples: dict[bytes, Observed[GroupCarry]] = {}

    @property
    def samples(self) -> dict[bytes, GroupCarry]:
        """The last sample of each group by its id, however old."""
        return {key: sample.value for key, sample in self._samples.items() if sample.value}

    async def run(self) -> None:
        """Sample until cancelled."""
        while True:
            await trio.sleep(CHECK_S)
            self._samples = {
                key: self._samples.get(key)
                or Observed(partial(self._sample_of, key), timeout_s=TIMEOUT_S)
                for key in (status.group.id for status in self._hedging.statuses)
            }
            for sample in self._samples.values():
                await sample.refresh(SAMPLE_S)

    def current(self, group: HedgeGroup) -> GroupCarry | None:
        """Return a group's sample, unless it is too old."""
        sample = self._samples.get(group.id)
        return sample.value if sample and sample.age_s <= MAX_GAP_S else None

    async def _sample_of(self, key: bytes) -> GroupCarry:
        try:
            (group,) = (group for group in self._hedging.groups if group.id == key)
            return await self._sample(group)
        except Exception as error:  # a plug-in's venue may raise anything
            log.debug("carry_unknown", group=key.hex(), error=str(error))
            raise UnreachableError(str(error)) from error

    async def _sample(self, group: HedgeGroup) -> GroupCarry:
        holdings = [
            (group.leg_name(leg), holding)
            for leg in group.legs
            for holding in await self._rated(group, leg)
        ]
        carry, now_s = yearly_carry(holding for _, holding in holdings), int(self._clock())
        yearly, store = None if carry is None else micro(carry), self._hedging.store
        if yearly is not None:
            await self._run_blocking(partial(store.add_carry, group, now_s, yearly))
        return GroupCarry(now_s, holdings, yearly, store.carry_history(group))

    async def _rated(self, group: HedgeGroup, leg: GroupLeg) -> Sequence[MarginHolding]:
        status = self._status_of(leg.account)
        state = status.planned.state if status and status.planned and not status.error else None
        if status is None or state is None or (account := margin_account_of(state)) is None:
            raise ValueError(f"{leg.venue} has no current reading")
        venue, lending = self._venues.for_account(status.account), lending_of(self._venues)
        if isinstance(state, Position) and lending is not None:
            return (await with_interest(account, lending.market(leg.venue), state)).holdings
        holdings = group.holdings(leg, account)
        if isinstance(venue, MarginVenue):
            return [await venue.with_funding(holding) for holding in holdings]
        return holdings
