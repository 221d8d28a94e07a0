"""The section "My policies", the conditions of the policies, and their part of /status.

All of them read the state of the running policies, so an alert ends only when a policy has answered
again.
"""

from collections import Counter
from collections.abc import Iterator
from shlex import quote
from typing import Any

from keeper.common.amounts import truncated_dollars
from keeper.common.condition import Condition, Remedy, State, bad, check, ok, unknown
from keeper.common.formatting import chain_name, count, title
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK, NEVER, Clock
from keeper.common.units import ChainId, symbol_text
from keeper.node.api.objects import PoliciesStatus, PolicyRow
from keeper.node.dashboard.objects import InventoryRow, LossRow, PoliciesSection, PolicyStateRow
from keeper.node.income.ledger import HOUR_MS, IncomeLedger
from keeper.node.monitoring.alerts import Urgency
from keeper.node.policy_runtime.control import KindControl, control_of
from keeper.node.policy_runtime.results import BIDS, PREDICTED, WON, PolicyResults
from keeper.node.reload import refusal
from keeper.settings.config import Config
from policies.api import Kind
from policies.records.losses import LOSS_LABELS, Loss
from policies.sandbox.host import PolicyHost

NOT_READY_S = 10.0
"""How long a policy that has worked may fail before the keeper is not ready: its first restarts."""
STARVED_S = 60.0
"""How long the alert about a slow machine lasts after a policy has lost a view to it."""
MAX_HOLDINGS = 20
_URGENCIES = {"failing": Urgency.SOON, "starting": Urgency.UNKNOWN, "paused": Urgency.INFO}


