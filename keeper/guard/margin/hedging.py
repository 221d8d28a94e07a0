"""Hold the state of groups across the guard's planning rounds, and report it per account."""

from collections.abc import Iterable, Mapping
from dataclasses import replace
from decimal import Decimal
from functools import partial

import structlog

from keeper.common.errors import StoreBlockedError
from keeper.guard.journal import Blocking
from keeper.guard.margin.allowance import WAITING
from keeper.guard.margin.group_status import CostLimit
from keeper.guard.margin.groups import HedgeGroup
from keeper.guard.margin.matching import GroupStatus, HedgeInputs, plan_hedged
from keeper.guard.margin.state import MarginState
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.trigger import distance_at, health_at
from keeper.guard.planner import AccountPlan, PlannedAccount
from keeper.guard.port import AccountReading, ForcedFill, LiquidationEvent
from keeper.guard.protection import AccountProtection, Concern, ConcernKind, ProtectionState
from keeper.guard.rescue import RescueState

log = structlog.get_logger(__name__)

REBALANCE_TIMEOUT_S = 26
"""An open delta is overdue this long after its group was last seen matched. That covers two polls,
a transaction, and the guard's wait for the trader to change the other leg. With the age of the
readings that showed the match, it is within 30 s of the change."""
NEAR_FACTOR = 1.5
"""A group's books are read within this multiple of the distance at which a leg is reduced."""
WAITING_NOTICE = (
    "the leg is near liquidation, and its reduction waits for the other side's venue; add margin or"
    " reduce it yourself (only a group declared with `--one-sided` does not wait)"
)


def _is_near_reduction(account: PlannedAccount) -> bool:
    level = float(distance_at(account.state.rule.unwind_below_ppm))
    return account.state.health_ppm < health_at(level * NEAR_FACTOR)


