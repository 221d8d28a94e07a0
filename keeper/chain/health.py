"""A chain's status, derived from its follower's events: the newest blocks and any errors.

The follower is `Chain.run`, which reads new blocks from the RPC endpoints.
"""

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
    Resumed,
    Retract,
    Stalled,
    Unfinal,
)
from keeper.chain.reads import head_age
from keeper.common.schedule import URGENT

log = structlog.get_logger(__name__)


class ChainHealth:
    """Follows one chain and records its status.

    Args:
        chain: the chain's client.
        on_event: called after each event has been applied.
    """

    def __init__(self, chain: Chain, on_event: Callable[[ChainEvent], None]) -> None:
        self.chain, self._listener = chain, on_event
        self.head: BlockRef | None = None
        """The newest block, as long as it is part of the chain."""
        self.time = 0
        """The chain's clock: unix seconds of the newest block seen."""
        self.final: BlockRef | None = None
        self.finality_error = ""
        """Why finality has stalled, or an empty string."""
        self._stall_cause = ""
        self._last_block_at: float | None = None
        """The time of the newest block's arrival, while the chain is stalled."""

    @property
    def stall_error(self) -> str:
        """Why the chain cannot be followed, or an empty string."""
        if self._last_block_at is None:
            return self._stall_cause or head_age(self.chain).stale
        seconds = int(trio.current_time() - self._last_block_at)
        return f"no new block for {seconds} s: {self._stall_cause}"

    @stall_error.setter
    def stall_error(self, error: str) -> None:
        self._stall_cause, self._last_block_at = error, None

    async def run(self) -> None:
        """Follow the chain until cancelled."""
        while True:
            await self.chain.run(self._on_event)  # returns only after a very deep reorg
            self.stall_error = "the chain reorganized blocks that were final"
            log.error("deep_reorg", chain=self.chain.id)
            await trio.sleep(URGENT.first_s)

    async def _on_event(self, event: ChainEvent) -> None:
        match event:
            case FinalizedBlock(ref):
                self.final, self.finality_error = ref, ""
            case Unfinal(_, reason):  # new blocks arrive, but none becomes final
                self.finality_error = f"nothing becomes final: {reason}"
                log.warning("nothing_final", chain=self.chain.id, why=reason)
            case Stalled(_, seconds, reason):
                self._stall_cause, self._last_block_at = reason, trio.current_time() - seconds
                log.warning("chain_stalled", chain=self.chain.id, seconds=seconds, why=reason)
            case Resumed():
                if self._last_block_at is not None:  # an error of another kind stays
                    self.stall_error = ""
            case DeepReorg(ref):
                self.stall_error = f"reorg below finality at {ref}"
                log.error("deep_reorg", chain=self.chain.id, block=ref.number)
            case Retract():  # a reorg removed the head
                self.head = None
            case Advance(header):
                self.head, self.time, self.stall_error = header.ref, header.timestamp, ""
        self._listener(event)
