"""Find out when a transfer's stage is final, without reading the state of a final block.

A stage that was read at a head is final once that block is. An expired transfer leaves no log, so
this is the only evidence of a refund. After a restart, the wait begins again.
"""

from dataclasses import dataclass

from keeper.bridges.port import Stage, Transfer
from keeper.chain.port import BlockRef, Chain


@dataclass(frozen=True, slots=True)
class _FirstSeen:
    transfer: bytes
    stage: Stage
    block: BlockRef


class FinalStages:
    """The block of its destination at which each open shipment was first seen to have ended."""

    def __init__(self) -> None:
        self._seen: dict[bytes, _FirstSeen] = {}

    def record(self, shipment: bytes, transfer: Transfer, stage: Stage, head: BlockRef) -> None:
        """Note the stage that a head shows."""
        seen = self._seen.get(shipment)
        if seen is None or (seen.transfer, seen.stage) != (transfer.id, stage):
            self._seen[shipment] = _FirstSeen(transfer=transfer.id, stage=stage, block=head)

    async def is_final(self, shipment: bytes, chain: Chain, final: BlockRef) -> bool:
        """Return whether the recorded stage is final. It is forgotten if its block was orphaned.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        block = self._seen[shipment].block
        if block.number > final.number:
            return False
        (canonical,) = await chain.by_number([block.number])
        if canonical.ref != block:
            self.forget(shipment)
        return canonical.ref == block

    def forget(self, shipment: bytes) -> None:
        """Drop a shipment's record."""
        self._seen.pop(shipment, None)
