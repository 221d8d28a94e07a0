"""The interface of a venue adapter: it reads legs from records and encodes decisions as calls.

    Records (one chain at one block) ──▶ VenueReader.legs ──▶ account → legs
    Decision under a seal, plan step ──▶ calls.py ──────────▶ Call (address, data)

An adapter handles one contract family. It reads only the records at the agreed block and never
queries an RPC node.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from keeper.common.legs import Leg
from keeper.common.units import ChainId
from keeper.settings.network import ChainSpec


class Records(Protocol):
    """The records of one chain at one block; `keeper.chain.index.table.Table` is one."""

    def get(self, address: bytes, *topics: bytes) -> bytes | None:
        """Return the data of the last event with exactly these topics, or None."""

    def records(self, address: bytes, topic: bytes) -> Iterator[tuple[tuple[bytes, ...], bytes]]:
        """Yield (indexed topics after the first, data) of one event of one contract, sorted."""

    def pieces(
        self, address: bytes, topic: bytes
    ) -> Iterable[Sequence[tuple[tuple[bytes, ...], bytes]]]:
        """Return the same records in immutable chunks, so that results can be cached per chunk."""


Tables = Mapping[ChainId, Records]


class VenueReader(Protocol):
    """Reads the legs that one contract family on one chain records."""

    def __call__(self, spec: ChainSpec, records: Records) -> dict[bytes, list[Leg]]:
        """Return account → its legs there, unsorted; empty if the chain has no such venue."""


@dataclass(frozen=True, slots=True)
class Call:
    """A contract call without gas, nonce, fee or key: keeper/transactions adds those."""

    chain: ChainId
    to: bytes
    data: bytes
