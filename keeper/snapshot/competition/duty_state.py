"""Define the agreed state of the duties for standby orders.

    DutyTask ─▶ DutyAward ─▶ DutyResult, and a premium or a penalty
    open for bids    a duty       kept for display

Amounts are in µUSD unless noted, locks in the bond's smallest unit, and times in unix seconds.
"""

from collections import Counter
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import StrEnum
from functools import cached_property, lru_cache

from keeper.common.hashing import keccak
from keeper.common.storage.codec import BigInt, Codec, Inline, OmitDefault
from keeper.common.units import ChainId


@dataclass(frozen=True, slots=True)
class DutyTask:
    """A duty that is open for bids, which name the order's id as their subject.

    Args:
        order: the standby order's id.
        chain: the loan's chain.
        start, end: the period, if the duty were awarded in this view.
        premium: the most that the owner pays for the period, and so the highest rebate.
        penalty: the keeper's loss for a miss.
        lock: the same in the bond's unit, which the winner locks.
        value: the value of the order's locked funds.
        view: the view since which it is listed. Bids of earlier rounds do not count.
    """

    order: bytes
    chain: ChainId
    start: int
    end: int
    premium: BigInt
    penalty: BigInt
    lock: BigInt
    value: BigInt
    view: int = 0


@dataclass(frozen=True, slots=True)
class DutyAward:
    """A keeper's liability for the requests of one order from `start` until before `end`.

    Args:
        order, chain, start, end, penalty, lock, value: as in the task.
        keeper, payee: the winner, and the address that receives its premium.
        awarded: the time of the award.
        rebate: the auction's price.
        premium: the keeper's earnings for the whole period, after its rebate, in the order's asset.
    """

    order: bytes
    chain: ChainId
    keeper: bytes
    payee: bytes
    awarded: int
    start: int
    end: int
    rebate: int
    premium: BigInt
    penalty: BigInt
    lock: BigInt
    value: BigInt

    @property
    def id(self) -> bytes:
        """Names the duty in a penalty."""
        return keccak(b"duty" + self.order + self.awarded.to_bytes(8, "big"))


@dataclass(frozen=True, slots=True)
class MissedDuty:
    """A duty, the first and last second of the window that its keeper missed, and the owner."""

    duty: DutyAward
    requested: int
    deadline: int
    owner: bytes


class DutyOutcome(StrEnum):
    """The result of a duty that has ended. A void duty has neither a premium nor a penalty."""

    SERVED = "served"
    MISSED = "missed"
    VOID = "void"


@dataclass(frozen=True, slots=True)
class DutyResult:
    """An ended duty: its premium in the order's asset, or its penalty and the owner's part."""

    order: bytes
    keeper: bytes
    start: int
    end: int
    outcome: DutyOutcome
    premium: BigInt = 0
    penalty: BigInt = 0
    compensation: BigInt = 0


@dataclass(frozen=True)
class Roster:
    """The large part of the state, which changes only when a duty begins or ends.

    Args:
        duties: in the order of their awards. Each stays until its loan's chain is final past it.
        premiums: (order, payee) → all its premiums from the order, in the order's asset. An entry
            is dropped once the funding chain shows that total as claimed.
    """

    duties: tuple[DutyAward, ...] = ()
    premiums: Mapping[Inline[tuple[bytes, bytes]], BigInt] = field(default_factory=dict)

    @cached_property
    def by_order(self) -> Mapping[bytes, tuple[DutyAward, ...]]:
        """Each order's duties, earliest first."""
        grouped: dict[bytes, tuple[DutyAward, ...]] = {}
        for duty in self.duties:
            grouped[duty.order] = (*grouped.get(duty.order, ()), duty)
        return grouped

    def of(self, order: bytes) -> tuple[DutyAward, ...]:
        """Return an order's duties, earliest first."""
        return self.by_order.get(order, ())

    def on_duty(self, order: bytes, at: int) -> DutyAward | None:
        """Return the duty that covers an order at a time, or None."""
        return next((duty for duty in self.of(order) if duty.start <= at < duty.end), None)

    @cached_property
    def locks(self) -> Mapping[bytes, int]:
        """Each keeper's locked bond."""
        return self._per_keeper(lambda duty: duty.lock)

    @cached_property
    def guarded(self) -> Mapping[bytes, int]:
        """The value of the locked funds of each keeper's orders."""
        return self._per_keeper(lambda duty: duty.value)

    def _per_keeper(self, amount: Callable[[DutyAward], int]) -> dict[bytes, int]:
        """Return sums that count an order once, because a miss ends the keeper's renewal too."""
        sums: Counter[bytes] = Counter()
        for duties in self.by_order.values():
            for keeper in {duty.keeper for duty in duties}:
                sums[keeper] += max(amount(duty) for duty in duties if duty.keeper == keeper)
        return dict(sums)

    @cached_property
    def value(self) -> int:
        """The value of the locked funds of all orders that have a duty."""
        return sum(duties[0].value for duties in self.by_order.values())

    @cached_property
    def encoded(self) -> bytes:
        """The canonical bytes."""
        return _ROSTER.encode(self)


_ROSTER = Codec[Roster](Roster, blank=Roster())
_decode_roster = lru_cache(maxsize=4)(_ROSTER.decode)


@dataclass(frozen=True, slots=True)
class StandbyState:
    """The duties' state that each view passes to the next.

    Args:
        tasks: the duties that are open for bids.
        encoded_roster: the `roster`, which most views pass on without decoding it again.
        results: the latest duties that ended, oldest first.
        capacity: the value of further locks that can get a duty.
        halts: loan's chain → the first and last second of its latest halt.
        unused: holds the place of a field in stored states.
        last_view_s: the time of the latest view, while there are duties.
        misses: those whose penalties wait for other requests' outcomes (compensation.py).
    """

    tasks: tuple[DutyTask, ...] = ()
    encoded_roster: bytes = b""
    results: tuple[DutyResult, ...] = ()
    capacity: BigInt = 0
    halts: Mapping[ChainId, Inline[tuple[int, int]]] = field(default_factory=dict)
    unused: Mapping[ChainId, Inline[tuple[int, BigInt]]] = field(default_factory=dict)
    last_view_s: int = 0
    misses: OmitDefault[tuple[MissedDuty, ...]] = ()

    @property
    def roster(self) -> Roster:
        """The duties and the unclaimed premiums."""
        return _decode_roster(self.encoded_roster)
