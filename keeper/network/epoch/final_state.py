"""Turn finalized blocks into snapshots: derive them, or fetch the state from a peer and verify it.

    Finalized ─▶ adopted already? ─▶ snapshot ─▶ archive ─▶ on_final
                     │ no: this node's chains lag, or it was offline
                     └─▶ missing ─▶ read its cut, and retry ─▶ still missing: fetch from peers

A finalized block's header commits to the hash of the state, so any peer may supply the
state. Members and followers both use this module.

To adopt a block is to derive its snapshot locally. `application.setting` holds the epoch's
constants.
"""

from collections.abc import Callable, Sequence

import structlog
import trio

from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.schedule import Schedule
from keeper.common.timing.aligned_sleep import aligned_sleep
from keeper.common.timing.clock import CLOCK
from keeper.network.epoch.state_transfer import StateServer, request_parts, request_whole
from keeper.snapshot.application import MissingState, SnapshotApplication
from keeper.snapshot.archive import Archive
from keeper.snapshot.committee.rotation import is_closed
from keeper.snapshot.decisions import CutBlock
from keeper.snapshot.state import OutdatedError
from keeper.snapshot.types import NO_BOOK, Snapshot
from p2p.consensus.application import Candidate
from p2p.consensus.chain import Start
from p2p.consensus.effects import Finalized
from p2p.identity import peer_id_text
from p2p.port import Network

log = structlog.get_logger(__name__)

POLL_S = 1.0
"""A state is fetched once it has been missing at two successive polls."""
ACCOUNTS_PER_POLL, MAX_POLLS = 2_500, 10
"""A keeper that derives waits one more poll for each of this many accounts, up to the maximum.
After a fetch it must read all accounts again, which takes longer than a late block."""
MAX_BACKOFF_FACTOR = 8
"""Largest factor on the timeouts of a fetch. It doubles after every round without a state: with a
fixed timeout a busy peer would send answer after answer, and each would arrive too late."""
MAX_FETCHES = 4
"""Missing states requested per round, newest first. One is enough to continue."""
MAX_PENDING = 256
"""Finalized blocks kept while their state is missing: minutes' worth. Peers supply only recent
states, and after a start the log replays up to 20,000 blocks of 50 kB.
"""
MAX_DERIVING_BEHIND = 128
"""Finalized blocks that may wait for a running derivation before the newest state is fetched."""
MAX_EARLY_SEALS = 64
"""Seals kept that arrived before this node finalized their view."""
RESTORE_LOG_S = 60.0
"""The least time between two `state_restored` lines. A lagging keeper fetches one every second."""

SealSignature = tuple[int, int, int]
"""A Schnorr signature as the contracts take it: the nonce point's x and y, and the scalar."""


class ViewGauges:
    """The progress gauges of a member or a follower."""

    def __init__(self, metrics: Metrics) -> None:
        self.final = metrics.gauge("keeper_final_view", "Newest final view.")
        self.sealed = metrics.gauge("keeper_sealed_view", "Newest sealed view.")


def epoch_start(archive: Archive, epoch: int) -> Start:
    """Return an epoch's start in the archive: after the previous epoch's last view."""
    stored = archive.state()
    if stored is None or not is_closed(epoch - 1, stored[1].state):
        return Start()
    return Start(stored[1].header.view, stored[1].header.tick)


