"""Define liquidation tasks: the positions to close, which are the same for every keeper.

A task is auctioned, and the award names the keepers that may execute it.

    unhealthy account ──▶ the closes that reach the target (selection.py) ──▶ one task each
    subject = keccak(chain, account, venue, market)              the position's id in bids
    task    = keccak(type, network, epoch, view, subject, kind)  view: first in which it is open

A subject has at most one open task. Its id is fixed until it is executed or cancelled, or the
account recovers. Its size is recomputed in every snapshot until it is awarded.

`mmr` is an account's maintenance margin without offsets between venues. "The target" above is the
health factor that a liquidation restores. A task's price is the winner's bid. With a leg's `rate`,
its value in µUSD is size · price / divisor.
"""

from collections.abc import Mapping
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import lru_cache
from typing import Annotated

from keeper.common.formulas.bond_locks import lock_for, price_within
from keeper.common.hashing import abi_hash, type_hash
from keeper.common.legs import Leg, LegKind
from keeper.common.storage.codec import BigInt, Grouped, Inline, OmitDefault
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.settings.parameters import Parameters
from keeper.snapshot.decisions import Context

LIQUIDATE = 1
"""The one kind of task so far: reduce a perp position."""
MAX_LEGS = 4
"""Maximum positions of one account that are tasks at once. The rest follow when these close."""
MAX_TASKS = 256
"""Maximum tasks that are not yet awarded: as many as eight keepers cover with 32 bids each.

Flood: each account with $100 can become unhealthy, and pays the bonus for that. The smallest wait,
and members raise `backlog` after a minute.
"""
Market = tuple[ChainId, bytes, bytes]
"""(chain, venue, market)."""
Position = tuple[ChainId, bytes, bytes, bytes]
"""(chain, account, venue, market)."""
AwardedRates = Mapping[Inline[tuple[bytes, bytes]], int]
"""(account, underlying) → the lowest bonus in ppm of the awards since the account was healthy."""

_TASK = type_hash("Task(bytes32 network,uint32 epoch,uint64 view,bytes32 subject,uint8 kind)")
_SUBJECT = type_hash("Subject(uint64 chain,bytes32 account,address venue,bytes32 market)")
PERP = LegKind.PERP  # an enum lookup is slow

_Amount = Annotated[BigInt, Grouped("amounts")]


@dataclass(frozen=True, slots=True)
class Target:
    """The object of a task or of a bid in advance: one account's position at one venue."""

    chain: ChainId
    account: bytes
    venue: bytes
    market: bytes

    @property
    def subject(self) -> bytes:
        """Return the 32 bytes that bids name it by."""
        return _subject(*self.position)

    @property
    def position(self) -> Position:
        """The fields as a tuple, which is several times faster to build and to look up."""
        return self.chain, self.account, self.venue, self.market


@lru_cache(maxsize=4 * MAX_TASKS)  # the open tasks, which every view names many times
def _subject(chain: ChainId, account: bytes, venue: bytes, market: bytes) -> bytes:
    types = ("bytes32", "uint64", "bytes32", "address", "bytes32")
    return abi_hash(types, (_SUBJECT, chain, account, venue, market))


@dataclass(frozen=True, slots=True)
class RequiredClose:
    """The part of a position to close: size, value in µUSD, and the bonus assumed for it.

    The last four fields are those of `LiquidationTask`.
    """

    target: Target
    size: int
    value: int
    bonus_ppm: int
    pool: int = 0
    is_short: bool = False
    awaits: tuple[bytes, ...] = ()
    seen_size: int = 0


