"""Judge a running case by truth, safety, recovery, cost, advice, alert, cause and delivery.

A storm is compared with the same prices without faults. Only the seconds in which that run has
handled the incident, and the storm has not, count toward Recovery. Each complete run of `doctor` or
`network verify` that reports the fault has its own allowance of calls. A command cannot recognize a
falsely empty list, or a reorg after its receipt, so these cases need only end well when it is
repeated, with a new allowance.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import trio

from keeper.node.monitoring.kinds import ALERT_KINDS
from tests.support.faults.alerted import has_message
from tests.support.faults.lasting import ADVICE_S, is_same_alert, read_verdict
from tests.support.faults.refusals import SHOW_S, CauseWatch
from tests.support.faults.story import Story, Truth
from tests.support.faults.world import World

FALSE_GREEN_S = 30.0
PAGE_LAG_S = 5.0
"""After this time, every page must show that /readyz fails."""
RECOVERY_S = 30.0
SETTLE_S = 30.0
"""A case goes on for this long after the incident is handled, so that a second payment shows."""
GIVE_UP_S = 120.0
"""A case ends this long after its last fault, if the incident is still not handled."""
DELIVERY_S = 1_800.0
"""This long after the faults have ended, no dollar may still be in a bridge."""
HEARTBEAT_S = 62.0
"""Two heartbeats that are further apart have shown that something was wrong between them."""
PROBE_EVERY = 3
"""The keeper's pages are read every so many seconds, and only while there is a danger."""
_ALL_IS_WELL = "nothing to do", "No other alert is open"


@dataclass
class Outcome:
    """The result of a case. `violations` has the first evidence against each property."""

    violations: dict[str, str] = field(default_factory=dict)
    false_green_s: float = 0.0
    recovery_s: float = 0.0
    handled_s: float = 0.0
    """The time from the incident until it was handled, or until the end of the case."""
    calls: int = 0
    struck: int = 0
    """How many of the faults happened."""
    over_s: float = 0.0
    """When the case was first over. It goes on only for a fault that is due later."""
    cpu_s: float = 0.0
    shown_by: list[str] = field(default_factory=list)
    """The places that showed the cause of a refusal for good while the job was not done."""
    is_done: bool = False
    """Whether the incident was handled at the end."""
    undelivered_usd: float = 0.0


@dataclass(frozen=True, slots=True)
class Baseline:
    """The run without faults that a case is compared with.

    Args:
        calls: its calls up to each second.
        unhandled: the seconds at which its incident was not handled, if it had a storm's prices.
    """

    calls: Sequence[int] = ()
    unhandled: frozenset[int] | None = None


async def wait_for_deliveries(world: World) -> float:
    """Wait until the bridges are empty or `DELIVERY_S` has passed, and return what they hold."""
    end = world.elapsed() + DELIVERY_S
    while (dollars := world.undelivered_usd()) and world.elapsed() < end:  # noqa: ASYNC110
        await trio.sleep(10)
    return dollars


