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
from keeper.common.schedule import URGENT, Schedule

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
        self._blocks, self._finals = Schedule(), Schedule()
        """The arrivals of new blocks and of final ones, and the faults that prevent them."""
        self._is_stalled = False

    @property
    def stall_error(self) -> str:
        """Why the chain cannot be followed, or an empty string."""
        if self._is_stalled:
            return f"no new block for {int(self._blocks.idle_s)} s: {self._blocks.failure}"
        return self._blocks.failure or head_age(self.chain).stale

    @property
    def finality_error(self) -> str:
        """Why finality has stalled, or an empty string."""
        return self._finals.failure

    def report(self, error: str) -> None:
        """Record why the chain cannot be followed. An empty string means that it can."""
        self._blocks.finish(error)
        self._is_stalled = False

    async def run(self) -> None:
        """Follow the chain until cancelled."""
        while True:
            await self.chain.run(self._on_event)  # returns only after a very deep reorg
            self.report("the chain reorganized blocks that were final")
            log.error("deep_reorg", chain=self.chain.id)
            await trio.sleep(URGENT.first_s)

    async def _on_event(self, event: ChainEvent) -> None:
        match event:
            case FinalizedBlock(ref):
                self.final = ref
                self._finals.succeed()
            case Unfinal(_, reason):  # new blocks arrive, but none becomes final
                self._finals.fail(f"nothing becomes final: {reason}")
                log.warning("nothing_final", chain=self.chain.id, why=reason)
            case Stalled(_, seconds, reason):
                self._blocks.fail(reason)
                self._blocks.start(seconds)
                self._is_stalled = True
                log.warning("chain_stalled", chain=self.chain.id, seconds=seconds, why=reason)
            case Resumed():
                if self._is_stalled:  # an error of another kind stays
                    self.report("")
            case DeepReorg(ref):
                self.report(f"reorg below finality at {ref}")
                log.error("deep_reorg", chain=self.chain.id, block=ref.number)
            case Retract():  # a reorg removed the head
                self.head = None
            case Advance(header):
                self.head, self.time = header.ref, header.timestamp
                self.report("")
        self._listener(event)
