"""Store final snapshots on disk, for restarts and for serving them to others.

    view → digest, header, decisions, root, seal       leaf → view       block → state's chunks

Headers and decisions are kept for `HISTORY_VIEWS` views, so that decisions can be relayed late and
proofs can be built. States are kept for `STATE_VIEWS` views, for peers that are behind. They share
their unchanged chunks, so a view writes only what it changed.

The states after non-final blocks are kept until the block is final or can no longer become final. A
vote is synced to the same file after its block's state was written. After any outage of a quorum,
the voters therefore still have the state that the next block needs.

A seal is a Schnorr signature: its nonce point (rx, ry) and its scalar s.
"""

import sqlite3
from dataclasses import dataclass
from typing import Any

from keeper.common.storage.chunk_store import ChunkWriter, read_chunks
from keeper.common.storage.store import Store
from keeper.snapshot.archive_schema import SELECT_ROOTS, index_leaves, open_tables
from keeper.snapshot.decisions import Decision
from keeper.snapshot.header import DECISIONS_CODEC, HEADER_CODEC, SnapshotHeader
from keeper.snapshot.state import SnapshotState, decode_state
from keeper.snapshot.types import Snapshot

_SELECT = "SELECT digest, header, decisions, root, seal, final_ms, sealed_ms FROM snapshots"

_COUNT = "SELECT count(*), count(seal) FROM snapshots"

HISTORY_VIEWS = 20_000
"""Views kept: nearly three hours at two views a second, far beyond any decision's expiry."""
STATE_VIEWS = 64
"""Views for which a final state is kept, counted from its own view or its last request."""
MAX_REQUESTED = 8
"""States that are kept longer because peers are fetching them.

Flood: any peer can request a state. The least recently requested loses its extension, and its
reader fetches a newer one.
"""


@dataclass(frozen=True, slots=True)
class ArchivedView:
    """One final view.

    Args:
        digest: block digest that the votes signed.
        header: its header.
        decisions: its decisions in order.
        root: the Merkle root of the header and the decisions, which the seal signs.
        seal: (rx, ry, s), or None while this node does not have it.
        final_ms: unix milliseconds at which it became final here.
        sealed_ms: unix milliseconds at which its seal arrived, or None.
    """

    digest: bytes
    header: SnapshotHeader
    decisions: tuple[Decision, ...]
    root: bytes
    seal: tuple[int, int, int] | None
    final_ms: int
    sealed_ms: int | None


