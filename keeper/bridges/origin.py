"""The interface for signing, verifying and delivering one chain's bridge messages. Pure.

    logs of final blocks ─▶ read ─▶ verify ─▶ FinalMessage, which the relayer stores
    FinalMessage.record ─▶ sign ─▶ SignedMessage: a frame for all other keepers
    peers' frames ─▶ receive ─▶ threshold reached ─▶ turn, delivery ─▶ forget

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
        name: a hash of the settings. The origin is read again from its start if it changes.
        chain, start: the origin, and the block from which it is read.
        addresses, topics: the log filter: contract addresses and first topics.
        keepers: the number of signers, which take turns to deliver.
        frame_size, frame_prefix: the size in bytes and the first bytes of every frame.
        checks: calls made at a recent block, to verify that no log up to it is missing.
    """

    name: bytes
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
class FinalMessage:
    """A message of a final block. `record` has all that its origin needs to sign it."""

    id: bytes
    destination: ChainId
    record: bytes
    block: BlockRef


@dataclass(frozen=True, slots=True)
class SignedMessage:
    """A transfer that this keeper signed, with its bridge and the frame of the signature."""

    bridge: Bridge
    transfer: Transfer
    frame: bytes


class Origin(Protocol):
    """One keeper's signing state for the messages of one chain."""

    @property
    def watch(self) -> OriginWatch:
        """The logs and checks to read."""

    @property
    def progress(self) -> bytes:
        """What the origin must remember of the logs that it has read."""

    def resume(self, progress: bytes) -> None:
        """Continue after an earlier `progress`, or from the start if it is empty."""

    def read(self, logs: Sequence[Log]) -> tuple[FinalMessage, ...]:
        """Return the served messages in the next logs of final blocks.

        Raises:
            ValueError: logs are missing or malformed. The origin must `resume`.
        """

    def verify(self, answers: Sequence[bytes], unfinal: Sequence[Log]) -> None:
        """Compare the logs that were read with the results (`answers`) of `watch.checks`.

        `unfinal` has the later logs up to the block of the checks. They are never signed.

        Raises:
            ValueError: logs are missing or forged. The origin must `resume`.
        """

    def sign(self, record: bytes) -> SignedMessage:
        """Sign a verified message, and collect peers' signatures until it is forgotten."""

    def receive(self, frame: bytes) -> Reason | None:
        """Process a peer's frame; return the reason if it is rejected."""

    def turn(self, message_id: bytes) -> int | None:
        """Return this keeper's place in the delivery order, or None without enough signatures."""

    def delivery(self, message_id: bytes) -> BridgeCall:
        """Return the call that delivers a message that has a `turn`."""

    def forget(self, message_id: bytes) -> None:
        """Forget a message's signatures."""
