"""The durable record of planned, signed and mined transactions. It is written before sending.

    planned ──▶ signed ──▶ sent ──▶ mined ──▶ final
       │          │  └──────┼────────▲ │
       │          │         ◀── reorg ─┘
       ▼          ▼         ▼
    dropped     superseded (a cancellation or an unrelated transaction used its nonce)

The diagram shows the main transitions only, and `_TRANSITIONS` is the complete list. A transition
that is not in that list raises, so a bug stops the keeper before it sends anything twice.

At most one of a task's attempts (`tx_attempt`) can be mined. A task releases its nonce if a private
relay holds its transaction and that would now revert. It then has no `sender`, so that another task
can use the nonce. It stays open, because its transaction may still be mined.

A closed task is pruned after two days if its deadline has passed, since a repeat of its request
would then be dropped. A task is kept while callers still look it up, because later steps depend on
its result: the sale of seized collateral may be retried for weeks. Pruning preserves each account's
newest nonce and the total fees.
"""

import sqlite3
from collections.abc import Iterable
from contextlib import closing
from dataclasses import dataclass
from pathlib import Path

from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.port import Receipt
from keeper.common.errors import LocalError, StoreError
from keeper.common.reasons import Reason
from keeper.common.storage.store import Migrations, Store
from keeper.common.units import ChainId, Wei
from keeper.transactions import gas_history
from keeper.transactions.fees import FeeOffer
from keeper.transactions.request import (
    CLOSED_STATES,
    MIN_TIMESTAMP,
    Effect,
    SenderRole,
    Status,
    TaskOutcome,
    TaskState,
    TransactionRequest,
)

_VERSION = 3
_PRUNED_FEES_TABLE = """CREATE TABLE tx_paid (
    chain INTEGER PRIMARY KEY, times INTEGER NOT NULL, gwei INTEGER NOT NULL)"""
"""The gas fees of pruned tasks."""
_TABLES = (
    """CREATE TABLE tx_task (
        key BLOB PRIMARY KEY, digest BLOB NOT NULL, chain INTEGER NOT NULL, lane TEXT NOT NULL,
        recipient BLOB NOT NULL, data BLOB NOT NULL, value TEXT NOT NULL,
        deadline INTEGER NOT NULL, fee_cap TEXT NOT NULL, why TEXT NOT NULL,
        effect_to BLOB, effect_data BLOB, effect_expect BLOB,
        state TEXT NOT NULL, sender BLOB, nonce INTEGER, reason TEXT, detail TEXT,
        transaction_hash BLOB, block INTEGER, block_hash BLOB, success INTEGER, fee TEXT,
        UNIQUE (chain, sender, nonce)) WITHOUT ROWID""",
    """CREATE INDEX tx_open ON tx_task (chain, lane, nonce)
        WHERE state IN ('planned', 'signed', 'sent', 'mined')""",
    """CREATE TABLE tx_attempt (
        hash BLOB PRIMARY KEY, key BLOB NOT NULL REFERENCES tx_task, raw BLOB NOT NULL,
        cancels INTEGER NOT NULL, tip TEXT NOT NULL, max_fee TEXT NOT NULL,
        gas INTEGER NOT NULL, block INTEGER NOT NULL) WITHOUT ROWID""",
    "CREATE INDEX tx_lineage ON tx_attempt (key)",
    """CREATE TABLE tx_event (
        id INTEGER PRIMARY KEY, key BLOB NOT NULL, at INTEGER NOT NULL, state TEXT NOT NULL,
        text TEXT NOT NULL)""",
    "CREATE INDEX tx_story ON tx_event (key)",
    _PRUNED_FEES_TABLE,
    gas_history.TABLE,
)
"""`lane` is the sender's role, which selects one of the keeper's accounts: urgent, settlement or
housekeeping. `effect_*` is a view call and the result that it returns once the request has taken
effect."""
_OPTIONS_TABLE = """CREATE TABLE tx_options (
    key BLOB PRIMARY KEY, urgent INTEGER NOT NULL, min_gas INTEGER NOT NULL,
    is_exclusive INTEGER NOT NULL) WITHOUT ROWID"""
