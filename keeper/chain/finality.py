"""The finality rule of a chain, which the operator chooses according to its risk.

Tag                  the chain's own `finalized` tag: proof-of-stake Ethereum and OP stack chains
DepthFinality(n)     n confirmations, for chains without a finality gadget; only probabilistic
LightClientFinality  the block that a light client has verified; the endpoints are not trusted
"""

from collections.abc import Callable
from dataclasses import dataclass

from keeper.chain.port import Header


@dataclass(frozen=True, slots=True)
class Tag:
    """The final block is the one that a quorum of endpoints reports as `finalized`."""


@dataclass(frozen=True, slots=True)
class DepthFinality:
    """A block is final after this many confirmations."""

    blocks: int

    def __post_init__(self) -> None:
        if self.blocks < 0:
            raise ValueError(f"depth {self.blocks} is negative")


@dataclass(frozen=True, slots=True)
class LightClientFinality:
    """The final block is the newest one verified by a light client, which `anchor` returns."""

    anchor: Callable[[], Header | None]


FinalityRule = Tag | DepthFinality | LightClientFinality
