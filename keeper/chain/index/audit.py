"""Check the log-based index against state proofs, one batch of storage slots at a time.

    table at a final block ─▶ balances, positions ─▶ contract, slot, expected value
                              one batch per check ─▶ state proof under that block's root
                                                                 └▶ descriptions of mismatches

The index's table holds records: the latest contract event per address and topics. A `Row` holds
the indexed arguments and the data of one record.

Endpoints can agree on false logs, but cannot forge a proof. A fabricated record, or an account
whose last event was withheld, is detected when its batch is checked. An account that is withheld
entirely is not; verifying receipts covers that case.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import chain as concatenate
from itertools import islice, repeat
from typing import NamedTuple

from keeper.chain.index.table import Table
from keeper.chain.port import BlockRef, Chain, Header
from keeper.chain.storage import MAX_SLOTS, audit, vyper_slot
from keeper.common.storage.rows import Row
from keeper.contracts.port import Records
from keeper.contracts.records.events import WORD_BYTES, address, signed, unsigned
from keeper.contracts.records.perps import POSITION_TOPIC, REALISED_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC, vaults
from keeper.settings.network import ChainSpec

VAULT_BALANCES = 2
PERPS_MARKET_INDEX, PERPS_HOLDINGS, PERPS_REALISED = 19, 23, 28
"""The storage slots that the compiler assigns to these mappings of Vault.vy and Perps.vy."""
_WORD_MODULUS = 1 << 256
_SHAPES = {BALANCE_TOPIC: (2, 1), REALISED_TOPIC: (1, 1), POSITION_TOPIC: (2, 3)}
"""The indexed arguments and the least data words of each audited event."""
_Record = tuple[tuple[bytes, bytes], Row]
"""A contract and a topic, and one of their rows."""


class AuditEntry(NamedTuple):
    """A record of the index, and its place in a mapping of the contract."""

    noun: str
    contract: bytes
    mapping: int
    account: bytes
    further_keys: tuple[bytes | int, ...]
    value: int

    @property
    def slot(self) -> int:
        """The storage slot."""
        return vyper_slot(self.mapping, self.account, *self.further_keys)


class ProvenBatch(NamedTuple):
    """Some records, and the proven values of their slots at a block, by contract and slot."""

    block: BlockRef
    records: Sequence[_Record]
    values: Mapping[tuple[bytes, int], int]


@dataclass(slots=True)
class Auditor:
    """Audits the records of one chain in rotation.

    Args:
        spec: the chain's contracts.
        chain: the source of the proofs.
    """

    spec: ChainSpec
    chain: Chain
    _cursor: int = 0
    _pass_records: object = None
    """The records at the start of the current pass over all batches."""
    _proven_records: object = None
    """The records that were proven in one whole pass without changing."""
    _market_indices: dict[bytes, int] = field(default_factory=dict)

    @property
    def is_within_pass(self) -> bool:
        """Whether further batches follow before the rotation begins again."""
        return self._cursor > 0

    def has_proven(self, records: Table) -> bool:
        """Return whether all of these records were proven, and none has changed since."""
        return records.events is self._proven_records

    async def check(self, records: Table, at: Header) -> tuple[str, ...]:
        """Check the next batch of records against the state at their block, and return mismatches.

        Raises:
            RemoteFault: no endpoint returns a valid proof.
        """
        return self.compare(await self.prove(records, at), records)

    async def prove(self, records: Table, at: Header) -> ProvenBatch:
        """Prove the slots of the next batch of records, at their block or a later one.

        Raises:
            RemoteFault: no endpoint returns a valid proof.
        """
        rows = list(islice(self._records(records), self._cursor, self._cursor + MAX_SLOTS))
        well_formed = list(filter(_is_well_formed, rows))
        await self._load_market_indices(well_formed, at)
        batch = list(self._entries(well_formed))
        if self._cursor == 0:
            self._pass_records = records.events
        values: dict[tuple[bytes, int], int] = {}
        for contract in sorted({entry.contract for entry in batch}):
            expected = {entry.slot: entry.value for entry in batch if entry.contract == contract}
            others = {it.slot: it.proven for it in await audit(self.chain, contract, expected, at)}
            values |= {(contract, slot): value for slot, value in (expected | others).items()}
        # Advance only now, so that a batch whose proof failed is retried.
        self._cursor = self._cursor + len(rows) if len(rows) == MAX_SLOTS else 0
        if self._cursor == 0 and self._pass_records is records.events:
            self._proven_records = records.events
        return ProvenBatch(at.ref, well_formed, values)

    def compare(self, batch: ProvenBatch, records: Table) -> tuple[str, ...]:
        """Describe where the table at a batch's block differs from the proven values."""
        current = (
            (event, (indexed, records.get(*event, *indexed) or b""))  # it may have been compacted
            for event, (indexed, _) in batch.records
        )
        return tuple(
            f"the {entry.noun} of 0x{entry.account.hex()} is {proven:#x} by proof,"
            f" {entry.value:#x} by logs"
            for entry in self._entries(list(filter(_is_well_formed, current)))
            if (proven := batch.values[entry.contract, entry.slot]) != entry.value
        )

    async def _load_market_indices(self, records: Sequence[_Record], at: Header) -> None:
        """Fetch and verify each market's storage index in the venue, which never changes."""
        venue = self.spec.contract("Perps")
        markets = {indexed[1] for (_, topic), (indexed, _) in records if topic == POSITION_TOPIC}
        unknown = sorted(markets - self._market_indices.keys())
        if venue is not None and unknown:
            slots = [vyper_slot(PERPS_MARKET_INDEX, market) for market in unknown]
            proof = await self.chain.proof(venue, slots, at)
            for market, (_, market_index) in zip(unknown, proof.slots, strict=True):
                self._market_indices[market] = market_index

    def _records(self, records: Records) -> Iterator[_Record]:
        """Return all audited records. Nothing is decoded, so skipping to a batch costs little."""
        events = [(vault.vault, BALANCE_TOPIC) for vault in vaults(self.spec, records)]
        if (venue := self.spec.contract("Perps")) is not None:
            events += [(venue, REALISED_TOPIC), (venue, POSITION_TOPIC)]
        return concatenate(*(zip(repeat(event), records.records(*event)) for event in events))

    def _entries(self, records: Sequence[_Record]) -> Iterator[AuditEntry]:
        for (contract, topic), ((account, *more), data) in records:
            amount = unsigned(data, 0)
            if topic == BALANCE_TOPIC:
                token = address(more[0])
                yield AuditEntry("balance", contract, VAULT_BALANCES, account, (token,), amount)
            elif topic == REALISED_TOPIC:
                yield AuditEntry("realised PnL", contract, PERPS_REALISED, account, (), amount)
            else:  # the venue stores a market's index + 1, or 0 if it does not know the market
                index = (self._market_indices[more[0]] - 1) % _WORD_MODULUS
                yield AuditEntry(
                    "position", contract, PERPS_HOLDINGS, account, (index,), _packed(data)
                )


def _is_well_formed(record: _Record) -> bool:
    (_, topic), (indexed, data) = record
    arguments, words = _SHAPES[topic]
    return len(indexed) == arguments and len(data) >= words * WORD_BYTES


def _packed(data: bytes) -> int:
    """Return a position as the venue stores it: size, quote and funding in one word."""
    # `quote` is the position's cash flow so far, in µUSD.
    size, quote, funding = (signed(data, index) for index in range(3))
    return (size % 2**88) << 168 | (quote % 2**88) << 80 | funding % 2**80