class PolicyDashboard:
    """The state and the results of one node's policies."""

    def __init__(
        self,
        config: Config,
        store: Store,
        address: bytes,
        metrics: Metrics,
        clock: Clock = CLOCK,
    ) -> None:
        self._config, self._control = config, control_of(store)
        self._income = IncomeLedger(store, clock)
        self.results = PolicyResults(store, address, metrics, self._is_bidding, clock.unix)
        self._up = metrics.gauge(
            "keeper_policy_up", "1 if a policy is loaded and answers, otherwise 0.", ("kind",)
        )
        self._profit = metrics.gauge(
            "keeper_policy_profit_usd",
            "Predicted and realised profit of liquidations in the last 30 days.",
            ("source",),
        )
        self._income_usd = metrics.gauge(
            "keeper_income_usd",
            "Income over all time, by kind of policy and of income. Costs are negative.",
            ("policy", "kind"),
        )
        self._starved: dict[PolicyHost, int] = {}
        self._starved_at, self._clock = NEVER, clock

    def _is_bidding(self, kind: str) -> bool:
        control = self._control.kinds.get(kind)
        paused = self._control.stopping or (control is not None and control.paused)
        return self._config.mode_of(kind) == "live" and not paused

    def _running(self) -> list[KindControl]:
        return [control for control in self._control.kinds.values() if control.instances]

    def poll(self, now: float) -> None:
        """Store the results, update the gauges, and notice lost views."""
        self.results.save()
        before, self._starved = self._starved, {}
        for control in self._running():
            self._up.labels(control.kind).set(_state(control) not in ("failing", "starting"))
            for host in (instance.host for instance in control.instances):
                self._starved[host] = host.starved
                if host.starved > before.get(host, 0):
                    self._starved_at = self._clock.now()
        self._export_income()

    def _export_income(self) -> None:
        self._profit.labels(PREDICTED).set(self.results.totals(Kind.LIQUIDATION)[PREDICTED] / 10**6)
        self._profit.labels("realised").set(self._income.recent_net(Kind.LIQUIDATION) / 10**6)
        sums = Counter[tuple[str, str]]()
        for total in self._income.totals():
            sums[total.policy, total.kind] += total.uusd
        self._income_usd.clear()
        for labels, uusd in sums.items():
            self._income_usd.labels(*labels).set(uusd / 10**6)

    def conditions(self) -> Iterator[Condition]:
        """Report each running policy, refused settings, a slow machine and an orderly stop."""
        running = self._running()
        results = [self._policy_condition(control) for control in running]
        yield from results
        if results and all(result.state is State.OK for result in results):
            yield ok("policy")  # also for a failing policy that was swapped for another
        for control, result in zip(running, results, strict=True):
            name, error = control.spec.name, control.settings_error
            if result.state is State.BAD:
                yield unknown("policy_settings", name)
            else:
                cause = error and f"{name} keeps its earlier settings: {error}"
                step = Remedy(f"Correct [policy.{control.kind}] in keeper.toml, or restart.")
                yield check("policy_settings", name, cause, step)
            yield from (bad("policy_note", name, remark) for remark in _remarks(control))
        refused = refusal()
        cause = refused and f"the keeper runs with its earlier settings: {refused}"
        step = Remedy("Correct keeper.toml, and send SIGHUP. A restart may fail until then.")
        yield check("policy_settings", "keeper.toml", cause, step)
        if self._clock.age_s(self._starved_at) < STARVED_S:
            cause = "this machine was too slow to run a policy in time; the policy is not at fault"
            step = Remedy("Stop other programs, or use a machine with more cores.")
            yield bad("slow", "policies", cause, step)
        else:
            yield ok("slow", "policies")
        if self._control.stopping:
            yield bad("stopping", "", "the keeper finishes its open bids, and then stops")

    def _policy_condition(self, control: KindControl) -> Condition:
        name, is_off = control.spec.name, self._config.mode_of(control.kind) == "off"
        if (host := _failing_host(control)) is not None:
            is_brief = host.has_loaded and self._clock.now() - host.failing_since < NOT_READY_S
            cause, steps = _cause(control, host), _remedies(control)
            return bad("policy", name, cause, *steps, tolerated=is_off or is_brief)
        if _state(control) == "starting":
            return unknown(
                "policy", name, "" if is_off else f"the policy {name} has not loaded yet"
            )
        return ok("policy", name)

    def status_sentence(self) -> str:
        """Return the headline's sentence about policies that work, or an empty text."""
        remarks = (remark for control in self._running() for remark in _remarks(control))
        return "".join(f" {title(remark)}." for remark in remarks)

    def status(self) -> Json[PoliciesStatus]:
        """Return the policies' part of /status."""
        modes = self._config.policy_modes
        for kind, control in self._control.kinds.items():
            if control.swapped and kind in modes:
                modes[kind]["policy"] = control.version.name
        return PoliciesStatus(
            policies=modes,
            policy_status=[self._row(one) for one in self._running()],
            net_uusd=self._income.net(),
        ).json()

    def _row(self, control: KindControl) -> Json[PolicyRow]:
        totals, host = self.results.totals(control.kind), _failing_host(control)
        known = filter(None, (instance.host.isolation for instance in control.instances))
        weakest = min(known, key=lambda isolation: isolation.complete, default=None)
        return PolicyRow(
            kind=control.kind,
            policy=control.spec.name,
            mode=self._config.mode_of(control.kind),
            state=_state(control),
            error=host.error if host else control.settings_error,
            code_hash=control.version.hash,
            checked=control.version.checked,
            source_differs=control.edited,
            isolation=str(weakest or ""),
            isolated=weakest is not None and weakest.complete,
            bids=totals[BIDS],
            won=totals[WON],
            lost={loss.value: totals[loss] for loss in Loss},
            predicted_uusd=totals[PREDICTED],
            realised_uusd=self._income.recent_net(control.kind),
        ).json()

    def sections(self, now: float) -> dict[str, dict[str, Any]]:
        """Return the section, if the keeper runs a policy."""
        running = self._running()
        rows = [self._row(control) for control in running]
        if not rows:
            return {}
        bids, won, predicted, realised = (
            sum(row[name] for row in rows)
            for name in ("bids", "won", "predicted_uusd", "realised_uusd")
        )
        summary = f"In the last 30 days: {count(bids, 'bid')}, {won:,} won."
        if predicted or realised:
            summary += (
                f" They earned {truncated_dollars(realised)}, and had predicted"
                f" {truncated_dollars(predicted)}."
            )
        section = PoliciesSection(
            caption=summary,
            running=[_table_row(row) for row in rows],
            losses=[
                LossRow(
                    id=f"{row['kind']} {loss}", name=row["policy"], why=label, times=times
                ).json()
                for row in rows
                for loss, label in LOSS_LABELS.items()
                if (times := row["lost"][loss])
            ],
            inventory=[row for control in running for row in _holdings(control)][:MAX_HOLDINGS],
            profit=self._profit_curve(running),
        ).json()
        return {"policies": section}

    def _profit_curve(self, running: list[KindControl]) -> list[tuple[int, int, int]]:
        """Return (start in ms, predicted, realised) of each hour with a result, accumulated."""
        predicted, realised = self.results.hourly(PREDICTED), Counter[int]()
        for control in running:
            realised.update(self._income.hourly(control.kind))
        rows = [(0, 0, 0)]
        for hour in sorted({*predicted, *realised}):
            rows.append(
                (hour * HOUR_MS, rows[-1][1] + predicted[hour], rows[-1][2] + realised[hour])
            )
        return rows[1:]