class FinalState:
    """The finalized snapshots of one epoch, in order.

    Invariants: `view` never decreases; every emitted snapshot was derived locally or verified
    against the header of a finalized block; nothing is emitted after the epoch's last snapshot.
    """

    def __init__(
        self,
        application: SnapshotApplication,
        archive: Archive,
        network: Network,
        sources: Callable[[], Sequence[bytes]],
        on_final: Callable[[Snapshot], None],
        on_seal: Callable[[int], None],
        on_missing: Callable[[Sequence[CutBlock]], None] = lambda cut: None,
    ) -> None:
        """Store the dependencies and register the state protocols.

        Args:
            application: derives and holds states.
            archive: stores finalized views and seals.
            network: queries peers.
            sources: returns the peers to ask for a state, best first.
            on_final: receives every finalized snapshot once, in order.
            on_seal: receives the view of every seal once its snapshot is archived.
            on_missing: receives the cut of a finalized block after each failed derivation.
        """
        self._on_missing = on_missing
        self.application, self._archive, self._network = application, archive, network
        self._sources, self._on_final, self._on_seal = sources, on_final, on_seal
        self._pending: dict[int, Finalized] = {}
        self._early_seals: dict[int, SealSignature] = {}
        self.missing: dict[int, str] = {}
        """Views whose state no queried peer supplied, with a description of their responses."""
        self._unreliable: frozenset[bytes] = frozenset()
        """Peers whose last multi-part response was invalid. They are asked last."""
        self.outdated: OutdatedError | None = None
        """Set once a quorum has certified a later release's state. No state is fetched then."""
        self._backoff = 1
        self._unlogged_restores, self._restore_logs = 0, Schedule()
        self._rule_failures: tuple[str, ...] = ()
        self.view = 0
        self.payloads: tuple[bytes, ...] = ()
        """Those of the newest snapshot's block, and before it of blocks whose state was skipped."""
        self.last: Snapshot | None = None
        """The last snapshot of the epoch, once it is final here."""
        self.closed = trio.Event()
        """Set together with `last`."""
        self.sealed_view = 0
        self.final_at: float | None = None
        self.validated_at: float | None = None
        """When a view last became final whose snapshot this keeper had derived itself."""
        self.fetching_since: float | None = None
        """When the first of the views after that one became final."""
        self.sealed_at: float | None = None
        self.restored = trio.Event()
        self.sealed = trio.Event()
        """Set and replaced at every seal."""
        StateServer(archive, network)

    def resume(self, epoch: int) -> None:
        """Resume from the archived state of the latest finalized view, if there is one.

        An epoch without a view starts after the last view of the previous epoch.
        """
        stored = self._archive.state()
        if stored is not None:
            self._resume_from(epoch, *stored)
        for digest, snapshot in self._archive.pending_states():
            if snapshot.header.epoch == epoch and snapshot.header.view > self.view:
                self.application.states[digest] = snapshot

    def _resume_from(self, epoch: int, digest: bytes, snapshot: Snapshot) -> None:
        if snapshot.header.epoch == epoch:
            self.application.finalize(digest, snapshot)
            self._advance_to(snapshot)
        elif is_closed(epoch - 1, snapshot.state):
            # An epoch's first block names the committee's hash, `config`, as its parent.
            self.application.finalize(self.application.setting.config, snapshot)
            self.view = snapshot.header.view

    def on_finalized(self, block: Finalized) -> None:
        """Adopt the next final block, or hold it until its state is available."""
        if self.last is not None or block.view <= self.view:
            return
        snapshot = self.application.states.get(block.digest)
        if snapshot is None:
            self.application.adopt(
                block.digest,
                Candidate(block.parent, block.view, block.tick, block.observations, block.payload),
            )
            snapshot = self.application.states.get(block.digest)
        if snapshot is None:
            self._pending[block.view] = block
            if len(self._pending) > MAX_PENDING:
                del self._pending[min(self._pending)]
            if missing := self.application.missing.get(block.digest):
                self._on_missing(missing.header.cut)
        else:
            self._finish(block, snapshot)

    def retry(self) -> None:
        """Retry the blocks with a missing state, after a new chain block or a derivation."""
        for view in sorted(self._pending):
            block = self._pending.get(view)
            if block is not None and not self.application.states.keys().isdisjoint(
                (block.parent, block.digest)
            ):
                self.on_finalized(block)
        self.application.retry_missing(after_view=max(self._pending, default=0))

    def on_seal(self, view: int, signature: SealSignature) -> None:
        """Store a verified seal of a view that this node has finalized or soon will."""
        self.sealed_view = max(self.sealed_view, view)
        self.sealed_at = trio.current_time()
        self.sealed.set()
        self.sealed = trio.Event()
        if view > self.view:
            self._early_seals[view] = signature
            for old in sorted(self._early_seals)[:-MAX_EARLY_SEALS]:
                del self._early_seals[old]
            return
        self._archive.add_seal(view, signature, CLOCK.unix_ms())
        self._on_seal(view)

    def _finish(self, block: Finalized, snapshot: Snapshot) -> None:
        view = snapshot.header.view
        self._pending.pop(view, None)
        skipped = [self._pending.pop(older) for older in sorted(self._pending) if older < view]
        self.application.finalize(block.digest, snapshot)
        self.payloads = tuple(final.payload for final in (*skipped, block))
        self._archive.add(block.digest, snapshot, CLOCK.unix_ms())
        self.final_at = trio.current_time()
        if snapshot.book is not NO_BOOK:
            self.validated_at, self.fetching_since = self.final_at, None
        elif self.fetching_since is None:
            self.fetching_since = self.final_at
        self._advance_to(snapshot)
        if snapshot.failures != self._rule_failures:
            self._rule_failures = snapshot.failures
            for failure in snapshot.failures:
                log.error("rule_failed", view=view, why=failure)
        self._on_final(snapshot)
        seal = self._early_seals.pop(view, None)
        if seal is not None:
            self._archive.add_seal(view, seal, CLOCK.unix_ms())
            self._on_seal(view)

    def _advance_to(self, snapshot: Snapshot) -> None:
        self.view = snapshot.header.view
        if self.application.setting.is_last(snapshot.state):
            self.last = snapshot
            self.closed.set()

    # state from a peer

    async def run(self) -> None:
        """Fetch states that stay missing: those of finalized blocks and of possible parents.

        After many nodes restart, a notarized block (one with a quorum of first-round votes) may no
        longer be derivable here, although the next block must extend it.

        A running derivation is awaited. The child of a fetched state must be derived from scratch,
        so a keeper that fetched whenever a derivation is slow would never catch up.
        """
        try:
            await self._fetch_missing()
        except OutdatedError as error:
            self.outdated, self.missing = error, {}
            log.error("outdated", why=str(error))

    async def _fetch_missing(self) -> None:
        waited: dict[bytes, int] = {}
        while True:
            await aligned_sleep(POLL_S)
            if self.application.is_deriving and len(self._pending) < MAX_DERIVING_BEHIND:
                self.missing = {}
                continue
            self.retry()
            missing = self.application.missing
            accounts = max((len(one.legs) for one in self.application.states.values()), default=0)
            polls = min(1 + accounts // ACCOUNTS_PER_POLL, MAX_POLLS)
            is_due = any(waited.get(digest, 0) >= polls for digest in missing)
            blocks = [(at, missing[at]) for at in waited.keys() & missing.keys() if is_due]
            blocks.sort(key=lambda entry: -entry[1].header.view)
            reasons: dict[int, str] = {}
            for digest, block in blocks[:MAX_FETCHES]:
                answers = await self._fetch(digest, block)
                if not answers:
                    break
                reasons[block.header.view] = answers
            self.missing = reasons
            self._backoff = min(2 * self._backoff, MAX_BACKOFF_FACTOR) if reasons else 1
            waited = {digest: waited.get(digest, 0) + 1 for digest in self.application.missing}

    @property
    def last_error(self) -> str:
        """The missing states that block this keeper, with the peers asked; or empty."""
        return "; ".join(self.missing[view] for view in sorted(self.missing))

    async def _fetch(self, digest: bytes, block: MissingState) -> str:
        """Ask each peer for the state after a block; return the reason if none has it."""
        view, without, silent = block.header.view, [], []
        for peer in sorted(self._sources(), key=self._unreliable.__contains__):
            try:
                raw = await request_whole(self._network, peer, block.header, self._backoff)
                if raw is None:
                    self._unreliable |= {peer}  # until all parts have arrived and are verified
                    raw = await request_parts(self._network, peer, digest, self._backoff)
            except trio.TooSlowError, RemoteFault:
                silent.append(peer_id_text(peer))
                continue
            if view <= self.view or self.last or digest in self.application.states:
                return ""  # it was derived meanwhile
            snapshot = self.application.restore_missing(block, raw)
            if snapshot is not None:
                self._unreliable -= {peer}
                self._restore(digest, snapshot)
                return ""
            without.append(peer_id_text(peer))
        return _missing_text(view, without, silent)

    def _restore(self, digest: bytes, snapshot: Snapshot) -> None:
        view = snapshot.header.view
        final = self._pending.get(view)
        if final is not None and final.digest == digest:
            self._finish(final, snapshot)
        else:
            self.application.add_state(digest, snapshot)
        self.retry()
        self._unlogged_restores += 1
        if self._restore_logs.start_if_due(RESTORE_LOG_S):
            log.info(
                "state_restored",
                view=view,
                times=self._unlogged_restores,
                why="fetched from a peer, usually because a chain is not read up to the cut yet",
            )
            self._unlogged_restores = 0
        self.restored.set()
        self.restored = trio.Event()


def _missing_text(view: int, without: Sequence[str], silent: Sequence[str]) -> str:
    reasons = [f"the state after view {view} is missing here"]
    if without:
        reasons.append(f"{', '.join(without)} did not have it either")
    if silent:
        reasons.append(f"{', '.join(silent)} did not answer")
    return "; ".join(reasons)