"""A task has a row only if its request sets one of these."""
_POLICY_TABLE = "CREATE TABLE tx_policy (key BLOB PRIMARY KEY, policy TEXT NOT NULL) WITHOUT ROWID"
_PAYMENTS = """
    SELECT hash, chain, COALESCE(policy, ''), CASE WHEN hash = transaction_hash THEN fee END,
        CASE WHEN hash = transaction_hash AND success AND NOT cancels THEN value END
    FROM tx_task JOIN tx_attempt USING (key) LEFT JOIN tx_policy USING (key) WHERE key IN (
        SELECT key FROM tx_event WHERE id > ? AND id <= ?
        AND state IN ('sent', 'mined', 'superseded'))"""
"""The attempts of the tasks whose receipt may have changed between two events."""

RETENTION_S = 2 * 24 * 3600
"""How long a closed task can be looked up: long enough to investigate after a weekend."""
LOOKUP_INTERVAL_S = RETENTION_S // 2
"""How often a lookup of a closed task is recorded, which postpones its pruning."""
PRUNE_DELAY_S = 3600
"""Nothing is pruned for this long after a start, so that callers can look up their tasks first."""
PRUNE_BATCH = 4
"""Tasks pruned per new task: enough to shrink an old ledger, and too few to delay a write."""
_PRUNABLE = """
    SELECT DISTINCT task.key FROM (SELECT * FROM tx_event ORDER BY id LIMIT 1000) old
    JOIN tx_task task ON task.key = old.key
    WHERE old.at < :before AND task.state IN ('final', 'dropped', 'superseded')
    AND NOT EXISTS (SELECT 1 FROM tx_event WHERE key = task.key AND at >= :before)
    AND (task.nonce IS NULL
        OR (task.sender IS NULL AND task.deadline BETWEEN :first_time AND :before) OR EXISTS (
        SELECT 1 FROM tx_task later WHERE later.chain = task.chain AND later.sender = task.sender
        AND later.nonce > task.nonce
        AND CASE WHEN task.deadline < :first_time
            THEN later.block > task.deadline ELSE task.deadline < :before END))
    ORDER BY old.id LIMIT :most"""
"""Closed tasks without an event since `before`, which were never signed or whose deadline passed,
except the one with an account's newest nonce. A deadline below `first_time` is a block number."""
_GWEI = "(CAST(fee AS INTEGER) + 999999999) / 1000000000"
"""A task's fee in gwei, rounded up."""

_PENDING = (TaskState.SIGNED, TaskState.SENT)
_TRANSITIONS: dict[TaskState | None, frozenset[TaskState]] = {
    None: frozenset({TaskState.PLANNED}),
    TaskState.PLANNED: frozenset({TaskState.SIGNED, TaskState.DROPPED, TaskState.SUPERSEDED}),
    TaskState.SIGNED: frozenset(
        {TaskState.SIGNED, TaskState.SENT, TaskState.MINED, TaskState.SUPERSEDED}
    ),
    TaskState.SENT: frozenset(
        {TaskState.SENT, TaskState.SIGNED, TaskState.MINED, TaskState.SUPERSEDED}
    ),
    TaskState.MINED: frozenset(
        {TaskState.MINED, TaskState.SENT, TaskState.FINAL, TaskState.SUPERSEDED}
    ),
    TaskState.FINAL: frozenset(),
    TaskState.DROPPED: frozenset(),
    TaskState.SUPERSEDED: frozenset(),
}


@dataclass(frozen=True, slots=True)
class Attempt:
    """One signed transaction of a task; `cancels` marks the self-transfer that frees the nonce.

    `block` is the head at which it was signed. Attempts are ordered by it, and then by their fee.
    """

    hash: bytes
    raw: bytes
    offer: FeeOffer
    gas: int
    block: int
    cancels: bool = False


@dataclass(frozen=True, slots=True)
class NewTask:
    """A new task. The gas of its receipt is stored under `gas_label`, unless that is empty."""

    request: TransactionRequest
    gas_label: str = ""
    signed_next: bool = False
    """Whether it may reach the disk only with its signature, which saves a race one fsync."""


