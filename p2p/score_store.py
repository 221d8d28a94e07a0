"""Persist peer scores, so that restarting this node does not clear penalties."""

from collections.abc import Iterable

from keeper.common.storage.store import Store
from p2p.scoring import PeerScore

_TABLE = """CREATE TABLE peer_score (
    peer BLOB PRIMARY KEY, score REAL NOT NULL, at REAL NOT NULL,
    refusals INTEGER NOT NULL, refused_until REAL NOT NULL)"""
# The columns `refusals` and `refused_until` hold the number of bans and the end of the last one.


class StoredScores:
    """Implements `p2p.gater.ScoreStore` on the node's database."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table("peer_score", 1, _TABLE)

    def load(self) -> tuple[PeerScore, ...]:
        """Return the saved records."""
        rows = self._store.read("SELECT peer, score, at, refusals, refused_until FROM peer_score")
        return tuple(PeerScore(*row) for row in rows)

    def save(self, records: Iterable[PeerScore]) -> None:
        """Replace the saved records."""
        with self._store.cached() as connection:  # a transaction that a power loss may undo
            connection.execute("DELETE FROM peer_score")
            connection.executemany(
                "INSERT INTO peer_score VALUES (?, ?, ?, ?, ?)",
                [(r.peer, r.score, r.updated_at, r.ban_count, r.banned_until) for r in records],
            )
