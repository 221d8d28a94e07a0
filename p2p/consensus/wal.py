"""The consensus write-ahead log, which prevents double signing and serves history to lagging peers.

    votes         every own vote, written before it is sent                   fsync
    proposals     the body of every block that it voted for or holds          fsync
    certificates  a quorum's votes, for every view
    finals        the final chain: view → digest
    evidence      a few conflicting pairs of votes per equivocator            fsync
    opened        the configs in which it may vote without first waiting       fsync

If the log was not opened for a config, because it was lost or never created, the consensus state
machine (the core) waits until it cannot contradict a vote that the log lacks. "Agreement" in the
table names means consensus.
"""

import contextlib
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Protocol

from keeper.common.errors import RemoteFault, StoreError
from keeper.common.storage.store import Store
from p2p.consensus.voting import Evidence
from p2p.types import Certificate, Kind, Message, Proposal, Vote
from p2p.wire import decode, digest_of, encode

HISTORY_VIEWS = 20_000
"""Views retained behind the final one, across epochs: five hours at one view a second. A keeper
that is further behind skips to a recent certified block. Without a bound, 50 kB bodies would fill
4 GB a day.
"""
MAX_EVIDENCE_PER_MEMBER = 4
"""Evidence kept per member and committee. One pair suffices, and a member can cause one per view.
"""
PRUNE_EVERY = 256
"""Final views between two prunings: each costs one scan of an index."""


@dataclass(frozen=True, slots=True)
class Final:
    """One block of the final chain."""

    epoch: int
    view: int
    digest: bytes


@dataclass(frozen=True, slots=True)
class OpenedLog:
    """Voting under `config` is safe: this keeper has no earlier votes that can still matter."""

    config: bytes


Record = OpenedLog | Vote | Proposal | Certificate | Final | Evidence


@dataclass(frozen=True, slots=True)
class Restored:
    """The state that the core needs to resume: everything after the last final view."""

    opened: bool
    """Whether the log holds an `OpenedLog` for the config."""
    votes: tuple[Vote, ...]
    proposals: tuple[Proposal, ...]
    certificates: tuple[Certificate, ...]
    final: Final | None
    final_tick: int
    """The time step in which the final block's prices and chain heads were observed."""


class VoteLog(Protocol):
    """A keeper's durable log. `write` returns once records that `needs_fsync` are on disk."""

    def write(self, records: Sequence[Record]) -> None:
        """Append records, all or none."""

    def restore(self, epoch: int, config: bytes) -> Restored:
        """Return the stored state of an epoch."""

    def proposal(self, epoch: int, view: int, digest: bytes) -> Proposal | None:
        """Return a block's body."""

    def certificate(self, epoch: int, kind: Kind, view: int) -> Certificate | None:
        """Return the certificate of a kind for a view."""

    def votes(self, epoch: int, view: int) -> tuple[Vote, ...]:
        """Return this keeper's own votes in a view."""

    def finals(self, epoch: int, from_view: int, limit: int) -> tuple[Final, ...]:
        """Return final blocks after a view, oldest first."""

    def evidence(self) -> tuple[Evidence, ...]:
        """Return every pair kept, oldest first."""


_SCHEMA = (
    "CREATE TABLE agreement_opened (config BLOB PRIMARY KEY)",
    "CREATE TABLE agreement_votes (epoch INTEGER, view INTEGER, kind INTEGER, raw BLOB NOT NULL,"
    " PRIMARY KEY (epoch, view, kind)) WITHOUT ROWID",
    "CREATE TABLE agreement_proposals (epoch INTEGER, view INTEGER, digest BLOB,"
    " raw BLOB NOT NULL, PRIMARY KEY (epoch, view, digest))",
    "CREATE TABLE agreement_certificates (epoch INTEGER, view INTEGER, kind INTEGER,"
    " raw BLOB NOT NULL, PRIMARY KEY (epoch, view, kind))",
    "CREATE TABLE agreement_finals (epoch INTEGER, view INTEGER, digest BLOB NOT NULL,"
    " PRIMARY KEY (epoch, view)) WITHOUT ROWID",
    "CREATE TABLE agreement_evidence (id INTEGER PRIMARY KEY, config BLOB NOT NULL,"
    " first BLOB NOT NULL, second BLOB NOT NULL, UNIQUE (first, second))",
)


_OLDEST_KEPT = (
    "SELECT coalesce((SELECT view FROM agreement_finals"
    " ORDER BY epoch DESC, view DESC LIMIT 1 OFFSET ?), 0)"
)
"""Final views are counted, because view numbers jump at a skip."""
_PRUNE = tuple(
    f"DELETE FROM agreement_{table} WHERE view < ?"  # noqa: S608 - our own table names
    for table in ("votes", "proposals", "certificates", "finals")
)


def needs_fsync(records: Iterable[Record]) -> bool:
    """Return whether these records must be fsynced.

    Certificates and finality can be recovered from other members and from this log's votes.
    """
    return not all(isinstance(record, Certificate | Final) for record in records)


