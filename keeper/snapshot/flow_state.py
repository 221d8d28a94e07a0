"""The agreed state of the rule that decides flows. The pools' credits depend on it too."""

from collections.abc import Mapping
from dataclasses import dataclass

from keeper.common.storage.codec import BigInt, Codec, OmitDefault
from keeper.common.units import ChainId

FLOW_STATE = "flow"
"""Its key in the agreed state."""


@dataclass(frozen=True, slots=True)
class FlowOpening:
    """A leg that opens a position and is not filled yet. `risk` is the pool's, in µUSD."""

    chain: ChainId
    account: bytes
    flow: bytes
    market: bytes
    is_long: bool
    risk: BigInt
    committed: bool = False


@dataclass(frozen=True, slots=True)
class CountedClose:
    """The size of one position that flows have closed in a window, and its largest size then."""

    chain: ChainId
    market: bytes
    account: bytes
    window: int
    closed: BigInt
    largest: BigInt


@dataclass(frozen=True, slots=True)
class FlowRow:
    """A decided flow: its id, its outcome, and one bit per late leg."""

    flow: bytes
    outcome: int
    late: int = 0


@dataclass(frozen=True, slots=True)
class FlowState:
    """The decided flows by id, and the value that flows have traded per market in this period.

    A window is (chain, market, the period's number, the µUSD traded in it). `liquidated` has the
    (flow, leg) of each pledged close that a liquidation has made impossible to lock.
    """

    rows: tuple[FlowRow, ...] = ()
    windows: tuple[tuple[ChainId, bytes, int, int], ...] = ()
    openings: OmitDefault[tuple[FlowOpening, ...]] = ()
    closes: OmitDefault[tuple[CountedClose, ...]] = ()
    liquidated: OmitDefault[tuple[tuple[bytes, int], ...]] = ()

    def encode(self) -> bytes:
        """Return the canonical bytes."""
        return _CODEC.encode(self)

    @staticmethod
    def decode(raw: bytes) -> FlowState:
        """Return the state that `encode` wrote, or raise ValueError."""
        return _CODEC.decode(raw)


_CODEC = Codec[FlowState](FlowState)


def flows_in(states: Mapping[str, bytes]) -> FlowState:
    """Return the decided flows among a snapshot's rule states."""
    raw = states.get(FLOW_STATE)
    return FlowState.decode(raw) if raw else FlowState()
