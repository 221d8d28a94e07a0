"""Store the awarded auctions, so that the explorer finds them by any ID that concerns them.

    auction_history   each auction's record, and how far it has come
    auction_keys      its ID, subject, account, bidders and transactions, each with its row
    auction_reach     the time from which no auction was dropped
    transactions_seen the newest transactions of the network's contracts, by what they concern

The files in `records/` have the same auctions, but a search in them would read every view.
"""

from collections.abc import Iterable, Sequence

import msgspec
from msgspec.structs import replace

from keeper.chain.port import Log
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts.records.awards import EXECUTED_TOPIC, Execution, execution_in
from keeper.contracts.records.events import LEAF_USED_TOPIC
from keeper.contracts.records.perps import ORDERED_TOPIC, POSITION_TOPIC
from keeper.contracts.records.vault import BALANCE_TOPIC
from keeper.network.live.followed import FollowedAuction
from policies.records.auction import AuctionRecord

MAX_AUCTIONS = 20_000
"""The auctions kept of each kind, about 30 MB. Cheap orders therefore displace no liquidation."""
MAX_TRANSACTIONS, MAX_NEW_TRANSACTIONS = 50_000, 1_000
"""The rows kept, about 8 MB, and those added at once, which take a few milliseconds.

An auction keeps its own transactions for as long as it is kept itself.
"""
_ACCOUNT_TOPICS = (BALANCE_TOPIC, POSITION_TOPIC, ORDERED_TOPIC)
_TABLES = (
    """CREATE TABLE auction_history (number INTEGER PRIMARY KEY, id BLOB NOT NULL UNIQUE,
        kind TEXT NOT NULL, at_ms INTEGER NOT NULL, record BLOB NOT NULL, progress BLOB)""",
    "CREATE INDEX auction_history_kind ON auction_history (kind)",
    """CREATE TABLE auction_keys (key BLOB, number INTEGER REFERENCES auction_history
        ON DELETE CASCADE, PRIMARY KEY (key, number)) WITHOUT ROWID""",
    "CREATE INDEX auction_keys_number ON auction_keys (number)",
    "CREATE TABLE auction_reach (since_ms INTEGER NOT NULL)",
    """CREATE TABLE transactions_seen (number INTEGER PRIMARY KEY, hash BLOB NOT NULL,
        subject BLOB NOT NULL, block INTEGER NOT NULL, is_account INTEGER NOT NULL,
        execution BLOB)""",
    "CREATE INDEX transactions_seen_hash ON transactions_seen (hash)",
    "CREATE INDEX transactions_seen_subject ON transactions_seen (subject)",
)

StoredAuction = tuple[int, AuctionRecord, FollowedAuction]
"""The first item is its row, which ascends with the time."""


