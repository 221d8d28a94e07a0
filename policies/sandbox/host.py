"""Run one policy in a child process, and fall back to a safe policy when it fails.

    MarketView ──▶ PolicyHost.decide ──pipe──▶ ChildProcess (process.py, worker.py)
                        │   ▲                     │
                        │   └── Answer ◀──────────┤
                        │                         └─ Fault, timeout, invalid frame, exit
                        └── fault: kill, name the cause, back off, restart; after `BREAKER_FAULTS`
                            faults in `WINDOW_S` stay on the safe built-in for `BREAKER_OPEN_S`

A failing plug-in never makes the host raise. `decide` always returns decisions, if necessary those
of the fallback. The host keeps the policy's state, so a restart does not lose it.

A view is here one input of the policy, and its budget is the time allowed to answer it.
"""

from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

import trio

from policies import api
from policies.observer import Observer
from policies.sandbox.process import ChildProcess, PolicyFault, PolicySpec

BACKOFF_S = (0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0)
BREAKER_FAULTS = 3
WINDOW_S = 60.0
BREAKER_OPEN_S = 300.0
REPLAY_VIEWS = 50
"""Views kept to compare an old child with a new one on a reload."""
DEFAULT_BUDGET_MS = 50
__all__ = ["ChildProcess", "Outcome", "PolicyFault", "PolicyHost", "PolicySpec", "Reload"]


@dataclass(frozen=True, slots=True)
class Outcome:
    """The decisions on one view, their source, and the fault if the fallback made them."""

    view: int
    decisions: tuple[api.Decision, ...]
    state: bytes
    source: str
    fault: str
    elapsed_us: int


@dataclass(frozen=True, slots=True)
class Reload:
    """The result of a hot reload: views compared, how many differ, and whether it was applied."""

    compared: int
    differ: int
    swapped: bool
    fault: str
    boot_ms: float


