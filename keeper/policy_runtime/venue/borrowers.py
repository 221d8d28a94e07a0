"""Who may have to be liquidated at a venue: read once from its events, kept, looked at in turn.

    events of final blocks ─▶ rows on disk        look(): everybody near, and the next slice

Anybody can open a thousand dust accounts, so a block never costs more than the near ones and one
slice: with n accounts each is looked at every n / SLICE blocks, those near liquidation in each. Of
more than `MAX_NEAR` the largest debts count as near: forgotten dust, which nobody is paid to close,
crowds no borrower out. Whoever was not seen since the start comes first: a venue that has seen
somebody knows when prices can have made him fall.
"""

from collections.abc import Iterable

from keeper.common.store import Store
from keeper.venues.port import Near

SLICE = 250
"""Accounts away from liquidation looked at in one block: with two reads each, one request."""
FRESH = 1_000
"""Accounts not seen since the start that are looked at besides."""
MAX_NEAR = 2_000
"""Accounts near liquidation looked at in every block: a view of them is decided in 3 ms."""


class BorrowerSet:
    """The people of one venue.

    Invariants: `scanned` never falls; nobody is forgotten.
    """

    def __init__(self, store: Store, venue: str, first_block: int) -> None:
        store.table(
            "desk_people",
            1,
            "CREATE TABLE desk_people (venue TEXT, user BLOB, PRIMARY KEY (venue, user))",
            "CREATE TABLE desk_scanned (venue TEXT PRIMARY KEY, block INTEGER NOT NULL)",
        )
        self._store, self._venue = store, venue
        found = store.read("SELECT user FROM desk_people WHERE venue = ? ORDER BY user", (venue,))
        self._people: list[bytes] = [user for (user,) in found]
        self._known = set(self._people)
        held = store.read("SELECT block FROM desk_scanned WHERE venue = ?", (venue,))
        self.scanned = held[0][0] if held else first_block - 1
        self._near: dict[bytes, int] = {}
        self._turn = self._seen = self._shown = 0

    def __len__(self) -> int:
        return len(self._people)

    def add(self, users: Iterable[bytes], block: int | None) -> None:
        """Take people of final blocks: of all up to this one, or of some that were read ahead."""
        block = self.scanned if block is None else block
        fresh = sorted(set(users) - self._known)
        with self._store.cached() as rows:
            rows.executemany(
                "INSERT OR IGNORE INTO desk_people VALUES (?, ?)",
                [(self._venue, user) for user in fresh],
            )
            rows.execute("INSERT OR REPLACE INTO desk_scanned VALUES (?, ?)", (self._venue, block))
        self._people += fresh
        self._known.update(fresh)
        self.scanned = block

    def look(self) -> list[bytes]:
        """Return whom to look at in this block, sorted."""
        first, self._shown = self._seen, min(self._seen + FRESH, len(self._people))
        size = min(SLICE, first)
        chosen = {self._people[(self._turn + at) % first] for at in range(size)}
        self._turn = (self._turn + size) % first if first else 0
        return sorted(chosen.union(self._people[first : self._shown], self._near))

    def note(self, looked: Iterable[bytes], near: Iterable[Near]) -> None:
        """Take what was seen of the people looked at: those of them who are near."""
        self._seen = self._shown
        for user in looked:
            self._near.pop(user, None)
        self._near |= {one.user: one.owed for one in near}
        if len(self._near) > MAX_NEAR:
            ranked = sorted(self._near.items(), key=lambda one: (-one[1], one[0]))
            self._near = dict(ranked[:MAX_NEAR])
