"""Name the states of an owner's requests, and the reasons for which the rules do not serve one.

No outcome is hashed or agreed. A request for credit or a withdrawal stays open while it is refused,
and its reason follows from the newest view. A request to a pool is judged once, so a keeper
remembers that outcome.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from enum import StrEnum

from keeper.common.formatting import utc_time
from keeper.common.units import ChainId
from keeper.contracts.records.pool import PoolRequest

MAX_REMEMBERED = 4_096
"""Outcomes that a keeper remembers. They take about a megabyte.

Flood: each takes a request to a pool. The oldest is forgotten, and is then shown as unknown.
"""
_LAST_DATE = 2**33
"""A keeper's answer may have any number, and a larger one could not be shown as a date."""


class RequestKind(StrEnum):
    """A request that keepers judge."""

    LEND = "lend"
    LEAVE = "leave"
    CREDIT = "credit"
    WITHDRAW = "withdraw"


class RequestState(StrEnum):
    """A request's progress. `UNKNOWN` means that it has ended, and its outcome is forgotten."""

    WAITING = "waiting"
    ACCEPTED = "accepted"
    SERVED = "served"
    REFUSED = "refused"
    UNKNOWN = "unknown"


class Refusal(StrEnum):
    """Why a request waits, or why it was refused. `UNKNOWN` stands for a later release's code."""

    NOT_FINAL = "not_final"
    NOT_DOLLARS = "not_dollars"
    NOT_FREE = "not_free"
    NOT_HELD = "not_held"
    TOO_SMALL = "too_small"
    EXITING = "exiting"
    OPEN_REQUEST = "open_request"
    STALE_PRICE = "stale_price"
    BREAKER = "breaker"
    BAD_DEBT = "bad_debt"
    POOL_UNCOVERED = "pool_uncovered"
    NO_SHARES = "no_shares"
    NO_LIQUIDITY = "no_liquidity"
    BLOCKED = "blocked"
    UNKNOWN = "unknown"

    @classmethod
    def _missing_(cls, value: object) -> Refusal:
        """Read a later release's code, so that the rest of its keeper's answer is used."""
        return cls.UNKNOWN

    @property
    def text(self) -> str:
        """The reason as a clause."""
        return _TEXTS[self]


_TEXTS = {
    Refusal.NOT_FINAL: "keepers wait until it is final",
    Refusal.NOT_DOLLARS: "the account has too few dollars, and other tokens cannot be lent",
    Refusal.NOT_FREE: "positions, credits or debts need the collateral",
    Refusal.NOT_HELD: "the vault holds less for the account",
    Refusal.TOO_SMALL: "the amount is below the minimum",
    Refusal.EXITING: "the account is exiting a vault",
    Refusal.OPEN_REQUEST: "a request for credit or a withdrawal was open",
    Refusal.STALE_PRICE: "a price is missing, stale or in doubt",
    Refusal.BREAKER: "a circuit breaker has stopped such requests, or holds back collateral",
    Refusal.BAD_DEBT: "the pool's value depends on bad debts",
    Refusal.POOL_UNCOVERED: "the pool does not cover its positions",
    Refusal.NO_SHARES: "the account has no share of the pool",
    Refusal.NO_LIQUIDITY: "open positions need the pool's capital",
    Refusal.BLOCKED: "the account got a credit or a payment that the agreed state lacks",
    Refusal.UNKNOWN: "keepers give a reason that only a later release knows",
}


def blocked_text(until: int) -> str:
    """Return `Refusal.BLOCKED` as a clause, with the end of the block."""
    return (
        f"keepers pay no withdrawal of this account until {utc_time(min(abs(until), _LAST_DATE))},"
        f" because {Refusal.BLOCKED.text}"
    )


@dataclass(frozen=True, slots=True)
class PoolOutcome:
    """The end of a request to a pool. Without a `reason`, it has bought shares.

    `servable` is the µUSD that the account could have lent instead.
    """

    chain: ChainId
    request: PoolRequest
    reason: Refusal | None = None
    servable: int = 0


class RecentOutcomes:
    """The last `MAX_REMEMBERED` outcomes of final views."""

    def __init__(self) -> None:
        self._by_slot: dict[tuple[ChainId, bytes, int], PoolOutcome] = {}

    def add(self, outcomes: Iterable[PoolOutcome]) -> None:
        """Remember a view's outcomes, and forget the oldest."""
        for outcome in outcomes:
            slot = outcome.chain, outcome.request.account, outcome.request.place
            self._by_slot.pop(slot, None)
            self._by_slot[slot] = outcome
            if len(self._by_slot) > MAX_REMEMBERED:
                del self._by_slot[next(iter(self._by_slot))]

    def of(self, chain: ChainId, request: PoolRequest) -> PoolOutcome | None:
        """Return the outcome of a request as its contract has logged it."""
        outcome = self._by_slot.get((chain, request.account, request.place))
        # A committed request carries the later time at which it is priced.
        if outcome is None or outcome.request.at < request.at:
            return None
        is_same = (outcome.request.lend, outcome.request.part) == (request.lend, request.part)
        return outcome if is_same else None
