"""Create the archive's tables, and migrate those of earlier releases.

    snapshots   every final view: header, decisions and seal
    decided     the views in which a leaf was decided
    states      the blocks whose state is stored, each with the root of its `chunks`

`pending_blocks` has the header and the decisions of those that are not final.

Up to version 3, the final state was in `newest_book` and the others were in `kept_states`. A state
with a large ledger or roster of duties was stored as its difference from a row of `ledger_bases`:

    0x00 ‖ SHA-256 of the base ‖ the state without its roster, each settled amount less the base's
"""

import sqlite3
from collections.abc import Sequence
from dataclasses import replace

from keeper.common.storage.chunk_store import CREATE_CHUNKS, ChunkWriter
from keeper.common.storage.chunks import Chunked, split
from keeper.common.storage.codec import Codec
from keeper.common.storage.store import Store
from keeper.contracts.records.ledger import decode as decode_ledger
from keeper.contracts.records.positions import LEDGER_STATE, ledger_in
from keeper.snapshot.competition.state import AWARD_STATE, auctions_in
from keeper.snapshot.header import DECISIONS_CODEC
from keeper.snapshot.state import decode_state

SELECT_ROOTS = "SELECT chunk FROM states"

_CREATE_SNAPSHOTS = (
    "CREATE TABLE snapshots (view INTEGER PRIMARY KEY, digest BLOB NOT NULL,"
    " header BLOB NOT NULL, decisions BLOB NOT NULL, root BLOB NOT NULL, seal BLOB,"
    " final_ms INTEGER NOT NULL, sealed_ms INTEGER)"
)
_CREATE_DECIDED = (
    "CREATE TABLE decided (leaf BLOB NOT NULL, view INTEGER NOT NULL, PRIMARY KEY (leaf, view))"
    " WITHOUT ROWID",
    "CREATE INDEX decided_in ON decided (view)",
)
_CREATE_STATES = (
    "CREATE TABLE states (view INTEGER NOT NULL, digest BLOB NOT NULL, chunk INTEGER NOT NULL,"
    " PRIMARY KEY (view, digest)) WITHOUT ROWID",
    "CREATE TABLE pending_blocks (view INTEGER NOT NULL, digest BLOB NOT NULL,"
    " header BLOB NOT NULL, decisions BLOB NOT NULL, root BLOB NOT NULL)",
    CREATE_CHUNKS,
)
_CREATE_KEPT_STATES = (
    "CREATE TABLE kept_states (digest BLOB PRIMARY KEY, view INTEGER NOT NULL,"
    " header BLOB NOT NULL, decisions BLOB NOT NULL, root BLOB NOT NULL, book BLOB NOT NULL)"
)
_BASE = Codec[tuple[bytes, bytes]](tuple[bytes, bytes])
"""The encoded ledger and roster."""


def open_tables(store: Store) -> None:
    """Create or migrate the tables, in one transaction."""
    store.table(
        "snapshots",
        5,
        _CREATE_SNAPSHOTS,
        *_CREATE_DECIDED,
        *_CREATE_STATES,
        migrations={
            (1, 2): _add_leaf_index,
            (2, 3): lambda rows: rows.execute(_CREATE_KEPT_STATES),
            (3, 4): _move_states_to_chunks,
            (4, 5): lambda rows: None,  # 0.7.0 would apply its own rules to a later state
        },
    )


def index_leaves(rows: sqlite3.Connection, view: int, leaves: Sequence[bytes]) -> None:
    """Record that a view decided these leaves."""
    rows.executemany(
        "INSERT OR IGNORE INTO decided VALUES (?, ?)", [(leaf, view) for leaf in leaves]
    )


def _add_leaf_index(rows: sqlite3.Connection) -> None:
    for statement in _CREATE_DECIDED:
        rows.execute(statement)
    for view, decisions in rows.execute("SELECT view, decisions FROM snapshots").fetchall():
        index_leaves(rows, view, [decision.leaf for decision in DECISIONS_CODEC.decode(decisions)])


def _move_states_to_chunks(rows: sqlite3.Connection) -> None:
    for statement in _CREATE_STATES:
        rows.execute(statement)
    rows.execute("CREATE TABLE IF NOT EXISTS ledger_bases (id BLOB PRIMARY KEY, ledger BLOB)")
    rows.execute(
        "INSERT INTO pending_blocks SELECT view, digest, header, decisions, root FROM kept_states"
    )
    chunked: Chunked | None = None
    with ChunkWriter(SELECT_ROOTS).change(rows) as store:
        for view, digest, stored, base in rows.execute(
            "SELECT view, digest, book,"
            " (SELECT ledger FROM ledger_bases WHERE id = substr(book, 2, 32))"
            " FROM (SELECT view, digest, book FROM newest_book JOIN snapshots USING (view)"
            " UNION ALL SELECT view, digest, book FROM kept_states)"
        ):
            chunked = split(stored if base is None else _with_base(stored[33:], base), chunked)
            row = view, digest, store(chunked)
            rows.execute("INSERT OR IGNORE INTO states VALUES (?, ?, ?)", row)
    for table in ("newest_book", "kept_states", "ledger_bases"):
        rows.execute(f"DROP TABLE {table}")
    rows.execute("DELETE FROM schema WHERE name = 'ledger_bases'")


def _with_base(difference: bytes, base: bytes) -> bytes:
    """Return the canonical bytes of a state that was stored as a difference."""
    state, (base_ledger, roster) = decode_state(difference), _BASE.decode(base)
    ledger = ledger_in(state.rules)
    settled = decode_ledger(base_ledger).amounts.plus(ledger.settled.items())
    rules = {**state.rules, LEDGER_STATE: replace(ledger, settled=settled).encode()}
    if roster:
        auctions = auctions_in(rules)
        standby = replace(auctions.standby, encoded_roster=roster)
        rules[AWARD_STATE] = replace(auctions, standby=standby).encode()
    return replace(state, rules=rules).encode()
