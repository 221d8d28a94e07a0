"""Look up the committees that are registered on the chains, in this node's own index only.

Committee records of every chain ─▶ epochs ─┐
Bonds records of the hub ─▶ peers ──────────┴─▶ Committee, if its config is the registered one
journal: committees seen before ────────────┘   (a member may have changed its peer since)
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any

from keeper.chain.index.table import Table
from keeper.chain.index.watcher import Watcher
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts.records import bonds
from keeper.contracts.records.committee import (
    Epoch,
    bonded_peers,
    registered,
    registered_committee,
    registered_epoch,
)
from keeper.settings.network import NetworkSpec
from p2p.consensus.journal import Journal
from p2p.types import Committee, Member


class CommitteeRegistry:
    """Reads the latest finalized tables, and caches its results until a record changes."""

    def __init__(
        self, network: NetworkSpec, watchers: Mapping[ChainId, Watcher], store: Store
    ) -> None:
        self._network, self._watchers, self._journal = network, watchers, Journal(store)
        self._read: dict[ChainId, Table] = {}
        self._answers: dict[object, Any] = {}

    def tables(self) -> dict[ChainId, Table]:
        """Return the newest table of every chain whose index has begun."""
        return {
            chain: watcher.index.newest.table
            for chain, watcher in self._watchers.items()
            if watcher.index.newest is not None
        }

    def _cached[T](self, key: object, compute: Callable[[dict[ChainId, Table]], T]) -> T:
        tables = self.tables()
        previous = self._read
        if tables.keys() != previous.keys() or not all(
            previous[chain].events is table.events for chain, table in tables.items()
        ):
            self._read, self._answers = tables, {}
        if key not in self._answers:
            self._answers[key] = compute(tables)
        answer: T = self._answers[key]
        return answer

    def newest(self) -> Epoch | None:
        """Return the newest epoch that every chain has."""
        return self._cached("newest", lambda tables: registered(self._network, tables))

    def bonded_peers(self) -> frozenset[bytes]:
        """Return the peer ids of all keepers that may be seated."""
        return self._cached("bonded", lambda tables: bonded_peers(self._network, tables))

    def bond_status(self, keeper: bytes) -> bonds.BondStatus:
        """Return the status of a keeper's bond."""
        hub = self._network.chain(self._network.hub)

        def read(tables: dict[ChainId, Table]) -> bonds.BondStatus:
            bond = bonds.bonds(hub, tables[hub.id]).get(keeper) if hub.id in tables else None
            return bonds.BondStatus.NONE if bond is None else bond.status

        return self._cached(("status", keeper), read)

    def epoch(self, number: int) -> Epoch | None:
        """Return an epoch that every chain has."""
        return registered_epoch(self._network, self.tables(), number)

    def committee(self, epoch: Epoch) -> Committee | None:
        """Return the committee of an epoch, or None if its members' peers are not known here."""
        current = self._cached(epoch, partial(self._committee_from_bonds, epoch))
        return current if current is not None else self._journal.committee(epoch.config)

    def _committee_from_bonds(self, epoch: Epoch, tables: dict[ChainId, Table]) -> Committee | None:
        hub = self._network.hub
        peers = bonds.peers(self._network.chain(hub), tables[hub])
        members = tuple(Member(address, peers.get(address, b"")) for address in epoch.members)
        committee = registered_committee(self._network, epoch, members)
        if committee is not None and self._journal.committee(committee.config) is None:
            self._journal.store_committee(committee)
        return committee

    def newest_committee(self) -> Committee | None:
        """Return the committee of the newest epoch, or None where it is not known here."""
        newest = self.newest()
        return None if newest is None else self.committee(newest)
