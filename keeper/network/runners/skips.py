"""Report a policy that keeps skipping its tasks for one cause, as overdue work.

The cause                                    is overdue
a limit, or a lack of funds or prices        after `HINDERED_S` without a pause, or with 3 tasks
the policy's choice, such as its minimum     after `DECLINED_S` with 10 tasks and no other action
needless work, or work that loses money      never
"""

import math
import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field

from keeper.common.condition import Remedy
from keeper.common.failed_attempts import MIN_FAILURES, REPEAT_S
from keeper.common.pending_work import PendingWork
from keeper.common.timing.clock import CLOCK, Clock
from keeper.common.units import ChainId
from policies import api
from policies.lib.skip_causes import has_nothing_to_do, is_hindered, with_setting

HINDERED_S = 240.0
"""A lost bid frees its funds within this time. Twice this, with a restart, is below ten minutes."""
DECLINED_S, DECLINED_TASKS = 3_600.0, 10
PAUSE_S = 60.0
"""A task that is still open is skipped again within this time."""
MAX_CAUSES, MAX_REASON = 32, 300
"""A policy chooses its reasons, so their number and length need a bound."""
SEE_DECISIONS = Remedy("See the policy's decisions:", "keeper policy tasks records")
_NUMBER = re.compile(r"0x[0-9a-fA-F]+|\d[\d,.]*")


@dataclass(slots=True)
class _Streak:
    """The skips with one cause on one chain. `unbroken_at` is the first one after a pause."""

    why: str
    first_at: float
    unbroken_at: float
    last_at: float
    tasks: set[bytes] = field(default_factory=set)

    def has_ended(self, now: float) -> bool:
        return now - self.last_at >= (REPEAT_S if is_hindered(self.why) else DECLINED_S)

    def is_overdue(self, now: float) -> bool:
        span_s = self.last_at - self.first_at
        if not is_hindered(self.why):
            return len(self.tasks) >= DECLINED_TASKS and span_s >= DECLINED_S
        is_unbroken = now - self.last_at < PAUSE_S and self.last_at - self.unbroken_at >= HINDERED_S
        return is_unbroken or (len(self.tasks) >= MIN_FAILURES and span_s >= HINDERED_S)


class RepeatedSkips:
    """The skips of one live policy. `name` is that of its `PendingWork`."""

    def __init__(self, name: str, clock: Clock = CLOCK) -> None:
        self._name, self._clock = name, clock
        self._streaks: dict[tuple[ChainId, str], _Streak] = {}

    def record(self, decisions: Sequence[api.Decision], chains: Mapping[bytes, ChainId]) -> None:
        """Take the decisions on one view. Only those on the tasks in `chains` count."""
        now, acted_on = self._clock.now(), set[ChainId]()
        streaks = {key: one for key, one in self._streaks.items() if not one.has_ended(now)}
        for decision in decisions:
            if (chain := chains.get(decision.task)) is None:
                continue
            why = decision.why[:MAX_REASON]
            if isinstance(decision, api.Act):
                acted_on.add(chain)
            elif isinstance(decision, api.Skip) and not has_nothing_to_do(why):
                new = _Streak(why, now, now, now)
                streak = streaks.setdefault((chain, _NUMBER.sub("", why)), new)
                if now - streak.last_at >= PAUSE_S:
                    streak.unbroken_at = now
                streak.why, streak.last_at = why, now
                if len(streak.tasks) < DECLINED_TASKS:
                    streak.tasks.add(decision.task)
        kept = [
            (key, streak)
            for key, streak in streaks.items()
            if key[0] not in acted_on or (streak.last_at == now and is_hindered(streak.why))
        ]
        kept.sort(key=lambda row: (not is_hindered(row[1].why), row[1].first_at))
        self._streaks = dict(kept[:MAX_CAUSES])

    def pending(self) -> Iterator[PendingWork]:
        """Yield each cause that hinders the policy now, or that has lasted."""
        now = self._clock.now()
        for (chain, cause), streak in self._streaks.items():
            is_overdue = streak.is_overdue(now) and not streak.has_ended(now)
            if is_overdue or (is_hindered(streak.why) and now - streak.last_at < PAUSE_S):
                expected_s = 0 if is_overdue else math.inf
                why = with_setting(streak.why)
                yield PendingWork(self._name, chain, cause, expected_s, why, remedy=SEE_DECISIONS)
