"""Merge the contract reads of concurrent trio tasks at one block into one aggregated call."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field

import trio

from keeper.chain.port import Call as Read
from keeper.chain.port import Chain, Header
from keeper.chain.reads import read
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.venues.port import outputs

VIEW_GAS = 1_000_000
"""The gas limit of a view function that may belong to any account, such as an oracle."""
_SCHEDULER_TURNS = 12
"""How long a batch stays open. Tasks that were started together reach it within this many turns."""


@dataclass(slots=True)
class _ReadBatch:
    reads: list[Read] = field(default_factory=list)
    done: trio.Event = field(default_factory=trio.Event)
    result: list[bytes] | RemoteFault | None = None


class BlockReader:
    """Reads contracts at the block `head`. Providers bill each call, so reads are merged.

    `known` has outputs of that block that need no request.
    """

    def __init__(
        self, chain: Chain, head: Header, known: Mapping[Read, bytes] | None = None
    ) -> None:
        self.chain, self.head, self._known = chain, head, known or {}
        self._open: _ReadBatch | None = None

    async def __call__(self, reads: Sequence[Read]) -> list[bytes]:
        """Return each read's output, which is empty if the call failed.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        if all(call in self._known for call in reads):
            return [self._known[call] for call in reads]
        is_first = self._open is None
        batch = self._open = self._open or _ReadBatch()
        start = len(batch.reads)
        batch.reads += reads
        if is_first:
            await self._send(batch)
        await batch.done.wait()
        if batch.result is None:
            raise RemoteFault(f"chain {self.chain.id}", Reason.UNREACHABLE, "a read was cancelled")
        if isinstance(batch.result, RemoteFault):
            raise batch.result
        return batch.result[start : start + len(reads)]

    async def views(self, reads: Sequence[Read]) -> list[bytes]:
        """Return the outputs of view functions, each with `VIEW_GAS`, in a request of their own.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        if all(call in self._known for call in reads):
            return [self._known[call] for call in reads]
        reading = await read(self.chain, reads, self.head.ref, gas=VIEW_GAS)
        return [result.output if result.ok else b"" for result in reading.results]

    async def _send(self, batch: _ReadBatch) -> None:
        try:
            for _ in range(_SCHEDULER_TURNS):
                await trio.lowlevel.checkpoint()
            self._open = None
            batch.result = await outputs(self.chain, batch.reads, self.head.ref)
        except RemoteFault as fault:
            batch.result = fault
        finally:
            if self._open is batch:
                self._open = None
            batch.done.set()


class CachingReader(BlockReader):
    """Keeps its outputs, so that a repeated read needs no request."""

    def __init__(self, chain: Chain, head: Header) -> None:
        super().__init__(chain, head)
        self._outputs: dict[Read, bytes] = {}

    async def __call__(self, reads: Sequence[Read]) -> list[bytes]:
        """Return each read's output, as `BlockReader` does."""
        new = [call for call in reads if call not in self._outputs]
        self._outputs.update(zip(new, await super().__call__(new), strict=True))
        return [self._outputs[call] for call in reads]