class Archive:
    """The final snapshots of one node."""

    def __init__(self, store: Store) -> None:
        self._store = store
        self._counts: tuple[int, int] | None = None
        """Cached (final views, seals). Every `/status` request needs them, and counting is a scan.
        """
        open_tables(store)
        self._chunks = ChunkWriter(SELECT_ROOTS)
        self._requested: dict[bytes, int] = {}
        """The final view at the last request of a block's state, by digest, oldest first."""
        self._newest: tuple[tuple[bytes, int], SnapshotState] | None = None
        """The last state read, with its digest and its root. Five components read it at a start."""

    def _select(self, where: str, arguments: tuple[object, ...] = ()) -> list[ArchivedView]:
        rows = self._store.read(f"{_SELECT} {where}", arguments)
        return [_archived_view(row) for row in rows]

    def add(self, digest: bytes, snapshot: Snapshot, now_ms: int) -> None:
        """Store a snapshot that became final at `now_ms`, and make its state the newest."""
        header = snapshot.header
        excess = max(0, self.counts()[0] - HISTORY_VIEWS)  # by count, as view numbers can jump
        with self._store.cached() as rows, self._chunks.change(rows) as store:
            added = rows.execute(
                "INSERT OR IGNORE INTO snapshots VALUES (?, ?, ?, ?, ?, NULL, ?, NULL)",
                (*_block_row(digest, snapshot), now_ms),
            )
            row = header.view, digest, store(snapshot.state.chunks())
            rows.execute("INSERT OR REPLACE INTO states VALUES (?, ?, ?)", row)
            self._prune_states(rows, header.view, digest)
            index_leaves(rows, header.view, [decision.leaf for decision in snapshot.decisions])
            (oldest,) = rows.execute(
                "SELECT view FROM snapshots ORDER BY view LIMIT 1 OFFSET ?", (excess,)
            ).fetchone()
            pruned = rows.execute(f"{_COUNT} WHERE view < ?", (oldest,)).fetchone()
            for table in ("snapshots", "decided"):
                rows.execute(f"DELETE FROM {table} WHERE view < ?", (oldest,))  # noqa: S608 - our own table names
        self._adjust_counts(added.rowcount - pruned[0], -pruned[1])
        self._newest = None

    def _prune_states(self, rows: sqlite3.Connection, view: int, final: bytes) -> None:
        """Delete the states that are too old or can no longer become final."""
        rows.execute(
            "DELETE FROM states WHERE (view, digest) IN (SELECT view, digest FROM pending_blocks"
            " WHERE view <= ? AND digest != ?)",
            (view, final),
        )
        rows.execute("DELETE FROM pending_blocks WHERE view <= ?", (view,))
        oldest = view - STATE_VIEWS
        requested = [digest for digest, at in self._requested.items() if at > oldest]
        places = ", ".join("?" * len(requested))
        rows.execute(
            f"DELETE FROM states WHERE view <= ? AND digest NOT IN ({places})",  # noqa: S608 - only question marks
            (oldest, *requested),
        )

    def save_state(self, digest: bytes, snapshot: Snapshot) -> None:
        """Store the state after a block that may become final."""
        header = snapshot.header
        with self._store.cached() as rows, self._chunks.change(rows) as store:
            row = header.view, digest, store(snapshot.state.chunks())
            if rows.execute("INSERT OR IGNORE INTO states VALUES (?, ?, ?)", row).rowcount:
                rows.execute(
                    "INSERT INTO pending_blocks VALUES (?, ?, ?, ?, ?)",
                    _block_row(digest, snapshot),
                )

    def delete_state(self, digest: bytes) -> None:
        """Delete the state after a block that can no longer be a parent, unless it is final."""
        with self._store.cached() as rows, self._chunks.change(rows):
            if rows.execute("DELETE FROM pending_blocks WHERE digest = ?", (digest,)).rowcount:
                rows.execute("DELETE FROM states WHERE digest = ?", (digest,))

    def pending_states(self) -> list[tuple[bytes, Snapshot]]:
        """Return the states after blocks that are not final here, oldest first."""
        with self._store.reading() as rows:
            return [
                (
                    digest,
                    Snapshot(
                        HEADER_CODEC.decode(header),
                        decode_state(read_chunks(rows, chunk)),
                        DECISIONS_CODEC.decode(decisions),
                        root=root,
                    ),
                )
                for digest, header, decisions, root, chunk in rows.execute(
                    "SELECT digest, header, decisions, root, chunk"
                    " FROM pending_blocks JOIN states USING (view, digest) ORDER BY view, digest"
                ).fetchall()
            ]

    def block_of(self, view: int) -> bytes | None:
        """Return the digest of a block of this view whose state is stored, or None."""
        rows = self._store.read("SELECT digest FROM states WHERE view = ?", (view,))
        return rows[0][0] if rows else None

    def encoded_state(self, digest: bytes, start: int, end: int) -> bytes:
        """Return a slice of the canonical bytes of the state after a block; empty if it is gone.

        The state is then kept for `STATE_VIEWS` more views, so that a slow peer gets all of it.
        """
        with self._store.reading() as rows:
            row = rows.execute(
                "SELECT chunk, (SELECT coalesce(max(view), 0) FROM snapshots)"
                " FROM states WHERE digest = ?",
                (digest,),
            ).fetchone()
            if row is None:
                return b""
            self._requested.pop(digest, None)
            self._requested[digest] = row[1]
            if len(self._requested) > MAX_REQUESTED:
                del self._requested[next(iter(self._requested))]
            return read_chunks(rows, row[0], start, end)

    def add_seal(self, view: int, seal: tuple[int, int, int], now_ms: int) -> None:
        """Store the seal, seen at `now_ms`, of a view that is archived here."""
        raw = b"".join(number.to_bytes(32, "big") for number in seal)
        with self._store.cached() as rows:
            sealed = rows.execute(
                "UPDATE snapshots SET seal = ?, sealed_ms = ? WHERE view = ? AND seal IS NULL",
                (raw, now_ms, view),
            )
        self._adjust_counts(0, sealed.rowcount)

    def _adjust_counts(self, finals: int, seals: int) -> None:
        if self._counts is not None:
            self._counts = self._counts[0] + finals, self._counts[1] + seals

    def get(self, view: int) -> ArchivedView | None:
        """Return one final view, or None."""
        rows = self._select("WHERE view = ?", (view,))
        return rows[0] if rows else None

    def newest(self) -> ArchivedView | None:
        """Return the newest final view, or None before the first."""
        rows = self._select("ORDER BY view DESC LIMIT 1")
        return rows[0] if rows else None

    def at(self, at_ms: int) -> ArchivedView | None:
        """Return the view that was the newest final one here at a time, or None."""
        rows = self._select("WHERE final_ms <= ? ORDER BY view DESC LIMIT 1", (at_ms,))
        return rows[0] if rows else None

    def newest_sealed(self) -> ArchivedView | None:
        """Return the newest view that has a seal here, or None."""
        rows = self._select("WHERE seal IS NOT NULL ORDER BY view DESC LIMIT 1")
        return rows[0] if rows else None

    def sealed_in(self, leaf: bytes, from_view: int = 0) -> int | None:
        """Return the first view, not before `from_view`, that is sealed here and decided a leaf."""
        rows = self._store.read(
            "SELECT view FROM decided JOIN snapshots USING (view)"
            " WHERE leaf = ? AND view >= ? AND seal IS NOT NULL ORDER BY view LIMIT 1",
            (leaf, from_view),
        )
        return int(rows[0][0]) if rows else None

    def decided_in(self, leaf: bytes, from_view: int = 0) -> list[int]:
        """Return the views, not before `from_view`, that decided a leaf, sealed or not."""
        rows = self._store.read(
            "SELECT view FROM decided WHERE leaf = ? AND view >= ? ORDER BY view",
            (leaf, from_view),
        )
        return [int(view) for (view,) in rows]

    def find_leaf(self, leaf: bytes, from_view: int) -> ArchivedView | None:
        """Return the sealed view, not before `from_view`, that decided this leaf."""
        view = self.sealed_in(leaf, from_view)
        return None if view is None else self.get(view)

    def since(self, view: int) -> list[ArchivedView]:
        """Return all views after `view`, oldest first."""
        return self._select("WHERE view > ? ORDER BY view", (view,))

    def state(self) -> tuple[bytes, Snapshot] | None:
        """Return (digest, snapshot) of the newest final view, from which a restart resumes.

        Legs and margins are not stored, because the next view derives them again.
        """
        with self._store.reading():
            newest, stored = self.newest(), self.newest_state()
        if newest is None or stored is None or newest.header.view != stored[0]:
            return None
        if stored[1].hash() != newest.header.book_hash:
            return None
        snapshot = Snapshot(newest.header, stored[1], newest.decisions, root=newest.root)
        return newest.digest, snapshot

    def counts(self) -> tuple[int, int]:
        """Return how many final views and how many seals are held."""
        if self._counts is None:
            ((finals, seals),) = self._store.read(_COUNT)
            self._counts = finals, seals
        return self._counts

    def newest_state(self) -> tuple[int, SnapshotState] | None:
        """Return (view, state) of the newest final snapshot."""
        with self._store.reading() as rows:
            row = rows.execute(
                "SELECT view, digest, chunk FROM states CROSS JOIN snapshots USING (view, digest)"
                " ORDER BY view DESC LIMIT 1"
            ).fetchone()
            if row is None:
                return None
            view, digest, chunk = row
            if self._newest is None or self._newest[0] != (digest, chunk):
                self._newest = (digest, chunk), decode_state(read_chunks(rows, chunk))
            return view, self._newest[1]


def _block_row(digest: bytes, snapshot: Snapshot) -> tuple[int, bytes, bytes, bytes, bytes]:
    header, decisions = snapshot.header, DECISIONS_CODEC.encode(snapshot.decisions)
    return header.view, digest, HEADER_CODEC.encode(header), decisions, snapshot.root


def _archived_view(row: tuple[Any, ...]) -> ArchivedView:
    digest, header, decisions, root, seal, final_ms, sealed_ms = row
    numbers = None
    if seal is not None:
        rx, ry, s = (int.from_bytes(seal[at : at + 32], "big") for at in (0, 32, 64))
        numbers = (rx, ry, s)
    return ArchivedView(
        digest,
        HEADER_CODEC.decode(header),
        DECISIONS_CODEC.decode(decisions),
        root,
        numbers,
        final_ms,
        sealed_ms,
    )
