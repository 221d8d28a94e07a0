"""Hold what the guard knows about all accounts, and plan for them together."""

from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Protocol

from keeper.common.timing.clock import Clock, Instant
from keeper.common.units import PPM
from keeper.guard.account_record import AccountRecord, VenueFeed
from keeper.guard.history import paused_sources, route_health, usage_of
from keeper.guard.journal import RescueJournal
from keeper.guard.order_concerns import order_concerns
from keeper.guard.planner import AccountPlan, PlannedAccount, plan
from keeper.guard.planner.cover import shocked_account, shocked_value
from keeper.guard.port import LiquidationEvent, Phase, RescueProgress, Reserve, VenueReading
from keeper.guard.protection import STALE_S, AccountProtection, while_starting
from keeper.guard.rescue import GuardedAccount, Rescue
from keeper.guard.status import AccountStatus, OrderAdvice

KEPT_LIQUIDATIONS = 1_000
"""The dashboard takes liquidations every few seconds; this bounds them if it does not run."""


class JointPlanner(Protocol):
    """Plans for all accounts, and knows which of them depend on each other."""

    def observe(self, reading: VenueReading) -> None:
        """Take a venue's new reading."""
        ...

    def plan(
        self,
        inputs: Mapping[bytes, PlannedAccount],
        reserves: Mapping[str, int],
        records: Mapping[bytes, AccountRecord],
        journal: RescueJournal,
    ) -> tuple[dict[bytes, PlannedAccount], dict[bytes, AccountPlan]]:
        """Return the inputs as it has used them, and the decisions, by account key."""
        ...

    async def save(self) -> None:
        """Store what the plans have changed."""
        ...

    def review(self, key: bytes, protection: AccountProtection) -> AccountProtection:
        """Return an account's protection, lowered by the accounts that it depends on."""
        ...

    def has_dependents(self, key: bytes) -> bool:
        """Return whether an action for another account may wait for a reading of this one."""
        ...


class GuardState:
    """The accounts, the venues' last readings and the rescues' progress. It makes no request."""

    def __init__(
        self,
        journal: RescueJournal,
        planner: JointPlanner,
        clock: Clock,
        *,
        live: bool,
    ) -> None:
        self.journal, self.planner, self.clock, self.live = journal, planner, clock, live
        self.records: dict[bytes, AccountRecord] = {}
        self.advice: dict[bytes, OrderAdvice] = {}
        self.feeds: list[VenueFeed] = []
        self.progress: dict[bytes, RescueProgress] = {}
        self.liquidations: deque[LiquidationEvent] = deque(maxlen=KEPT_LIQUIDATIONS)
        self.liquidation_of: Callable[[AccountStatus], str] = lambda _: ""

    def sends(self, record: AccountRecord) -> bool:
        """Return whether an account's rescues are sent."""
        return self.live or record.permission.sends

    def observe(self, feed: VenueFeed, reading: VenueReading) -> None:
        """Take a venue's new reading."""
        feed.reading, feed.failure = reading, None
        read_at = Instant(self.clock.now() - reading.age_s)
        for key, entry in reading.accounts.items():
            if key in self.records and not isinstance(entry, str):
                self.records[key].observe(entry, read_at)
        self.progress.update(reading.progress)
        self.liquidations.extend(reading.liquidations)
        self.planner.observe(reading)

    def reserves(self, preferred: VenueReading | None = None) -> dict[str, Reserve]:
        """Return the usable funds, without the amounts that pending rescues will take."""
        reserves: dict[str, Reserve] = {}
        for reading in (*(feed.reading for feed in self.feeds), preferred):
            reserves.update(reading.reserves if reading else {})
        promised: dict[str, int] = defaultdict(int)
        for rescue in self.journal.open():
            progress = self.progress.get(rescue.id)
            if progress is None or not (progress.debited or progress.phase is Phase.REVERTED):
                promised[rescue.reserve] += rescue.amount + rescue.fee
        return {
            key: replace(reserve, value=max(reserve.value - promised[key], 0))
            for key, reserve in reserves.items()
        }

    def plan(self, newest: VenueReading | None = None) -> list[GuardedAccount]:
        """Plan for every account that was read, since the venues share reserves.

        Returns:
            The accounts that have actions now, and had none before.
        """
        now_s, timeline = self.clock.unix_s(), self.journal.timeline()
        by_account: dict[bytes, list[Rescue]] = defaultdict(list)
        for rescue in timeline:
            by_account[rescue.account].append(rescue)
        routes = route_health(timeline, self.progress, now_s)
        values = {key: reserve.value for key, reserve in self.reserves(newest).items()}
        inputs = {}
        for key, record in self.records.items():
            if record.reading is not None:
                rescues = by_account.get(key, ())
                usage = usage_of(rescues, self.progress, now_s)
                paused = paused_sources(rescues, self.progress, now_s)
                inputs[key] = record.planner_input(usage, paused, routes, values)
        due = []
        inputs, decisions = self.planner.plan(inputs, values, self.records, self.journal)
        for key, decision in decisions.items():
            record = self.records[key]
            if decision.actions and not (record.decision and record.decision.actions):
                due.append(record.account)
            record.planned, record.decision = inputs[key], decision
        return due

    def after_fall(self, key: bytes, fall_ppm: int) -> tuple[PlannedAccount, AccountPlan]:
        """Return the plan for one account if prices moved against all accounts at once."""
        today = {other: record.planned for other, record in self.records.items() if record.planned}
        shocked = {other: shocked_account(planned, fall_ppm) for other, planned in today.items()}
        values = {name: reserve.value for name, reserve in self.reserves().items()}
        values |= {
            one.reserve: shocked_value(today[key].state, one, values[one.reserve], PPM - fall_ppm)
            for one in today[key].sources
            if one.reserve in values
        }
        return shocked[key], plan(list(shocked.values()), values)[list(shocked).index(key)]

    def status(self, record: AccountRecord, *, advised: bool = True) -> AccountStatus:
        """Return an account's present status, by default with the advice on its orders."""
        status = record.status(self.progress, self.clock, live=self.sends(record))
        if status.planned is None:
            return status
        reviewed = self.planner.review(record.account.key, status.protection)
        if self.sends(record) and self.clock.age_s(record.unchecked_since) < STALE_S:
            reviewed = while_starting(reviewed)
        status = status if reviewed is status.protection else replace(status, protection=reviewed)
        if advised:
            status = status.advised(self.advice.get(record.account.key))
        for concern in dict.fromkeys(order_concerns(status)):
            status = replace(status, protection=status.protection.with_concern(concern))
        if liquidation := self.liquidation_of(status):
            status = replace(status, liquidation=liquidation)
        return status