class AuctionHistory:
    """The stored auctions and transactions."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("auction_history", 1, *_TABLES, added=True)
        self.since_ms: int | None = next(
            (at_ms for (at_ms,) in store.read("SELECT since_ms FROM auction_reach")), None
        )
        """The time from which it has every auction that this node saw; None before any view."""

    def add_logs(self, logs: Sequence[Log]) -> None:
        """Keep the transactions of final logs that concern an account, an award or a decision."""
        rows = {
            (log.transaction, log.topics[1], log.block.number, log.topics[0] in _ACCOUNT_TOPICS): (
                b"".join((*log.topics[2:], log.data)) if log.topics[0] == EXECUTED_TOPIC else None
            )
            for log in logs
            if log.topics[1:]
            and log.topics[0] in (EXECUTED_TOPIC, LEAF_USED_TOPIC, *_ACCOUNT_TOPICS)
        }
        if not rows:
            return
        kept = sorted(rows, key=lambda row: (row[3], -row[2]))[:MAX_NEW_TRANSACTIONS]
        with self._store.cached() as write:
            write.executemany(
                "INSERT INTO transactions_seen VALUES (NULL, ?, ?, ?, ?, ?)",
                [(*row, rows[row]) for row in kept],
            )
            write.execute(
                "DELETE FROM transactions_seen"
                " WHERE number <= (SELECT max(number) FROM transactions_seen) - ?",
                (MAX_TRANSACTIONS,),
            )

    def transaction_of(self, subject: bytes) -> tuple[bytes, int] | tuple[None, None]:
        """Return the transaction and the block that executed an award or a decision's leaf."""
        query = "SELECT hash, block FROM transactions_seen WHERE subject = ? ORDER BY number DESC"
        return next(iter(self._store.read(f"{query} LIMIT 1", (subject,))), (None, None))

    def execution_of(self, chain: ChainId, task: bytes) -> Execution | None:
        """Return a task's final execution, which a chain's table keeps for one view only."""
        query = "SELECT execution FROM transactions_seen WHERE subject = ? AND execution NOT NULL"
        for (raw,) in self._store.read(query, (task,)):
            return execution_in(chain, (task, raw[:32], raw[32:64]), raw[64:])
        return None

    def accounts_in(self, transaction: bytes, limit: int) -> list[bytes]:
        """Return the accounts whose balances, orders or positions a transaction has changed."""
        query = "SELECT subject FROM transactions_seen WHERE hash = ? AND is_account LIMIT ?"
        return [account for (account,) in self._store.read(query, (transaction, limit))]

    def save(
        self, now_ms: int, records: Sequence[AuctionRecord], changed: Sequence[FollowedAuction]
    ) -> None:
        """Add a view's auctions, and store the progress of those that have changed."""
        if not (records or changed or self.since_ms is None):
            return
        since_ms = self.since_ms or min((record.at_ms for record in records), default=now_ms)
        keys = {record.id: {record.id, record.task, record.account} for record in records}
        for auction in changed:
            keys.setdefault(auction.id, set()).update(_keys_of(auction))
        with self._store.cached() as write:
            write.executemany(
                "INSERT OR IGNORE INTO auction_history VALUES (NULL, ?, ?, ?, ?, NULL)",
                [(one.id, one.desk, one.at_ms, msgspec.msgpack.encode(one)) for one in records],
            )
            write.executemany(
                "UPDATE auction_history SET progress = ? WHERE id = ?",
                [(msgspec.json.encode(replace(at, bids=(), commits=())), at.id) for at in changed],
            )
            write.executemany(
                "INSERT OR IGNORE INTO auction_keys"
                " SELECT ?, number FROM auction_history WHERE id = ?",
                [(key, auction) for auction, own in keys.items() for key in own if key],
            )
            for kind in {record.desk for record in records}:
                dropped = write.execute(
                    "DELETE FROM auction_history WHERE number IN (SELECT number"
                    " FROM auction_history WHERE kind = ? ORDER BY number DESC LIMIT -1 OFFSET ?)"
                    " RETURNING at_ms + 1",
                    (kind, MAX_AUCTIONS),
                )
                since_ms = max([since_ms, *(at_ms for (at_ms,) in dropped)])
            if since_ms != self.since_ms:
                write.execute(
                    "REPLACE INTO auction_reach (rowid, since_ms) VALUES (1, ?)", (since_ms,)
                )
        self.since_ms = since_ms

    def complete(self, prefix: bytes) -> bytes:
        """Return the first key that starts with some bytes, or else those bytes."""
        rows = self._store.read("SELECT min(key) FROM auction_keys WHERE key >= ?", (prefix,))
        key: bytes = rows[0][0] or b""
        return key if key.startswith(prefix) else prefix

    def find(self, keys: Iterable[bytes], before: int, limit: int) -> list[StoredAuction]:
        """Return the newest auctions below a row that have one of some keys, the newest first."""
        query = (
            "SELECT number FROM auction_keys WHERE key = ? AND number < ?"
            " ORDER BY number DESC LIMIT ?"
        )
        numbers = {row[0] for key in keys for row in self._store.read(query, (key, before, limit))}
        return [
            (
                number,
                msgspec.msgpack.decode(record, type=AuctionRecord),
                msgspec.json.decode(progress, type=FollowedAuction),
            )
            for number in sorted(numbers, reverse=True)[:limit]
            for record, progress in self._store.read(
                "SELECT record, progress FROM auction_history WHERE number = ?", (number,)
            )
        ]


def _keys_of(auction: FollowedAuction) -> list[bytes]:
    effect = auction.effect
    sent = (effect.transaction, *(one.transaction for one in effect.payments)) if effect else ()
    bidders = (bidder for bidder, _, _ in auction.bids)
    return list(filter(None, (auction.winner, auction.executor, *bidders, *sent)))
