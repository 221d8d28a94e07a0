"""The interface for signing, verifying and delivering one chain's bridge messages. Pure.

    logs of final blocks ─▶ process_logs ─▶ SignedMessage: frames for all other keepers
    peers' frames ─▶ receive ─▶ threshold reached ─▶ ready: deliveries and this keeper's turn
    undelivered: signed and not known to have arrived ─▶ forget(id) ─▶ removed

The relayer (`relayer.py`) reads the chains, keeps time and sends.
"""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Protocol

from keeper.bridges.port import Bridge, BridgeCall, Transfer
from keeper.chain.port import BlockRef, Call, Log
from keeper.common.reasons import Reason
from keeper.common.units import BlockNumber, ChainId

MAX_EARLY_FRAMES = 64
"""Frames kept per signer for messages that are not final here yet; the oldest are dropped."""


@dataclass(frozen=True, slots=True)
class OriginWatch:
    """The logs that the relayer reads for an origin, and the format of its frames.

    Args:
        chain, start: the origin, and the block from which it is read.
        addresses, topics: the log filter: contract addresses and first topics.
        keepers: the number of signers, which take turns to deliver.
        frame_size, frame_prefix: the size in bytes and the first bytes of every frame.
        checks: calls made at a recent block, to verify that no log up to it is missing.
    """

    chain: ChainId
    start: BlockNumber
    addresses: tuple[bytes, ...]
    topics: tuple[bytes, ...]
    keepers: int
    frame_size: int
    frame_prefix: bytes
    checks: tuple[Call, ...] = ()

    def matches(self, frame: bytes) -> bool:
        """Return whether a frame's size and prefix are those of this origin."""
        return len(frame) == self.frame_size and frame.startswith(self.frame_prefix)


@dataclass(frozen=True, slots=True)
class SignedMessage:
    """A message that this keeper signed, with its signature frame and its origin block."""

    id: bytes
    frame: bytes
    block: BlockRef


@dataclass(frozen=True, slots=True)
class ReadyDelivery:
    """A delivery with enough signatures. `turn` is this keeper's position in the round-robin."""

    id: bytes
    turn: int
    send: BridgeCall


class Origin(Protocol):
    """One keeper's signing state for the messages of one chain."""

    @property
    def watch(self) -> OriginWatch:
        """The logs and checks to read."""
        ...

    def process_logs(
        self, logs: Sequence[Log], answers: Sequence[bytes], unfinal: Sequence[Log] = ()
    ) -> tuple[SignedMessage, ...]:
        """Process the logs of new final blocks, and the results (`answers`) of `watch.checks`.

        `unfinal` has the later logs up to the block of the checks. They are never signed.

        Raises:
            ValueError: logs are missing or forged. The state is reset and must be read again.
        """
        ...

    def receive(self, frame: bytes) -> Reason | None:
        """Process a peer's frame; return the reason if it is rejected."""
        ...

    def ready(self) -> tuple[ReadyDelivery, ...]:
        """Return the deliveries that have enough signatures, oldest first."""
        ...

    def undelivered(self) -> tuple[tuple[Bridge, Transfer], ...]:
        """Return the signed transfers not known to have arrived, each with its bridge."""
        ...

    def frames(self) -> tuple[bytes, ...]:
        """Return this keeper's frames for undelivered messages, in the order of `undelivered`."""
        ...

    def forget(self, message_id: bytes) -> None:
        """Forget a transfer. The relayer also bounds the undelivered ones in this way."""
        ...
