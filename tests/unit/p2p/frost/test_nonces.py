"""Precomputed nonces: each has one coordinator, belongs to one run, and the stock is bounded."""

from collections.abc import Sequence

from p2p.frost.messages import SigningMessage, WantNonces
from p2p.frost.nonces import (
    MAX_PRECOMPUTED_NONCES,
    CommitmentStore,
    NonceBatch,
    NonceHandle,
    NoncePool,
)
from p2p.frost.suite import Identifier
from tests.support.signing.keys import deal, seeded
from tests.support.signing.net import Net

ONE, TWO, THREE = Identifier(1), Identifier(2), Identifier(3)


def pool(boot: int = 1) -> NoncePool:
    _, shares = deal(2, 3)
    return NoncePool(shares[ONE], boot, seeded(("pool", boot)))


def test_a_pair_is_taken_once_and_only_by_its_coordinator() -> None:
    nonce_pool = pool()
    batch = nonce_pool.publish(TWO, 2)
    handle = NonceHandle(1, batch.first)
    assert nonce_pool.take(THREE, handle) is None
    assert nonce_pool.take(TWO, NonceHandle(2, batch.first)) is None
    nonces = nonce_pool.take(TWO, handle)
    assert nonces is not None
    assert nonces.commitments == batch.commitments[0]
    assert nonce_pool.take(TWO, handle) is None
    assert (nonce_pool.available(TWO), nonce_pool.available(THREE)) == (1, 0)
    nonce_pool.wipe()
    assert nonce_pool.take(TWO, NonceHandle(1, batch.first + 1)) is None


def test_pairs_are_all_different_and_the_oldest_go_first() -> None:
    nonce_pool = pool()
    first = nonce_pool.publish(TWO, MAX_PRECOMPUTED_NONCES)
    second = nonce_pool.publish(TWO, 4)
    assert second.first == MAX_PRECOMPUTED_NONCES
    assert nonce_pool.available(TWO) == MAX_PRECOMPUTED_NONCES
    assert nonce_pool.take(TWO, NonceHandle(1, first.first)) is None
    points = [c.hiding for c in (*first.commitments, *second.commitments)]
    points += [c.binding for c in (*first.commitments, *second.commitments)]
    assert len(set(points)) == 2 * (MAX_PRECOMPUTED_NONCES + 4)


def test_commitments_of_an_earlier_run_are_dropped() -> None:
    book, old, new = CommitmentStore(), pool(1), pool(2)
    assert book.add(ONE, old.publish(TWO, 3))
    assert book.available(ONE) == 3
    assert book.add(ONE, new.publish(TWO, 2))
    assert book.available(ONE) == 2
    assert not book.add(ONE, old.publish(TWO, 1))
    entry = book.take(ONE)
    assert entry is not None
    assert entry.handle == NonceHandle(2, 0)


def test_a_nonce_counter_is_accepted_only_once() -> None:
    book, nonce_pool = CommitmentStore(), pool()
    batch = nonce_pool.publish(TWO, 3)
    assert book.add(ONE, batch)
    assert not book.add(ONE, batch)
    assert not book.add(ONE, NonceBatch(1, 2, batch.commitments))
    assert book.available(ONE) == 3
    assert [entry.handle.counter for entry in iter(lambda: book.take(ONE), None)] == [0, 1, 2]
    assert book.add(ONE, nonce_pool.publish(TWO, MAX_PRECOMPUTED_NONCES))
    assert book.add(ONE, nonce_pool.publish(TWO, 1))
    assert book.available(ONE) == MAX_PRECOMPUTED_NONCES
    book.drop(ONE)
    assert book.take(ONE) is None
    assert book.take(THREE) is None


def test_a_coordinator_that_missed_the_first_nonces_requests_more() -> None:
    links_are_up = False

    def wire(_from: int, _to: int, message: SigningMessage) -> Sequence[SigningMessage]:
        return (message,) if links_are_up else ()

    net = Net(3, 4, filter=wire)
    assert net.queue == []
    links_are_up = True
    net.final(1, bytes(32))
    net.run(net.timing.timeout_s)
    assert 1 in net.sealed(0)
    requests = [message for _, _, message in net.sent if isinstance(message, WantNonces)]
    assert requests
