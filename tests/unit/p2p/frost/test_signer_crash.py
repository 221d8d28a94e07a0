"""SIGKILL at every step of signing, followed by a restart and a request for another digest.

A child process runs the real signer on the real database and kills itself at a given point: any SQL
statement of the lock (before and after it reaches the disk), or before and after any message is
sent. The messages of all runs must never hold two shares from one nonce pair, or two digests for
one view.
"""

import os
import signal
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

import pytest

from keeper.common.storage.store import Store
from keeper.common.units import Instant
from p2p.frost import messages, signer
from p2p.frost.aggregate import verify_share
from p2p.frost.messages import Nonces, Share, SignRequest
from p2p.frost.nonces import CommitmentStore, NoncePool, PublishedNonce
from p2p.frost.round1 import sorted_commitments
from p2p.frost.round2 import SignatureShare, SigningPackage, SigningSession
from p2p.frost.signer import SealSigner, SealSignerSetup, SigningTiming, seal_digest
from p2p.frost.signlock import SqliteSignLock
from p2p.frost.suite import TAPROOT_SUITE, Identifier
from tests.support.signing.keys import deal, seeded
from tests.support.signing.net import NETWORK

VIEW = 7
ROOTS = b"\x0a" * 32, b"\x0b" * 32
ME, COORDINATOR = 2, 1
GROUP, SHARES = deal(3, 4)


@dataclass
class Killer:
    """Counts the steps of a run and kills the process at one of them."""

    at: int
    done: int = 0

    def step(self, name: str) -> None:
        self.done += 1
        if self.done == self.at:
            os.kill(os.getpid(), signal.SIGKILL)


@dataclass
class Life:
    """The frames that one run of the signer sent, and whether it was killed."""

    frames: list[bytes] = field(default_factory=list)
    killed: bool = False


def run_child(database: Path, at: int, talk: Callable[[Nonces], list[bytes]], out: int) -> None:
    """In the child: run the signer; every frame that leaves is written to `out` at once."""
    killer = Killer(at)
    store = Store(database)
    lock = SqliteSignLock(store)
    store._connection.set_trace_callback(killer.step)
    locks = lock.load(1)
    setup = SealSignerSetup(
        SHARES[Identifier(ME + 1)], NETWORK, 1, lambda view: [COORDINATOR], SigningTiming()
    )
    member = SealSigner(setup, boot=lock.next_boot(), random_bytes=os.urandom, locks=locks)

    def perform(effects: tuple[signer.Effect, ...]) -> None:
        for effect in effects:
            killer.step("before an effect")
            if isinstance(effect, signer.PersistLock):
                lock.acquire(effect.epoch, effect.view, effect.digest)
            if isinstance(effect, signer.Send) and effect.member == COORDINATOR:
                raw = messages.encode(TAPROOT_SUITE, effect.message)
                os.write(out, len(raw).to_bytes(4, "big") + raw)
            killer.step("after an effect")

    started = member.start(Instant(0.0))
    perform(started)
    sent = (one for one in started if isinstance(one, signer.Send) and one.member == COORDINATOR)
    (published,) = (one.message for one in sent if isinstance(one.message, Nonces))
    for raw in talk(published):
        root, frame = raw[:32], raw[32:]
        if frame:
            request = messages.decode(TAPROOT_SUITE, frame)
            killer.step("before a request")
            perform(member.receive(COORDINATOR, request, Instant(1.0)))
        else:
            perform(member.on_final_view(Instant(1.0), VIEW, root))


def run(database: Path, at: int, talk: Callable[[Nonces], list[bytes]]) -> Life:
    """Fork one run of the signer and collect its frames."""
    read, write = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(read)
        status = 1
        try:
            run_child(database, at, talk, write)
            status = 0
        finally:
            os._exit(status)
    os.close(write)
    with os.fdopen(read, "rb") as stream:
        raw = stream.read()
    _, status = os.waitpid(child, 0)
    life = Life(killed=os.WIFSIGNALED(status))
    assert life.killed or os.WEXITSTATUS(status) == 0
    while raw:
        size = int.from_bytes(raw[:4], "big")
        life.frames.append(raw[4 : 4 + size])
        raw = raw[4 + size :]
    return life