def _failing_host(control: KindControl) -> PolicyHost | None:
    return next((one.host for one in control.instances if one.host.error), None)


def _state(control: KindControl) -> str:
    if _failing_host(control) is not None:
        return "failing"
    if not all(instance.host.has_loaded for instance in control.instances):
        return "starting"
    return "paused" if control.paused else "running"


def _cause(control: KindControl, host: PolicyHost) -> str:
    failure = "fails" if host.has_loaded else "does not load"
    return f"the {control.kind} policy {control.spec.name} {failure}: {host.error[:300]}"


def _remedies(control: KindControl) -> tuple[Remedy, ...]:
    if control.edited:
        return (Remedy("Its file has changed. Check and run the new code:", "keeper policy swap"),)
    return (
        Remedy("Load it with this keeper's settings:", "keeper doctor"),
        Remedy("Test the policy:", f"keeper policy check {quote(control.version.source)}"),
    )


def _remarks(control: KindControl) -> Iterator[str]:
    name = control.spec.name
    if control.paused:
        yield f"the policy {name} is paused"
    if control.edited:
        yield f"the file of {name} differs from the running code {control.version.hash}"


def _table_row(row: dict[str, Any]) -> Json[PolicyStateRow]:
    code = [row["code_hash"] or "built in"]
    code += ["not checked"] * (not row["checked"]) + ["file differs"] * row["source_differs"]
    code += ["not fully isolated"] * bool(row["isolation"] and not row["isolated"])
    return PolicyStateRow(
        id=row["kind"],
        name=f"{row['policy']} ({row['kind']}, {row['mode']})",
        state=_URGENCIES.get(row["state"], Urgency.FINE),
        label=row["state"],
        code=", ".join(code),
        bids=row["bids"],
        won=row["won"],
        lost=sum(row["lost"].values()),
        uusd=row["realised_uusd"],
    ).json()


def _holdings(control: KindControl) -> Iterator[Json[InventoryRow]]:
    """Yield the funds in the latest view of each instance. Without a price, a value is None."""
    for instance in control.instances:
        last = instance.host.last
        if last is None or last.shown is None:
            continue
        prices = {price.market: price for price in last.shown.prices}
        for holding in last.shown.inventory:
            price, asset = prices.get(holding.asset), symbol_text(holding.asset)
            available, in_flight = (
                size * price.price // 10 ** (price.decimals + 2) if price else None
                for size in (holding.available, holding.in_flight)
            )
            if holding.available or holding.in_flight:
                yield InventoryRow(
                    id=f"{control.kind} {instance.label} {holding.chain} {asset}",
                    name=f"{asset} on {chain_name(ChainId(holding.chain))}",
                    policy=control.spec.name,
                    uusd=available,
                    in_flight_uusd=in_flight,
                ).json()
