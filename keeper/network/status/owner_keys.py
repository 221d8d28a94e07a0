"""Collect the public key of each account owner, for the ring signatures of solvency proofs.

    AccountOwner(account, owner) ─▶ its transaction ─▶ recover the signer ─▶ is the owner? ─▶ store

A vault, the contract that holds one chain's collateral, emits `AccountOwner` at an account's first
deposit. Each account is looked up once. A key is accepted only if the account id derives from its
address. An account has no key here if it belongs to a contract, or if another sender made its first
deposit. The key is forgotten once compactions have removed all of the account's vault records.
"""

from collections.abc import Mapping

import structlog

from keeper.chain.index.table import Table
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef, Chain, Log
from keeper.common.errors import RemoteFault
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.storage.rows import Rows
from keeper.common.storage.store import Store
from keeper.common.timing.aligned_sleep import ALIGNMENT_S, aligned_sleep
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts.records.compaction import COMPACTION_TOPIC
from keeper.contracts.records.events import address as address_in
from keeper.contracts.records.vault import ACCOUNT_OWNER_TOPIC, BALANCE_TOPIC, vaults
from keeper.flows.standing.margin_table import AccountOwner, address_of, index_of
from keeper.network.sync.owners import PAGE_CODEC, PAGE_OWNERS, OwnerCopier
from keeper.settings.network import NetworkSpec

log = structlog.get_logger(__name__)

POLL_S = 10.0
"""The interval without new accounts. A poll costs a request for each chain with new blocks."""
BATCH_SIZE = 20
"""Transactions per batch request; providers accept this many on every transport."""
COPY_BLOCKS = 10_000
"""The keys of more blocks than this are copied from members. Fewer take only a few queries."""


