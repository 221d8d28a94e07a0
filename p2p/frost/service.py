"""Run one member's `SealSigner` on trio.

`SealSigner` is the pure state machine that produces each final view's seal with the other members.
It returns effects, which this service performs.

    inbox ─ frames from members, views that became final ─▶ SealSigner ─▶ effects in order
    PersistLock ─▶ the view's digest is stored before a share is sent, against double signing
    RootSigned  ─▶ on_seal

The service addresses members by index, and a `FrameTransport` delivers the encoded messages.
"""

import math
from collections.abc import Callable
from dataclasses import dataclass
from typing import Protocol

import structlog
import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.timing.clock import CLOCK
from p2p.frost import messages
from p2p.frost.signer import (
    Broadcast,
    Effect,
    PersistLock,
    RootSigned,
    SealSigner,
    Send,
    ShareRefused,
)
from p2p.frost.signlock import SqliteSignLock
from p2p.frost.suite import Suite

log = structlog.get_logger(__name__)

INBOX_FRAMES = 512
"""Maximum queued frames: a few views' worth at 31 members. The same capacity again is reserved for
final views, because a dropped frame is resent but a dropped view is not.
"""


class FrameTransport(Protocol):
    """Carries frames to members of the committee; never blocks."""

    def send(self, member: int, frame: bytes) -> None:
        """Queue a frame to one member."""

    def broadcast(self, frame: bytes) -> None:
        """Queue a frame to every other member."""


@dataclass(frozen=True, slots=True)
class MemberFrame:
    """A frame from a member, authenticated by its link."""

    member: int
    raw: bytes


@dataclass(frozen=True, slots=True)
class FinalView:
    """A view became final here with this decision root."""

    view: int
    root: bytes


class SealService:
    """Seals every final view that is passed to `offer`."""

    def __init__(
        self,
        signer: SealSigner,
        suite: Suite,
        lock: SqliteSignLock,
        transport: FrameTransport,
        on_seal: Callable[[RootSigned], None],
        on_fault: Callable[[int, Reason], None],
    ) -> None:
        self._signer, self._suite, self._lock, self._transport = signer, suite, lock, transport
        self._on_seal, self._on_fault = on_seal, on_fault
        self._inbox, self._receiver = trio.open_memory_channel[MemberFrame | FinalView](
            2 * INBOX_FRAMES
        )

    def offer(self, item: MemberFrame | FinalView) -> bool:
        """Hand over a frame or a final view; False when the inbox is full and it was dropped."""
        if (
            isinstance(item, MemberFrame)
            and self._inbox.statistics().current_buffer_used >= INBOX_FRAMES
        ):
            return False
        try:
            self._inbox.send_nowait(item)
        except trio.WouldBlock:
            return False
        return True

    async def run(self) -> None:
        """Work until cancelled."""
        await self._perform(self._signer.start(CLOCK.now()))
        while True:
            deadline = self._signer.deadline
            with trio.move_on_at(math.inf if deadline is None else deadline) as scope:
                item = await self._receiver.receive()
            timed_out = scope.cancelled_caught
            await self._perform(self._signer.tick(CLOCK.now()) if timed_out else self._handle(item))

    def _handle(self, item: MemberFrame | FinalView) -> tuple[Effect, ...]:
        match item:
            case FinalView(view, root):
                return self._signer.on_final_view(CLOCK.now(), view, root)
            case MemberFrame(member, raw):
                try:
                    message = messages.decode(self._suite, raw, f"member {member}")
                except RemoteFault as fault:
                    self._on_fault(member, fault.reason)
                    return ()
                return self._signer.receive(member, message, CLOCK.now())

    async def _perform(self, effects: tuple[Effect, ...]) -> None:
        for effect in effects:
            match effect:
                case PersistLock(epoch, view, digest):
                    await trio.to_thread.run_sync(self._lock.acquire, epoch, view, digest)
                case Send(member, message):
                    self._transport.send(member, messages.encode(self._suite, message))
                case Broadcast(message):
                    self._transport.broadcast(messages.encode(self._suite, message))
                case RootSigned():
                    self._on_seal(effect)
                case ShareRefused(member, reason, detail):
                    log.debug("seal_refused", member=member, reason=reason, detail=detail)
                    self._on_fault(member, reason)
