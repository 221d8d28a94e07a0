"""Relay sealed decisions to their chains.

A decision is sealed once the committee has threshold-signed its view, and outstanding until a final
block has executed it or it has expired.

    final view ─▶ new decisions ─▶ lane: our turn? ─▶ sealed? ─▶ still unused? ─▶ executor
                                     ▲                                     alone or in a batch
                                     └──────────── still outstanding after a pause ◄──┘

The work follows the changes: a decision costs nothing between its attempts (`relay_queue.py`), and
one that another member has executed costs no request of its own (`used_leaves.py`). Credits,
transfers and releases go in batches (`batches.py`). One that has failed in a mined batch goes alone
from then on. The decisions of standby orders stay within a `StandbyAllowance`.

A void is an `Attestation` decision that cancels an award because the account is healthy again.
`Authorizations` finds a decision's proof: the view's seal, or the votes that finalized the view
where a contract does not trust the threshold key.
"""

import math
import random
import time
from collections import deque
from collections.abc import Callable, Hashable, Iterator, Mapping, Sequence
from dataclasses import replace

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.pending_work import PendingWork
from keeper.common.reasons import Reason
from keeper.common.timing.round_robin import TURN_S, turn_of
from keeper.common.units import ChainId
from keeper.contracts.calls import NEEDS_VOTES
from keeper.network.duties.authorization import (
    FAILED_STATUSES,
    Authorizations,
    build_decision_call,
    first_deadline,
    submission_id,
    time_s,
)
from keeper.network.duties.batches import BATCHED_KINDS, ChainBatches, SentBatch
from keeper.network.duties.decision_work import (
    DECISION_USED,
    EXPIRED,
    NEEDLESS,
    decision_work,
    work_id,
)
from keeper.network.duties.headers import HeaderLog, HeaderPoster
from keeper.network.duties.installed_keys import conflict_with_installed_key
from keeper.network.duties.relay_queue import LaneKind, PendingDecision, RelayLane, changes
from keeper.network.duties.standby_allowance import DAILY_RELAYS, StandbyAllowance
from keeper.network.duties.used_leaves import UsedLeaves
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.state import auctions_in
from keeper.snapshot.decisions import Decision
from keeper.snapshot.seals import SealedView
from keeper.snapshot.types import Snapshot
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import SETTLEMENT_PROFILE
from keeper.transactions.request import Status, TaskOutcome, TransactionRequest

log = structlog.get_logger(__name__)

MAX_UNSEALED_VIEWS, MAX_PROOF_PAUSE_S = 256, 30.0
"""A seal starts the turns of the decisions of this many views. Any other decision without a proof
is looked up again after a quarter of its age, up to this long."""
UNBATCHED_S = 600.0
"""How long decisions go alone after their chain has shown that it has no Multicall3."""
CLOCK_SLACK_S = 1
"""An award's winner finalizes a view a little after the view's time, which is rounded down."""
MAX_LOGGED_CAUSES = 256
"""Failure causes remembered as logged: more than the contracts have revert reasons for decisions.
"""
RELAYED_KINDS = frozenset(
    {
        *("Credit", "Release", "Transfer", "Penalty", "Attestation", "BreakerChange"),
        *("FlowOutcome", "Filled", "Unfilled", "Stop", "Stay"),
        *("CommitteeChange", "Revocation", "Heartbeat", "StandbyClaim", "StandbyWithdrawal"),
    }
)
"""The relayed kinds of decision. Awards are executed by their winners
(keeper/network/duties/awards.py). `Filled` and `Unfilled` attest to a cross-chain order's outcome,
`Stop` vetoes a forged decision, and `Stay` challenges a withdrawal that bypasses the keepers.
"""
URGENT_KINDS, URGENT_CAP_USD = frozenset({"Revocation", "Heartbeat"}), 1_500
"""A late revocation lets a thief's queued payments finish, and a late heartbeat opens public
liquidation. They wait for no slot of other decisions, and the cap pays for 1,000 gwei.
"""

_Name = tuple[bytes, int]
"""A leaf and its expiry. The view that drops an expired decision can make the same leaf again."""
_Ready = list[tuple[PendingDecision, SealedView]]


