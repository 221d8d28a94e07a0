"""Audit an index periodically, with whatever state history the endpoints keep.

    proof at the newest final block ─▶ compare at once
          └ too old, or refused ─▶ proof at the head ─▶ compare once that block is final and indexed

An ordinary node has no state as old as a rollup's final block. Only final logs are compared, so
neither a reorg nor a node whose log index lags can cause a mismatch.
"""

import math
from collections.abc import Callable

import structlog
import trio

from keeper.chain.index.accounts import AccountIndex, IndexedBlock
from keeper.chain.index.audit import Auditor, ProvenBatch
from keeper.chain.port import RECENT_STATES, BlockRef, Chain
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.timing.aligned_sleep import BACKGROUND_SHARE, aligned_sleep
from keeper.settings.network import ChainSpec

log = structlog.get_logger(__name__)

AUDIT_S = 10.0
"""The interval between audit batches. A proof of 256 slots is an expensive request."""
REAUDIT_S = 60.0
"""The audit interval while the index is fully proven and unchanged, to detect withheld events.
It is also the interval between two passes of proofs at the head.
"""
MAX_WAITING = 60
"""Batches that wait for their block's finality: one a minute, and no chain takes an hour. A large
index is proven faster until they are this many."""
MAX_DEPTH = RECENT_STATES - 16
"""The greatest depth at which a proof is requested. The known head may be some blocks old."""


class AuditLoop:
    """Audits one chain. `index` returns its current index, which a repair replaces."""

    def __init__(
        self,
        spec: ChainSpec,
        chain: Chain,
        index: Callable[[], AccountIndex],
        head: Callable[[], BlockRef | None],
    ) -> None:
        self._chain, self._index, self._auditor = chain, index, Auditor(spec, chain)
        self._head = head
        self._waiting = list[ProvenBatch]()
        self._audited_at, self._proven_hash, self._pause_s = -math.inf, b"", 0.0
        self.unproven = ""
        """Why the last state proof could not be fetched, or an empty string."""

    async def until_mismatch(self) -> tuple[str, ...]:
        """Return the first mismatches of a trusted index."""
        while True:
            await aligned_sleep(AUDIT_S)
            index = self._index()
            if (newest := index.newest) is None or index.distrusted:
                continue
            mismatches = self._compare_final(index, newest.number)
            if not mismatches and self._is_due(newest):
                mismatches = await self._audit(newest)
            if mismatches and index is self._index():
                return mismatches

    def _is_due(self, newest: IndexedBlock) -> bool:
        age_s = trio.current_time() - self._audited_at
        if self._auditor.has_proven(newest.table):
            return newest.hash != self._proven_hash and age_s >= REAUDIT_S
        return age_s >= self._pause_s

    async def _audit(self, newest: IndexedBlock) -> tuple[str, ...]:
        self._audited_at = trio.current_time()
        head = self._head()
        if head is not None and head.number - newest.number > MAX_DEPTH:
            await self._prove_at_head(newest)
            return ()
        try:
            if (header := await self._chain.block(newest.hash)) is None:
                raise RemoteFault("endpoints", Reason.MISSING_BLOCK, newest.hash.hex())
            mismatches = await self._auditor.check(newest.table, header)
        except RemoteFault:
            await self._prove_at_head(newest)
            return ()
        self._pace()
        self.unproven, self._proven_hash = "", newest.hash
        return mismatches

    def _pace(self) -> None:
        # A slow endpoint causes no longer pause than it could by refusing the proof.
        self._pause_s = min(REAUDIT_S, (trio.current_time() - self._audited_at) / BACKGROUND_SHARE)

    async def _prove_at_head(self, newest: IndexedBlock) -> None:
        self._pause_s = REAUDIT_S
        if len(self._waiting) == MAX_WAITING:
            return
        try:
            self._waiting.append(await self._auditor.prove(newest.table, await self._chain.head()))
        except RemoteFault as fault:
            if not self.unproven:  # the text may name a new block every time
                log.warning("index_unproven", chain=self._chain.id, error=str(fault))
            self.unproven = str(fault)
        else:
            self.unproven = ""
            if self._auditor.is_within_pass:
                self._pace()

    def _compare_final(self, index: AccountIndex, final: int) -> tuple[str, ...]:
        """Compare the waiting batches whose block is final, and drop those of an orphaned block."""
        mismatches: list[str] = []
        for batch in [batch for batch in self._waiting if batch.block.number <= final]:
            block = index.block(batch.block.number)
            if block is not None and index.hash_at(block.number) is None:
                continue  # the watcher now fetches the header that it had skipped
            self._waiting.remove(batch)
            if block is not None and block.hash == batch.block.hash:
                mismatches += self._auditor.compare(batch, block.table)
        return tuple(mismatches)
