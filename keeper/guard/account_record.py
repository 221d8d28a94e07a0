"""Derive the planner's input and an account's status from its last reading. It does no I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

import trio

from keeper.common.errors import RemoteFault
from keeper.common.schedule import Schedule
from keeper.common.timing.clock import NEVER, Clock, Instant
from keeper.guard.history import MAX_LATE_S, RouteHealth, Usage
from keeper.guard.permits import Permission
from keeper.guard.planner import ANY_OWN_FUNDS, AccountPlan, PlannedAccount
from keeper.guard.port import AccountReading, RescueProgress, VenueReading
from keeper.guard.protection import STALE_S, AccountProtection, ProtectionState, assess, unknown
from keeper.guard.rescue import GuardedAccount, RescueMethod
from keeper.guard.status import AccountStatus

READ_TIMEOUT_S = 30.0


@dataclass(slots=True)
class VenueFeed:
    """A venue's last reading, and the error that has prevented a newer one or an action on it.

    A new reading ends `failure`, so `actions` records how long acting on the readings has failed.
    """

    reading: VenueReading | None = None
    failure: Exception | None = None
    actions: Schedule = field(default_factory=Schedule)

    def problem(self, key: bytes) -> str:
        """Return why an account has no current reading, or an empty string."""
        if isinstance(self.failure, trio.TooSlowError):
            return f"the venue did not answer within {READ_TIMEOUT_S:.0f} s"
        if self.failure is not None:
            is_expected = isinstance(self.failure, RemoteFault | ValueError)
            return str(self.failure) if is_expected else f"internal error: {self.failure!r}"
        if self.reading is None:
            return ""
        # The data of a venue that has `stalled` is still acted on, but the account is unknown.
        entry = self.reading.accounts.get(key)
        return entry if isinstance(entry, str) else self.reading.stalled


@dataclass(slots=True)
class AccountRecord:
    """One account's last reading and plan.

    `recorded` are the methods logged outside live mode since the account fell below its trigger.
    `unchecked_since` is the first of the readings in a row in which a source awaited its check.
    `permission` is empty in live mode.
    """

    account: GuardedAccount
    feed: VenueFeed = field(default_factory=VenueFeed)
    reading: AccountReading | None = None
    read_at: Instant = NEVER
    planned: PlannedAccount | None = None
    decision: AccountPlan | None = None
    recorded: set[RescueMethod] = field(default_factory=set)
    unchecked_since: Instant = NEVER
    permission: Permission = field(default_factory=Permission)

    def observe(self, reading: AccountReading, read_at: Instant) -> None:
        """Take a new reading."""
        self.reading, self.read_at = reading, read_at
        if not any(source.is_unchecked for source in reading.sources):
            self.unchecked_since = NEVER
        elif self.unchecked_since == NEVER:
            self.unchecked_since = read_at

    def planner_input(
        self,
        usage: Usage,
        paused: Mapping[str, str],
        routes: RouteHealth,
        reserves: Mapping[str, int],
    ) -> PlannedAccount:
        """Return the reading, with the sources marked that earlier rescues show to be unusable."""
        assert self.reading is not None
        state, sources = self.reading.state, []
        trigger, _ = self.account.settings.trigger_and_target(state.rule, 0)
        lacks = bool(routes.last_resort) and state.health_ppm < trigger
        missing = max(state.needs(ANY_OWN_FUNDS, trigger), 1) if lacks else 0
        blocked = routes.obstacles(self.reading.sources, reserves, missing)
        # Reductions are unwinds that are used only for the legs of a group.
        offered = [*self.reading.sources, *self.reading.reductions]
        for source in self.permission.limit(self.account.key, offered, reserves, state.debt):
            reason = blocked.get(source.id) or source.unusable or paused.get(source.id, "")
            seconds = max(source.seconds, routes.seconds.get(source.id, 0))
            same = (reason, seconds) == (source.unusable, source.seconds)
            sources.append(source if same else replace(source, unusable=reason, seconds=seconds))
        return PlannedAccount(self.account.settings, state, sources, usage, self.reading.warnings)

    def status(
        self, progress: Mapping[bytes, RescueProgress], clock: Clock, *, live: bool
    ) -> AccountStatus:
        """Return the account's present status, as far as it does not depend on other accounts."""
        problem, failure = self.feed.problem(self.account.key), self.feed.failure
        fault = failure if isinstance(failure, RemoteFault) else None
        if self.reading is None or self.planned is None or self.decision is None:
            reason = problem or "the account has not been read yet"
            return AccountStatus(self.account, unknown(reason), None, None, problem, fault)
        age_s, gas, orders = clock.age_s(self.read_at), self.reading.gas, self.reading.orders
        protection = assess(
            self.planned, self.decision, progress, age_s=age_s, now_s=clock.unix_s(),
            live=live, has_orders=bool(self.permission.signed), error=problem, gas=gas,
        )  # fmt: skip
        error = protection.reason if age_s > STALE_S else ""
        if self.decision.actions and not error and self.feed.actions.failing_s > MAX_LATE_S:
            protection = _unable_to_act(protection, self.feed.actions.failure)
        return AccountStatus(
            self.account, protection, self.planned, self.decision, error, fault, gas, orders,
            permission=self.permission,
        )  # fmt: skip


def _unable_to_act(protection: AccountProtection, cause: str) -> AccountProtection:
    """Return the protection of an account whose planned action the guard cannot start."""
    state = ProtectionState.OVERDUE if protection.endangered else ProtectionState.DEGRADED
    reason = f"the guard cannot start its next action ({cause}); {protection.reason}"
    return replace(protection, state=state, reason=reason)
