"""The inputs of the circuit breakers, agreed at one tick. Money is in µUSD and time in seconds.

A curse halts a chain whose finality failed. breaker.py has the rules.
"""

from dataclasses import dataclass

from keeper.common.units import ChainId

FEED_EXCLUDED = "excluded by governance"


@dataclass(frozen=True, slots=True)
class OracleReading:
    """A market's price and 5-minute mean in 10**-8 USD, its age, and the spread of its reports."""

    market: bytes
    price: int
    age_s: int
    mean: int
    confidence_ppm: int = 0


@dataclass(frozen=True, slots=True)
class FeedReading:
    """A chain's feed, whether a venue trades at it, and why it is not trusted, if it is not."""

    chain: ChainId
    market: bytes
    is_traded: bool
    fault: str


@dataclass(frozen=True, slots=True)
class AgeReading:
    """How old the agreed state of a chain is."""

    chain: ChainId
    age_s: int


@dataclass(frozen=True, slots=True)
class FinalityBroken:
    """A chain reorganized a finalized block, or attested to two conflicting blocks."""

    chain: ChainId
    what: str


@dataclass(frozen=True, slots=True)
class CurseLifted:
    """Governance lifted the curse of a scope."""

    scope: bytes


@dataclass(frozen=True, slots=True)
class Shortfall:
    """Traders' debt beyond their collateral, when it was observed, and the insurance fund; µUSD."""

    chain: ChainId
    now: int
    owed: int
    insurance: int


@dataclass(frozen=True, slots=True)
class ClockReading:
    """The time of a chain's agreed block, in the unit that its contracts use."""

    chain: ChainId
    now: int


@dataclass(frozen=True, slots=True)
class CascadeReading:
    """Cascade multiplier in ppm; bad debt at a simulated fall, and the insurance fund, µUSD.

    The multiplier is the largest further price fall that liquidations cause, per unit of fall.
    """

    multiplier_ppm: int
    bad_debt: int
    insurance: int


@dataclass(frozen=True, slots=True)
class OutflowReading:
    """A venue's balance of an asset at the start of the window and now, and the window's end."""

    scope: bytes
    before: int
    now: int
    ends: int


@dataclass(frozen=True, slots=True)
class ExposureReading:
    """Collateral by bridge class (the trust model of its chain's bridge), µUSD."""

    classes: tuple[int, ...]


@dataclass(frozen=True, slots=True)
class ScopePaused:
    """The governor paused a scope, in a Breaker before version 7."""

    scope: bytes


@dataclass(frozen=True, slots=True)
class ScopeUnpaused:
    """The governor ended such a pause."""

    scope: bytes


@dataclass(frozen=True, slots=True)
class TimedPause:
    """The governor's last pause of a scope, and the unix time at which it ends or has ended."""

    scope: bytes
    until: int


@dataclass(frozen=True, slots=True)
class QuorumPause:
    """Whether the members have paused a scope."""

    scope: bytes
    is_paused: bool


Reading = (
    OracleReading
    | FeedReading
    | AgeReading
    | FinalityBroken
    | CurseLifted
    | Shortfall
    | ClockReading
    | CascadeReading
    | OutflowReading
    | ExposureReading
    | ScopePaused
    | ScopeUnpaused
    | TimedPause
    | QuorumPause
)
