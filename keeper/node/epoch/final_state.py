"""From final blocks to snapshots: derive them, or take the state from a peer and check it.

    Finalized ─▶ adopted already? ─▶ snapshot ─▶ archive ─▶ on_final
                   │ no: my chains lag, or I was away
                   └─▶ missing ─▶ again at every new block ─▶ still missing: ask peers for the book

A final block carries its header, and the header names the book's hash, so the book may come from
anybody. Members and followers share this.
"""

import time
from collections.abc import Callable, Sequence

import structlog
import trio

from keeper.common.aligned_sleep import rest
from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.snapshot.application import SnapshotApplication
from keeper.snapshot.archive import Archive
from keeper.snapshot.derive import Snapshot
from keeper.snapshot.rotation import is_closed
from p2p.consensus.application import Candidate
from p2p.consensus.chain import Start
from p2p.consensus.effects import Finalized
from p2p.identity import peer_id_text
from p2p.port import Network, StreamProtocol

log = structlog.get_logger(__name__)

PATIENCE_S = 2.0
"""How long one peer may take to hand over a book; also how long a lost block waits for one."""
MAX_BACKOFF = 8
"""Largest factor on these timeouts. It doubles after every round without a book: with a fixed
timeout a busy peer would encode answer after answer, and each would arrive too late."""
DIGEST = 32
PART = 1 << 20
"""Bytes of a book in one answer: as many as a peer takes. Its registry has every account that there
ever was, so it outgrows one answer: with 14,000 of them."""
MOST_PARTS = 64
"""Of one book: 900,000 accounts. Whoever lies makes us hold so much until it is hashed."""
PARTS_S = 8.0
"""How long one peer may take for all parts."""
FETCHED_AT_ONCE = 4
"""Missing states asked for in one round, newest first: one is enough to go on from."""
LOST_KEPT = 256
"""Final blocks that wait for their state: minutes. A state that a peer gives is of a newer one, and
after a start the log has all that came since the last state: 20,000 blocks of 50 kB at most."""
EARLY_SEALS = 64
"""Seals kept that came before their view was final here."""

SealNumbers = tuple[int, int, int]


class ViewGauges:
    """How far a keeper is, with a seat and without one."""

    def __init__(self, metrics: Metrics) -> None:
        self.final = metrics.gauge("keeper_final_view", "Newest final view.")
        self.sealed = metrics.gauge("keeper_sealed_view", "Newest sealed view.")


def begin_of(archive: Archive, epoch: int) -> Start:
    """Return where an epoch begins as far as the archive knows: after the last view before it."""
    held = archive.state()
    if held is None or not is_closed(epoch - 1, held[1].book):
        return Start()
    return Start(held[1].header.view, held[1].header.tick)