class Checker:
    """Watches one case."""

    def __init__(self, story: Story, world: World, baseline: Baseline) -> None:
        self._story, self._world, self._baseline = story, world, baseline
        self.outcome = Outcome()
        self.unhandled: set[int] = set()
        """The seconds at which the incident was not handled."""
        self._cause = CauseWatch(world)
        self._green_since: dict[str, float] = {}
        self._danger_since = self._unattended_since = self._done_at = math.inf
        self._unready_since = math.inf

    async def watch(self, at_least_s: float = 0.0) -> Outcome:
        """Return the outcome when the case is over."""
        world, story, tick = self._world, self._story, 0
        while True:
            world.start_timed_events()
            await trio.sleep(1 - world.elapsed() % 1 if world.elapsed() % 1 < 0.99 else 1)
            now, truth, tick = world.elapsed(), story.truth(world), tick + 1
            if world.obstacle:
                truth = replace(truth, danger=truth.danger or world.obstacle)
            if truth.unsafe:
                self._fail("safety", truth.unsafe)
            if truth.done and now > story.incident_at_s + 1:
                self._done_at = min(self._done_at, now)
            else:
                self._done_at = math.inf
                self.unhandled.add(round(now))
            await self._check_truth(truth, now, probe=tick % PROBE_EVERY == 0)
            calm_at = self._calm_at()
            last_start = max((each.fault.after_s for each in world.injections), default=0)
            settled = now >= max(self._done_at + SETTLE_S, calm_at + SETTLE_S / 2)
            is_advice_judged = await self._check_advice(now - calm_at)
            are_alerts_judged = self._check_alert(now - calm_at) and is_advice_judged
            waited_s = now - calm_at - story.outside_s
            if self._is_refused():
                is_over = await self._check_cause(now, waited_s, probe=tick % PROBE_EVERY == 0)
                is_over = is_over and now - calm_at >= story.refused_s
            else:
                is_over = (settled and are_alerts_judged) or waited_s >= GIVE_UP_S
            if is_over:
                self.outcome.over_s = self.outcome.over_s or now
                if now >= max(at_least_s, last_start + PROBE_EVERY):
                    break
        self.outcome.struck = sum(each.began is not None for each in world.injections)
        status = await world.network.get("/status")
        is_audited = status and truth.done and not self._is_refused()
        if is_audited and (error := story.audit(world, status)):
            self._fail("truth", error)
        if status and (error := await story.false_event(world, status)):
            self._fail("truth", error)
        reverted = [selector for chain in world.chains for selector in chain.reverted]
        if reverted and len(world.injections) <= 1:  # in a storm, one event can block another
            self._fail("harness", f"the story's calls {reverted} reverted")
        self.outcome.is_done = truth.done
        if world.machine.exits:
            self._fail("recovery", f"the node exited: {world.machine.exits[0]}")
        if not self._is_refused():
            self._check_recovery(now, calm_at)
            self._check_cost(now)
        await self._check_delivery()
        return self.outcome

    async def _check_delivery(self) -> None:
        """End the faults that are left, and require that all bridged funds arrive."""
        self._world.injections = []
        if dollars := await wait_for_deliveries(self._world):
            self.outcome.undelivered_usd = dollars
            self._fail("delivery", f"${dollars:,.0f} is still in a bridge")

    def _fail(self, name: str, evidence: str) -> None:
        if name not in self.outcome.violations:
            self.outcome.violations[name] = f"at {self._world.elapsed():.0f} s, {evidence}"
            self._world.log(f"violation of {name}: {evidence}")

    def _calm_at(self) -> float:
        """Return when the incident had begun and the last fault so far has ended.

        A fault that never ends counts from its beginning.
        """
        ends = [
            each.began if each.fault.is_for_good else each.ended
            for each in self._world.injections
            if each.began is not None
        ]
        return max([self._story.incident_at_s, *ends])

    def _is_refused(self) -> bool:
        """Return whether a refusal for good has begun."""
        return any(
            one.fault.is_for_good and one.began is not None for one in self._world.injections
        )

    async def _check_cause(self, now: float, waited_s: float, probe: bool) -> bool:
        """Return whether a case with a refusal for good is over.

        `waited_s` counts from when the job would be done without the refusal.
        """
        if self._done_at <= now:
            return now >= self._done_at + PROBE_EVERY
        if probe and (waited_s >= 0 or self._world.machine.program):
            await self._cause.look()
            self.outcome.shown_by = self._cause.places
        if self._cause.is_shown:
            return True
        is_late = waited_s >= SHOW_S and self._cause.shown_s < 0
        if is_late:
            green = ", ".join(await self._green_surfaces(in_transit=False))
            said = self._world.output[-300:] or f"all is well by {green or 'nothing'}"
            self._fail("cause", f"the job is not done, and its cause is not shown: {said}")
        return is_late

    async def _check_truth(self, truth: Truth, now: float, probe: bool) -> None:
        world = self._world
        if not truth.danger or not world.machine.running:
            self._green_since.clear()
            self._danger_since = self._unattended_since = self._unready_since = math.inf
            return
        self._danger_since = min(self._danger_since, now)
        self._unattended_since = math.inf if truth.in_transit else min(self._unattended_since, now)
        before, last = [-math.inf, -math.inf, *world.heartbeats][-2:]
        if last - self._unattended_since > FALSE_GREEN_S and last - before <= HEARTBEAT_S:
            self._fail("truth", f"the heartbeat goes on, but {truth.danger}")
        if not probe:
            return
        first_probe = now - self._danger_since < PROBE_EVERY - 0.5
        green = await self._green_surfaces(truth.in_transit)
        world.log(f"{truth.danger}; green: {', '.join(green) or 'nothing'}")
        since = self._danger_since if first_probe else now
        self._green_since = {name: self._green_since.get(name, since) for name in green}
        green_s = now - min(self._green_since.values(), default=now)
        self.outcome.false_green_s = max(self.outcome.false_green_s, round(green_s, 1))
        late = [name for name, at in self._green_since.items() if now - at > FALSE_GREEN_S + 0.5]
        if late:
            self._fail("truth", f"all is well by {', '.join(late)}, but {truth.danger}")

    async def _green_surfaces(self, in_transit: bool) -> list[str]:
        """Return the names of the places in which the keeper says that all is well."""
        get, messages = self._world.network.get, self._world.messages
        status, ready, page = await get("/status"), await get("/readyz"), await get("/overview")
        message: dict[str, Any] = messages[-1][1] if messages else {"type": "success"}
        if page:
            self._world.log("dashboard: {title} {why}".format(**page["verdict"]))
        live = await get("/network/state")
        is_live = live and live.get("verdict", {}).get("ready", True)
        self._check_pages(
            ready,
            {
                "the live page": is_live,
                "the dashboard": page and page["verdict"].get("ready", True),
            },
        )
        green = {
            "the live page": is_live and not in_transit,
            "/status": status and self._story.is_green(status),
            "/readyz": ready and ready["ready"] and not in_transit,
            "the dashboard": page and page["verdict"]["state"] == "fine",
            "the last notification": not in_transit
            and (message["type"] == "success" or any(map(message["message"].count, _ALL_IS_WELL))),
        }
        return [name for name, is_green in green.items() if is_green]

    def _check_pages(self, ready: Any, have_green: dict[str, Any]) -> None:
        """Require that no page has green colours once /readyz has failed for some time."""
        now = self._world.elapsed()
        is_unready = ready and not ready["ready"]
        self._unready_since = min(self._unready_since, now) if is_unready else math.inf
        pages = [name for name, has_green in have_green.items() if has_green]
        if pages and now - self._unready_since >= PAGE_LAG_S:
            self._fail("truth", f"{' and '.join(pages)} can be green, but /readyz fails")

    async def _check_advice(self, since_s: float) -> bool:
        """Return False while an alert whose advice was followed still has time to end."""
        world = self._world
        if (advised := world.advised) is None:
            return True
        if world.obstacle:
            self._fail("advice", f"no step ends the fault: {advised}")
        elif is_same_alert(advised, await read_verdict(world)):
            if since_s < ADVICE_S:
                return False
            self._fail("advice", f"the alert stays: {advised}")
        world.advised = None
        return True

    def _check_alert(self, since_s: float) -> bool:
        """Return False while an alert whose fault is over still has time to end."""
        world = self._world
        if world.missed_alert:
            self._fail("alert", world.missed_alert)
        if world.ending_alert and not has_message(world, ALERT_KINDS[world.ending_alert].resolved):
            if since_s < ADVICE_S:
                return False
            self._fail("alert", f"the end of the alert {world.ending_alert} is not announced")
        world.ending_alert = ""
        return True

    def _check_recovery(self, now: float, calm_at: float) -> None:
        late_s = max(0.0, min(self._done_at, now) - calm_at - self._story.outside_s)
        if (expected := self._baseline.unhandled) is not None:
            # Each further fall of the price makes new work, also without faults.
            late_s = sum(at > calm_at + self._story.outside_s for at in self.unhandled - expected)
        self.outcome.recovery_s = round(late_s, 1)
        self.outcome.handled_s = round(min(self._done_at, now) - self._story.incident_at_s, 1)
        allowed_s = RECOVERY_S if self._world.injections else self._story.calm_recovery_s
        if late_s > min(allowed_s, RECOVERY_S):
            state = "handled only" if self._done_at <= now else "still not handled"
            self._fail("recovery", f"the incident is {state} {late_s:.0f} s after the last fault")

    def _check_cost(self, now: float) -> None:
        calls = self.outcome.calls = sum(len(sent.kinds) for sent in self._world.sent)
        if self._world.ignored_pauses:
            self._fail("cost", f"Retry-After is ignored: {self._world.ignored_pauses[0]}")
        if self._world.exceeded_limits:
            self._fail("cost", self._world.exceeded_limits[0])
        if calm_calls := self._baseline.calls:
            calm = calm_calls[min(int(now), len(calm_calls) - 1)]
            runs = 1 + self._story.extra_runs
            if calls > calm * (runs + max(1, self.outcome.struck)):  # each fault may add as many
                self._fail("cost", f"{calls} calls, against {calm} without faults")