@dataclass(frozen=True, slots=True)
class SignedTransaction:
    """A transaction of this task exists; the first one fixes sender and nonce."""

    key: bytes
    sender: bytes
    nonce: int
    attempt: Attempt


@dataclass(frozen=True, slots=True)
class StateChange:
    """A task goes to another state."""

    key: bytes
    state: TaskState
    reason: Reason | None = None
    detail: str = ""
    receipt: Receipt | None = None


@dataclass(frozen=True, slots=True)
class NonceReleased:
    """A pending task would now revert for this reason, and offers its nonce to the next task."""

    key: bytes
    detail: str


@dataclass(frozen=True, slots=True)
class NonceLost:
    """The chain no longer has a transaction with this nonce, so a closed task gives it up."""

    chain: ChainId
    sender: bytes
    nonce: int


Change = NewTask | SignedTransaction | StateChange | NonceReleased | NonceLost


@dataclass(frozen=True, slots=True)
class LedgerTask:
    """A task as the ledger has it; `attempts` in the order they were signed."""

    request: TransactionRequest
    state: TaskState
    sender: bytes | None
    nonce: int | None
    attempts: tuple[Attempt, ...]
    outcome: TaskOutcome
    updated_at: int = 0
    """Unix seconds of the newest entry in its history."""

    @property
    def open(self) -> bool:
        """Return whether the task's state can still change."""
        return self.state not in CLOSED_STATES

    @property
    def released(self) -> bool:
        """Return whether it is unmined and has offered its nonce to other tasks."""
        return self.sender is None and self.state in _PENDING


@dataclass(frozen=True, slots=True)
class Event:
    """One entry in a task's history."""

    at: int
    state: str
    text: str


@dataclass(frozen=True, slots=True)
class TransactionPayment:
    """The wei that a signed transaction has paid as its fee and as its value; 0 unless mined."""

    transaction: bytes
    chain: ChainId
    policy: str
    fee: int
    value: int


_COLUMNS = (
    "key, chain, lane, recipient, data, value, deadline, fee_cap, why, effect_to, effect_data,"
    " effect_expect, state, sender, nonce, reason, detail, transaction_hash, block, block_hash,"
    " success, fee, (SELECT MAX(at) FROM tx_event WHERE tx_event.key = tx_task.key),"
    " (SELECT urgent FROM tx_options WHERE tx_options.key = tx_task.key),"
    " (SELECT min_gas FROM tx_options WHERE tx_options.key = tx_task.key),"
    " (SELECT is_exclusive FROM tx_options WHERE tx_options.key = tx_task.key)"
)


