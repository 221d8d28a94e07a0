"""Hold one origin's signed messages that wait for delivery, and rank them.

    stored ─▶ signed, unchecked ─▶ its destination says: arrived ─▶ checked again ─▶ deleted
                                                         not arrived ─▶ ranked ─▶ served

Only the newest unchecked messages to each chain are signed and in memory. The others wait in the
database, so a destination's outage costs no memory and no CPU time, however long it lasts.
"""

from collections import defaultdict
from collections.abc import Collection, Sequence
from dataclasses import dataclass
from itertools import batched, islice, zip_longest

import trio

from keeper.bridges.origin import FinalMessage, Origin, SignedMessage
from keeper.bridges.port import Crossing
from keeper.bridges.relayer_store import OriginRows
from keeper.common.units import ChainId

MAX_SERVED, MAX_WAITING = 256, 4_096
"""An origin's undelivered messages whose frames are exchanged at one time, and those in memory.

Flood: anyone can send a transfer for its gas. The largest of each crossing are served first. Beyond
the second bound, the smallest are dropped until a restart, which the relayer reports. A message
counts only once its destination has said that it has not arrived.
"""
CONFIRM_S = 1_800.0
"""An arrival is read again after this long, because a reorg or a false answer can undo it."""
STEP = 32
"""The messages or logs that are handled before other tasks may run: at most 5 ms of work."""


@dataclass(slots=True)
class Waiting:
    """A signed message, its block's time if that was read, and why its last delivery failed."""

    signed: SignedMessage
    is_checked: bool = False
    sent_at: int | None = None
    failure: str = ""

    @property
    def id(self) -> bytes:
        """The message's ID."""
        return self.signed.transfer.id

    @property
    def destination(self) -> ChainId:
        """The chain to which it goes."""
        return self.signed.transfer.crossing.destination


class Backlog:
    """The messages of one origin that are not known to have arrived.

    Attributes:
        waiting: those in memory, by ID.
        dropped: how many were dropped since the start.
    """

    def __init__(self, origin: Origin, rows: OriginRows) -> None:
        self.waiting: dict[bytes, Waiting] = {}
        self.dropped = 0
        self._origin, self._rows = origin, rows
        self._unchecked: dict[ChainId, list[bytes]] = {chain: [] for chain in rows.destinations()}
        """Each chain that may have unchecked messages → the IDs of the signed ones."""
        self._ranked: list[Waiting] | None = None
        self._arrivals: dict[bytes, tuple[float, ChainId]] = {}
        """The messages that have arrived once, with the time of their second check."""
        self._confirming: set[bytes] = set()

    @property
    def ranked(self) -> list[Waiting]:
        """The checked messages, the largest first.

        The crossings take turns, and so do the transfers whose delivery has failed. Undeliverable
        ones therefore block no other.
        """
        if self._ranked is None:
            groups = defaultdict[tuple[Crossing, bool], list[Waiting]](list)
            for one in sorted(self.waiting.values(), key=lambda one: -one.signed.transfer.amount):
                if one.is_checked:
                    groups[one.signed.transfer.crossing, bool(one.failure)].append(one)
            self._ranked = [one for turn in zip_longest(*groups.values()) for one in turn if one]
        return self._ranked

    @property
    def served(self) -> list[Waiting]:
        """The messages whose frames are exchanged and whose deliveries are tried."""
        return self.ranked[:MAX_SERVED]

    def is_served(self, rank: int) -> bool:
        """Return whether a place in `ranked` is served."""
        return rank < MAX_SERVED

    def dropped_text(self) -> str:
        """Say how many messages were dropped, and why."""
        return f"{self.dropped:,} small ones were dropped, because {MAX_WAITING:,} waited"

    async def add(self, messages: Sequence[FinalMessage]) -> None:
        """Store verified messages."""
        for number, part in enumerate(batched(messages, STEP, strict=False)):
            await pause_after_first(number)
            self._rows.add(part)
            for message in part:
                self._unchecked.setdefault(message.destination, [])

    async def unchecked(self) -> dict[ChainId, list[Waiting]]:
        """Sign and return the newest unchecked messages to each chain that has any."""
        self._release_arrivals()
        found = {chain: await self.unchecked_to(chain) for chain in sorted(self._unchecked)}
        return {chain: messages for chain, messages in found.items() if messages}

    def _release_arrivals(self) -> None:
        """Let the oldest arrivals be checked again."""
        now, oldest = trio.current_time(), islice(self._arrivals.items(), MAX_SERVED)
        due = {message_id: chain for message_id, (at, chain) in oldest if at <= now}
        if due:
            self._rows.uncheck(due)
        for message_id, chain in due.items():
            del self._arrivals[message_id]
            self._confirming.add(message_id)
            self._unchecked.setdefault(chain, [])

    async def unchecked_to(self, chain: ChainId) -> list[Waiting]:
        """Sign and return the newest unchecked messages to a chain. Older ones leave the memory."""
        records = self._rows.newest_unchecked(chain, MAX_SERVED)
        for message_id in self._unchecked.pop(chain, ()):
            one = self.waiting.get(message_id)
            if one is not None and not one.is_checked and message_id not in records:
                self._forget(message_id)
        if records:
            self._unchecked[chain] = list(records)
        unsigned = [message_id for message_id in records if message_id not in self.waiting]
        for number, part in enumerate(batched(unsigned, STEP, strict=False)):
            await pause_after_first(number)
            for message_id in part:
                if message_id not in self.waiting:
                    self.waiting[message_id] = Waiting(self._origin.sign(records[message_id]))
        return [self.waiting[message_id] for message_id in records if message_id in self.waiting]

    def record_check(self, arrived: Collection[Waiting], unarrived: Collection[Waiting]) -> None:
        """Apply a destination's answers."""
        new = [one for one in unarrived if not one.is_checked and self.waiting.get(one.id) is one]
        first = [one for one in arrived if one.id not in self._confirming]
        confirmed = [one.id for one in arrived if one.id in self._confirming]
        self._rows.record_check(confirmed, [one.id for one in (*new, *first)])
        self._confirming.difference_update(one.id for one in (*arrived, *unarrived))
        for one in first:
            self._arrivals.setdefault(one.id, (trio.current_time() + CONFIRM_S, one.destination))
        for one in arrived:
            self._forget(one.id)
        for one in new:
            one.is_checked, self._ranked = True, None
        for one in self.ranked[MAX_WAITING:] if new else ():
            self._forget(one.id)
            self.dropped += 1

    def record_failure(self, one: Waiting, cause: str) -> None:
        """Note why a delivery has failed."""
        if not one.failure:
            self._ranked = None
        one.failure = cause

    def clear(self) -> None:
        """Forget all messages, because the origin has been read again from its start."""
        self._rows.clear()
        for message_id in list(self.waiting):
            self._forget(message_id)

    def _forget(self, message_id: bytes) -> None:
        one = self.waiting.pop(message_id, None)
        if one is not None and one.is_checked:
            self._ranked = None
        self._origin.forget(message_id)


async def pause_after_first(step: int) -> None:
    """Let other tasks run between steps.

    A short job does not pause, because a peer's frame is lost between reading a message and
    signing it.
    """
    if step:
        await trio.lowlevel.checkpoint()
