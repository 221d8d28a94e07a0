"""Check the log-based index against state proofs, one batch of storage slots at a time.

    table at a final block ─▶ balances, positions ─▶ contract, slot, expected value
                              one batch per check ─▶ state proof under that block's root
                                                                 └▶ descriptions of mismatches

The index's table holds records: the latest contract event per address and topics. `rows` yields
the indexed arguments and the data of one event's records.

Endpoints can agree on false logs, but cannot forge a proof. A fabricated record, or an account
whose last event was withheld, is detected when its batch is checked. An account that is withheld
entirely is not; verifying receipts covers that case.
"""

from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import islice
from typing import NamedTuple

from keeper.chain.index.table import Table
from keeper.chain.port import Chain, Header
from keeper.chain.storage import MAX_SLOTS, audit, vyper_slot
from keeper.contracts.port import Records
from keeper.contracts.records.events import address, rows, signed, unsigned
from keeper.contracts.records.perps import POSITION_TOPIC, REALISED_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC, vaults
from keeper.settings.network import ChainSpec

VAULT_BALANCES = 2
PERPS_MARKET_INDEX, PERPS_HOLDINGS, PERPS_REALISED = 19, 23, 28
"""The storage slots that the compiler assigns to these mappings of Vault.vy and Perps.vy."""
_WORD_MODULUS = 1 << 256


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

    def has_proven(self, records: Table) -> bool:
        """Return whether all of these records were proven, and none has changed since."""
        return records.events is self._proven_records

    async def check(self, records: Table, at: Header) -> tuple[str, ...]:
        """Check the next batch of records against the state at their block, and return mismatches.

        Raises:
            RemoteFault: no endpoint returns a valid proof.
        """
        await self._load_market_indices(records, at)
        batch = list(islice(self._entries(records), self._cursor, self._cursor + MAX_SLOTS))
        if self._cursor == 0:
            self._pass_records = records.events
        mismatches: list[str] = []
        for contract in sorted({entry.contract for entry in batch}):
            entries = {entry.slot: entry for entry in batch if entry.contract == contract}
            expected = {slot: entry.value for slot, entry in entries.items()}
            for mismatch in await audit(self.chain, contract, expected, at):
                wrong = entries[mismatch.slot]
                mismatches.append(
                    f"the {wrong.noun} of 0x{wrong.account.hex()} is {mismatch.proven:#x} by proof,"
                    f" {mismatch.expected:#x} by logs"
                )
        # Advance only now, so that a batch whose proof failed is retried.
        self._cursor = self._cursor + len(batch) if len(batch) == MAX_SLOTS else 0
        if self._cursor == 0 and self._pass_records is records.events:
            self._proven_records = records.events
        return tuple(mismatches)

    async def _load_market_indices(self, records: Records, at: Header) -> None:
        """Fetch and verify each market's storage index in the venue, which never changes."""
        venue = self.spec.contract("Perps")
        markets = {
            market for (_, market), _ in rows(records, venue, POSITION_TOPIC, topics=2, words=3)
        }
        unknown = sorted(markets - self._market_indices.keys())[:MAX_SLOTS]
        if venue is not None and unknown:
            slots = [vyper_slot(PERPS_MARKET_INDEX, market) for market in unknown]
            proof = await self.chain.proof(venue, slots, at)
            for market, (_, market_index) in zip(unknown, proof.slots, strict=True):
                self._market_indices[market] = market_index

    def _entries(self, records: Records) -> Iterator[AuditEntry]:
        venue = self.spec.contract("Perps")
        for vault in vaults(self.spec, records):
            for (account, token), data in rows(
                records, vault.vault, BALANCE_TOPIC, topics=2, words=1
            ):
                keys, amount = (address(token),), unsigned(data, 0)
                yield AuditEntry("balance", vault.vault, VAULT_BALANCES, account, keys, amount)
        for (account,), data in rows(records, venue, REALISED_TOPIC, topics=1, words=1):
            assert venue is not None
            yield AuditEntry("realised PnL", venue, PERPS_REALISED, account, (), unsigned(data, 0))
        for (account, market), data in rows(records, venue, POSITION_TOPIC, topics=2, words=3):
            assert venue is not None
            if market in self._market_indices:  # the venue stores index + 1, or 0 if unknown
                index = (self._market_indices[market] - 1) % _WORD_MODULUS
                yield AuditEntry(
                    "position", venue, PERPS_HOLDINGS, account, (index,), _packed(data)
                )


def _packed(data: bytes) -> int:
    """Return a position as the venue stores it: size, quote and funding in one word."""
    # `quote` is the position's cash flow so far, in µUSD.
    size, quote, funding = (signed(data, index) for index in range(3))
    return (size % 2**88) << 168 | (quote % 2**88) << 80 | funding % 2**80
