"""Derive the planner's input and an account's status from its last reading. It does no I/O."""

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from keeper.common.errors import RemoteFault
from keeper.guard.history import RouteHealth, Usage
from keeper.guard.margin.hedging import HedgeMonitor
from keeper.guard.planner import ANY_OWN_FUNDS, AccountPlan, PlannedAccount
from keeper.guard.port import AccountReading, RescueProgress
from keeper.guard.protection import STALE_S, assess, unknown
from keeper.guard.rescue import GuardedAccount, RescueMethod
from keeper.guard.status import AccountStatus


@dataclass(slots=True)
class AccountRecord:
    """One account's last reading and plan.

    `recorded` are the methods logged outside live mode since the account fell below its trigger.
    `read_at` is on the monotonic clock.
    """

    account: GuardedAccount
    reading: AccountReading | None = None
    read_at: float = 0.0
    planned: PlannedAccount | None = None
    decision: AccountPlan | None = None
    error: str = ""
    fault: RemoteFault | None = None
    recorded: set[RescueMethod] = field(default_factory=set)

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
        trigger, _ = state.rule.trigger_and_target(self.account.settings, 0)
        lacks = bool(routes.last_resort) and state.health_ppm < trigger
        missing = max(state.needs(ANY_OWN_FUNDS, trigger), 1) if lacks else 0
        blocked = routes.obstacles(self.reading.sources, reserves, missing)
        # Reductions are unwinds that are used only for the legs of a group.
        for source in (*self.reading.sources, *self.reading.reductions):
            reason = blocked.get(source.id) or source.unusable or paused.get(source.id, "")
            seconds = max(source.seconds, routes.seconds.get(source.id, 0))
            same = (reason, seconds) == (source.unusable, source.seconds)
            sources.append(source if same else replace(source, unusable=reason, seconds=seconds))
        return PlannedAccount(self.account.settings, state, sources, usage)

    def status(
        self,
        progress: Mapping[bytes, RescueProgress],
        hedging: HedgeMonitor,
        now: float,
        now_s: int,
        *,
        live: bool,
    ) -> AccountStatus:
        """Return the status at the monotonic time `now`, which is the unix time `now_s`."""
        if self.planned is None or self.decision is None:
            reason = self.error or "the account has not been read yet"
            return AccountStatus(self.account, unknown(reason), None, None, self.error, self.fault)
        age = now - self.read_at
        gas = self.reading.gas if self.reading else ()
        protection = assess(
            self.planned, self.decision, progress,
            age_s=age, now_s=now_s, live=live, error=self.error, gas=gas,
        )  # fmt: skip
        error = protection.reason if age > STALE_S else ""
        protection = hedging.apply_pair_status(self.account.key, protection, now_s, live=live)
        orders = self.reading.orders if self.reading else ()
        return AccountStatus(
            self.account, protection, self.planned, self.decision, error, None, gas, orders
        )
