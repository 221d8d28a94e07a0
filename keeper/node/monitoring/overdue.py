"""Measure the ages of all pending work, and report the overdue work by its cause.

    components' pending work ─▶ ages ─▶ overdue? ─▶ groups by name, chain and cause ─▶ conditions

Outsiders can make work fail cheaply, for example with a receiver that a token blocks. The number of
alerts therefore depends only on the names and chains, and none makes the keeper unready.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from itertools import islice

from keeper.common.condition import Condition, bad, ok, unknown
from keeper.common.errors import StoreBlockedError
from keeper.common.formatting import short
from keeper.common.hashing import keccak
from keeper.common.pending_work import PendingWork
from keeper.common.schedule import Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK, Clock, Instant
from keeper.common.units import ChainId
from keeper.node.monitoring.node_checks import chain_error_text

KIND = "overdue_work"
POLL_S = 5.0
"""The interval for listing the work. A list can have thousands of decisions."""
FORGET_S = 15.0
"""Work keeps its age if it is unlisted for less than this, as at a change of the committee."""
START_S = 60.0
"""Work that is listed this soon after the start may have been overdue for an earlier process."""
MAX_CAUSES = 3
"""The causes with an alert of their own for one name and chain. Further ones share one alert."""
CAUSE_LENGTH = 80
"""The part of a cause that identifies its alert. It becomes a label of a metric."""
NO_CAUSE = "this keeper knows no cause"
OTHER_CAUSES = "other causes"
_VALUE = re.compile(r"\w+://\S+|0x[0-9a-fA-F]+|\d[\d,.]*")
MAX_STORED = 1_000
"""Outsiders can make much work fail, and every change rewrites the table."""
_TABLE = "CREATE TABLE overdue_causes (work BLOB PRIMARY KEY, cause TEXT NOT NULL) WITHOUT ROWID"


@dataclass(slots=True)
class _AgedWork:
    work: PendingWork
    since: float
    listed_at: Instant
    cause: str
    is_inherited: bool
    """It was pending at the start, so its true age is unknown."""


class OverdueWork:
    """Reports the overdue work of a node.

    Args:
        pending: lists all pending work, or returns None while that is unknown.
        has_failed: whether a chain cannot be read at all. That has an alert of its own.
        clock: measures the ages.
        causes: keeps the causes across a restart.
    """

    def __init__(
        self,
        pending: Callable[[], Iterable[PendingWork] | None],
        has_failed: Callable[[ChainId], bool] = lambda _: False,
        clock: Clock = CLOCK,
        causes: StoredCauses | None = None,
    ) -> None:
        self._pending = pending
        self._has_failed = has_failed
        self._clock = clock
        self._causes = causes
        self._polls = Schedule(clock=clock)
        self._entries: dict[tuple[str, ChainId, Hashable], _AgedWork] = {}
        self._started_at: Instant | None = None
        self._conditions: Sequence[Condition] = ()

    def conditions(self) -> Sequence[Condition]:
        """Return one condition for each cause of overdue work, and one for all other work."""
        if self._polls.is_due(POLL_S):
            if (listed := self._pending()) is None:
                self._started_at = None
                self._conditions = (unknown(KIND),)
            else:
                self._conditions = tuple(self._judge(self._update(listed)))
            self._polls.start()
        return self._conditions

    def _update(self, listed: Iterable[PendingWork]) -> list[_AgedWork]:
        """Take the listed work, and return its entries."""
        now = self._clock.now()
        if self._started_at is None:
            self._started_at = now
        is_starting = now - self._started_at < START_S
        current = {}
        for work in listed:
            key = work.name, work.chain, work.id
            if (entry := self._entries.get(key)) is None:
                stored = self._causes.get(work) if self._causes and is_starting else ""
                entry = _AgedWork(work, now, now, stored, is_starting)
            entry.work = work
            entry.listed_at = now
            entry.cause = work.cause or entry.cause
            current[key] = entry
        recent = {
            key: entry for key, entry in self._entries.items() if now - entry.listed_at < FORGET_S
        }
        self._entries = recent | current
        if self._causes and not is_starting:  # until then, some work may not be listed yet
            self._causes.replace(
                (entry.work, entry.cause)
                for entry in self._entries.values()
                if entry.cause
                and (entry.is_inherited or now - entry.since >= entry.work.expected_s)
            )
        return list(current.values())

    def _judge(self, entries: Sequence[_AgedWork]) -> Iterator[Condition]:
        now = self._clock.now()
        groups: dict[tuple[str, ChainId], list[_AgedWork]] = defaultdict(list)
        may_be_overdue = False
        for entry in entries:
            if now - entry.since >= entry.work.expected_s:
                groups[entry.work.name, entry.work.chain].append(entry)
            elif entry.is_inherited:
                may_be_overdue = True
        for (name, chain), overdue in sorted(groups.items()):
            for cause, alike in _by_cause(overdue).items():
                subject = f"{name} on chain {chain}: {cause}"
                if self._has_failed(chain):
                    yield unknown(KIND, subject)
                else:
                    yield bad(KIND, subject, _describe(alike, now), alike[0].work.remedy)
        yield unknown(KIND) if may_be_overdue else ok(KIND)


def _by_cause(entries: Iterable[_AgedWork]) -> dict[str, list[_AgedWork]]:
    """Group work by its cause without the values in it. The oldest work comes first."""
    groups: dict[str, list[_AgedWork]] = {}
    for entry in sorted(entries, key=lambda entry: entry.since):
        cause = _VALUE.sub("…", _printable(entry.cause))[:CAUSE_LENGTH]
        if cause not in groups and len(groups) >= MAX_CAUSES:
            cause = OTHER_CAUSES
        groups.setdefault(cause, []).append(entry)
    return groups


def _printable(cause: str) -> str:
    """Return a cause as one line. A contract or an endpoint has chosen its text."""
    text = "".join(char if char.isprintable() else " " for char in cause)
    return " ".join(text.split()) or NO_CAUSE


def _describe(alike: Sequence[_AgedWork], now: float) -> str:
    """Return a clause about the oldest of some overdue work."""
    oldest = alike[0]
    work = oldest.work
    about = f" for {short(work.about)}" if work.about else ""
    others = f", and {len(alike) - 1:,} more are overdue" if len(alike) > 1 else ""
    age = f"{'at least ' if oldest.is_inherited else ''}{(now - oldest.since) / 60:.0f} min"
    text = f"the {work.name}{about} has been pending for {age}{others}: {_printable(oldest.cause)}"
    return chain_error_text(work.chain, text)


def _key(work: PendingWork) -> bytes:
    """Return the identity of some work, which is the same in every process."""
    return keccak(repr((work.name, work.chain, work.id)).encode())


class StoredCauses:
    """The table of causes, in the node's database."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("overdue_causes", 1, _TABLE, added=True)
        self._written: dict[bytes, str] = dict(store.read("SELECT work, cause FROM overdue_causes"))

    def get(self, work: PendingWork) -> str:
        """Return the stored cause of some work, or an empty string."""
        return self._written.get(_key(work), "") if self._written else ""

    def replace(self, causes: Iterable[tuple[PendingWork, str]]) -> None:
        """Store only these causes. The first ones are kept if there are too many."""
        kept = {_key(work): cause for work, cause in islice(causes, MAX_STORED)}
        if kept == self._written:
            return
        with suppress(StoreBlockedError):  # the next call tries again
            with self._store.cached() as rows:
                rows.execute("DELETE FROM overdue_causes")
                rows.executemany("INSERT INTO overdue_causes VALUES (?, ?)", kept.items())
            self._written = kept