class FinalState:
    """The final snapshots of one epoch, in order.

    Invariants: `view` never falls; every snapshot told was derived here or checked against the
    header of a final block; nothing is told after the epoch's last snapshot.
    """

    def __init__(
        self,
        application: SnapshotApplication,
        archive: Archive,
        network: Network,
        sources: Callable[[], Sequence[bytes]],
        on_final: Callable[[Snapshot], None],
        on_seal: Callable[[int], None],
    ) -> None:
        """Compose; nothing runs yet.

        Args:
            application: derives and holds states.
            archive: where final views and seals are kept.
            network: asks peers.
            sources: peers to ask for a book, best first.
            on_final: gets every final snapshot once, in order.
            on_seal: gets the view of every seal once its snapshot is archived.
        """
        self.application, self._archive, self._network = application, archive, network
        self._sources, self._on_final, self._on_seal = sources, on_final, on_seal
        self._lost: dict[int, Finalized] = {}
        self._early: dict[int, SealNumbers] = {}
        self.missing: dict[int, str] = {}
        """Views whose state nobody who was asked could give, and what they answered."""
        self._vain: frozenset[bytes] = frozenset()
        """Peers whose parts were no book the last time: they are asked after all others."""
        self._backoff = 1
        self.view = 0
        self.last: Snapshot | None = None
        """The last snapshot of the epoch, once it is final here."""
        self.closed = trio.Event()
        self.finals = self.seals = self.sealed_view = 0
        self.final_at: float | None = None
        self.sealed_at: float | None = None
        self.restored = trio.Event()
        self.sealed = trio.Event()
        """Set, and made anew, at every seal."""
        network.serve(StreamProtocol.STATE, self._answer)
        network.serve(StreamProtocol.STATE_PARTS, self._answer_part)

    def resume(self, epoch: int) -> None:
        """Go on from the archived book of the newest final view, where there is one.

        An epoch that has no view yet begins after the last one of the epoch before.
        """
        held = self._archive.state()
        if held is not None:
            self._go_on(epoch, *held)
        for kept, later in self._archive.kept():
            if later.header.epoch == epoch and later.header.view > self.view:
                self.application.states[kept] = later

    def _go_on(self, epoch: int, digest: bytes, snapshot: Snapshot) -> None:
        if snapshot.header.epoch == epoch:
            self.application.restore(digest, snapshot)
            self._stand(snapshot)
        elif is_closed(epoch - 1, snapshot.book):
            self.application.restore(self.application.setting.config, snapshot)
            self.view = snapshot.header.view

    def take(self, block: Finalized) -> None:
        """Take the next final block."""
        if self.last is not None:
            return
        snapshot = self.application.states.get(block.digest)
        if snapshot is None:
            self.application.adopt(
                block.digest,
                Candidate(block.parent, block.view, block.tick, block.observations, block.payload),
            )
            snapshot = self.application.states.get(block.digest)
        if snapshot is None:
            self._lost[block.view] = block
            if len(self._lost) > LOST_KEPT:
                del self._lost[min(self._lost)]
        else:
            self._finish(block.digest, snapshot)

    def retry(self) -> None:
        """Try the lost blocks again: a block was indexed."""
        for view in sorted(self._lost):
            block = self._lost.get(view)
            if block is not None:
                self.take(block)

    def take_seal(self, view: int, numbers: SealNumbers) -> None:
        """Take a checked seal of a view that is final, here or soon."""
        self.seals += 1
        self.sealed_view = max(self.sealed_view, view)
        self.sealed_at = trio.current_time()
        self.sealed.set()
        self.sealed = trio.Event()
        if view > self.view:
            self._early[view] = numbers
            for old in sorted(self._early)[:-EARLY_SEALS]:
                del self._early[old]
            return
        self._archive.add_seal(view, numbers, _now_ms())
        self._on_seal(view)

    def _finish(self, digest: bytes, snapshot: Snapshot) -> None:
        view = snapshot.header.view
        for older in [lost for lost in self._lost if lost <= view]:
            del self._lost[older]
        self.application.settle(view)
        if view <= self.view:
            return
        self._archive.add(digest, snapshot, _now_ms())
        self.final_at = trio.current_time()
        self._stand(snapshot)
        self.finals += 1
        self._on_final(snapshot)
        seal = self._early.pop(view, None)
        if seal is not None:
            self._archive.add_seal(view, seal, _now_ms())
            self._on_seal(view)

    def _stand(self, snapshot: Snapshot) -> None:
        self.view = snapshot.header.view
        if self.application.setting.is_last(snapshot.book):
            self.last = snapshot
            self.closed.set()

    # state from a peer

    async def run(self) -> None:
        """Fetch the states that waiting does not bring: of final blocks, and of possible parents.

        After a restart of many, a notarized block may be one that nobody here can derive again,
        and the next one must follow it.
        """
        waited: frozenset[bytes] = frozenset()
        while True:
            await rest(PATIENCE_S / 2)
            self.retry()
            missing = self.application.missing
            views = {digest: missing[digest].header.view for digest in waited & missing.keys()}
            told: dict[int, str] = {}
            for digest in sorted(views, key=lambda digest: -views[digest])[:FETCHED_AT_ONCE]:
                answers = await self._fetch(digest, views[digest])
                if not answers:
                    break
                told[views[digest]] = answers
            self.missing = told
            self._backoff = min(2 * self._backoff, MAX_BACKOFF) if told else 1
            waited = frozenset(self.application.missing)

    @property
    def trouble(self) -> str:
        """What keeps this keeper from going on, and which peers were asked for it; or nothing."""
        return "; ".join(self.missing[view] for view in sorted(self.missing))

    async def _fetch(self, digest: bytes, view: int) -> str:
        """Ask one peer after the other for the state after a block; return why none came."""
        without, silent = [], []
        for peer in sorted(self._sources(), key=self._vain.__contains__):
            try:
                raw = await self._book(peer, digest, view)
            except (trio.TooSlowError, RemoteFault):
                silent.append(peer_id_text(peer))
                continue
            snapshot = self.application.complete(digest, raw)
            if snapshot is not None:
                self._vain -= {peer}
                self._restore(digest, snapshot)
            if digest not in self.application.missing:  # or it was derived meanwhile
                return ""
            without.append(peer_id_text(peer))
        return _nobody(view, without, silent)

    async def _book(self, peer: bytes, digest: bytes, view: int) -> bytes:
        """Return the book after a block as a peer has it; one that no answer holds, in parts."""
        try:
            with trio.fail_after(self._backoff * PATIENCE_S):
                return await self._network.request(
                    peer, StreamProtocol.STATE, view.to_bytes(8, "big")
                )
        except RemoteFault as fault:
            if fault.reason is not Reason.REFUSED:
                raise
        self._vain |= {peer}  # until all parts are here, and are the book
        raw = bytearray()
        with trio.fail_after(self._backoff * PARTS_S):
            for part in range(MOST_PARTS):
                question = digest + part.to_bytes(4, "big")
                more = await self._network.request(peer, StreamProtocol.STATE_PARTS, question)
                raw += more
                if len(more) < PART:
                    break
        return bytes(raw)

    def _restore(self, digest: bytes, snapshot: Snapshot) -> None:
        view = snapshot.header.view
        final = self._lost.get(view)
        if final is not None and final.digest == digest:
            self.application.restore(digest, snapshot)
            self._finish(digest, snapshot)
        else:
            self.application.hold(digest, snapshot)
        log.info("state_restored", view=view)
        self.restored.set()
        self.restored = trio.Event()

    def _answer(self, peer: bytes, frame: bytes) -> bytes:
        """Return the book after a view, or nothing where it is not held."""
        if len(frame) != 8:
            raise RemoteFault(peer.hex(), Reason.MALFORMED, "not a view")
        view = int.from_bytes(frame, "big")
        for snapshot in self.application.states.values():
            if snapshot.header.view == view:
                return snapshot.book.encode()
        return b""

    def _answer_part(self, peer: bytes, frame: bytes) -> bytes:
        """Return a part of the book after a block; it is short, or empty, where the book ends."""
        if len(frame) != DIGEST + 4:
            raise RemoteFault(peer.hex(), Reason.MALFORMED, "not a part")
        snapshot = self.application.states.get(frame[:DIGEST])
        first = PART * int.from_bytes(frame[DIGEST:], "big")
        return b"" if snapshot is None else snapshot.book.encode()[first : first + PART]


def _nobody(view: int, without: Sequence[str], silent: Sequence[str]) -> str:
    told = [f"the state after view {view} is missing here"]
    if without:
        told.append(f"{', '.join(without)} cannot give it either")
    if silent:
        told.append(f"{', '.join(silent)} did not answer")
    return "; ".join(told)


def _now_ms() -> int:
    return int(time.time() * 1000)
