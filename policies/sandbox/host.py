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
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, replace
from typing import Any

import msgspec
import trio

from policies import api
from policies.observer import Observer
from policies.sandbox.kernel import Isolation
from policies.sandbox.limits import extra_s
from policies.sandbox.process import BUSY, MAX_LOAD_S, ChildProcess, PolicyFault, PolicySpec
from policies.views import ViewFeed, has_work, unfilled

BACKOFF_S = (0.1, 0.2, 0.5, 1.0, 2.0, 5.0, 10.0)
BREAKER_FAULTS = 3
WINDOW_S = 60.0
BREAKER_OPEN_S = 20.0
"""Short, because the fallback never acts. A start costs at most a few seconds of CPU."""
REPLAY_VIEWS, REPLAY_ACCOUNTS = 50, 50_000
"""Views kept to compare an old child with a new one on a reload, and the accounts in all of them.
In a fall, one view can take several megabytes."""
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
    shown: api.MarketView | None = None
    """The view as the policy received it."""
    state_before: bytes = b""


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
        self,
        spec: PolicySpec,
        state: bytes = b"",
        absent: Collection[str] = (),
    ) -> None:
        """Prepare a host; nothing starts before `run`.

        Args:
            spec: the policy.
            state: the final state of this policy's previous run.
            absent: fields of the policy's kind that its views here never hold.
        """
        self.spec, self.absent = spec, absent
        self.feed = ViewFeed()
        self.refusal = ""
        """If it is set, why the policy must not be loaded."""
        self.on_output: Callable[[bytes], None] = lambda _: None
        """Receives what the policy prints."""
        self.has_loaded = False
        self.wants: tuple[str, ...] = ()
        """Those of the latest child that loaded the policy."""
        self.isolation: Isolation | None = None
        """That of the latest child that loaded the policy."""
        self.error = self.cause = self.trace = ""
        """The last fault and its traceback, until the policy has shown that it works again."""
        self.failing_since = 0.0
        self.starved = 0
        """The views that were lost because the machine was too slow. They are not faults."""
        self._failed: tuple[api.MarketView, bytes] | None = None
        """The view and the state on which the policy last failed."""
        self._retried = False
        self.faults: Counter[str] = Counter()
        self.last: Outcome | None = None
        self.last_fault = ""
        self._fallback = Observer()  # skips every task, in this process, while the child is down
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
                await self._start_or_record()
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
            started, view = trio.current_time(), self.feed.next(view)
            try:
                answer = await self._call_child(view)
            except PolicyFault as fault:
                result = self._fall_back(view, started, str(fault))
            else:
                # Views without work do not displace those with work.
                if has_work(view) or not self._recent or not has_work(self._recent[-1][0]):
                    self._recent.append((view, self._state))
                while sum(len(kept.accounts) for kept, _ in self._recent) > REPLAY_ACCOUNTS:
                    self._recent.popleft()
                failed_on_work = self._failed is not None and has_work(self._failed[0])
                if started >= self.backoff_until and (has_work(view) or not failed_on_work):
                    self._recovered()
                before, self._state = self._state, answer.state
                if self._fault_times and started - self._fault_times[-1] > WINDOW_S:
                    self._backoff_step = 0
                result = Outcome(
                    view.view,
                    answer.decisions,
                    answer.state,
                    self.spec.name,
                    "",
                    _elapsed_us(started),
                    view,
                    before,
                )
            self.last = result
            return result

    async def _call_child(self, view: api.MarketView) -> api.Answer:
        if len(view.accounts) > api.MAX_ACCOUNTS:
            raise PolicyFault("oversize", f"a view of {len(view.accounts)} accounts")
        now = trio.current_time()
        # A failure on a view without work must not cost the policy the next one with work.
        failed_idle = self._failed is not None and not has_work(self._failed[0])
        if now < self.backoff_until and not (failed_idle and has_work(view)):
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
            return await self._child.decide(body, view.view, self.budget_s + extra_s(view))
        except PolicyFault as fault:
            if fault.cause != BUSY:
                self._failed, self._retried = (view, self._state), False
            await self._record_fault(fault)
            raise

    async def recover(self) -> None:
        """Notice a child that has ended, restart it when its backoff is over, and test it.

        Call this periodically, so that `error` stays set while no view arrives. A policy that
        failed on a view is asked about that view once more, and its answer is discarded.
        """
        child = self._child
        is_alive = child is not None and child.process.poll() is None
        if not self._started.is_set() or (is_alive and (not self.error or self._retried)):
            return
        async with self._busy:
            if self._child is not None and (code := self._child.process.poll()) is not None:
                await self._record_fault(PolicyFault("exit", f"its process ended with {code}"))
            if trio.current_time() < self.backoff_until:
                return
            if self._child is None:
                await self._start_or_record()
            if self._child is None or self._retried:
                return
            if self._failed is not None:
                (view, state), self._retried = self._failed, True
                try:
                    body = self._encode(api.Request(view, state))
                    await self._child.decide(body, view.view, self.budget_s + extra_s(view))
                except PolicyFault as fault:
                    self._retried = fault.cause != BUSY
                    await self._close_child()
                    return
            self._recovered()

    def _recovered(self) -> None:
        self.error = self.cause = self.trace = ""
        self._failed, self._retried = None, False

    async def _start_or_record(self) -> None:
        try:
            await self._start()
        except PolicyFault as fault:
            await self._record_fault(fault)

    async def _start(self) -> None:
        if self.refusal:
            raise PolicyFault("boot", self.refusal)
        self._adopt(await self._open(self.spec))

    def _adopt(self, child: ChildProcess) -> None:
        assert child.ready is not None
        self._child, self.has_loaded, self.isolation = child, True, child.isolation
        self.wants = child.ready.wants
        self.feed.configure(child.ready)

    async def _open(self, spec: PolicySpec) -> ChildProcess:
        child = await ChildProcess.open(spec, on_output=self.on_output)
        assert child.ready is not None
        if problem := unfilled(child.ready.kind, child.ready.needs, self.absent):
            await child.close()
            raise PolicyFault("schema", problem)
        if self._nursery is None:
            await child.close()
            raise PolicyFault("boot", "its host has stopped")
        self._nursery.start_soon(child.drain, self.on_output)
        return child

    async def _close_child(self) -> None:
        child, self._child = self._child, None
        if child is not None:
            self.on_output(child.read_pending_output())
            await child.close()

    async def _record_fault(self, fault: PolicyFault) -> None:
        await self._close_child()
        if fault.cause == BUSY:
            self.starved += 1
            return
        now = trio.current_time()
        self.faults[fault.cause] += 1
        self.failing_since = self.failing_since if self.error else now
        self.last_fault = self.error = str(fault)
        self.cause, self.trace = fault.cause, fault.trace
        self._fault_times.append(now)
        recent = sum(1 for time in self._fault_times if now - time <= WINDOW_S)
        step = min(self._backoff_step, len(BACKOFF_S) - 1)
        self.backoff_until = now + (BREAKER_OPEN_S if recent >= BREAKER_FAULTS else BACKOFF_S[step])
        self._backoff_step += 1

    def _fall_back(self, view: api.MarketView, started: float, fault: str) -> Outcome:
        decisions, self._fallback_state = self._fallback.decide(view, self._fallback_state)
        return Outcome(
            view.view,
            tuple(decisions),
            self._state,
            "fallback",
            fault,
            _elapsed_us(started),
            view,
            self._state,
        )

    async def reload(self, config: Mapping[str, Any]) -> Reload:
        """Swap in a child with another configuration; see `switch`."""
        return await self.switch(replace(self.spec, config=dict(config)))

    async def switch(self, spec: PolicySpec, state: bytes | None = None) -> Reload:
        """Swap in a child of another spec, after both have replayed the recent views.

        A new child that faults is dropped and the old one goes on. An old child that faults is
        counted and no longer compared, and the new one replaces it. The new child continues with
        the old one's state, unless `state` is given.
        """
        with trio.move_on_after(MAX_LOAD_S):  # the host may have stopped meanwhile
            await self._started.wait()
        started = trio.current_time()
        try:
            child = await self._open(spec)
        except PolicyFault as fault:
            return Reload(0, 0, False, str(fault), 0.0)
        boot_ms = (trio.current_time() - started) * 1000
        async with self._busy:
            differ = 0
            feed = ViewFeed(child.ready, self.feed.samples)
            try:
                for view, old_state in tuple(self._recent):
                    request = api.Request(feed.next(view), old_state if state is None else state)
                    budget_s = self._budget_of(child) + extra_s(view)
                    new = await child.decide(self._encode(request), view.view, budget_s)
                    body = self._encode(api.Request(view, old_state))
                    old = await self._replay_on_old_child(body, view)
                    differ += old is not None and new.decisions != old.decisions
                if state is None and (spec.target, spec.root) != (self.spec.target, self.spec.root):
                    await self._try_current_state(child, feed)
            except PolicyFault as fault:
                await child.close()
                return Reload(len(self._recent), differ, False, f"replay: {fault}", boot_ms)
            except BaseException:
                await child.close()
                raise
            old_child, self.spec, self.refusal = self._child, spec, ""
            self._adopt(child)
            if state is not None:
                self._state = state
                self._recent.clear()
                self._failed = None
            self._retried = False  # `recover` asks about the view that the old child failed on
            if self._failed is None:
                self._recovered()
            self.backoff_until, self._backoff_step = 0.0, 0
            self._fault_times.clear()
            self.last = None
        if old_child is not None:
            await old_child.close()
        return Reload(len(self._recent), differ, True, "", boot_ms)

    async def _try_current_state(self, child: ChildProcess, feed: ViewFeed) -> None:
        """Ask other code about the last view with work and the last view, with the current state.

        Both are dated after the last view, because the state may hold that view's time.
        """
        views = [self._recent[-1][0]] if self._recent else []
        last = self.last  # a view that no child can receive says nothing about the code
        if (
            last
            and last.shown
            and last.shown not in views
            and not last.fault.startswith("oversize")
        ):
            views.append(last.shown)
        for view in views if self._state else ():
            number, now_ms = views[-1].view + 1, views[-1].now_ms + 1_000
            later = feed.next(msgspec.structs.replace(view, view=number, now_ms=now_ms))
            body = self._encode(api.Request(later, self._state))
            await child.decide(body, number, self._budget_of(child) + extra_s(view))

    async def _replay_on_old_child(self, body: bytes, view: api.MarketView) -> api.Answer | None:
        if self._child is None:
            return None
        try:
            return await self._child.decide(body, view.view, self.budget_s + extra_s(view))
        except PolicyFault as fault:
            await self._record_fault(fault)
            return None


def _elapsed_us(started: float) -> int:
    return int((trio.current_time() - started) * 1_000_000)
