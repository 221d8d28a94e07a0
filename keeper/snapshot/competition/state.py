"""Define the replicated state of the keepers' commit-reveal auctions, and its encoding.

    round   collecting ──▶ revealing ──▶ awarded       opened in every view that needs one
    task    open ──▶ awarded ──▶ executed | voided

An award gives the best bidders turns, in rank order, to execute a liquidation.

Everything is bounded: rounds by their age, tasks by a constant, awards and `recent` by governance.
The annotations from `keeper.common.storage.codec` affect only the encoding.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Annotated

from keeper.common.storage.codec import BigInt, CacheItems, Codec, Grouped, Inline, OmitDefault
from keeper.common.units import ChainId
from keeper.snapshot.competition.duty_state import StandbyState
from keeper.snapshot.competition.missed_turns import MissedTurns
from keeper.snapshot.competition.order_state import NO_ORDERS, OrderAuctions
from keeper.snapshot.competition.tasks.silent_feeds import LastRounds
from keeper.snapshot.competition.tasks.task import AwardedRates, LiquidationTask
from keeper.snapshot.older_venues.outvoted import AwardPrices

AWARD_STATE = "award"
"""Its key in the agreed state."""
MAX_MERGED_CHARGES = 8_192
"""No penalty is dropped. While this many wait, twice the most duties, the rule awards no
order or duty, since only those add a penalty for a further beneficiary."""


Excused = Mapping[Inline[tuple[ChainId, bytes]], int]
"""(chain, member) → the highest block number up to which signing a wrong block is not slashed. An
empty member stands for all members.
"""
_Window = Annotated[int, Grouped("window")]


@dataclass(frozen=True, slots=True)
class Round:
    """An auction round that accepts no more commitments and waits for reveals.

    Args:
        view: the view in which the round was opened, which bids use to identify it.
        frozen: (bidder, commitment), sorted.
        opened: (bidder, revealed bids), sorted.
        age: the views since the commitments were frozen.
        closed: the view that froze them.
    """

    view: int
    frozen: tuple[tuple[bytes, bytes], ...]
    opened: tuple[tuple[bytes, bytes], ...] = ()
    age: int = 0
    closed: OmitDefault[int] = 0


@dataclass(frozen=True, slots=True)
class OpenAward:
    """An award that is not yet executed, voided or expired.

    Times are on the clock of the position's chain: seconds, or blocks for generation 1 contracts.

    Args:
        task: the task as it was when awarded.
        leaf: the award's Merkle leaf, which the contract records on execution.
        ranks: the keepers that may execute it, the winner first.
        price: the µUSD that the winner pays.
        lock: the part of the winner's bond that is at stake.
        start: the start of the winner's turn.
        exclusive: the length of the winner's turn.
        step: the length of each later rank's turn.
        open_at: the end of the last rank's turn.
        last: the award's expiry.
        liable: whether the winner can be slashed: in every view since the award, the account was
            unhealthy, liquidations were allowed, and the state of its chain was not stale. A
            recovery after the winner's turn counts only if the position is closed.
        void_until: the expiry of a pending decision that voids the award because the account has
            recovered, or 0 if there is none.
        is_backed: whether members have enough ranks to execute it in the winner's place (turns.py).
        prices: what shows an execution at an outvoted feed (older_venues).
    """

    task: LiquidationTask
    leaf: bytes
    ranks: tuple[bytes, ...]
    price: BigInt
    lock: BigInt
    start: _Window
    exclusive: _Window
    step: _Window
    open_at: _Window
    last: _Window
    liable: Annotated[bool, Grouped("liability")] = True
    void_until: Annotated[int, Grouped("liability")] = 0
    is_backed: OmitDefault[bool] = False
    prices: OmitDefault[AwardPrices | None] = None

    @property
    def turn_end(self) -> int:
        """The time from which the winner is no longer the only keeper that may execute it."""
        return self.start + self.exclusive


@dataclass(frozen=True, slots=True)
class BrokenHedge:
    """The side of a hedge that deleveraging has closed.

    Args:
        pool: the chain of the pool that needed the close.
        size: the closed size that the other side has yet to follow, negative for a short.
        until: the unix second until which that pool pays for closing the other side.
    """

    pool: ChainId
    size: BigInt
    until: int


BrokenHedges = Mapping[Inline[tuple[bytes, bytes]], BrokenHedge]
"""By (account, market)."""


@dataclass(frozen=True, slots=True)
class Charge:
    """A slashing penalty in wei, of which the beneficiary gets half. `task` names the offence."""

    task: bytes
    keeper: bytes
    amount: BigInt
    beneficiary: bytes


@dataclass(frozen=True, slots=True)
class SealedCharge:
    """A charge that the committee has signed, its Merkle leaf, and its expiry on the hub."""

    charge: Charge
    leaf: bytes
    until: int


@dataclass(frozen=True, slots=True)
class AwardState:
    """The auction state that each view passes to the next.

    Args:
        collecting: the view whose round takes commitments now, or 0.
        late: older rounds that still take commitments, oldest first. Each entry stands for one
            final view, and is 0 if that view's round is not open.
        revealing: rounds that wait for reveals, oldest first.
        tasks: tasks that are not awarded yet, riskiest first.
        awards: open awards, oldest first.
        recent: winners of the last awards, newest last.
        missed: each keeper's recent failures to execute an award or to reveal a bid.
        unused_windows: holds the place of a field in stored states.
        charges: penalties that did not fit into the view they were due in, oldest first.
        in_flight: penalties in flight to the hub, oldest first; one that expires is due again.
        nonce: the number of the next penalty.
        epoch: the committee term to which the rounds belong.
        excused: blocks whose signers are not slashed, as after a finality failure (false_heads.py).
        orders: the auctions of cross-chain orders, which share the rounds (orders.py).
        standby: the duties for standby orders, which share them too (duties.py).
        rates: the caps on the bonuses of hedged accounts (task_size.py).
        stale_views: for each market with tasks, the views since its price was last fresh.
        hedges: the hedges of which deleveraging has closed one side (deleveraging.py).
        last_rounds: when each traded market's feed has last published (silent_feeds.py).
    """

    collecting: int = 0
    late: tuple[int, ...] = ()
    revealing: tuple[Round, ...] = ()
    tasks: tuple[LiquidationTask, ...] = ()
    awards: CacheItems[tuple[OpenAward, ...]] = ()
    recent: tuple[bytes, ...] = ()
    missed: tuple[MissedTurns, ...] = ()
    unused_windows: tuple[tuple[ChainId, bytes, int, BigInt], ...] = ()
    charges: tuple[Charge, ...] = ()
    in_flight: tuple[SealedCharge, ...] = ()
    nonce: int = 0
    epoch: int = 0
    excused: OmitDefault[Excused] = field(default_factory=dict)
    orders: OmitDefault[OrderAuctions] = NO_ORDERS
    standby: OmitDefault[StandbyState] = field(default_factory=StandbyState)
    rates: OmitDefault[AwardedRates] = field(default_factory=dict)
    stale_views: OmitDefault[Mapping[bytes, int]] = field(default_factory=dict)
    hedges: OmitDefault[BrokenHedges] = field(default_factory=dict)
    last_rounds: OmitDefault[LastRounds] = field(default_factory=dict)

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        raw = _CODEC.encode(self)
        if self.awards:  # the next view reads this state, and need not decode thousands of awards
            rest = _CODEC.decode(_CODEC.encode(replace(self, awards=())))
            _recent.appendleft((raw, replace(rest, awards=self.awards)))
        return raw


_CODEC = Codec[AwardState](AwardState)
_NO_AUCTIONS = AwardState()
_recent = deque[tuple[bytes, AwardState]](maxlen=8)
"""The states that were last encoded or decoded: those of open views and competing proposals."""


def decode(raw: bytes) -> AwardState:
    """Decode a state, or raise ValueError."""
    state = next((state for known, state in tuple(_recent) if known == raw), None)
    if state is None:
        state = _CODEC.decode(raw)
        _recent.appendleft((raw, state))
    return state


def auctions_in(states: Mapping[str, bytes]) -> AwardState:
    """Return the auctions and awards among a snapshot's rule states."""
    raw = states.get(AWARD_STATE)
    return decode(raw) if raw else _NO_AUCTIONS
