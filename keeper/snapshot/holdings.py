"""Everybody's legs at the cut, read again only for accounts that something happened to.

    parent's tables ─┐
    tables at the cut ┴─▶ records that differ ─▶ accounts ─▶ the readers, over their records alone

Readers see the same records as if they read everything, so both ways give the same legs. An event
that is not known to leave legs alone (`APART`) has everything read anew.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass

from keeper.chain.index.rows import Row, Rows
from keeper.chain.index.table import Table
from keeper.common.legs import Leg
from keeper.common.units import ChainId
from keeper.contracts.records import bonds, escrow, house, intents, perps, vault
from keeper.contracts.records.ledger import Key, decode
from keeper.contracts.records.positions import LEDGER_STATE, accounts
from keeper.contracts.records.terminal_events import ENDINGS
from keeper.settings.network import NetworkSpec

Legs = Mapping[bytes, tuple[Leg, ...]]
MOVING = frozenset({vault.BALANCE, perps.POSITION, perps.REALISED})
"""Events that legs are made of; their first argument is the account."""
APART = frozenset(
    {
        *(vault.WITHDRAW_REQUESTED, vault.ACCOUNT_OWNER, vault.QUEUED, vault.EXIT),
        *(perps.CREDIT_REQUESTED, perps.CREDIT_SET, perps.ORDERED, perps.FILLED, perps.FUNDING),
        *(perps.AT_RISK, house.WISHED),
        *(escrow.PREPARED, intents.OPEN, intents.FILLED, bonds.BOND, bonds.PEER),
        *ENDINGS,
    }
)
"""Events that change no leg, but for what the ledger makes of them."""


@dataclass(frozen=True, slots=True)
class Among:
    """The records of one chain as far as they are about some accounts, or about none."""

    table: Table
    accounts: Collection[bytes]

    def get(self, address: bytes, *topics: bytes) -> bytes | None:
        """Return the data of the last event with exactly these topics, or None."""
        return self.table.get(address, *topics)

    def records(self, address: bytes, topic: bytes) -> Iterator[Row]:
        """Yield (indexed topics after the first, data) of one event of one contract, sorted."""
        if topic not in MOVING:
            yield from self.table.records(address, topic)
            return
        for account in sorted(self.accounts):
            yield from self.table.starting(address, topic, (account,))

    def pieces(self, address: bytes, topic: bytes) -> Iterable[Sequence[Row]]:
        """Return the same in pieces."""
        return (tuple(self.records(address, topic)),)


@dataclass(frozen=True, slots=True)
class LegSources:
    """What legs were read from, so that the next view reads only what is new."""

    legs: Legs
    tables: Mapping[ChainId, Table]
    ledger: bytes


def legs_at(
    network: NetworkSpec, tables: Mapping[ChainId, Table], ledger: bytes, before: LegSources | None
) -> Legs:
    """Return account → legs sorted by key, sorted by account.

    Args:
        network: the descriptor.
        tables: the records of each chain at the cut.
        ledger: state of the transfers in the parent's book.
        before: what the parent's legs were read from, or None.
    """
    rules = {LEDGER_STATE: ledger}
    touched = None if before is None else _touched(network, tables, ledger, before)
    if before is None or touched is None:
        return accounts(network, tables, rules)
    if not touched:
        return before.legs
    some = {chain: Among(table, touched) for chain, table in tables.items()}
    fresh, legs = accounts(network, some, rules, whole=tables), dict(before.legs)
    for account in touched:
        if account in fresh:
            legs[account] = fresh[account]
        else:
            legs.pop(account, None)
    return legs if legs.keys() <= before.legs.keys() else dict(sorted(legs.items()))


def _touched(
    network: NetworkSpec, tables: Mapping[ChainId, Table], ledger: bytes, before: LegSources
) -> set[bytes] | None:
    """Return the accounts whose legs may differ from before, or None where anybody's may."""
    if tables.keys() != before.tables.keys():
        return None
    settled = _settled(before.ledger, before.tables) ^ _settled(ledger, tables)
    touched = {account for (_, _, account), _ in settled}
    for chain, table in tables.items():
        known = before.tables[chain]
        if table.events is known.events:
            continue
        for event, rows in table.events.items():
            was = known.events.get(event, _NONE)
            if rows is was or event[20:] in APART:
                continue
            if event[20:] not in MOVING:
                return None
            touched |= {topics[0] for topics in rows.changed(was) if topics}
        spec = network.chain(chain)
        if perps.markets(spec, table)[:1] != perps.markets(spec, known)[:1]:
            return None  # an unsettled result stands at the first one
    return touched


def _settled(ledger: bytes, tables: Mapping[ChainId, Table]) -> set[tuple[Key, int]]:
    return set(decode(ledger).advance(tables, {}).settled.items())


_NONE = Rows()
