"""Decide when one member simulates and sends the calls of one function on one chain. No I/O.

    listed ─▶ simulated ─┬─ succeeds ─▶ this member's turn? ─▶ sent ─▶ simulated again
                         └─ reverts, or fails its check ─▶ simulated again in a later block

A due call can be *held*, for example by a fee above its cap. Its turns begin once that ends.

Each function and chain has its own schedule, so that no flood or halted chain delays the others.
"""

from bisect import bisect_left, insort
from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from heapq import nlargest, nsmallest

from keeper.common.pending_work import SEND_S, PendingWork
from keeper.common.timing.round_robin import RoundRobin, turn_of
from keeper.contracts.triggers import DUST_UUSD
from keeper.network.duties.due_calls.call import TRIGGER_DELAYS, DueCall, DueFunction
from keeper.transactions.lifecycle import MAX_IN_FLIGHT

BATCH_SIZE = 64
"""Calls in one simulation request.

Flood: each account with $100 can list a call. A poll simulates those with news, such as an order's
price, by value and in up to `BATCHES_PER_POLL` requests. An order has news at most four times, so
none keeps its place. One more request rotates over the other calls.
"""
BATCHES_PER_POLL = 16
SMALLER_DIVISOR = 4
"""A call is sent beside any number that are worth less than this fraction of it."""
MAX_PAUSE_S = 900
"""A call that is not urgent waits half of its age for its next simulation, up to this long."""
QUIET_FILL_AGES_S = range(28, 46)
"""The seconds after its listing and its order delay in which a fill becomes due on a quiet feed.
Its first member then simulates it at each poll, because heads can be sampled 8 s apart."""
TRIGGER_FILL_AGES_S = range(-8, 46)
"""The same for a trigger's order, which the next round can price and whose owner bears each second.
Two members simulate it, because one may be down."""


@dataclass(slots=True)
class _ScheduledCall:
    call: DueCall
    listed_at: float
    simulate_at: float
    block: object = None
    """The head at its last simulation."""
    news: int = 0
    """That of the call at its last simulation."""
    is_due: bool = False
    is_left: bool = False
    """It succeeds, but is not worth its gas."""
    held_by: str = ""
    failure: str = ""
    """Why its last simulation or transaction failed, although it is due."""