class StoreLog:
    """The log in a keeper's database. Each write is one transaction, fsynced if required."""

    def __init__(self, store: Store, history_views: int = HISTORY_VIEWS) -> None:
        self._store, self._history_views = store, history_views
        store.table("agreement", 1, *_SCHEMA)

    def write(self, records: Sequence[Record]) -> None:
        """Append records, all or none."""
        store = self._store
        # `durable` commits with fsync, and `cached` without.
        with store.durable() if needs_fsync(records) else store.cached() as connection:
            for record in records:
                if isinstance(record, Evidence) and not has_space_for(record, self.evidence()):
                    continue
                table, row = _row(record)
                places = ", ".join("?" * len(row))
                insert = f"INSERT OR IGNORE INTO agreement_{table} VALUES ({places})"  # noqa: S608 - our own table names
                connection.execute(insert, row)
                if isinstance(record, Final) and record.view % PRUNE_EVERY == 0:
                    (below,) = connection.execute(_OLDEST_KEPT, (self._history_views,)).fetchone()
                    for statement in _PRUNE:
                        connection.execute(statement, (below,))

    def restore(self, epoch: int, config: bytes) -> Restored:
        """Return the stored state of an epoch."""
        read = self._store.read
        opened = read("SELECT 1 FROM agreement_opened WHERE config = ?", (config,))
        last = read(
            "SELECT view, digest FROM agreement_finals WHERE epoch = ? ORDER BY view DESC LIMIT 1",
            (epoch,),
        )
        final = Final(epoch, _int(last[0][0]), _raw(last[0][1])) if last else None
        after = final.view if final else 0
        body = self.proposal(epoch, final.view, final.digest) if final else None
        return Restored(
            bool(opened),
            self._messages(Vote, "votes", epoch, after),
            self._messages(Proposal, "proposals", epoch, after + 1),
            self._messages(Certificate, "certificates", epoch, after),
            final,
            body.tick if body else 0,
        )

    def _messages[T: Message](
        self, kind: type[T], table: str, epoch: int, first: int
    ) -> tuple[T, ...]:
        query = f"SELECT raw FROM agreement_{table} WHERE epoch = ? AND view >= ? ORDER BY view"  # noqa: S608 - `table` is one of our own names
        return tuple(_read(raw, kind) for (raw,) in self._store.read(query, (epoch, first)))

    def proposal(self, epoch: int, view: int, digest: bytes) -> Proposal | None:
        """Return a block's body."""
        rows = self._store.read(
            "SELECT raw FROM agreement_proposals WHERE epoch = ? AND view = ? AND digest = ?",
            (epoch, view, digest),
        )
        return _read(rows[0][0], Proposal) if rows else None

    def certificate(self, epoch: int, kind: Kind, view: int) -> Certificate | None:
        """Return the certificate of a kind for a view."""
        rows = self._store.read(
            "SELECT raw FROM agreement_certificates WHERE epoch = ? AND view = ? AND kind = ?",
            (epoch, view, int(kind)),
        )
        return _read(rows[0][0], Certificate) if rows else None

    def votes(self, epoch: int, view: int) -> tuple[Vote, ...]:
        """Return this keeper's own votes in a view."""
        rows = self._store.read(
            "SELECT raw FROM agreement_votes WHERE epoch = ? AND view = ? ORDER BY kind",
            (epoch, view),
        )
        return tuple(_read(row[0], Vote) for row in rows)

    def finals(self, epoch: int, from_view: int, limit: int) -> tuple[Final, ...]:
        """Return final blocks after a view, oldest first."""
        rows = self._store.read(
            "SELECT view, digest FROM agreement_finals WHERE epoch = ? AND view > ?"
            " ORDER BY view LIMIT ?",
            (epoch, from_view, limit),
        )
        return tuple(Final(epoch, _int(view), _raw(digest)) for view, digest in rows)

    def evidence(self) -> tuple[Evidence, ...]:
        """Return every pair kept, oldest first."""
        rows = self._store.read("SELECT config, first, second FROM agreement_evidence ORDER BY id")
        return tuple(Evidence(_raw(c), _read(a, Vote), _read(b, Vote)) for c, a, b in rows)


def has_space_for(evidence: Evidence, stored: Sequence[Evidence]) -> bool:
    """Return whether fewer than `MAX_EVIDENCE_PER_MEMBER` pairs are stored against this culprit."""
    culprit = evidence.config, evidence.culprit
    return sum((pair.config, pair.culprit) == culprit for pair in stored) < MAX_EVIDENCE_PER_MEMBER


def _row(record: Record) -> tuple[str, tuple[object, ...]]:
    """Return a record's table, and its values there."""
    match record:
        case OpenedLog():
            return "opened", (record.config,)
        case Vote():
            return "votes", (record.epoch, record.view, int(record.kind), encode(record))
        case Proposal():
            return "proposals", (record.epoch, record.view, digest_of(record), encode(record))
        case Certificate():
            return "certificates", (record.epoch, record.view, int(record.kind), encode(record))
        case Final():
            return "finals", (record.epoch, record.view, record.digest)
        case Evidence():  # SQLite numbers the row
            return "evidence", (None, record.config, encode(record.first), encode(record.second))


def _raw(value: object) -> bytes:
    if type(value) is not bytes:
        raise StoreError("the consensus log holds a value of the wrong type")
    return value


def _int(value: object) -> int:
    if type(value) is not int:
        raise StoreError("the consensus log holds a value of the wrong type")
    return value


def _read[T: Message](raw: object, kind: type[T]) -> T:
    with contextlib.suppress(RemoteFault):
        message = decode(_raw(raw))
        if isinstance(message, kind):
            return message
    raise StoreError(
        f"the consensus log is damaged: expected a {kind.__name__}",
        remedy="restore the database from a backup; without the vote log do not sign",
    )