class HedgeMonitor:
    """Plans with the declared groups, and stores their changes.

    `slices` has the µUSD of one slice for each group that is being closed. `running` is set in a
    running guard, and not in a command that plans once.
    """

    def __init__(self, store: MarginStore, run_blocking: Blocking) -> None:
        self.store, self._run_blocking = store, run_blocking
        self._groups: dict[bytes, HedgeGroup] = {}
        self._unsaved: dict[bytes, HedgeGroup] = {}
        self._readings: dict[bytes, tuple[AccountReading, int]] = {}
        self._failing: set[bytes] = set()
        """The legs' accounts that were overdue or unreadable, and have not recovered since."""
        self._waiting: set[bytes] = set()
        """The accounts that would be reduced now if the other side could follow."""
        self.slices: dict[bytes, int] = {}
        self._cost_limits: dict[bytes, CostLimit] = {}
        self._liquidated: dict[bytes, ForcedFill] = {}
        self.trading: set[bytes] = set()
        """The accounts of the groups for which an order may soon be sent."""
        self.running = False
        self.statuses: list[GroupStatus] = []
        self._by_account: dict[bytes, list[GroupStatus]] = {}

    def reload(self) -> None:
        """Load the groups and sales that commands have added, and forget the deleted groups."""
        self._groups = {
            group.id: self._groups.get(group.id, group).after_sales(group.confirmed_sold)
            for group in self.store.groups()
        }
        self.slices, self._cost_limits = self.store.slices(), self.store.cost_limits()

    @property
    def groups(self) -> list[HedgeGroup]:
        """The declared groups, with their newest records."""
        return list(self._groups.values())

    def note_liquidations(self, events: Iterable[LiquidationEvent], now_s: int) -> None:
        """Take the liquidation of a loan as the cause of any loss of its collateral."""
        for event in events:
            known = self._readings.get(event.account)
            if event.certain and known and not isinstance(known[0].state, MarginState):
                self._liquidated[event.account] = ForcedFill(event.id, "", Decimal("inf"), now_s)

    def plan(
        self,
        accounts: Mapping[bytes, PlannedAccount],
        reserves: Mapping[str, int],
        hedge_inputs: HedgeInputs,
    ) -> tuple[dict[bytes, PlannedAccount], dict[bytes, AccountPlan]]:
        """Return the planner's inputs and the decisions for all accounts."""
        # A plan also runs when another venue was read, and then gets the same reading again.
        self._readings = {
            key: known
            if (known := self._readings.get(key)) and known[0] is reading
            else (reading, hedge_inputs.now_s)
            for key, reading in hedge_inputs.readings.items()
        }
        last = {
            rescue.account: rescue
            for rescue in hedge_inputs.rescues
            if rescue.venue and rescue.state is not RescueState.OPEN
        }
        self._failing &= hedge_inputs.readings.keys()
        self._failing |= {key for key, rescue in last.items() if rescue.state is RescueState.FAILED}
        hedge_inputs = replace(
            hedge_inputs,
            previous={status.group.id: status for status in self.statuses},
            read_at_s={key: at_s for key, (_, at_s) in self._readings.items()},
            slices=self.slices,
            cost_limits=self._cost_limits,
            readings={
                key: replace(reading, forced=(fill,))
                if (fill := self._liquidated.get(key))
                else reading
                for key, reading in hedge_inputs.readings.items()
            },
        )
        inputs, decisions, self.statuses = plan_hedged(
            accounts, reserves, self.groups, hedge_inputs
        )
        self._waiting = {
            key
            for key, account in inputs.items()
            if any(source.unusable.startswith(WAITING) for source in account.sources)
            and account.state.health_ppm < account.state.rule.unwind_below_ppm
        }
        self._by_account, self.trading = {}, set()
        for status in self.statuses:
            group = status.group
            keys = {leg.account for leg in group.legs}
            if (
                (status.open_since_s is not None and not status.is_warning)
                or group.id in self.slices
                or any(_is_near_reduction(accounts[key]) for key in keys & accounts.keys())
            ):
                self.trading |= keys
            if group != self._groups[group.id]:
                self._groups[group.id] = self._unsaved[group.id] = group
            for key in dict.fromkeys(leg.account for leg in group.legs):
                self._by_account.setdefault(key, []).append(status)
        return inputs, decisions

    async def save(self) -> None:
        """Write changed groups and delete closed ones. The next call repeats a failed write."""
        batch, self._unsaved = self._unsaved, {}
        closed = [status.group for status in self.statuses if status.closed]
        try:
            if batch:
                await self._run_blocking(partial(self.store.update_groups, batch.values()))
            if closed:
                await self._run_blocking(partial(self.store.replace_groups, (), closed))
                self.reload()
        except StoreBlockedError as error:
            log.warning("guard_not_stored", error=str(error))
            self._unsaved = batch | self._unsaved

    def reading(self, key: bytes) -> AccountReading:
        """Return the reading of an account that the last plan used."""
        return self._readings[key][0]

    def groups_of(self, key: bytes) -> list[GroupStatus]:
        """Return the groups that an account has a leg in."""
        return self._by_account.get(key, [])

    def apply_pair_status(
        self, key: bytes, protection: AccountProtection, now_s: int, *, live: bool
    ) -> AccountProtection:
        """Lower an account's status if its group has an open delta or a leg cannot be reduced.

        An open delta gives RESCUING while the legs are being matched, otherwise DEGRADED (not fully
        protected), and OVERDUE after the timeout or if the keeper is not live. After a
        failure or an outage, a rescue counts as OVERDUE until it has succeeded. A danger that
        only the guard's own figures show gives DEGRADED, also outside a group. A leg whose
        reduction waits for the other side is OVERDUE, which raises a new critical alert.
        """
        margin = self._readings[key][0].state if key in self._readings else None
        if (
            protection.state is ProtectionState.PROTECTED
            and isinstance(margin, MarginState)
            and (mismatch := margin.disputed_danger)
        ):
            reason = f"{mismatch}; the guard follows the venue, so check the account there"
            protection = replace(protection, state=ProtectionState.DEGRADED, reason=reason)
        for status in self.groups_of(key):
            problem = status.cannot_reduce_reason
            if status.stall and not problem:
                problem = f"a side of {status.group.name} was unable to follow: {status.stall[0]}"
            if problem and (state := protection.state) is not ProtectionState.UNKNOWN:
                state = ProtectionState.DEGRADED if state is ProtectionState.PROTECTED else state
                protection = replace(
                    protection, state=state, reason=f"{protection.reason}; {problem}"
                )
        if protection.endangered and key in self._waiting:
            state = ProtectionState.OVERDUE if live else protection.state
            # The notice comes first, because an alert's text is cut.
            reason = f"{WAITING_NOTICE}; {protection.reason}"
            protection = replace(protection, state=state, reason=reason)
        opened = [status for status in self.groups_of(key) if status.open_since_s is not None]
        if all(status.is_warning for status in opened):
            protection = self._after_failure(key, protection)
        for status in sorted(opened, key=lambda status: abs(status.delta)):
            protection = self._with_delta(protection, status, now_s, live=live)
        return self._after_failure(key, protection)

    def _with_delta(
        self, protection: AccountProtection, status: GroupStatus, now_s: int, *, live: bool
    ) -> AccountProtection:
        assert status.open_since_s is not None
        kind = ConcernKind.UNEVEN if status.is_warning else ConcernKind.DELTA
        concern = Concern(kind, status.text, status.remedies, status.at_risk, status.seen)
        protection = replace(protection.with_concern(concern), open_delta=status.delta)
        if status.is_warning:
            return protection
        since_s = min(status.open_since_s, status.matched_at_s or status.open_since_s)
        late = now_s - since_s > REBALANCE_TIMEOUT_S or not live
        # A delta from before the start can have any age. A stored time would miss one that opened
        # while the keeper was stopped or its disk was full.
        late |= self.running and not status.matched_at_s
        state = protection.state
        if state in (ProtectionState.DEGRADED, ProtectionState.RESCUING):
            state = ProtectionState.RESCUING if status.is_rebalancing else ProtectionState.DEGRADED
            state = ProtectionState.OVERDUE if late else state
        elif late and live and state is ProtectionState.UNPROTECTED:
            state = ProtectionState.OVERDUE
        return replace(protection, state=state)

    def _after_failure(self, key: bytes, protection: AccountProtection) -> AccountProtection:
        """Note whether an account fails. Its next rescue is then OVERDUE from the start."""
        if protection.state is ProtectionState.RESCUING:
            if key in self._failing:
                return replace(protection, state=ProtectionState.OVERDUE)
        elif protection.state in (ProtectionState.UNKNOWN, ProtectionState.OVERDUE):
            self._failing |= {key} if self.groups_of(key) else set()
        elif not protection.endangered:
            self._failing.discard(key)
        return protection