@dataclass(frozen=True, slots=True)
class LiquidationTask:
    """A position that must be reduced.

    Args:
        id: 32 bytes.
        target: the position.
        view: the view in which it was first open.
        size: how much to close, 10**-decimals of the market.
        value: the same in µUSD at the agreed price.
        bonus: what closing it pays, µUSD.
        reserve: minimum price, µUSD.
        lock: bond the winner puts at stake, in the bond's smallest unit.
        age: the views for which it was open while keepers could take awards.
        pool: for automatic deleveraging, the chain of the pool that refunds the bonus; otherwise 0.
        is_short: for automatic deleveraging, whether the position is a short.
        awaits: for the other side of a hedge, the tasks of its first side that are not final yet.
        seen_size: from contract version 5 on, the signed position from which `size` is closed.
    """

    id: bytes
    target: Target
    view: int
    size: _Amount
    value: _Amount
    bonus: _Amount
    reserve: _Amount
    lock: _Amount
    age: OmitDefault[int] = 0
    pool: OmitDefault[int] = 0
    is_short: OmitDefault[bool] = False
    awaits: OmitDefault[tuple[bytes, ...]] = ()
    seen_size: OmitDefault[BigInt] = 0

    @property
    def bonus_ppm(self) -> int:
        """Return the bonus as a share of the value."""
        return ceil_div(self.bonus * PPM, max(1, self.value))

    def left_to_close(self, position: int) -> int:
        """Return the size that its award would close of a signed position, as the venue does."""
        if not self.seen_size:
            return self.size
        closed = abs(self.seen_size) - (position if self.seen_size > 0 else -position)
        return max(0, min(self.size, self.size - closed))


AwardedTasks = Mapping[Position, LiquidationTask]


@lru_cache(maxsize=4 * MAX_TASKS)
def task_id(network: bytes, epoch: int, view: int, subject: bytes) -> bytes:
    """Return the id of a task."""
    types = ("bytes32", "bytes32", "uint32", "uint64", "bytes32", "uint8")
    return abi_hash(types, (_TASK, network, epoch, view, subject, LIQUIDATE))


def final_size(context: Context, target: Target) -> int:
    """Return the signed size of a position at the cut."""
    return sum(
        leg.size
        for leg in context.legs.get(target.account, ())
        if (leg.chain, leg.venue, leg.market) == (target.chain, target.venue, target.market)
    )


def bond_lock(value: int, price: int, parameters: Parameters) -> int:
    """Return the bond to lock for closing `value` at `price` µUSD, in the bond's smallest unit."""
    return lock_for(value, price, parameters.competition)


def covered_price(bond: int, parameters: Parameters) -> int:
    """Return the highest price, µUSD, whose own lock fits into this many of the bond's units."""
    return price_within(bond, parameters.competition)


def is_closable(leg: Leg, markets: AbstractSet[Market]) -> bool:
    """Return whether a leg is an open position in one of some markets."""
    is_position = leg.kind is PERP and leg.size != 0
    return is_position and (leg.chain, leg.venue, leg.market) in markets


def target_of(account: bytes, leg: Leg) -> Target:
    """Return an account's position as the object of a task."""
    return Target(leg.chain, account, leg.venue, leg.market)


def make_task(context: Context, view: int, part: RequiredClose) -> LiquidationTask:
    """Return the task of closing a part of a position, with its reserve and lock.

    From contract version 2 on, the award names the bonus. Older contracts pay
    the venue's own bonus, of which only the minimum is certain. The reserve price is a share of the
    minimum bonus, so that bids placed in advance reach it after any price fall.
    """
    target, value = part.target, part.value
    min_bonus = value * context.parameters.liquidation.bonus_ppm // PPM
    includes_bonus = context.network.contracts.award_names_bonus
    bonus = value * part.bonus_ppm // PPM if includes_bonus else min_bonus
    min_bonus = min(min_bonus, bonus)  # the bonus for a hedge can be below the usual minimum
    reserve = ceil_div(min_bonus * context.parameters.competition.reserve_ppm, PPM)
    names_position = context.network.contracts_on(target.chain).award_names_position
    return LiquidationTask(
        id=task_id(context.network.id, context.epoch, view, target.subject),
        target=target,
        view=view,
        size=part.size,
        value=value,
        bonus=bonus,
        reserve=reserve,
        lock=bond_lock(value, reserve, context.parameters),
        pool=part.pool,
        is_short=part.is_short,
        awaits=part.awaits,
        seen_size=part.seen_size if names_position else 0,
    )
