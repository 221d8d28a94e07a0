"""Decide in which ticks a member sends its observation.

A view in which nothing has changed costs traffic, disk writes and CPU time, and decides nothing.
An idle network therefore *rests*: its members observe only every few ticks. A member that sees a
change asks all others to stay awake, because a view needs a quorum's observations of one tick.

    resting ── a change here, or a peer's call ──▶ awake ── `AWAKE_TICKS` without either ──▶ resting

A Byzantine member can only keep the network awake. This module does no I/O.
"""

from dataclasses import replace
from typing import NamedTuple

from keeper.chain.index.observation import ObservationBody
from keeper.snapshot.reports.facts import REPORT_CODEC

REST_MS, MAX_REST_TICKS = 7_000, 8
"""The most time and ticks between two views. Ten seconds or ticks without one count as a stall."""
AWAKE_TICKS = 6
"""The ticks that follow a call. They cover the views in which one rule's result reaches another."""
CALL_TICKS = 3
"""A member that sees a change calls again once fewer of those ticks are left."""


def rest_ticks(tick_ms: int) -> int:
    """Return the number of ticks from one view of a resting network to the next."""
    return max(1, min(MAX_REST_TICKS, REST_MS // tick_ms))


class RestStep(NamedTuple):
    """Whether to send a tick's observation, and whether to call the other members."""

    observes: bool
    calls: bool


def _news(body: ObservationBody) -> object:
    """Return what counts as a change. Empty blocks and the exchanges' prices do not."""
    roots = {head.chain: head.account_root for head in body.heads}  # those of the newest blocks
    report = body.reports and replace(REPORT_CODEC.decode(body.reports), view=0)
    return roots, report, replace(body, tick=0, heads=(), reports=b"", books=())


class Rest:
    """One member's knowledge of whether its committee is awake."""

    def __init__(self, tick_ms: int) -> None:
        self._period = rest_ticks(tick_ms)
        self._news: object = None
        self._awake_until = 0
        self._final_tick: int | None = None
        self._has_work = False

    def on_final(self, tick: int, *, has_work: bool) -> None:
        """Note a final view. `has_work` says that the next view continues something."""
        self._final_tick, self._has_work = tick, has_work

    def on_call(self, tick: int) -> None:
        """Stay awake, because a member has called in this tick."""
        self._awake_until = tick + AWAKE_TICKS

    def step(self, body: ObservationBody) -> RestStep:
        """Return what to do in the tick of this observation."""
        tick, news = body.tick, _news(body)
        # A due order is priced only at a certain age, so it needs views although nothing changes.
        has_changed = news != self._news or self._has_work or bool(body.orders)
        self._news = news
        if self._is_overdue(tick):
            self._awake_until = tick + AWAKE_TICKS  # all members see that, so none calls
            return RestStep(observes=True, calls=False)
        calls = has_changed and not tick + CALL_TICKS <= self._awake_until <= tick + AWAKE_TICKS
        if calls:
            self.on_call(tick)
        is_awake = tick < self._awake_until <= tick + AWAKE_TICKS  # the clock may have gone back
        return RestStep(is_awake or tick % self._period == 0, calls and self._period > 1)

    def _is_overdue(self, tick: int) -> bool:
        """Return whether the last view that a resting network makes is over a tick late."""
        due_tick = (tick - 2) // self._period * self._period
        return self._final_tick is None or self._final_tick < due_tick
