"""Read the legs of all accounts at the cut, re-reading only the accounts whose records changed.

    parent's tables ─┐
    tables at the cut ┴─▶ changed records ─▶ accounts ─▶ readers ─▶ corrections ─▶ dust filter

The incremental read gives the same legs as a full read.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from keeper.chain.index.rows import Row, Rows
from keeper.chain.index.table import Table
from keeper.common.legs import Leg
from keeper.common.units import ChainId
from keeper.contracts.records import perps, vault
from keeper.contracts.records.ledger import Key, decode
from keeper.contracts.records.positions import LEDGER_STATE, accounts
from keeper.settings.network import NetworkSpec
from keeper.snapshot.dust import DustFilter

Legs = Mapping[bytes, tuple[Leg, ...]]
LEG_EVENTS = frozenset({vault.BALANCE, perps.POSITION, perps.REALISED})
"""Events that legs are made of; their first argument is the account."""
MAX_LEG = 2**127 - 1
"""A state leaf packs sizes and quotes into 128 bits. A token that mints more counts as this."""


@dataclass(frozen=True, slots=True)
class AccountRecords:
    """One chain's records, restricted to some accounts and to records that name no account."""

    table: Table
    accounts: Collection[bytes]

    def get(self, address: bytes, *topics: bytes) -> bytes | None:
        """Return the data of the last event with exactly these topics, or None."""
        return self.table.get(address, *topics)

    def records(self, address: bytes, topic: bytes) -> Iterator[Row]:
        """Yield (indexed topics after the first, data) of one event of one contract, sorted."""
        if topic not in LEG_EVENTS:
            yield from self.table.records(address, topic)
            return
        for account in sorted(self.accounts):
            yield from self.table.starting(address, topic, (account,))

    def pieces(self, address: bytes, topic: bytes) -> Iterable[Sequence[Row]]:
        """Return `records` as a single chunk."""
        return (tuple(self.records(address, topic)),)


@dataclass(frozen=True, slots=True)
class LegSources:
    """The inputs of one view's legs.

    Args:
        tables: the records of each chain at the cut.
        ledger: the clearing ledger in the parent's state.
        corrections: account → collateral to add, negative to subtract (`recovery.misplaced`).
        dust: the dust filter; None under rule set 1.
    """

    tables: Mapping[ChainId, Table]
    ledger: bytes
    corrections: Legs = field(default_factory=dict)
    dust: DustFilter | None = None


def legs_at(network: NetworkSpec, now: LegSources, before: tuple[LegSources, Legs] | None) -> Legs:
    """Return account → legs sorted by key, sorted by account.

    Args:
        network: the descriptor.
        now: the inputs of this view.
        before: the parent's inputs and legs, or None if they are not known.
    """
    rules, tables = {LEDGER_STATE: now.ledger}, now.tables
    touched = None if before is None else _touched(network, now, before[0])
    if before is None or touched is None:
        read = accounts(network, tables, rules)
        every = sorted(read.keys() | now.corrections.keys())
        return {one: held for one in every if (held := _agreed(now, one, read.get(one, ())))}
    known = before[1]
    if not touched:
        return known
    some = {chain: AccountRecords(table, touched) for chain, table in tables.items()}
    read, legs = accounts(network, some, rules, whole=tables), dict(known)
    for account in touched:
        if held := _agreed(now, account, read.get(account, ())):
            legs[account] = held
        else:
            legs.pop(account, None)
    return legs if legs.keys() <= known.keys() else dict(sorted(legs.items()))


def _agreed(sources: LegSources, account: bytes, legs: tuple[Leg, ...]) -> tuple[Leg, ...]:
    """Return the legs that the agreed state holds for an account whose records show `legs`."""
    if corrections := sources.corrections.get(account):
        by_key = {leg.key: leg for leg in legs}
        for change in corrections:
            held = by_key.pop(change.key, replace(change, size=0))
            if held.size + change.size > 0:
                by_key[change.key] = replace(held, size=held.size + change.size)
        legs = tuple(leg for _, leg in sorted(by_key.items()))
    if sources.dust is not None:
        legs = sources.dust.kept(legs)
    if any(leg.size > MAX_LEG or abs(leg.quote) > MAX_LEG for leg in legs):
        return tuple(replace(leg, size=_clamp(leg.size), quote=_clamp(leg.quote)) for leg in legs)
    return legs


def _clamp(number: int) -> int:
    return max(-MAX_LEG - 1, min(MAX_LEG, number))


def _touched(network: NetworkSpec, now: LegSources, before: LegSources) -> set[bytes] | None:
    """Return the accounts whose legs may have changed, or None if all must be read again."""
    if now.tables.keys() != before.tables.keys() or now.dust != before.dust:
        return None
    touched = {account for (_, _, account), _, _ in _ledger_rows(before) ^ _ledger_rows(now)}
    touched |= now.corrections.keys() | before.corrections.keys()
    for chain, table in now.tables.items():
        known = before.tables[chain]
        if table.events is known.events:
            continue
        for event, rows in table.events.items():
            was = known.events.get(event, _NONE)
            if rows is was:
                continue
            if event[20:] == vault.SUCCEEDED:
                return None
            if event[20:] in LEG_EVENTS:
                touched |= {topics[0] for topics in rows.changed(was) if topics}
        spec = network.chain(chain)
        if perps.markets(spec, table)[:1] != perps.markets(spec, known)[:1]:
            return None  # the leg of an unsettled result names the venue's first market
    return touched


def _ledger_rows(sources: LegSources) -> set[tuple[Key, int, bool]]:
    """Return the ledger's settled amounts, and its amounts in transit marked with True."""
    ledger = decode(sources.ledger).advance(sources.tables, {})
    settled = {(key, amount, False) for key, amount in ledger.settled.items()}
    return settled | {(key, amount, True) for key, amount in ledger.in_transit().items()}


_NONE = Rows()
