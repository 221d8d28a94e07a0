"""One rescue, from the decision to its end. Pure.

    OPEN ─▶ sending ─▶ there ─▶ final ─▶ DONE          repaying and unwinding
      │        └─▶ coming ─▶ there ─▶ final ─▶ DONE     bringing funds from another chain
      │              └─▶ back, for hours ─▶ FAILED      the bridge gives the funds back
      └─▶ FAILED                                        a transaction of it came to nothing

On disk is OPEN until the end is final; where between it stands is read from the executor's ledger
and the chains at every look, so that a reorganisation has nothing to take back. A rescue is on disk
before anything of it is sent, and its transactions have keys made of its id: after a crash the same
ones are brought again, and the executor sends each at most once.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum

from keeper.bridges.port import BridgeCall, Crossing, Stage
from keeper.chain.port import BlockRef
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.guard.decision import GuardSettings, PendingActions, RescueMethod
from keeper.route.congestion import WINDOW, quantile
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.request import TaskState as TaskState

DAY_S = 86_400
SPARE = 101
"""Percent of an amount that may leave for it: fees come on top."""
REST_S, MAX_DOUBLINGS = 2, 8
"""Pause after a means that came to nothing, doubled each time: eight minutes at most."""
MINED = (TaskState.MINED, TaskState.FINAL)
LIFE_S = 300
"""Until a transaction must be mined: then the next look decides anew."""
PATIENCE = 3
"""Multiples of its usual time after which funds on their way are no longer reckoned with."""


@dataclass(frozen=True, slots=True)
class GuardedAccount:
    """An account under guard.

    Args:
        owner: 20 bytes.
        venue: name of the section of `keeper.toml` where it borrows.
        wish: what is asked for it.
        sources: (chain, asset) places whose funds may be used; empty: all of them.
    """

    owner: bytes
    venue: str
    wish: GuardSettings
    sources: tuple[tuple[ChainId, bytes], ...] = ()

    @property
    def key(self) -> bytes:
        """Return what its rescues are kept under."""
        return keccak(self.venue.encode() + b"\0" + self.owner)


class RescueState(StrEnum):
    """What is stored of a rescue; TOLD: nothing was sent, as the mode allows nothing."""

    OPEN = "open"
    DONE = "done"
    FAILED = "failed"
    TOLD = "told"


@dataclass(frozen=True, slots=True)
class Rescue:
    """One rescue.

    Args:
        id: 32 bytes.
        ward: key of the account.
        way: by what means.
        amount: of debt that it repays, or of funds that it brings, in µUSD.
        health_ppm: when it was decided.
        why: in words.
        began_s: unix seconds.
        seconds: how long it should take.
        sends: its transactions in order; the last one moves the money.
        deadline: by the chain's clock, when they must be mined; see `Intent`.
        fee_cap: most that one of them may cost in gas, in wei.
        bridge, crossing: over which lane funds come.
        works: funds that come repay the debt by themselves.
        token: what leaves this keeper's account, on the chain of its transactions; empty: nothing.
        left: transaction by which funds left over a lane, once that is final.
        arrived_s: when funds over a lane were first seen there; 0: not yet, or nobody watched.
        ended_s, said: when and how it ended.
    """

    id: bytes
    ward: bytes
    way: RescueMethod
    amount: int
    health_ppm: int
    why: str
    began_s: int
    seconds: int
    sends: tuple[BridgeCall, ...] = ()
    deadline: int = 0
    fee_cap: int = 0
    bridge: bytes = b""
    crossing: Crossing | None = None
    works: bool = False
    token: bytes = b""
    state: RescueState = RescueState.OPEN
    arrived_s: int = 0
    ended_s: int = 0
    said: str = ""
    left: bytes = b""

    def key(self, place: int) -> bytes:
        """Return the executor's key of its transaction at a place."""
        return keccak(b"guard" + self.id + place.to_bytes(2, "big"))

    def ended(self, state: RescueState, now_s: int, said: str) -> "Rescue":
        """Return it with its end."""
        return replace(self, state=state, ended_s=now_s, said=said)


class OpenRescue(StrEnum):
    """Where an open rescue is."""

    SENDING = "sending"
    COMING = "coming"
    BACK = "back"
    THERE = "there"
    FINAL = "final"
    FAILED = "failed"


def came_to_nothing(task: LedgerTask) -> bool:
    """Return whether a transaction failed, or another one took its place."""
    return (task.state in MINED or not task.open) and not task.outcome.succeeded


def standing(
    one: Rescue,
    tasks: Sequence[LedgerTask | None],
    head: BlockRef | None,
    newest: Stage = Stage.SENT,
    final: Stage = Stage.SENT,
) -> OpenRescue:
    """Return where a rescue is.

    Args:
        one: which.
        tasks: what the executor knows of each of its transactions; none once funds have left.
        head: block at which the position is read, if that is on the chain of the transactions.
        newest: how far funds over a lane are at that block.
        final: how far they are at a final one.
    """
    if any(task is not None and came_to_nothing(task) for task in tasks):
        return OpenRescue.FAILED
    known = [task for task in tasks if task is not None and task.state in MINED]
    if len(known) < len(tasks) or (head and not all(_is_in(task, head) for task in known)):
        return OpenRescue.SENDING
    if one.crossing is not None:
        if final is not Stage.SENT and final is not Stage.READY:
            return OpenRescue.FINAL if final is Stage.ARRIVED else OpenRescue.BACK
        return OpenRescue.THERE if newest is Stage.ARRIVED else OpenRescue.COMING
    settled = all(task.state is TaskState.FINAL for task in known)
    return OpenRescue.FINAL if settled else OpenRescue.THERE


