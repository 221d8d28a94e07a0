"""The inputs of the consensus core, as values that can be queued and recorded.

Received  Observed  Retry  Close  Jump  Shown   ── from others
Started   Ticked                                ── made by the loop itself
"""

from dataclasses import dataclass

from p2p.types import History, Message, SignedObservation


@dataclass(frozen=True, slots=True)
class Started:
    """The machine starts."""


@dataclass(frozen=True, slots=True)
class Received:
    """A member's message arrived over its authenticated link."""

    member: int
    message: Message


@dataclass(frozen=True, slots=True)
class Observed:
    """A signed observation of one tick arrived, from this keeper or from gossip."""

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
    """A certified tail of the chain, for a keeper that is too far behind to fetch all of it."""

    history: History


@dataclass(frozen=True, slots=True)
class Shown:
    """The driver set what heartbeats carry: (chain, height) pairs."""

    heads: tuple[tuple[int, int], ...]


Input = Started | Received | Observed | Ticked | Retry | Close | Jump | Shown
