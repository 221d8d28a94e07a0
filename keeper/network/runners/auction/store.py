"""Store this keeper's bids durably before their commitment is published.

    vector ─▶ durable row ─▶ gossip the commitment ─ crash ─▶ load ─▶ reveal once it is frozen

An unrevealed commitment is penalized, so a restart must not lose its vector.

A vector is frozen once consensus has fixed it.
"""

from keeper.common.storage.store import Store
from keeper.network.runners.auction.bidder import MAX_ROUNDS
from keeper.snapshot.competition.bids import BidVector, decode_reveal


class BidStorage:
    """The newest vectors of each epoch."""

    def __init__(self, store: Store) -> None:
        self._store = store
        store.table(
            "bids",
            1,
            "CREATE TABLE bids (epoch INTEGER NOT NULL, view INTEGER NOT NULL, "
            "body BLOB NOT NULL, PRIMARY KEY (epoch, view)) WITHOUT ROWID",
        )

    def save(self, epoch: int, vector: BidVector) -> None:
        """Store a vector durably, and keep the newest by count, since views can fail."""
        with self._store.durable() as rows:
            place = (epoch, vector.view)
            rows.execute("INSERT OR REPLACE INTO bids VALUES (?, ?, ?)", (*place, vector.encode()))
            rows.execute(
                "DELETE FROM bids WHERE epoch < ? OR (epoch = ? AND view NOT IN"
                " (SELECT view FROM bids WHERE epoch = ? ORDER BY view DESC LIMIT ?))",
                (epoch, epoch, epoch, MAX_ROUNDS),
            )

    def load(self, epoch: int) -> list[BidVector]:
        """Return the vectors kept for an epoch, oldest first."""
        rows = self._store.read("SELECT body FROM bids WHERE epoch = ? ORDER BY view", (epoch,))
        vectors = (decode_reveal(body) for (body,) in rows)
        return [vector for vector in vectors if vector is not None]