def _is_in(task: LedgerTask, head: BlockRef) -> bool:
    """Return whether a block shows what a transaction did; one that takes its place does not."""
    mined = task.outcome
    return mined.block < head.number or (mined.block, mined.block_hash) == (head.number, head.hash)


def is_late(one: Rescue, now_s: int) -> bool:
    """Return whether funds that are on their way take far longer than they should."""
    return now_s - one.began_s > PATIENCE * max(one.seconds, 1)


def took_s(rescues: Iterable[Rescue], bridge: bytes, crossing: Crossing | None) -> int:
    """Return how long funds took over a lane in 95 of 100 cases, or 0 if none were seen."""
    seen = [
        rescue.arrived_s - rescue.began_s
        for rescue in rescues
        if rescue.arrived_s and (rescue.bridge, rescue.crossing) == (bridge, crossing)
    ]
    return quantile(seen[-WINDOW:], 950_000) if seen else 0


def stuck(
    rescues: Iterable[Rescue], at: Mapping[bytes, OpenRescue], now_s: int
) -> frozenset[bytes]:
    """Return the bridges that are late with funds, or give them back: they would be given more."""
    return frozenset(
        rescue.bridge
        for rescue in rescues
        if (where := at.get(rescue.id)) is OpenRescue.BACK
        or (where is OpenRescue.COMING and is_late(rescue, now_s))
    )


def _is_leaving(one: Rescue, at: Mapping[bytes, OpenRescue], now_s: int) -> bool:
    """Return whether funds are about to leave for a rescue.

    Where it is may be unknown for long, as its chain is silent: but nothing leaves after `LIFE_S`.
    """
    sending = one.state is RescueState.OPEN and at.get(one.id) in (None, OpenRescue.SENDING)
    return sending and now_s - one.began_s < LIFE_S


def promised(
    rescues: Iterable[Rescue], at: Mapping[bytes, OpenRescue], now_s: int
) -> dict[tuple[ChainId, bytes], int]:
    """Return µUSD that are about to leave places, and are still in their balances."""
    found: dict[tuple[ChainId, bytes], int] = {}
    for rescue in rescues:
        if rescue.token and _is_leaving(rescue, at, now_s):
            place = rescue.sends[-1].chain, rescue.token
            found[place] = found.get(place, 0) + rescue.amount * SPARE // 100
    return found


def departing(
    rescues: Iterable[Rescue], at: Mapping[bytes, OpenRescue], now_s: int
) -> frozenset[tuple[bytes, ChainId]]:
    """Return bridges and the chains on which funds are just leaving: approvals of two would mix."""
    return frozenset(
        (rescue.bridge, rescue.crossing.origin)
        for rescue in rescues
        if rescue.crossing is not None and _is_leaving(rescue, at, now_s)
    )


def resting(rescues: Iterable[Rescue], way: RescueMethod, now_s: int) -> str:
    """Return why a means rests, or nothing: what failed is tried ever more seldom."""
    failed, last = 0, 0
    for rescue in rescues:
        if rescue.way is way and rescue.state in (RescueState.DONE, RescueState.FAILED):
            failed, last = (
                (failed + 1, rescue.ended_s) if rescue.state is RescueState.FAILED else (0, 0)
            )
    left = last + REST_S * 2 ** min(failed - 1, MAX_DOUBLINGS) - now_s if failed else 0
    return f"it failed {failed} times, and is tried again in {left} s" if left > 0 else ""


def going(rescues: Iterable[Rescue], at: Mapping[bytes, OpenRescue], now_s: int) -> PendingActions:
    """Return what is under way for an account, and what was spent on it within a day.

    Funds that were brought are counted once they repay, and while they are on their way. What a
    bridge gives back is neither: other funds may save the account meanwhile.
    """
    acting, coming, spent = False, 0, 0
    for rescue in rescues:
        where = at.get(rescue.id)
        travels = rescue.way is RescueMethod.BRING and where in (
            OpenRescue.SENDING,
            OpenRescue.COMING,
        )
        if rescue.state is RescueState.OPEN and rescue.way is not RescueMethod.BRING:
            acting |= where is OpenRescue.SENDING
        if travels:
            coming += 0 if is_late(rescue, now_s) else rescue.amount
        counts = rescue.way is RescueMethod.REPAY or travels or rescue.works
        if (
            counts
            and rescue.state in (RescueState.OPEN, RescueState.DONE)
            and now_s - rescue.began_s < DAY_S
        ):
            spent += rescue.amount if where not in (OpenRescue.FAILED, OpenRescue.BACK) else 0
    return PendingActions(acting, coming, spent)