class PolicyHost:
    """Supervises one policy and restarts it after a fault.

    Invariants: at most one request is in flight. `decide` returns within the budget plus the time
    to kill the child and ask the fallback, or within `process.MAX_BUDGET_MULTIPLE` (20) budgets if
    the child waits for a CPU. A child always receives the state of the last accepted answer.
    """

    def __init__(
        self, spec: PolicySpec, fallback: api.Policy | None = None, state: bytes = b""
    ) -> None:
        """Prepare a host; nothing starts before `run`.

        Args:
            spec: the policy.
            fallback: a fast, trusted policy that decides in this process while the child is down.
                The default, `Observer`, skips every task.
            state: the final state of this policy's previous run.
        """
        self.spec = spec
        self.faults: Counter[str] = Counter()
        self.last: Outcome | None = None
        self.last_fault = ""
        self._fallback: api.Policy = Observer() if fallback is None else fallback
        self._fallback_state = b""
        self._state = state
        self._child: ChildProcess | None = None
        self._nursery: trio.Nursery | None = None
        self._encode = api.encoder().encode
        self._recent: deque[tuple[api.MarketView, bytes]] = deque(maxlen=REPLAY_VIEWS)
        self._fault_times: deque[float] = deque(maxlen=BREAKER_FAULTS)
        self._backoff_step = 0
        self.backoff_until = 0.0
        """When the policy is asked again after a fault, on trio's clock."""
        self._busy = trio.Lock()
        self._started = trio.Event()

    @property
    def child(self) -> ChildProcess | None:
        """The running child, if any."""
        return self._child

    @property
    def state(self) -> bytes:
        """The state that the next view is decided with."""
        return self._state

    @property
    def prints(self) -> bytes:
        """The tail of the running child's output."""
        return b"" if self._child is None else self._child.prints

    async def kill(self, reason: str) -> None:
        """Kill the child at the operator's request, and count it as a fault."""
        await self._record_fault(PolicyFault("killed", reason))

    @property
    def budget_s(self) -> float:
        """The time for one view: as the operator set it, or else as the policy declares it."""
        return self._budget_of(self._child)

    def _budget_of(self, child: ChildProcess | None) -> float:
        # `ready` is the child's message that the policy has loaded, with the budget it declares.
        ready = None if child is None else child.ready
        requested_ms = ready.budget_ms if ready is not None else DEFAULT_BUDGET_MS
        return (self.spec.budget_ms or requested_ms) / 1000

    @property
    def breaker_open(self) -> bool:
        """Whether the circuit breaker is open, so that only the fallback decides."""
        return (
            len(self._fault_times) == BREAKER_FAULTS
            and self._fault_times[-1] - self._fault_times[0] <= WINDOW_S
            and trio.current_time() < self.backoff_until
        )

    async def run(self, *, task_status: Any = trio.TASK_STATUS_IGNORED) -> None:
        """Own the child until cancelled. A child that cannot start counts as a fault."""
        async with trio.open_nursery() as nursery:
            self._nursery = nursery
            try:
                try:
                    await self._start()
                except PolicyFault as fault:
                    await self._record_fault(fault)
                self._started.set()
                task_status.started()
                await trio.sleep_forever()
            finally:
                self._started = trio.Event()
                if self._child is not None:
                    await self._child.close()
                    self._child = None
                self._nursery = None

    async def decide(self, view: api.MarketView) -> tuple[api.Decision, ...]:
        """Return decisions on a view: the policy's, or the fallback's. Never raises."""
        return (await self.outcome(view)).decisions

    async def outcome(self, view: api.MarketView) -> Outcome:
        """Return the decisions on a view, with their source and any fault.

        Waits for `run` to be up; the budget counts from then on.
        """
        if not self._started.is_set():
            await self._started.wait()
        async with self._busy:
            started = trio.current_time()
            try:
                answer = await self._call_child(view)
            except PolicyFault as fault:
                result = self._fall_back(view, started, str(fault))
            else:
                self._recent.append((view, self._state))
                self._state = answer.state
                if self._fault_times and started - self._fault_times[-1] > WINDOW_S:
                    self._backoff_step = 0
                result = Outcome(
                    view.view,
                    answer.decisions,
                    answer.state,
                    self.spec.name,
                    "",
                    _elapsed_us(started),
                )
            self.last = result
            return result

    async def _call_child(self, view: api.MarketView) -> api.Answer:
        if len(view.accounts) > api.MAX_ACCOUNTS:
            raise PolicyFault("oversize", f"a view of {len(view.accounts)} accounts")
        now = trio.current_time()
        if now < self.backoff_until:
            reason = "circuit broken" if self.breaker_open else "backing off"
            raise PolicyFault("quiet", f"{reason} after {self.last_fault}")
        try:
            body = self._encode(api.Request(view, self._state))
        except OverflowError as error:  # on-chain data is too large; the policy is not at fault
            raise PolicyFault("oversize", f"the view does not fit a frame: {error}") from error
        try:
            if self._child is None:
                await self._start()
            assert self._child is not None
            return await self._child.decide(body, view.view, self.budget_s)
        except PolicyFault as fault:
            await self._record_fault(fault)
            raise

    async def _start(self) -> None:
        self._child = await self._open(self.spec)

    async def _open(self, spec: PolicySpec) -> ChildProcess:
        assert self._nursery is not None, "PolicyHost.run is not running"
        child = await ChildProcess.open(spec)
        self._nursery.start_soon(child.drain)
        return child

    async def _record_fault(self, fault: PolicyFault) -> None:
        child, self._child = self._child, None
        if child is not None:
            await child.close()
        now = trio.current_time()
        self.faults[fault.cause] += 1
        self.last_fault = str(fault)
        self._fault_times.append(now)
        recent = sum(1 for time in self._fault_times if now - time <= WINDOW_S)
        step = min(self._backoff_step, len(BACKOFF_S) - 1)
        self.backoff_until = now + (BREAKER_OPEN_S if recent >= BREAKER_FAULTS else BACKOFF_S[step])
        self._backoff_step += 1

    def _fall_back(self, view: api.MarketView, started: float, fault: str) -> Outcome:
        decisions, self._fallback_state = self._fallback.decide(view, self._fallback_state)
        return Outcome(
            view.view, tuple(decisions), self._state, "fallback", fault, _elapsed_us(started)
        )

    async def reload(self, config: Mapping[str, Any]) -> Reload:
        """Swap in a child with another configuration, after both replayed the recent views.

        A new child that faults is dropped and the old one goes on. An old child that faults is
        counted and no longer compared, and the new one replaces it.
        """
        spec = replace(self.spec, config=dict(config))
        started = trio.current_time()
        try:
            child = await self._open(spec)
        except PolicyFault as fault:
            return Reload(0, 0, False, str(fault), 0.0)
        boot_ms = (trio.current_time() - started) * 1000
        async with self._busy:
            differ = 0
            try:
                for view, state in tuple(self._recent):
                    body = self._encode(api.Request(view, state))
                    new = await child.decide(body, view.view, self._budget_of(child))
                    old = await self._replay_on_old_child(body, view.view)
                    differ += old is not None and new.decisions != old.decisions
            except PolicyFault as fault:
                await child.close()
                return Reload(len(self._recent), differ, False, f"replay: {fault}", boot_ms)
            old_child, self._child, self.spec = self._child, child, spec
            self.backoff_until, self._backoff_step = 0.0, 0
            self._fault_times.clear()
            self.last = None
        if old_child is not None:
            await old_child.close()
        return Reload(len(self._recent), differ, True, "", boot_ms)

    async def _replay_on_old_child(self, body: bytes, view: int) -> api.Answer | None:
        if self._child is None:
            return None
        try:
            return await self._child.decide(body, view, self.budget_s)
        except PolicyFault as fault:
            await self._record_fault(fault)
            return None


def _elapsed_us(started: float) -> int:
    return int((trio.current_time() - started) * 1_000_000)