def request_for(root: bytes, nonces: Nonces, attempt: int, skip: int = 0) -> SignRequest:
    """Build a request with the `skip`-th published nonce pair and two other signers' points."""
    book = CommitmentStore()
    book.add(Identifier(ME + 1), nonces.batch(Identifier(ME + 1)))
    for i in (1, 2):
        pool = NoncePool(SHARES[Identifier(i)], 1, seeded(("peer", i)))
        book.add(Identifier(i), pool.publish(Identifier(COORDINATOR + 1), 8))
    entries: list[PublishedNonce] = []
    for i in (1, 2, ME + 1):
        for _ in range(skip if i == ME + 1 else 0):
            book.take(Identifier(i))
        entry = book.take(Identifier(i))
        assert entry is not None
        entries.append(entry)
    return SignRequest(1, VIEW, root, attempt, tuple(entries))


def asking(root: bytes, earlier: Nonces | None = None) -> Callable[[Nonces], list[bytes]]:
    """A coordinator that requests with nonces of an earlier run, then twice with fresh ones."""

    def talk(own: Nonces) -> list[bytes]:
        requests = [request_for(root, own, 0), request_for(root, own, 1, skip=1)]
        if earlier is not None:
            requests.insert(0, request_for(root, earlier, 2))
        return [root, *(root + messages.encode(TAPROOT_SUITE, request) for request in requests)]

    return talk


def signed_digests(lives: list[Life], talks: list[bytes]) -> set[bytes]:
    """Check all sent frames, and return the digests that got a valid share."""
    spent: dict[tuple[int, int], int] = {}
    signed: set[bytes] = set()
    for life, root in zip(lives, talks, strict=True):
        decoded = [messages.decode(TAPROOT_SUITE, raw) for raw in life.frames]
        own = next((m for m in decoded if isinstance(m, Nonces)), None)
        for message in decoded:
            if not isinstance(message, Share):
                continue
            assert own is not None
            request = request_for(root, own, message.attempt, skip=message.attempt)
            handle = request.entries[-1].handle
            digest = seal_digest(NETWORK, 1, VIEW, root)
            commitments = sorted_commitments([e.commitments for e in request.entries])
            session = SigningSession(GROUP, SigningPackage(digest, commitments))
            share = SignatureShare(Identifier(ME + 1), message.z)
            assert verify_share(session, share)
            assert spent.setdefault((handle.boot, handle.counter), message.z) == message.z
            signed.add(digest)
    return signed


STEPS = 40
"""More than a run has, so the last cases are not killed."""


@pytest.mark.slow
def test_the_steps_cover_the_whole_of_signing(tmp_path: Path) -> None:
    life = run(tmp_path / "whole.db", 0, asking(ROOTS[0]))
    assert [type(messages.decode(TAPROOT_SUITE, raw)) for raw in life.frames] == [
        Nonces,
        Share,
        Share,
    ]
    assert signed_digests([life], [ROOTS[0]]) == {seal_digest(NETWORK, 1, VIEW, ROOTS[0])}
    assert run(tmp_path / "late.db", 15, asking(ROOTS[0])).killed
    assert not run(tmp_path / "end.db", STEPS, asking(ROOTS[0])).killed


@pytest.mark.slow
@pytest.mark.parametrize("at", range(1, STEPS))
def test_killed_at_any_step_it_never_signs_two_digests_or_reuses_a_nonce(
    tmp_path: Path, at: int
) -> None:
    database = tmp_path / "node.db"
    first = run(database, at, asking(ROOTS[0]))
    sent = [messages.decode(TAPROOT_SUITE, raw) for raw in first.frames]
    promised = next((m for m in sent if isinstance(m, Nonces)), None)
    second = run(database, 0, asking(ROOTS[1], promised))
    signed = signed_digests([first, second], [ROOTS[0], ROOTS[1]])
    assert len(signed) <= 1, f"step {at}: two digests for one view"
    if any(isinstance(message, Share) for message in sent):
        assert signed == {seal_digest(NETWORK, 1, VIEW, ROOTS[0])}
    third = run(database, 0, asking(ROOTS[0], promised))
    assert len(signed_digests([first, second, third], [ROOTS[0], ROOTS[1], ROOTS[0]])) == 1


@pytest.mark.slow
def test_without_its_lock_it_would_sign_two_digests(tmp_path: Path) -> None:
    """Control: with two separate databases, the check detects two signed digests."""
    other = Store(tmp_path / "1.db")
    SqliteSignLock(other).next_boot()
    other.close()
    lives = [run(tmp_path / f"{i}.db", 0, asking(ROOTS[i])) for i in (0, 1)]
    assert len(signed_digests(lives, list(ROOTS))) == 2
