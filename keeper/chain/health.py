"""A chain's status, derived from its follower's events: the newest blocks and any errors."""

from collections.abc import Callable

import structlog
import trio

from keeper.chain.port import (
    Advance,
    BlockRef,
    Chain,
    ChainEvent,
    DeepReorg,
    FinalizedBlock,
    Retract,
    Stalled,
    Unfinal,
)

log = structlog.get_logger(__name__)

RETRY_S = 0.5
"""The pause after an endpoint's fault: half a block of the fastest supported chain."""


class ChainHealth:
    """Follows one chain and records its status.

    Args:
        chain: the chain's client.
        heard: called after each event has been applied.
    """

    def __init__(self, chain: Chain, on_event: Callable[[ChainEvent], None]) -> None:
        self.chain, self._listener = chain, on_event
        self.head: BlockRef | None = None
        """The newest block, as long as it is part of the chain."""
        self.time = 0
        """The chain's clock: unix seconds of the newest block seen."""
        self.final: BlockRef | None = None
        self.stall_error, self.finality_error = "", ""
        """Why the chain cannot be followed, and why its finality has stalled; or empty strings."""

    async def run(self) -> None:
        """Follow the chain until cancelled."""
        while True:
            await self.chain.run(self._on_event)
            self.stall_error = "the chain went back beyond what it had made final"
            log.error("deep_reorg", chain=self.chain.id)
            await trio.sleep(RETRY_S)

    async def _on_event(self, event: ChainEvent) -> None:
        match event:
            case FinalizedBlock(ref):
                self.final, self.finality_error = ref, ""
            case Unfinal(_, reason):
                self.finality_error = f"nothing becomes final: {reason}"
                log.warning("nothing_final", chain=self.chain.id, why=reason)
            case Stalled(_, seconds, reason):
                self.stall_error = f"no new block for {seconds} s: {reason}"
                log.warning("chain_stalled", chain=self.chain.id, seconds=seconds, why=reason)
            case DeepReorg(ref):
                self.stall_error = f"reorg below finality at {ref}"
                log.error("deep_reorg", chain=self.chain.id, block=ref.number)
            case Retract():
                self.head = None
            case Advance(header):
                self.head, self.time, self.stall_error = header.ref, header.timestamp, ""
        self._listener(event)