class DecisionRelayer:
    """Relays the decisions of one epoch, as member `me` of `size`.

    Outside the committee, `me` is None. Such a keeper relays only its own standby claims, after
    every member has had its turn. On a chain without a watcher, every decision goes alone.
    """

    def __init__(
        self,
        network: NetworkSpec,
        authorizations: Authorizations,
        executor: Executor,
        me: int | None,
        size: int,
        metrics: Metrics,
        clock: Callable[[], float] = time.monotonic,
        headers: HeaderLog | None = None,
        allowance: StandbyAllowance | None = None,
        watchers: Mapping[ChainId, Watcher] | None = None,
    ) -> None:
        self._network, self._executor = network, executor
        self._authorizations, self._watchers = authorizations, watchers or {}
        self._me, self._size, self._clock = me, size, clock
        self._outstanding: Sequence[Decision] = ()
        self._items: dict[_Name, PendingDecision] = {}
        self._unsealed: dict[int, list[PendingDecision]] = {}
        chains = [spec for spec in network.chains if not spec.ledger]  # not Bitcoin
        self._lanes = {
            (spec.id, kind): RelayLane(kind, size) for spec in chains for kind in LaneKind
        }
        self._wakes = {lane: trio.Event() for lane in self._lanes.values()}
        self._used = {
            spec.id: UsedLeaves(self._watchers[spec.id], [at for _, at in spec.contracts])
            for spec in chains
            if spec.id in self._watchers
        }
        self._batches = {at: ChainBatches(it.chain, executor) for at, it in self._watchers.items()}
        self._unbatched_until: dict[ChainId, float] = {}
        self._allowance = allowance or StandbyAllowance()
        self._final_s = 0
        """The time of the latest finalized view."""
        self._logged: deque[tuple[ChainId, str, str]] = deque(maxlen=MAX_LOGGED_CAUSES)
        self._headers = HeaderPoster(network, authorizations, executor, size, clock, headers)
        self._relayed = metrics.counter(
            "keeper_decisions_brought_total", "Decisions relayed to a chain.", ("kind", "status")
        )
        self._waiting = metrics.gauge(
            "keeper_decisions_outstanding", "Decisions sealed and not yet seen on their chain."
        )

    def on_final(self, snapshot: Snapshot) -> None:
        """Update the outstanding decisions from a finalized view."""
        self._authorizations.on_final(snapshot)
        self._final_s = time_s(self._network, snapshot.header.tick)
        outstanding = snapshot.state.outstanding
        if self._me is None:
            outstanding = tuple(filter(self._allowance.is_own, outstanding))
        added, removed = changes(self._outstanding, outstanding)
        self._outstanding = outstanding
        failed: dict[object, Hashable] = {}
        for name in {_name(it) for it in removed}.difference(map(_name, added)):
            if (item := self._items.pop(name, None)) is not None:
                if item.refusal and not item.is_done:
                    failed[item.decision.chain, item.decision.order] = item.work_id
                item.lane.queue.discard(item)
                item.lane.own.discard(item)
                if used := self._used.get(item.decision.chain):
                    used.forget(item.decision.leaf)
        delays_s = self._void_delays_s(added, snapshot)
        new = [item for it in added if (item := self._add(it, delays_s.get(it.key, 0)))]
        decided = {decision.leaf for decision in snapshot.decisions} if new else set()
        for item in new:
            item.work_id = work_id(item.decision, failed)
            item.is_inherited = item.decision.leaf not in decided
            if item.is_inherited and (used := self._used.get(item.decision.chain)):
                used.expect_earlier(item.decision.leaf)
        # In a fixed order, chosen ids could take the whole standby allowance.
        standby = [item for item in new if item.lane.kind is LaneKind.STANDBY]
        random.shuffle(standby)
        new = [item for item in new if item.lane.kind is not LaneKind.STANDBY] + standby
        for item in new:
            self._schedule(item, item.lane.first_attempt_at(item))
        if new:
            self._unsealed[snapshot.header.view] = new
        if len(self._unsealed) > MAX_UNSEALED_VIEWS:
            del self._unsealed[next(iter(self._unsealed))]
        for decision in snapshot.decisions:  # a view that repeats a decision may have the votes
            item = self._items.get(_name(decision))
            if item is not None and not item.attempts and item in item.lane.queue:
                self._schedule(item, min(item.due_at, item.lane.first_attempt_at(item)))
        self._waiting.set(len(self._items))

    def pending(self) -> Iterator[PendingWork]:
        """Yield the decisions that no block is known to have executed, and the due headers."""
        for item in self._items.values():
            if not item.is_done:
                expected_s = item.lane.expected_s(item)
                yield decision_work(item.decision, item.work_id, expected_s, item.refusal)
        yield from self._headers.pending()

    def _add(self, decision: Decision, delay_s: int) -> PendingDecision | None:
        """Begin to track a decision, unless it is known or this keeper does not relay it."""
        lane = self._lanes.get((decision.chain, self._lane_kind(decision)))
        if lane is None or decision.kind not in RELAYED_KINDS or _name(decision) in self._items:
            return None
        first = int.from_bytes(decision.leaf[:4], "big")
        turn = self._size if self._me is None else turn_of(self._me, self._size, first)
        item = PendingDecision(decision, lane, turn, self._clock(), self._head(decision), delay_s)
        self._items[_name(decision)] = item
        if not turn:
            lane.own.add(item)
        if used := self._used.get(decision.chain):
            used.expect(decision.leaf)
        return item

    def _head(self, decision: Decision) -> int | None:
        watcher = self._watchers.get(decision.chain)
        return watcher.head.number if watcher and watcher.head else None

    def _lane_kind(self, decision: Decision) -> LaneKind:
        if decision.kind in BATCHED_KINDS and decision.chain in self._watchers:
            is_unbatched = self._clock() < self._unbatched_until.get(decision.chain, 0)
            return LaneKind.SINGLE if is_unbatched else LaneKind.BATCHED
        if decision.kind in DAILY_RELAYS:
            return LaneKind.STANDBY
        return LaneKind.URGENT if decision.kind in URGENT_KINDS else LaneKind.SINGLE

    def _void_delays_s(self, added: Sequence[Decision], snapshot: Snapshot) -> dict[bytes, int]:
        """Return task → how long its void waits for an execution that may be on its way already.

        If both were in one block, the later one would revert at its sender's cost. After the wait,
        the void's simulation fails at no cost. Before the winner's window, a void does not wait.
        """
        tasks = {decision.key for decision in added if decision.kind == "Attestation"}
        if not tasks or not self._network.contracts.counts_seconds:
            return {}
        now_s = time_s(self._network, snapshot.header.tick) + CLOCK_SLACK_S
        awards = auctions_in(snapshot.state.rules).awards
        # `step` is the length of a runner-up's window.
        return {it.task.id: it.step for it in awards if it.task.id in tasks and it.start <= now_s}

    def on_seal(self, view: int) -> None:
        """Record that a view is sealed and archived. The turns of its decisions begin now."""
        if view % self._size == self._me:
            self._headers.on_seal(view)
        for item in self._unsealed.pop(view, ()):
            if not item.attempts and item in item.lane.queue:
                item.since, item.since_block = self._clock(), self._head(item.decision)
                self._schedule(item, item.lane.first_attempt_at(item))

    def _schedule(self, item: PendingDecision, due_at: float) -> None:
        """Queue a decision for its next attempt, if it is still outstanding."""
        if self._items.get(_name(item.decision)) is item:
            if due_at < item.lane.queue.next_at():
                self._wakes[item.lane].set()
            item.due_at = due_at
            item.lane.queue.put(item, due_at)

    async def run(self) -> None:
        """Relay due decisions until cancelled."""
        for item in self._items.values():  # an earlier run may have been cancelled in an attempt
            if item not in item.lane.queue:
                self._schedule(item, item.due_at)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._headers.run)
            for lane in self._lanes.values():
                nursery.start_soon(self._serve, lane, nursery)

    async def _serve(self, lane: RelayLane, nursery: trio.Nursery) -> None:
        """Start a transaction for the decisions that are due longest, whenever a slot is free."""
        slots = trio.Semaphore(lane.kind.transactions)
        while True:
            await slots.acquire()
            ready: _Ready = []
            while len(ready) < lane.kind.decisions:
                if due := lane.queue.take(self._clock(), lane.kind.decisions - len(ready)):
                    ready += await self._ready(lane, due)
                elif ready:
                    break
                else:
                    self._wakes[lane] = trio.Event()
                    with trio.move_on_after(max(0.001, lane.queue.next_at() - self._clock())):
                        await self._wakes[lane].wait()
            nursery.start_soon(self._attempt, lane, ready, slots)

    async def _ready(self, lane: RelayLane, due: list[PendingDecision]) -> _Ready:
        """Return the due decisions that can and must be sent, and queue the others again."""
        used = None if lane.kind is LaneKind.URGENT else self._used.get(due[0].decision.chain)
        if used is not None and any(item.turn or item.attempts or item.refusal for item in due):
            await used.read()
        await trio.lowlevel.checkpoint()
        ready, now = [], self._clock()
        for item in due:
            decision = item.decision
            if self._items.get(_name(decision)) is not item:
                continue
            if used is not None and used.has(decision.contract, decision.leaf):
                item.is_done = True
                lane.record_attempt(item, now)
                self._end_attempt(item)
            elif not item.attempts and (turn_at := lane.first_attempt_at(item)) > now:
                self._schedule(item, turn_at)  # the backlog has grown
            elif item.lacks_blocks(self._head(decision), now):
                self._schedule(item, now + TURN_S)
            elif decision.kind in DAILY_RELAYS and (
                cause := self._allowance.refusal(decision, now)
            ):
                item.refusal = cause
                self._log_once(decision, cause)
                self._schedule(item, now + random.uniform(1, 5))
            elif view := self._authorizations.view_for_decision(item.decision):
                lane.record_attempt(item, now)
                ready.append((item, view))
            else:
                item.refusal = item.refusal or "its view has no seal or lacks the members' votes"
                self._schedule(item, now + min(max(1.0, (now - item.since) / 4), MAX_PROOF_PAUSE_S))
        return ready

    def _end_attempt(self, item: PendingDecision) -> None:
        item.lane.own.discard(item)
        self._schedule(item, item.due_at)

    async def _attempt(self, lane: RelayLane, ready: _Ready, slots: trio.Semaphore) -> None:
        """Relay decisions in one transaction. It holds a slot until it is mined."""
        items = [item for item, _ in ready]
        try:
            try:
                if len(ready) > 1:
                    outcome = await self._relay_together(lane, ready, items)
                else:
                    outcome = await self._relay_alone(*ready[0])
            finally:
                slots.release()
                lane.own.difference_update(items)
            if outcome is not None:
                if outcome.transaction:
                    for item in items:
                        item.is_done = outcome.succeeded
                    outcome = await self._executor.wait(outcome.key)
                for item in items:
                    self._record(item, outcome)
        except RemoteFault as fault:
            log.warning("bring_failed", kind=ready[0][0].decision.kind, error=str(fault))
            for item in items:
                item.refusal = str(fault)
        for item in items:
            self._end_attempt(item)

    async def _relay_together(
        self, lane: RelayLane, ready: _Ready, items: list[PendingDecision]
    ) -> TaskOutcome | None:
        """Send a batch, and leave in `items` only the decisions that share its outcome."""
        chain, began = items[0].decision.chain, self._clock()
        batch = [(item, view) for item, view in ready if view.votes is None]
        calls = [build_decision_call(self._network, item.decision, view) for item, view in batch]
        sent: SentBatch | None = SentBatch({})
        if calls:
            sent = await self._batches[chain].send(calls)
        items.clear()
        for item, view in ready:
            if sent is None or view.votes is not None:
                self._send_alone(item)
        if sent is None:
            self._unbatched_until[chain] = self._clock() + UNBATCHED_S
            for item in lane.queue.take(math.inf, len(lane.queue)):
                self._send_alone(item, item.due_at)
            return None
        if sent.used:
            lane.mining_s = self._clock() - began
        items += [item for at, (item, _) in enumerate(batch) if self._stays(item, at, sent)]
        return sent.outcome

    def _stays(self, item: PendingDecision, position: int, sent: SentBatch) -> bool:
        """Return whether a decision shares its batch's outcome. Otherwise, end its attempt."""
        refusal, outcome = sent.refusals.get(position), sent.outcome
        if refusal and NEEDS_VOTES not in refusal:
            self._record(item, TaskOutcome(b"", Status.REFUSED, Reason.REVERTED, detail=refusal))
            self._end_attempt(item)
            return False
        # A batch that was too expensive for its cap is made again. One call may be affordable.
        is_priced_out = (
            refusal is None and outcome is not None and outcome.reason is Reason.OVER_CAP
        )
        if is_priced_out or item.decision.leaf in sent.used:
            return True
        self._send_alone(item)
        return False

    def _send_alone(self, item: PendingDecision, due_at: float = 0.0) -> None:
        """Move a decision to the lane of single transactions."""
        if item in item.lane.own:
            item.lane.own.remove(item)
            self._lanes[item.decision.chain, LaneKind.SINGLE].own.add(item)
        item.lane = self._lanes[item.decision.chain, LaneKind.SINGLE]
        self._schedule(item, max(due_at, self._clock()))

    async def _relay_alone(self, item: PendingDecision, view: SealedView) -> TaskOutcome:
        if cause := await conflict_with_installed_key(item.decision, self._watchers.values()):
            return TaskOutcome(b"", Status.REFUSED, Reason.REVERTED, detail=cause)
        outcome = await self._submit(item, view)
        if NEEDS_VOTES in outcome.detail:  # the contract wants votes instead of the seal
            voted = self._authorizations.view_with_votes(item.decision.leaf)
            if voted is not None:
                outcome = await self._submit(item, voted)
        return outcome

    def _record(self, item: PendingDecision, outcome: TaskOutcome) -> None:
        decision = item.decision
        self._relayed.labels(decision.kind, outcome.status.value).inc()
        self._note_refusal(item, outcome)
        if outcome.detail.endswith(DECISION_USED) and (head := self._head(decision)):
            self._used[decision.chain].add(decision.contract, decision.leaf, head)

    def _note_refusal(self, item: PendingDecision, outcome: TaskOutcome) -> None:
        """Store the cause of a failure, and log it if it has come twice in a row."""
        cause = outcome.detail or outcome.reason or outcome.status
        if outcome.reason is Reason.MODE_OFF:
            # A keeper that is not live sends nothing, and only logs show it the others' results.
            item.is_done = item.lane.kind is LaneKind.URGENT
        elif outcome.status not in FAILED_STATUSES or cause.endswith(NEEDLESS):
            item.is_done = outcome.succeeded or cause.endswith(NEEDLESS)
            item.refusal = ""
        elif not cause.endswith(EXPIRED):  # the cause is what has kept it from its chain before
            item.is_done = False
            if cause == item.refusal:
                self._log_once(item.decision, cause)
            item.refusal = cause

    def _log_once(self, decision: Decision, refusal: str) -> None:
        cause = (decision.chain, decision.kind, refusal)
        if cause not in self._logged:
            self._logged.append(cause)
            log.warning(
                "decision_refused",
                chain=decision.chain,
                kind=decision.kind,
                leaf=decision.leaf.hex(),
                cause=str(refusal),
            )

    async def _submit(self, item: PendingDecision, view: SealedView) -> TaskOutcome:
        request = self._request_for(item.decision, view)
        if await self._authorizations.store_root_if_needed(item.decision, view, request.deadline):
            self._charge(item)
        outcome = await self._executor.submit(request, wait_for_finality=False)
        is_unsent = outcome.status in (Status.REFUSED, Status.DROPPED)
        if not (is_unsent or outcome.reason is Reason.MODE_OFF):  # a cancellation costs gas too
            self._charge(item)
        return outcome

    def _charge(self, item: PendingDecision) -> None:
        if item.decision.kind in DAILY_RELAYS and not item.is_charged:
            item.is_charged = True
            self._allowance.charge(item.decision, self._clock())

    def _request_for(self, decision: Decision, view: SealedView) -> TransactionRequest:
        call = build_decision_call(self._network, decision, view)
        subject = decision.leaf + view.archived.root
        # A decision that is made again keeps its first view's proof, but needs a new transaction.
        if view.prove(decision.leaf).decision.expiry != decision.expiry:
            subject += decision.expiry.to_bytes(8, "big")
        deadline = decision.expiry or first_deadline(self._network, view)
        if not decision.expiry and deadline <= self._final_s:
            # No rule makes a curse again, and its chain may have been halted past the deadline.
            lifetime_s = SETTLEMENT_PROFILE.lifetime_s
            deadline += ((self._final_s - deadline) // lifetime_s + 1) * lifetime_s
            subject += deadline.to_bytes(8, "big")
        key = keccak(submission_id(subject, view))
        is_urgent = decision.kind in URGENT_KINDS
        cap_usd = URGENT_CAP_USD if is_urgent else SETTLEMENT_PROFILE.cap_usd
        profile = replace(SETTLEMENT_PROFILE, cap_usd=cap_usd)
        request = profile.request(key, call, deadline, f"relay {decision.kind}")
        return replace(request, urgent=is_urgent)


def _name(decision: Decision) -> _Name:
    return decision.leaf, decision.expiry
