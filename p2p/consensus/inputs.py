"""The inputs of the consensus state machine (the core), as values that can be recorded.

The application is the code that builds and validates the blocks' payloads.
"""

from dataclasses import dataclass

from p2p.types import History, Message, SignedObservation


@dataclass(frozen=True, slots=True)
class Started:
    """The core starts, and resumes from its log."""


@dataclass(frozen=True, slots=True)
class Received:
    """A committee member's message arrived over its authenticated stream."""

    member: int
    message: Message


@dataclass(frozen=True, slots=True)
class Observed:
    """A signed report of chain heads and prices arrived, from this keeper or another member."""

    observation: SignedObservation


@dataclass(frozen=True, slots=True)
class Ticked:
    """The core's deadline passed."""


@dataclass(frozen=True, slots=True)
class Retry:
    """Data that the application waited for may have arrived."""


@dataclass(frozen=True, slots=True)
class Close:
    """The epoch ended at a final view."""

    view: int


@dataclass(frozen=True, slots=True)
class Jump:
    """Recent final blocks and their proof, for a keeper too far behind to fetch every block."""

    history: History


@dataclass(frozen=True, slots=True)
class Shown:
    """The node set the chain heads that its heartbeats report, as (chain, height) pairs."""

    heads: tuple[tuple[int, int], ...]


@dataclass(frozen=True, slots=True)
class Resume:
    """The operator consented to continue without the blocks that this keeper cannot obtain."""


Input = Started | Received | Observed | Ticked | Retry | Close | Jump | Shown | Resume
