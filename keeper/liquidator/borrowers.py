"""Store the borrowers that were found in a venue's events, and choose which to read in each block.

A venue without a position book (Perpetual Protocol, plug-ins) is read in rotation. Each block reads
the accounts near liquidation, some that were not read since the start, and one slice of the rest.
The cost of a block is therefore bounded even if an attacker opens thousands of dust accounts.

The `desk_*` tables belong to the liquidator.
"""

from collections.abc import Collection, Iterable, Iterator

from keeper.common.storage.store import Store
from keeper.venues.port import Near

ROTATION_SIZE = 250
"""Healthy accounts read in one block."""
MAX_UNREAD = 1_000
"""Accounts not read since the start that are read in addition."""
MAX_NEAR = 2_000
"""Accounts near liquidation that are read in every block; the largest debts come first."""


class BorrowerSet:
    """The keys of one venue's positions.

    `scanned` is the block up to which all are known. `stretch` is the first and the last of some
    later blocks that an unfinished scan has read, or None.
    """

    def __init__(self, store: Store, venue: str, first_block: int) -> None:
        store.table(
            "desk_people",
            1,
            "CREATE TABLE desk_people (venue TEXT, user BLOB, PRIMARY KEY (venue, user))",
            "CREATE TABLE desk_scanned (venue TEXT PRIMARY KEY, block INTEGER NOT NULL)",
        )
        store.table(
            "venue_scan",
            1,
            "CREATE TABLE venue_scan (venue TEXT PRIMARY KEY, low INTEGER, high INTEGER)",
            added=True,
        )
        stretches = store.read("SELECT low, high FROM venue_scan WHERE venue = ?", (venue,))
        self.stretch: tuple[int, int] | None = (*stretches[0],) if stretches else None
        self._store, self._venue, self.first_block = store, venue, first_block
        user_rows = store.read(
            "SELECT user FROM desk_people WHERE venue = ? ORDER BY user", (venue,)
        )
        self._borrowers: list[bytes] = [user for (user,) in user_rows]
        self._known = set(self._borrowers)
        scan_rows = store.read("SELECT block FROM desk_scanned WHERE venue = ?", (venue,))
        self.scanned: int = scan_rows[0][0] if scan_rows else first_block - 1
        self._near: dict[bytes, int] = {}
        self._rotation = self._read_count = self._batch_end = 0

    def __len__(self) -> int:
        return len(self._borrowers)

    def __contains__(self, key: bytes) -> bool:
        return key in self._known

    def __iter__(self) -> Iterator[bytes]:
        return iter(self._borrowers)

    def add(self, users: Iterable[bytes], block: int | None) -> list[bytes]:
        """Store users and return the new ones. With `block`, all users up to it are now known."""
        block = self.scanned if block is None else max(block, self.scanned)
        new = sorted({user for user in users if user not in self._known})
        if not new and block == self.scanned:
            return []
        with self._store.cached() as rows:
            rows.executemany(
                "INSERT OR IGNORE INTO desk_people VALUES (?, ?)",
                [(self._venue, user) for user in new],
            )
            rows.execute("INSERT OR REPLACE INTO desk_scanned VALUES (?, ?)", (self._venue, block))
        self._borrowers += new
        self._known.update(new)
        self.scanned = block
        return new

    def set_stretch(self, low: int, high: int) -> None:
        """Store which blocks the scan has read. Their borrowers must have been added."""
        with self._store.cached() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO venue_scan VALUES (?, ?, ?)", (self._venue, low, high)
            )
        self.stretch = low, high

    def discard(self, keys: Collection[bytes]) -> None:
        """Remove keys that turned out to name no position."""
        if not keys:
            return
        with self._store.cached() as rows:
            rows.executemany(
                "DELETE FROM desk_people WHERE venue = ? AND user = ?",
                [(self._venue, key) for key in keys],
            )
        self._known.difference_update(keys)
        self._borrowers = [user for user in self._borrowers if user in self._known]

    def next_batch(self) -> list[bytes]:
        """Return the users to read in this block, sorted."""
        first = self._read_count
        self._batch_end = min(self._read_count + MAX_UNREAD, len(self._borrowers))
        size = min(ROTATION_SIZE, first)
        chosen = {self._borrowers[(self._rotation + at) % first] for at in range(size)}
        self._rotation = (self._rotation + size) % first if first else 0
        return sorted(chosen.union(self._borrowers[first : self._batch_end], self._near))

    def record_near(self, read_users: Iterable[bytes], near: Iterable[Near]) -> None:
        """Record which of the users that were read are near liquidation."""
        self._read_count = self._batch_end
        for user in read_users:
            self._near.pop(user, None)
        self._near |= {account.user: account.owed for account in near}
        if len(self._near) > MAX_NEAR:
            ranked = sorted(self._near.items(), key=lambda entry: (-entry[1], entry[0]))
            self._near = dict(ranked[:MAX_NEAR])