class OwnerKeyStore:
    """Stores the public keys of account owners.

    Args:
        network: the contents of `network.json`.
        store: the node's database.
        chains, watchers: each chain's RPC client, and the indexer of its finalized events.
        copier: fetches the keys of old blocks from members. Without it, all logs are searched.
    """

    def __init__(
        self,
        network: NetworkSpec,
        store: Store,
        chains: Mapping[ChainId, Chain],
        watchers: Mapping[ChainId, Watcher],
        copier: OwnerCopier | None = None,
    ) -> None:
        self._copier = copier
        self._network, self._store = network, store
        self._chains, self._watchers = chains, watchers
        self._compactions: list[bytes] = []
        self.searches = FailedAttempts("search for the account owners' keys")
        store.table(
            "account_owner",
            1,
            "CREATE TABLE account_owner (account BLOB PRIMARY KEY, key BLOB NOT NULL,"
            " number INTEGER NOT NULL)",
            "CREATE TABLE account_owner_seen (vault BLOB PRIMARY KEY, block INTEGER NOT NULL)",
        )
        # `number` is the index of the account among its owner's margin accounts.
        self.owners = {
            account: AccountOwner(key, number)
            for account, key, number in store.read("SELECT account, key, number FROM account_owner")
        }

    async def run(self) -> None:
        """Look for new accounts until cancelled."""
        while True:
            searched = self._owner_records()
            for spec in self._network.chains:
                newest = self._watchers[spec.id].index.newest
                if newest is None:
                    continue
                ref = BlockRef(spec.id, BlockNumber(newest.number), newest.hash)
                failure = ""
                for vault in vaults(spec, newest.table):
                    await self._copy(vault.vault, spec.start_block, newest.number, newest.table)
                    try:
                        await self._scan(vault.vault, spec.start_block, ref)
                    except RemoteFault as error:
                        failure = str(error)
                        log.debug("owners_not_read", chain=spec.id, why=failure)
                self.searches.finish(spec.id, failure)
            self._forget_removed()
            # A new account ends the pause, because `/margins` soon lists it and needs its key.
            for _ in range(round(POLL_S / ALIGNMENT_S)):
                await aligned_sleep(ALIGNMENT_S)
                if self._owner_records() != searched:
                    break

    def _owner_records(self) -> list[Rows | None]:
        return [
            newest.table.events.get(vault.vault + ACCOUNT_OWNER_TOPIC)
            for spec in self._network.chains
            if (newest := self._watchers[spec.id].index.newest)
            for vault in vaults(spec, newest.table)
        ]

    def _forget_removed(self) -> None:
        """After a compaction on any chain, forget the accounts that no vault has a record of."""
        tables = [
            (spec, newest.table)
            for spec in self._network.chains
            if (newest := self._watchers[spec.id].index.newest)
        ]
        compactions = [
            time
            for spec, table in tables
            if (time := table.get(spec.contract("Snapshots") or b"", COMPACTION_TOPIC))
        ]
        if len(tables) < len(self._network.chains) or compactions == self._compactions:
            return
        removed = self.owners.keys() - {
            indexed[0]
            for spec, table in tables
            for vault in vaults(spec, table)
            for topic in (BALANCE_TOPIC, ACCOUNT_OWNER_TOPIC)
            for indexed, _ in table.records(vault.vault, topic)
        }
        with self._store.cached() as write:
            write.executemany("DELETE FROM account_owner WHERE account = ?", zip(removed))
        for account in removed:
            del self.owners[account]
        self._compactions = compactions

    def page(self, request: bytes) -> bytes:
        """Return the encoded `OwnerPage` for a peer's request: a vault and the last account."""
        searched = self._searched(request[:20])
        rows = self._store.read(
            "SELECT account, key, number FROM account_owner WHERE account > ?"
            " ORDER BY account LIMIT ?",
            (request[20:], PAGE_OWNERS),
        )
        return PAGE_CODEC.encode((searched, tuple(rows)))

    def _searched(self, vault: bytes) -> int:
        seen = self._store.read("SELECT block FROM account_owner_seen WHERE vault = ?", (vault,))
        return int(seen[0][0]) if seen else -1

    async def _copy(self, vault: bytes, start: int, last: int, table: Table) -> None:
        searched = self._searched(vault)
        if self._copier is not None and last - max(start, searched) > COPY_BLOCKS:
            topics = BALANCE_TOPIC, ACCOUNT_OWNER_TOPIC
            accounts = {row[0][0] for topic in topics for row in table.records(vault, topic)}
            block, owners = await self._copier.copy(vault, accounts, last - COPY_BLOCKS)
            self._save(vault, max(searched, min(block, last)), owners)

    async def _scan(self, vault: bytes, start: int, last: BlockRef) -> None:
        first = BlockNumber(max(start, self._searched(vault) + 1))
        if first > last.number:
            return
        chain = self._chains[last.chain]
        logs = await chain.history([vault], first, last, [ACCOUNT_OWNER_TOPIC])
        new = {row.topics[1]: row for row in logs if row.topics[1] not in self.owners}
        # One large transaction can open many accounts, and is fetched once.
        transactions = list(dict.fromkeys(row.transaction for row in new.values()))
        keys: dict[bytes, bytes | None] = {}
        for offset in range(0, len(transactions), BATCH_SIZE):
            batch = transactions[offset : offset + BATCH_SIZE]
            keys.update(zip(batch, await chain.signers(batch), strict=True))
        owners = {
            account: owner
            for account, row in new.items()
            if (key := keys[row.transaction]) and (owner := self._owner(row, key))
        }
        self._save(vault, last.number, owners)

    def _save(self, vault: bytes, searched: int, owners: dict[bytes, AccountOwner]) -> None:
        with self._store.cached() as table:  # a transaction without fsync
            table.executemany(
                "INSERT OR REPLACE INTO account_owner VALUES (?, ?, ?)",
                [(account, owner.key, owner.index) for account, owner in owners.items()],
            )
            table.execute(
                "INSERT OR REPLACE INTO account_owner_seen VALUES (?, ?)", (vault, searched)
            )
        self.owners |= owners

    def _owner(self, row: Log, key: bytes) -> AccountOwner | None:
        """Return the owner in a log, if the key belongs to it."""
        account, owner = row.topics[1], address_in(row.topics[2])
        index = index_of(self._network.id, owner, account) if address_of(key) == owner else None
        return None if index is None else AccountOwner(key, index)