class CallSchedule:
    """The schedule of the member with index `me` of `size`."""

    def __init__(self, kind: DueFunction, me: int, size: int, order_delay_s: int = 0) -> None:
        self._order_delay_s = order_delay_s
        self._kind, self._me, self._size = kind, me, size
        self._turns = RoundRobin[DueCall](size, doublings=kind.doublings, batch=MAX_IN_FLIGHT)
        self._entries: dict[DueCall, _ScheduledCall] = {}
        self._sending: set[DueCall] = set()

    def update(self, calls: Iterable[DueCall], now: float) -> None:
        """Replace the listed calls."""
        before, self._entries = self._entries, {}
        for call in calls:
            entry = before.get(call) or _ScheduledCall(call, now, now + self._kind.every_s)
            if call.times > entry.call.times:
                entry = _ScheduledCall(call, now, now)  # another order has joined the queue
            entry.call, self._entries[call] = call, entry

    def to_simulate(self, head: object, now: float) -> list[DueCall]:
        """Return the calls to simulate at this head.

        Those with news come first, by value. Of the others, those that were not worth their gas
        come last, because anyone can leave thousands of them.
        """

        def rank(entry: _ScheduledCall) -> tuple[bool, float]:
            turn_s = self._turn(entry.call) * self._turns.turn_length
            is_dust = 0 < entry.call.stake_uusd < DUST_UUSD
            return entry.is_left or bool(entry.held_by) or is_dust, entry.simulate_at + turn_s

        with_news, waiting = [], []
        for call, entry in self._entries.items():
            if call in self._sending:
                continue
            # The cap of a queue rises when a later order in it gets its price.
            is_queue = call.times > 1 and call.urgent
            if entry.call.news != entry.news and (is_queue or not entry.is_due):
                with_news.append(entry)
            elif (
                now >= entry.simulate_at
                and (entry.block != head or self._is_imminent(entry, now))
                and (is_queue or not entry.held_by)
            ):
                waiting.append(entry)
        largest = nlargest(BATCHES_PER_POLL * BATCH_SIZE, with_news, lambda it: it.call.worth_uusd)
        return [entry.call for entry in (*largest, *nsmallest(BATCH_SIZE, waiting, rank))]

    def simulated(
        self,
        call: DueCall,
        head: object,
        now: float,
        *,
        succeeds: bool,
        passes: bool,
        revert: str = "",
    ) -> None:
        """Record whether a call succeeds at the head, and whether it passes its check."""
        entry = self._entries[call]
        if not succeeds and self._kind.is_failure(revert):
            entry.failure = revert or "the call reverts without a reason"
        elif not succeeds and call.value_uusd:
            entry.failure = next((why for at, why in TRIGGER_DELAYS.items() if at in revert), "")
        elif not (succeeds and passes and entry.is_due):
            entry.failure = ""
        entry.block, entry.news, entry.is_due = head, call.news, succeeds and passes
        entry.is_left = succeeds and not passes
        is_prompt = entry.is_due or (call.urgent and not entry.is_left)
        pause = 0 if is_prompt else min((now - entry.listed_at) / 2, MAX_PAUSE_S)
        entry.simulate_at = now + max(pause, self._kind.every_s)

    @property
    def due(self) -> int:
        """The number of due calls."""
        return sum(entry.is_due for entry in self._entries.values())

    @property
    def held(self) -> int:
        """The number of due calls that are held."""
        return sum(bool(entry.held_by) for entry in self._entries.values())

    @property
    def is_sending(self) -> bool:
        """Whether this member has a call in flight."""
        return bool(self._sending)

    def start(
        self, now: float, hold: Callable[[DueCall], str] = lambda _: "", *, is_paused: bool = False
    ) -> list[DueCall]:
        """Return the calls that this member sends now, the most valuable first.

        Each must be reported to `finish`. `hold` returns why a due call must wait, if it must.
        While it `is_paused`, none is sent, but the turns go on.
        """
        due = []
        for entry in self._entries.values():
            entry.held_by = hold(entry.call) if entry.is_due else ""
            if entry.is_due and not entry.held_by:
                due.append(entry.call)
        due.sort(key=lambda call: -call.worth_uusd)
        # Members send the most valuable calls first, so smaller ones make no turn longer.
        worths = [call.worth_uusd for call in reversed(due)]
        self._turns.set_ready(due, now, lambda it: len(due) - bisect_left(worths, it.worth_uusd))
        started, sending = [], sorted(call.worth_uusd for call in self._sending)
        for call in due:
            turn = self._turn(call)
            due_at = self._turns.due_at(call, turn) + call.delay_s + turn * call.turn_s
            # Much smaller calls take no room, because a gas spike holds them for their lifetime.
            rivals = len(sending) - bisect_left(sending, call.worth_uusd // SMALLER_DIVISOR)
            has_room = not is_paused and rivals < self._kind.concurrent
            if now >= due_at and has_room and call not in self._sending:
                self._turns.record_attempt(call, now, self._kind.every_s)
                self._sending.add(call)
                insort(sending, call.worth_uusd)
                started.append(call)
        return started

    def finish(self, call: DueCall, failure: str = "") -> None:
        """Record that an attempt has ended, and why it failed if it did."""
        self._sending.discard(call)
        if (entry := self._entries.get(call)) and entry.is_due:
            entry.failure = failure

    def pending(self) -> Iterator[PendingWork]:
        """Yield the calls that are due, that fail, or for which a trigger waits."""
        for entry in self._entries.values():
            if entry.call.is_duty and (entry.is_due or entry.failure):
                call = entry.call
                turns_s = self._size * (self._turns.turn_length + call.turn_s)
                price_s = self._order_delay_s + QUIET_FILL_AGES_S.stop if call.value_uusd else 0
                wait_s = self._kind.every_s + price_s * (call.function == "fill")
                yield PendingWork(
                    name=f"call {self._kind.contract}.{call.function}",
                    chain=call.chain,
                    id=call,
                    expected_s=SEND_S + 2 * (call.delay_s + turns_s) + wait_s,
                    cause=entry.held_by or entry.failure,
                    about=call.subject,
                )

    def why_waiting(self, call: DueCall) -> str:
        """Return why a listed fill is not done."""
        entry = self._entries.get(call)
        if entry and (cause := entry.held_by or entry.failure):
            return cause
        if len(self._entries) > BATCH_SIZE:
            return f"{len(self._entries):,} accounts have orders that wait"
        return "no fill is mined yet" if entry and entry.is_due else "the feed has no price for it"

    def _is_imminent(self, entry: _ScheduledCall, now: float) -> bool:
        call = entry.call
        if call.function != "fill" or entry.is_due or entry.is_left:
            return False
        ages_s, members = (TRIGGER_FILL_AGES_S, 2) if call.value_uusd else (QUIET_FILL_AGES_S, 1)
        age_s = int(now - entry.listed_at) - self._order_delay_s
        return age_s in ages_s and self._turn(call) < members

    def _turn(self, call: DueCall) -> int:
        return turn_of(self._me, self._size, call.first)
