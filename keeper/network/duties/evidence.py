"""Submit evidence of a member's misbehaviour, and retry until a contract has judged it."""

from collections.abc import Mapping
from contextlib import suppress

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.common.errors import RemoteFault, StoreBlockedError
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.contracts.port import Call
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import SLASHING_PROFILE
from keeper.transactions.request import Status, TaskOutcome

log = structlog.get_logger(__name__)

RETRY_DELAYS_S = (15, 60, 240, 960, 3_840)
"""The delays between attempts. They add up to 85 minutes, to outlast an outage or a fee spike."""
_TABLE = (
    "CREATE TABLE evidence (chain INTEGER, contract BLOB, data BLOB, description TEXT NOT NULL,"
    " PRIMARY KEY (chain, contract, data))"
)


class EvidenceSubmitter:
    """Submits calls that carry evidence, and stores each until its attempts have ended.

    `SLASHING_PROFILE` sets a transaction's sending account, lifetime and fee cap.
    """

    def __init__(
        self, store: Store, executor: Executor, watchers: Mapping[ChainId, Watcher]
    ) -> None:
        self._store, self._executor, self._watchers = store, executor, watchers
        store.table("evidence", 1, _TABLE, added=True)

    async def resume(self) -> None:
        """Submit the evidence that a restart has interrupted."""
        rows = self._store.read("SELECT chain, contract, data, description FROM evidence")
        async with trio.open_nursery() as nursery:
            for chain, contract, data, description in rows:
                nursery.start_soon(self.submit, Call(chain, contract, data), description)

    async def submit(self, call: Call, description: str) -> TaskOutcome | None:
        """Return the outcome of the call, or None if no attempt reached the contract."""
        row = call.chain, call.to, call.data
        self._write("INSERT OR IGNORE INTO evidence VALUES (?, ?, ?, ?)", *row, description)
        outcome = await self._attempts(call, description)
        self._write("DELETE FROM evidence WHERE (chain, contract, data) = (?, ?, ?)", *row)
        return outcome

    def _write(self, statement: str, *values: object) -> None:
        # The attempts can outlast a full disk, so it must not end them.
        with suppress(StoreBlockedError), self._store.durable() as rows:
            rows.execute(statement, values)

    async def _attempts(self, call: Call, description: str) -> TaskOutcome | None:
        for delay_s in (0, *RETRY_DELAYS_S):
            await trio.sleep(delay_s)
            deadline = self._watchers[call.chain].time + SLASHING_PROFILE.lifetime_s
            idempotency_key = keccak(b"evidence" + deadline.to_bytes(8, "big") + call.data)
            try:
                outcome = await self._executor.submit(
                    SLASHING_PROFILE.request(idempotency_key, call, deadline, description)
                )
            except RemoteFault as fault:
                cause = str(fault)
            else:
                if _is_conclusive(outcome):
                    if not outcome.succeeded:
                        status, detail = outcome.status.value, outcome.detail
                        log.info("evidence_unused", what=description, status=status, detail=detail)
                    return outcome
                cause = f"{outcome.status.value}: {outcome.detail or outcome.reason}"
            log.warning("evidence_not_submitted", what=description, error=cause)
        log.error("evidence_abandoned", what=description, attempts=len(RETRY_DELAYS_S) + 1)
        return None


def _is_conclusive(outcome: TaskOutcome) -> bool:
    """Return whether a retry is pointless. A revert usually means that another keeper was first."""
    if outcome.status is Status.REFUSED:  # not sent: its simulation reverted, or for another reason
        return outcome.reason in (Reason.REVERTED, Reason.MODE_OFF)
    # SUPERSEDED means that another transaction used its nonce.
    return outcome.status not in (Status.DROPPED, Status.SUPERSEDED)
