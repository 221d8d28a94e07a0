"""Read every account's legs, re-reading only the accounts whose contract records changed.

Legs are read at the cut, the final block of each chain that the keepers agreed on.

    parent's tables ─┐
    tables at the cut ┴─▶ changed records ─▶ accounts ─▶ legs ─▶ corrections ─▶ dust filter

Corrections undo forged transfers (clearing/recovery.py) and remove stranded coins (stranded.py).
The dust filter drops accounts that hold almost nothing (dust.py). The incremental read gives the
same legs as a full read.
A transfer is forged if it was signed with a stolen committee key and not agreed in consensus.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace

from keeper.chain.index.table import Table
from keeper.common.legs import Leg
from keeper.common.storage.rows import Row, Rows
from keeper.common.units import ChainId
from keeper.contracts.records import perps, vault
from keeper.contracts.records.ledger import LossLedger
from keeper.contracts.records.positions import legs_by_account
from keeper.margin.positions import Legs
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing.outstanding import deduct_releases
from keeper.snapshot.decisions import Decision, Stranded
from keeper.snapshot.dust import DustFilter

LEG_EVENTS = frozenset({vault.BALANCE_TOPIC, perps.POSITION_TOPIC, perps.REALISED_TOPIC})
"""Events that legs are made of; their first argument is the account."""
MAX_LEG = 2**127 - 1
"""An account's leaf packs each leg's size and cash balance (quote) into 128 bits. More counts as
this."""


@dataclass(frozen=True, slots=True)
class FilteredRecords:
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
        losses: the parent's ledger of settled profits and losses.
        corrections: account → collateral to add, negative to subtract (see recovery.py).
        dust: the dust filter, if any.
        releases: account → the releases in flight to deduct (see `deducted_releases`).
    """

    tables: Mapping[ChainId, Table]
    losses: LossLedger = field(repr=False)
    corrections: Legs = field(default_factory=dict)
    dust: DustFilter | None = None
    releases: Mapping[bytes, list[Decision]] = field(default_factory=dict)


def stranded_at(
    network: NetworkSpec,
    tables: Mapping[ChainId, Table],
    epoch: int,
    states: Mapping[str, bytes],
    in_flight: Sequence[Decision],
) -> Stranded:
    """Return the result of `find_stranded`. A network without Bitcoin does not load its code."""
    if not network.has_bitcoin_chain:
        return Stranded()
    from keeper.snapshot.settlement.stranded import find_stranded  # slow import

    return find_stranded(network, tables, epoch, states, in_flight)


def legs_at(
    network: NetworkSpec, current: LegSources, before: tuple[LegSources, Legs] | None
) -> tuple[Legs, Collection[bytes] | None]:
    """Return the legs by account, and the accounts whose legs differ from the parent's.

    The second is None if all accounts were read again. The order of the accounts depends on this
    keeper's history; the book has them sorted.

    Args:
        network: the contents of network.json.
        current: the inputs of this view.
        before: the parent's inputs and legs, or None if they are not known.
    """
    changed = None if before is None else changed_accounts(network, current, before[0])
    if before is None or changed is None:
        from_records = recorded_legs(network, current, None)
        all_accounts = sorted(from_records.keys() | current.corrections.keys())
        return {
            owner: account_legs
            for owner in all_accounts
            if (account_legs := _adjusted(network, current, owner, from_records.get(owner, ())))
        }, None
    old_legs = before[1]
    if not changed:
        return old_legs, ()
    from_records = recorded_legs(network, current, changed)
    differing = {
        account: account_legs
        for account in changed
        if (account_legs := _adjusted(network, current, account, from_records.get(account, ())))
        != old_legs.get(account, ())
    }
    if not differing:
        return old_legs, ()
    legs = dict(old_legs)
    for account, account_legs in differing.items():
        if account_legs:
            legs[account] = account_legs
        else:
            del legs[account]
    return legs, differing.keys()


def recorded_legs(
    network: NetworkSpec, sources: LegSources, only: Collection[bytes] | None
) -> Legs:
    """Return the legs before any adjustment. With `only`, those of others are incomplete."""
    losses, tables = sources.losses, sources.tables
    if only is None:
        return legs_by_account(network, tables, losses)
    filtered = {chain: FilteredRecords(table, only) for chain, table in tables.items()}
    return legs_by_account(network, filtered, losses, tables, only=only)


def _adjusted(
    network: NetworkSpec, sources: LegSources, account: bytes, legs: tuple[Leg, ...]
) -> tuple[Leg, ...]:
    """Return an account's legs after corrections, the dust filter, releases and clamping."""
    if corrections := sources.corrections.get(account):
        legs = corrected(legs, corrections)
    if sources.dust is not None:
        legs = sources.dust.apply(legs)
    if releases := sources.releases.get(account):
        legs = deduct_releases(network, account, legs, releases)
    if any(leg.size > MAX_LEG or abs(leg.quote) > MAX_LEG for leg in legs):
        return tuple(replace(leg, size=_clamp(leg.size), quote=_clamp(leg.quote)) for leg in legs)
    return legs


def corrected(legs: Iterable[Leg], corrections: Iterable[Leg]) -> tuple[Leg, ...]:
    """Return an account's legs after changes of its collateral, which never becomes negative."""
    by_key = {leg.key: leg for leg in legs}
    for change in corrections:
        existing = by_key.pop(change.key, replace(change, size=0))
        if existing.size + change.size > 0:
            by_key[change.key] = replace(existing, size=existing.size + change.size)
    return tuple(leg for _, leg in sorted(by_key.items()))


def _clamp(number: int) -> int:
    return max(-MAX_LEG - 1, min(MAX_LEG, number))


def changed_accounts(
    network: NetworkSpec, current: LegSources, before: LegSources
) -> set[bytes] | None:
    """Return the accounts whose legs may have changed, or None if all must be read again."""
    if current.tables.keys() != before.tables.keys() or current.dust != before.dust:
        return None
    if current.losses.default_market != before.losses.default_market:
        return None
    changed = _changed_in_ledger(current, before)
    changed |= current.corrections.keys() | before.corrections.keys()
    paying = current.releases.keys() | before.releases.keys()
    changed |= {at for at in paying if current.releases.get(at) != before.releases.get(at)}
    for chain, table in current.tables.items():
        old_table = before.tables[chain]
        if table.events is old_table.events:
            continue
        for event in {*table.events, *old_table.events}:  # a reverted block can remove an event
            rows = table.events.get(event, _NO_ROWS)
            old_rows = old_table.events.get(event, _NO_ROWS)
            if rows is old_rows:
                continue
            topic = event[20:]  # after the contract's address
            if topic == vault.SUCCEEDED_TOPIC:  # a new vault has replaced this one
                return None
            if topic in LEG_EVENTS:
                changed |= {topics[0] for topics in rows.changed(old_rows) if topics}
        spec = network.chain(chain)
        if perps.markets(spec, table)[:1] != perps.markets(spec, old_table)[:1]:
            return None  # the leg that holds unsettled PnL names the venue's first market
    return changed


def _changed_in_ledger(current: LegSources, before: LegSources) -> set[bytes]:
    """Return the accounts whose settled amount or amount in transit has changed.

    An amount in transit has left its payer and waits in a vault's queue. `advance` settles the
    transfers that the tables show as executed.
    """
    new, old = (at.losses.advance(at.tables, {}) for at in (current, before))
    rows = old.in_transit().items() ^ new.in_transit().items()
    keys = {key for key, _ in rows} | new.amounts.changed(old.amounts)
    return {account for _, _, account in keys}


_NO_ROWS = Rows()
