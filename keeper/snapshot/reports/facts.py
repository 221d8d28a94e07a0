"""Define and encode a member's report, and the reports that the members have agreed on."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum
from functools import lru_cache

from keeper.common.legs import Leg
from keeper.common.storage.codec import BigInt, Codec, Inline, OmitDefault
from keeper.common.units import ChainId
from keeper.contracts.records.perps import CreditRequest

STATE_KEY = "reports"
"""The key of the agreed reports among a snapshot's rule states."""
MAX_ANSWERS = 16_384
"""Agreed facts of endangered accounts, which take about 2 MB. Every view reads all of them.

Flood: each endangered account with $100 can add two. The smallest accounts' answers are dropped,
and members raise `answers_full`.
"""
MAX_CONFIRMED = 512
"""Agreed confirmed deposits, and advances. Further deposits wait for a place or for finality.

Flood: each deposit of $100 can take a place until it is final. Members keep half of the places for
larger deposits, and raise `backlog` when they turn a small one away.
"""


class FactKind(IntEnum):
    """The events of a fact. `CONFIRMED` has the deposits with their chain's `confirmations`."""

    TRADES, DEPOSITS, CONFIRMED, CANCELLED = range(4)

    @property
    def is_sum(self) -> bool:
        """Whether a level implies every lower one."""
        return self in (FactKind.DEPOSITS, FactKind.CONFIRMED)


FactKey = tuple[FactKind, ChainId, bytes, bytes, bytes]
"""(kind, chain, account, vault, token). The last two are empty for trades."""
SeenRequest = tuple[ChainId, bytes, BigInt, int]
"""(chain, account, limit, nonce) of a request for credit."""


@dataclass(frozen=True, slots=True)
class Fact:
    """Absolute values, which stay true while the cut advances.

    Args:
        level: the vault's sum of the deposits, the block of the last trade, or the nonce that the
            last cancellation of a withdrawal has logged. All only rise.
        positions: (market, size, quote, funding) of each position that changed above the cut.
        realised: the account's realised sum after that block, or nothing if it is unchanged.
    """

    level: BigInt
    positions: OmitDefault[tuple[tuple[bytes, BigInt, BigInt, BigInt], ...]] = ()
    realised: OmitDefault[tuple[BigInt, ...]] = ()

    def follows(self, earlier: Fact) -> bool:
        """Return whether new blocks or a later cut explain the difference, without a reorg."""
        if self.level != earlier.level:
            return self.level > earlier.level
        return {*self.positions, *self.realised} <= {*earlier.positions, *earlier.realised}


NO_FACT = Fact(0)
"""What a member reports for an agreed fact of which it sees no event."""
Facts = Mapping[Inline[FactKey], Fact]


@dataclass(frozen=True, slots=True)
class MemberReport:
    """One member's report.

    Args:
        confirms: the chains whose agreed facts it sees, apart from those that `facts` corrects.
        requests: unanswered requests for credit.
        facts: corrections and new facts.
        view: the view whose agreed facts it has compared with its own.
    """

    confirms: tuple[ChainId, ...] = ()
    requests: tuple[SeenRequest, ...] = ()
    facts: Facts = field(default_factory=dict)
    view: int = 0


@dataclass(frozen=True, slots=True)
class DepositAdvance:
    """An advance, which ends when the final sum of the deposits reaches `level`.

    Args:
        level: the sum of the deposits up to which they count.
        price_e8: the token's price, at which the advance uses the allowance.
        granted_s: the unix second at which it last rose.
        allowance: its chain's allowance until it was lost.
        lost: the µUSD of the allowance that it keeps until the governor acts, or 0.
    """

    level: BigInt
    price_e8: int
    granted_s: int
    allowance: int
    lost: int = 0


@dataclass(frozen=True, slots=True)
class AgreedReports:
    """The agreed state. `doubted` has the unix second since which a fact has lacked support."""

    facts: Facts = field(default_factory=dict)
    doubted: Mapping[Inline[FactKey], int] = field(default_factory=dict)
    advances: Mapping[Inline[FactKey], DepositAdvance] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Unfinalized:
    """What the rules of one view know of the blocks above the cut.

    Args:
        facts: the agreed facts.
        requests: the requests for credit that f + 1 members report in this view.
        advanced: account → its advances, as collateral.
        vanished: the accounts with an advance whose deposit the members no longer see.
        current: the chains that f + 1 members have read up to the head in this view.
    """

    facts: Facts = field(default_factory=dict)
    requests: Sequence[CreditRequest] = ()
    advanced: Mapping[bytes, Sequence[Leg]] = field(default_factory=dict)
    vanished: frozenset[bytes] = frozenset()
    current: frozenset[ChainId] = frozenset()


REPORT_CODEC = Codec[MemberReport](MemberReport, blank=MemberReport())
_AGREED_CODEC = Codec[AgreedReports](AgreedReports, blank=AgreedReports())


@lru_cache(maxsize=64)  # the members of a view mostly report the same
def decode_report(raw: bytes) -> MemberReport:
    """Return a member's report. Malformed bytes report nothing."""
    try:
        return REPORT_CODEC.decode(raw)
    except ValueError:
        return MemberReport()


@lru_cache(maxsize=8)
def _decoded(raw: bytes) -> list[AgreedReports]:
    """Return the cache entry of a state, so that the next view need not decode it."""
    return []


def encode_agreed(agreed: AgreedReports) -> bytes:
    """Return the canonical bytes, which are empty while nothing is reported."""
    raw = _AGREED_CODEC.encode(agreed)
    _decoded(raw)[:] = [agreed]
    return raw


def agreed_in(states: Mapping[str, bytes]) -> AgreedReports:
    """Return the reports among a snapshot's rule states. Their mappings are in no fixed order."""
    entry = _decoded(raw := states.get(STATE_KEY, b""))
    if not entry:
        entry.append(_AGREED_CODEC.decode(raw))
    return entry[0]
