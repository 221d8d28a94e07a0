"""The auctions' agreed state and its canonical encoding: rounds, open tasks and open awards.

    round   collecting ──▶ revealing ──▶ awarded       opened in every view that needs one
    task    open ──▶ awarded ──▶ executed | voided

Everything is bounded: rounds by their age, tasks and awards by constants, `recent` by governance.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache
from typing import Annotated

from keeper.common.codec import BigInt, Codec, Grouped, Inline, OmitDefault
from keeper.common.units import ChainId
from keeper.snapshot.competition.missed_turns import MissedTurns
from keeper.snapshot.competition.order_state import NO_ORDERS, OrderAuctions
from keeper.snapshot.competition.task import LiquidationTask

MAX_CHARGES = 1024
"""Penalties that may wait for a place in a view: 31 keepers failing for half a minute."""


Excused = Mapping[Inline[tuple[ChainId, bytes]], int]
"""(chain, member) → highest block number that is excused; an empty member stands for all."""
_Window = Annotated[int, Grouped("window")]


@dataclass(frozen=True, slots=True)
class Round:
    """A round whose commitments are frozen.

    Args:
        view: the view it was opened in; bids name it.
        frozen: (bidder, commitment), sorted.
        opened: (bidder, revealed body), sorted.
        age: views since it was frozen.
    """

    view: int
    frozen: tuple[tuple[bytes, bytes], ...]
    opened: tuple[tuple[bytes, bytes], ...] = ()
    age: int = 0


@dataclass(frozen=True, slots=True)
class OpenAward:
    """An award that has not ended on its chain.

    Args:
        task: what it is for, as it was when awarded.
        leaf: what its chain records when it is executed.
        ranks: the keepers that may execute it, the winner first.
        price: µUSD the winner pays.
        lock: the winner's bond at stake.
        start, exclusive, step, open_at, last: windows by the target chain's clock.
        liable: whether the winner can be charged: in every view since the award, the account was
            unhealthy, liquidations were allowed, and the state of its chain was not old.
        void_until: block until which an attestation that ends it is on its way; 0: none.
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


@dataclass(frozen=True, slots=True)
class Charge:
    """A penalty that is due for a task or commitment, in bond units. The beneficiary gets half."""

    task: bytes
    keeper: bytes
    amount: BigInt
    beneficiary: bytes


@dataclass(frozen=True, slots=True)
class SealedCharge:
    """A sealed charge, its leaf, and its expiry on the hub."""

    charge: Charge
    leaf: bytes
    until: int


@dataclass(frozen=True, slots=True)
class AwardState:
    """The state of the award rule.

    Args:
        collecting: view whose round takes commitments now; 0: none.
        late: older rounds for which no commitment was reported yet, oldest first.
        revealing: frozen rounds, oldest first.
        tasks: open and not awarded, riskiest first.
        awards: open awards, sorted by task id.
        recent: winners of the last awards, newest last.
        missed: recent missed turns, by keeper.
        windows: (chain, market, window, µUSD awarded in it), sorted.
        charges: penalties that did not fit into the view they were due in, oldest first.
        in_flight: penalties in flight to the hub, oldest first; one that expires is due again.
        nonce: numbers penalties.
        epoch: the epoch of the rounds.
        excused: false heads that are not charged (false_heads.py).
        orders: the auctions of cross-chain orders, which share the rounds (orders.py).
    """

    collecting: int = 0
    late: tuple[int, ...] = ()
    revealing: tuple[Round, ...] = ()
    tasks: tuple[LiquidationTask, ...] = ()
    awards: tuple[OpenAward, ...] = ()
    recent: tuple[bytes, ...] = ()
    missed: tuple[MissedTurns, ...] = ()
    windows: tuple[tuple[ChainId, bytes, int, BigInt], ...] = ()
    charges: tuple[Charge, ...] = ()
    in_flight: tuple[SealedCharge, ...] = ()
    nonce: int = 0
    epoch: int = 0
    excused: OmitDefault[Excused] = field(default_factory=dict)
    orders: OmitDefault[OrderAuctions] = NO_ORDERS

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        return _CODEC.encode(self)


_CODEC = Codec[AwardState](AwardState)
decode = lru_cache(maxsize=8)(_CODEC.decode)