class TransactionLedger:
    """The database tables of tasks and their transactions.

    Invariants: a task's state follows the module's diagram; (chain, sender, nonce) belongs to one
    task; a transaction's bytes are on disk before they can be sent.
    """

    def __init__(self, store: Store) -> None:
        self._store = store
        self._first_write_at: int | None = None
        """The time of this process's first write."""
        self._mined: dict[tuple[ChainId, SenderRole], dict[object, LedgerTask]] = {}
        """Each sender's mined tasks, by key and newest event. Thousands may wait for finality."""
        steps: Migrations = {
            (1, 2): lambda rows: rows.execute(_PRUNED_FEES_TABLE),
            (2, 3): lambda rows: rows.execute(gas_history.TABLE),
        }
        store.table("execution", _VERSION, *_TABLES, migrations=steps)
        store.table("execution_options", 1, _OPTIONS_TABLE, added=True)
        store.table("execution_policies", 1, _POLICY_TABLE, added=True)
        self._gas_used, self._gas_changed = gas_history.recent(store), False
        self.gas = GasEstimates(lambda: self._gas_used)
        """Follows the receipts that are stored, without reading the database."""

    def apply(self, changes: Iterable[Change], at: int) -> None:
        """Write changes in order; they are on disk when this returns, unless all are `signed_next`.

        Args:
            changes: applied atomically, in one transaction.
            at: unix seconds, for the history.

        Raises:
            LocalError: the state transition is not allowed, or another request has this key.
        """
        changes = list(changes)
        can_wait = all(isinstance(change, NewTask) and change.signed_next for change in changes)
        with self._store.cached() if can_wait else self._store.durable() as rows:
            for change in changes:
                match change:
                    case NewTask():
                        self._plan(rows, change, at)
                    case SignedTransaction():
                        self._sign(rows, change, at)
                    case StateChange():
                        self._change_state(rows, change, at)
                    case NonceReleased():
                        self._release(rows, change, at)
                    case NonceLost():
                        self._lose(rows, change, at)
        if self._gas_changed:
            self._gas_used, self._gas_changed = gas_history.recent(self._store), False

    def _plan(self, rows: sqlite3.Connection, change: NewTask, at: int) -> None:
        request, effect = change.request, change.request.effect
        effect_columns = (None,) * 3 if effect is None else (effect.to, effect.data, effect.expect)
        added = rows.execute(
            "INSERT INTO tx_task (key, digest, chain, lane, recipient, data, value, deadline,"
            " fee_cap, why, effect_to, effect_data, effect_expect, state)"
            " VALUES (?,?,?,?,?,?,?,?,?,?,?,?,?,?) ON CONFLICT (key) DO NOTHING",
            (
                *(request.key, request.digest, request.chain, request.role.value, request.to),
                *(request.data, str(request.value), request.deadline, str(request.fee_cap)),
                *(request.why, *effect_columns, TaskState.PLANNED.value),
            ),
        )
        if added.rowcount == 1:
            if request.urgent or request.min_gas or request.exclusive:
                options = request.key, request.urgent, request.min_gas, request.exclusive
                rows.execute("INSERT OR REPLACE INTO tx_options VALUES (?,?,?,?)", options)
            if request.policy:
                rows.execute("REPLACE INTO tx_policy VALUES (?,?)", (request.key, request.policy))
            if change.gas_label:
                gas_history.expect(rows, request.key, request.chain, change.gas_label, at)
            self._record_event(rows, request.key, at, TaskState.PLANNED, request.why)
            self._first_write_at = at if self._first_write_at is None else self._first_write_at
            if at >= self._first_write_at + PRUNE_DELAY_S:
                self._prune(rows, at - RETENTION_S)
            return
        rows.execute(
            "INSERT INTO tx_event (key, at, state, text)"
            " SELECT key, ?1, state, 'still asked for' FROM tx_task WHERE key = ?2"
            " AND NOT EXISTS (SELECT 1 FROM tx_event WHERE key = ?2 AND at > ?1 - ?3)",
            (at, request.key, LOOKUP_INTERVAL_S),
        )
        row = rows.execute("SELECT digest FROM tx_task WHERE key = ?", (request.key,)).fetchone()
        if row[0] != request.digest:
            raise LocalError(
                "another request has this key",
                where=request.key.hex(),
                remedy="a task id names one effect; give the new one its own",
            )

    @staticmethod
    def _prune(rows: sqlite3.Connection, before: int) -> None:
        parameters = {"before": before, "first_time": MIN_TIMESTAMP, "most": PRUNE_BATCH}
        keys = rows.execute(_PRUNABLE, parameters).fetchall()
        rows.executemany(
            f"INSERT INTO tx_paid SELECT chain, 1, {_GWEI} FROM tx_task"  # noqa: S608 constant text
            " WHERE key = ? AND fee IS NOT NULL ON CONFLICT (chain) DO UPDATE"
            " SET times = times + 1, gwei = gwei + excluded.gwei",
            keys,
        )
        for table in ("tx_event", "tx_attempt", "tx_options", "tx_policy", "tx_task"):
            rows.executemany(f"DELETE FROM {table} WHERE key = ?", keys)  # noqa: S608 - our own table names

    def _sign(self, rows: sqlite3.Connection, change: SignedTransaction, at: int) -> None:
        self._check_transition(rows, change.key, TaskState.SIGNED)
        attempt = change.attempt
        updated = rows.execute(
            "UPDATE tx_task SET state = ?, sender = ?, nonce = ? WHERE key = ?"
            " AND (nonce IS NULL OR (COALESCE(sender, ?2) = ?2 AND nonce = ?3))",
            (TaskState.SIGNED.value, change.sender, change.nonce, change.key),
        )
        if updated.rowcount != 1:
            raise LocalError("a task's nonce cannot change", where=change.key.hex())
        # An offer that returns to an earlier one gives the same transaction, now as the newest.
        rows.execute(
            "DELETE FROM tx_attempt WHERE hash = ? AND key = ?", (attempt.hash, change.key)
        )
        rows.execute(
            "INSERT INTO tx_attempt VALUES (?,?,?,?,?,?,?,?)",
            (
                *(attempt.hash, change.key, attempt.raw, attempt.cancels),
                *(str(attempt.offer.tip), str(attempt.offer.max_fee), attempt.gas, attempt.block),
            ),
        )
        prefix = "cancellation " if attempt.cancels else ""
        text = (
            f"{prefix}{attempt.hash.hex()} nonce {change.nonce} tip {attempt.offer.tip}"
            f" max fee {attempt.offer.max_fee} at block {attempt.block}"
        )
        self._record_event(rows, change.key, at, TaskState.SIGNED, text)

    def _release(self, rows: sqlite3.Connection, change: NonceReleased, at: int) -> None:
        detail = f"it would now revert, and its nonce is released: {change.detail}"
        self._change_state(
            rows, StateChange(change.key, TaskState.SENT, Reason.REVERTED, detail), at
        )
        rows.execute("UPDATE tx_task SET sender = NULL WHERE key = ?", (change.key,))

    def _lose(self, rows: sqlite3.Connection, change: NonceLost, at: int) -> None:
        closed = rows.execute(
            "SELECT key, state FROM tx_task WHERE chain = ? AND sender = ? AND nonce = ?"
            " AND state IN ('final', 'superseded')",
            (change.chain, change.sender, change.nonce),
        )
        for key, state in closed.fetchall():
            rows.execute("UPDATE tx_task SET sender = NULL WHERE key = ?", (key,))
            # A new self-transfer can have the hash of a lost one.
            rows.execute(
                "DELETE FROM tx_attempt WHERE key = ?1 AND (cancels"
                " OR (SELECT recipient FROM tx_task WHERE key = ?1) = ?2)",
                (key, change.sender),
            )
            self._record_event(rows, key, at, TaskState(state), "the chain has lost its nonce")

    def _change_state(self, rows: sqlite3.Connection, change: StateChange, at: int) -> None:
        self._check_transition(rows, change.key, change.state)
        receipt = change.receipt
        if change.state in (TaskState.MINED, TaskState.FINAL) or receipt is not None:
            assert receipt is not None, "mined and final come with their receipt"
            mined: tuple[object, ...] = (
                *(receipt.transaction, receipt.block.number, receipt.block.hash, receipt.succeeded),
                str(receipt.fee),
            )
        else:
            mined = (None,) * 5
        rows.execute(
            "UPDATE tx_task SET state = ?, reason = ?, detail = ?, transaction_hash = ?, block = ?,"
            " block_hash = ?, success = ?, fee = ? WHERE key = ?",
            (
                *(change.state.value, change.reason and change.reason.value, change.detail),
                *(*mined, change.key),
            ),
        )
        succeeded = _status(change.state, mined[3], change.reason) is Status.SUCCEEDED
        used = receipt.execution_gas if receipt is not None and succeeded else None
        self._gas_changed |= gas_history.update(
            rows, change.key, used, change.state in CLOSED_STATES
        )
        text = change.detail or (change.reason.value if change.reason else "")
        if receipt is not None:
            result = "succeeded" if receipt.succeeded else "reverted"
            summary = f"{receipt.transaction.hex()} {result} in {receipt.block} fee {receipt.fee}"
            text = f"{summary} {text}".strip()
        self._record_event(rows, change.key, at, change.state, text)

    @staticmethod
    def _check_transition(rows: sqlite3.Connection, key: bytes, state: TaskState) -> None:
        row = rows.execute("SELECT state FROM tx_task WHERE key = ?", (key,)).fetchone()
        if row is None or state not in _TRANSITIONS[TaskState(row[0])]:
            raise LocalError(
                f"a task cannot go from {row and row[0]} to {state.value}", where=key.hex()
            )

    @staticmethod
    def _record_event(
        rows: sqlite3.Connection, key: bytes, at: int, state: TaskState, text: str
    ) -> None:
        rows.execute(
            "INSERT INTO tx_event (key, at, state, text) VALUES (?,?,?,?)",
            (key, at, state.value, text),
        )

    # reading ---------------------------------------------------------------------------------

    def task(self, key: bytes) -> LedgerTask | None:
        """Return one task."""
        rows = self._store.read(f"SELECT {_COLUMNS} FROM tx_task WHERE key = ?", (key,))  # noqa: S608 constant columns
        return self._task(rows[0]) if rows else None

    def policy_calls(self, chain: ChainId, policy: str, deadline: int) -> dict[bytes, bytes]:
        """Return the calldata of a policy's tasks from a deadline on, by their keys."""
        rows = self._store.read(
            "SELECT key, data FROM tx_policy JOIN tx_task USING (key)"
            " WHERE chain = ? AND policy = ? AND deadline >= ? ORDER BY deadline",
            (chain, policy, deadline),
        )
        return {row[0]: row[1] for row in rows}

    def open_tasks(self, chain: ChainId, role: SenderRole) -> list[LedgerTask]:
        """Return the open tasks by nonce, followed by the unsigned ones in order of arrival."""
        rows = self._store.read(
            "SELECT key, (SELECT MAX(id) FROM tx_event WHERE tx_event.key = tx_task.key)"
            " FROM tx_task WHERE chain = ? AND lane = ?"
            " AND state IN ('planned', 'signed', 'sent', 'mined') ORDER BY nonce IS NULL, nonce,"
            " (SELECT MIN(id) FROM tx_event WHERE tx_event.key = tx_task.key)",
            (chain, role.value),
        )
        mined = self._mined.get((chain, role), {})
        read = ((row, mined.get(row) or self.task(row[0])) for row in rows)
        tasks = {row: task for row, task in read if task is not None and task.open}
        self._mined[chain, role] = {
            row: task for row, task in tasks.items() if task.state is TaskState.MINED
        }
        return list(tasks.values())

    def recent(self, limit: int = 50, state: TaskState | None = None) -> list[LedgerTask]:
        """Return the newest tasks, of one state if asked."""
        where, arguments = ("WHERE state = ?", (state.value,)) if state else ("", ())
        rows = self._store.read(
            f"SELECT {_COLUMNS} FROM tx_task {where} ORDER BY"  # noqa: S608 constant text
            " (SELECT MIN(id) FROM tx_event WHERE tx_event.key = tx_task.key) DESC LIMIT ?",
            (*arguments, limit),
        )
        return [self._task(row) for row in rows]

    def find(self, prefix: str) -> list[bytes]:
        """Return keys that start with a hex prefix, or have a transaction that does."""
        like = prefix.removeprefix("0x").upper() + "%"
        rows = self._store.read(
            "SELECT key FROM tx_task WHERE hex(key) LIKE ?"
            " UNION SELECT key FROM tx_attempt WHERE hex(hash) LIKE ? ORDER BY 1 LIMIT 20",
            (like, like),
        )
        return [bytes(row[0]) for row in rows]

    def next_nonce(self, chain: ChainId, sender: bytes) -> int:
        """Return one more than the highest nonce ever given out for an account."""
        rows = self._store.read(
            "SELECT COALESCE(MAX(nonce), -1) + 1 FROM tx_task WHERE chain = ? AND sender = ?",
            (chain, sender),
        )
        return int(rows[0][0])

    def fees(self) -> dict[ChainId, tuple[int, int]]:
        """Return per chain how many transactions were mined, and the gwei they cost, rounded up."""
        rows = self._store.read(
            f"SELECT chain, SUM(times), SUM(gwei) FROM (SELECT chain, 1 AS times, {_GWEI} AS gwei"  # noqa: S608 constant text
            " FROM tx_task WHERE fee IS NOT NULL UNION ALL SELECT chain, times, gwei FROM tx_paid)"
            " GROUP BY chain"
        )
        return {ChainId(chain): (count, gwei) for chain, count, gwei in rows}

    def payments_after(self, event: int, limit: int) -> tuple[int, list[TransactionPayment]]:
        """Return the last of up to `limit` later events, and the payments that they changed."""
        query = "SELECT id FROM tx_event WHERE id > ? ORDER BY id LIMIT ?"
        (last,) = max(self._store.read(query, (event, limit)), default=(event,))
        return last, [
            TransactionPayment(transaction, chain, policy, int(fee or 0), int(value or 0))
            for transaction, chain, policy, fee, value in self._store.read(_PAYMENTS, (event, last))
        ]

    def history(self, key: bytes) -> list[Event]:
        """Return a task's history, oldest first."""
        rows = self._store.read(
            "SELECT at, state, text FROM tx_event WHERE key = ? ORDER BY id", (key,)
        )
        return [Event(*row) for row in rows]

    def _attempts(self, key: bytes) -> tuple[Attempt, ...]:
        rows = self._store.read(
            "SELECT hash, raw, tip, max_fee, gas, block, cancels FROM tx_attempt WHERE key = ?"
            " ORDER BY cancels, block, CAST(length(max_fee) AS INTEGER), max_fee",
            (key,),
        )
        return tuple(
            [
                Attempt(h, raw, FeeOffer(Wei(int(tip)), Wei(int(fee))), gas, block, bool(cancels))
                for h, raw, tip, fee, gas, block, cancels in rows
            ]
        )

    def _task(self, row: tuple[object, ...]) -> LedgerTask:
        values: list[object] = list(row)
        key, chain, role, to, data, value, deadline, cap, why = values[:9]
        effect_columns, state = values[9:12], TaskState(str(values[12]))
        sender, nonce, reason, detail, transaction, block, block_hash, success, fee = values[13:22]
        request = TransactionRequest(
            key,  # type: ignore[arg-type]  # columns have these types, here and below
            ChainId(chain),  # type: ignore[arg-type]
            SenderRole(str(role)),
            to,  # type: ignore[arg-type]
            data,  # type: ignore[arg-type]
            deadline,  # type: ignore[arg-type]
            Wei(int(str(cap))),
            int(str(value)),
            str(why),
            None if effect_columns[0] is None else Effect(*effect_columns),  # type: ignore[arg-type]
            urgent=bool(values[23]),
            min_gas=int(str(values[24] or 0)),
            exclusive=bool(values[25]),
        )
        outcome = TaskOutcome(
            request.key,
            Status.SUPERSEDED
            if state in _PENDING and (sender is None or reason)
            else _status(state, success, reason),
            None if reason is None else Reason(str(reason)),
            transaction or b"",  # type: ignore[arg-type]
            block or 0,  # type: ignore[arg-type]
            block_hash or b"",  # type: ignore[arg-type]
            int(str(fee or 0)),
            str(detail or ""),
        )
        attempts, updated_at = self._attempts(request.key), values[22]
        return LedgerTask(request, state, sender, nonce, attempts, outcome, updated_at)  # type: ignore[arg-type]


def stored_gas_estimates(path: Path) -> GasEstimates:
    """Return the estimates of a keeper's database, for a command that runs beside the keeper."""
    try:
        with closing(Store(path, read_only=True)) as store:
            return TransactionLedger(store).gas
    except StoreError:  # the keeper has never run; `keeper doctor` reports a damaged file
        return GasEstimates()


def _status(state: TaskState, success: object, reason: object) -> Status:
    """Return the status reported to the submitter. Success requires a successful receipt.

    For a task past its deadline, the mined transaction is the cancellation.
    """
    match state:
        case TaskState.MINED if reason == Reason.PAST_DEADLINE.value:
            return Status.SUPERSEDED
        case TaskState.MINED | TaskState.FINAL:
            return Status.SUCCEEDED if success == 1 else Status.REVERTED
        case TaskState.SUPERSEDED:
            return Status.SUPERSEDED
        case TaskState.DROPPED:
            return Status.DROPPED
        case TaskState.PLANNED | TaskState.SIGNED | TaskState.SENT:
            return Status.RECORDED  # accepted, and not mined yet
