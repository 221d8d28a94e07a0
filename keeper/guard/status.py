"""Present the status of a guarded account for /status and the metrics."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Any

from keeper.common.condition import Remedy
from keeper.common.errors import RemoteFault
from keeper.common.formatting import ratio
from keeper.common.json_object import ApiObject, Json
from keeper.common.metrics import Metrics
from keeper.common.units import PPM
from keeper.guard.permits import Permission
from keeper.guard.planner import AccountPlan, PlannedAccount
from keeper.guard.port import SignedOrderStatus
from keeper.guard.protection import AccountProtection, ProtectionState
from keeper.guard.rescue import GuardedAccount
from keeper.venues.loans.gas_reserve import GasNeed

FALLS_PPM = (100_000, 200_000, 300_000)
"""The price falls that `keeper guard explain` and the dashboard show."""
LIQUIDATED = "liquidated"
MAX_SHOWN_UUSD = 10**15
"""An unlimited allowance is shown as a billion dollars, which every JSON reader holds exactly."""


@dataclass(frozen=True, slots=True)
class OrderAdvice:
    """The result of comparing an account's orders with its owner's intent.

    Args:
        cause: the differences, as clauses. An expiry is left out, because it has its own alert.
        remedy: the step that removes them and protects the account, if signing can.
        degrades: the differences reduce a protection that the funding sources alone show as whole.
    """

    cause: str = ""
    remedy: Remedy | None = None
    degrades: bool = False

    def applied_to(self, protection: AccountProtection) -> AccountProtection:
        """Return a protection with the differences."""
        if protection.without_concerns:
            protection = replace(protection, without_concerns=self.applied_to(protection.basic))
        state = protection.state
        if self.degrades and state is ProtectionState.PROTECTED:
            state = ProtectionState.DEGRADED
        if self.cause and state in (ProtectionState.DEGRADED, ProtectionState.UNPROTECTED):
            return replace(protection, state=state, reason=f"{protection.reason}; {self.cause}")
        return protection


@dataclass(frozen=True, slots=True)
class AccountStatus:
    """What is known about one account. `planned` and `decision` are None before its first reading.

    `error` is why the account cannot be read now, and `fault` is the network failure behind it.
    `gas` is what a rescue needs on each chain. `permission` is what the guard may send outside live
    mode. `liquidation` describes a liquidation that people are shown in place of "protected".
    """

    account: GuardedAccount
    protection: AccountProtection
    planned: PlannedAccount | None = None
    decision: AccountPlan | None = None
    error: str = ""
    fault: RemoteFault | None = None
    gas: tuple[GasNeed, ...] = ()
    orders: tuple[SignedOrderStatus, ...] = ()
    advice: OrderAdvice | None = None
    permission: Permission = field(default_factory=Permission)
    liquidation: str = ""

    @property
    def label(self) -> str:
        """The state that every report shows."""
        return LIQUIDATED if self.liquidation else self.protection.state.value

    @property
    def reason(self) -> str:
        """The clause that explains `label`."""
        return self.liquidation or self.protection.reason

    def while_stopped(self) -> AccountStatus:
        """Return the status while no keeper is running, so no rescue advances."""
        if self.protection.state in (ProtectionState.UNPROTECTED, ProtectionState.UNKNOWN):
            return self
        reason = f"no keeper is running in this home; with `keeper run`, {self.protection.reason}"
        protection = replace(self.protection, state=ProtectionState.UNPROTECTED, reason=reason)
        return replace(self, protection=protection)

    def advised(self, advice: OrderAdvice | None) -> AccountStatus:
        """Return the status with the advice on its orders."""
        if advice is None:
            return self
        return replace(self, protection=advice.applied_to(self.protection), advice=advice)

    @property
    def venue_name(self) -> str:
        """Its venue for people: a market has its tokens in place of its id, once they are read."""
        section, _, market = self.account.venue.partition("/0x")
        if not market:
            return section
        return self.planned.state.place if self.planned else f"{section}/0x{market:.6}…"


class OrderRow(ApiObject):
    """A protection order or a bridge order of a guarded account."""

    digest: bytes  # the order's EIP-712 hash
    kind: str  # `protection` or `bridge`
    chain: int  # where its funds are
    name: str  # its funds
    held_uusd: int  # what the payer has in its token or vault
    usable_uusd: int  # the part that a rescue can use now, after fees
    allowance_uusd: int  # the rest of the payer's approval, up to 10**15
    limit_left_uusd: int  # the rest of the order's daily limit, up to 10**15
    until: int  # its expiry, in Unix seconds
    unusable: str  # why it cannot be used now
    warning: str  # what is about to run out
    condition: str  # when the contract allows its use, such as a stop price


class GuardRow(
    ApiObject, rename={"trigger": "begins_at", "explanation": "says", "error": "trouble"}
):
    """A guarded account."""

    account: bytes  # the owner's address
    venue: str  # the venue's name
    health: str | None  # the health factor; null before the first reading
    trigger: str  # the health factor below which the guard acts
    holds_s: int | None  # how long the account survives the worst recorded price fall
    explanation: str  # the planner's explanation
    advice: str  # the venue's advice to the owner
    open: list[str]  # a description of each open rescue
    error: str  # why the account cannot be read now
    protection: str  # the protection state, such as `protected`, `overdue` or `liquidated`
    reason: str  # why it has that state
    covered_fall_ppm: int  # the gradual price fall that it survives with the usable funds
    sudden_fall_ppm: int  # the price fall that it survives if there is no time to act
    limit_left_uusd: int | None  # the rest of the daily limit
    open_delta_uusd: int  # the unmatched value of a hedged pair that it is one side of
    deadline: int | None  # when the pending rescue becomes overdue, in Unix seconds
    orders: list[Json[OrderRow]]  # its protection orders and bridge orders


def status_row(status: AccountStatus, pending: Sequence[str] = ()) -> Json[GuardRow]:
    """Return one account as JSON; `pending` describes its open rescues."""
    planned, decision, protection = status.planned, status.decision, status.protection
    state = planned.state if planned else None
    left = planned.budget.left if planned else None
    return GuardRow(
        account=status.account.owner,
        venue=status.account.venue,
        health=ratio(state.health_ppm) if state else None,
        trigger=ratio(decision.trigger_ppm if decision else 0),
        holds_s=state.rule.survives_s(state.health_ppm) if state else None,
        explanation=decision.why if decision else protection.reason,
        advice=state.advice if state else "",
        open=list(pending),
        error=status.error,
        protection=status.label,
        reason=status.reason,
        covered_fall_ppm=protection.covered_fall_ppm,
        sudden_fall_ppm=protection.sudden_fall_ppm,
        limit_left_uusd=left,
        open_delta_uusd=protection.open_delta,
        deadline=protection.deadline_s or None,
        orders=[_order_row(order) for order in status.orders],
    ).json()


def _order_row(order: SignedOrderStatus) -> Json[OrderRow]:
    return OrderRow(
        digest=order.digest, kind=order.kind, chain=order.chain, name=order.name,
        held_uusd=order.held, usable_uusd=order.usable,
        allowance_uusd=min(order.allowance, MAX_SHOWN_UUSD),
        limit_left_uusd=min(order.limit_left, MAX_SHOWN_UUSD),
        until=order.until, unusable=order.unusable, warning=order.warning,
        condition=order.condition,
    ).json()  # fmt: skip


def as_reported(status: AccountStatus, keeper_status: Any) -> AccountStatus:
    """Return a command's own reading, unless the running keeper's /status knows of a failure.

    Only the running keeper knows that its endpoints fail, why a transaction is not sent, or that
    the account was liquidated.
    """
    rows = keeper_status.get("guards", ()) if isinstance(keeper_status, dict) else ()
    name = "0x" + status.account.owner.hex(), status.account.venue
    for row in rows:
        if (row["account"], row["venue"]) != name:
            continue
        state = row.get("protection")
        if state == LIQUIDATED and status.protection.state is ProtectionState.PROTECTED:
            return replace(status, liquidation=row["reason"])
        if state == ProtectionState.OVERDUE or (
            state == ProtectionState.UNKNOWN and row["trouble"]
        ):
            reason = f"the running keeper reports that {row['reason']}"
            protection = replace(status.protection, state=ProtectionState(state), reason=reason)
            if not protection.open_delta or state == ProtectionState.UNKNOWN:
                protection = replace(protection, without_concerns=None)
            return replace(status, protection=protection)
    return status


class GuardMetrics:
    """The guard's Prometheus instruments."""

    def __init__(self, metrics: Metrics) -> None:
        self._health = metrics.gauge(
            "keeper_guard_health", "Health factor of a guarded account.", ("account", "venue")
        )
        self._covered = metrics.gauge(
            "keeper_guard_covered_fall",
            "Price fall that a guarded account survives with the usable funds, from 0 to 1.",
            ("account", "venue"),
        )
        self._state = metrics.gauge(
            "keeper_guard_protection",
            "1 for the protection state of a guarded account.",
            ("account", "venue", "state"),
        )
        self._order_usable = metrics.gauge(
            "keeper_guard_order_usable_usd",
            "Dollars that a guarded account's protection orders and bridge orders can use now.",
            ("account", "venue"),
        )
        self._order_expiry = metrics.gauge(
            "keeper_guard_order_expiry_timestamp_seconds",
            "When the first of a guarded account's protection orders and bridge orders expires.",
            ("account", "venue"),
        )
        self.rescues = metrics.counter(
            "keeper_guard_rescues_total", "Rescues by method and by outcome.", ("way", "end")
        )
        self._shown: dict[bytes, str] = {}
        self._with_orders: set[tuple[str, str]] = set()

    def update(self, statuses: Iterable[AccountStatus]) -> None:
        """Set the gauges of some accounts."""
        for status in statuses:
            labels, state = _labels(status.account), status.label
            if status.planned is not None:
                self._health.labels(*labels).set(status.planned.state.health_ppm / PPM)
            self._covered.labels(*labels).set(status.protection.covered_fall_ppm / PPM)
            if status.orders:
                self._order_usable.labels(*labels).set(sum(o.usable for o in status.orders) / PPM)
                self._order_expiry.labels(*labels).set(min(o.until for o in status.orders))
                self._with_orders.add(labels)
            else:
                self._remove_orders(labels)
            previous = self._shown.get(status.account.key)
            if previous != state:
                if previous is not None:
                    self._state.remove(*labels, previous)
                self._state.labels(*labels, state).set(1)
                self._shown[status.account.key] = state

    def _remove_orders(self, labels: tuple[str, str]) -> None:
        if labels in self._with_orders:
            self._with_orders.remove(labels)
            self._order_usable.remove(*labels)
            self._order_expiry.remove(*labels)

    def remove(self, account: GuardedAccount) -> None:
        """Drop the gauges of an account that is no longer guarded."""
        labels, state = _labels(account), self._shown.pop(account.key, None)
        self._remove_orders(labels)
        if state is not None:
            self._state.remove(*labels, state)
            self._covered.remove(*labels)
            with suppress(KeyError):
                self._health.remove(*labels)


def _labels(account: GuardedAccount) -> tuple[str, str]:
    return "0x" + account.owner.hex(), account.venue
