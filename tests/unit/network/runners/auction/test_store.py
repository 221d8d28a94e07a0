"""A keeper that crashes after committing reveals its commitment after a restart."""

from pathlib import Path

from keeper.common.hashing import keccak
from keeper.common.storage.store import Store
from keeper.network.runners.auction.bidder import MAX_ROUNDS, Bidder, DesiredBid
from keeper.network.runners.auction.store import BidStorage
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.bids import Commit
from keeper.snapshot.competition.state import AwardState, Round
from p2p.consensus.signing import EcdsaSigner

SIGNER, CONFIG, NETWORK = EcdsaSigner(keccak(b"bidder")), keccak(b"config"), keccak(b"network")
PLENTY = 10**24


def life(book: BidStorage) -> Bidder:
    """Return a bidder as a node makes it when it starts."""
    bidder = Bidder(NETWORK, 1, CONFIG, SIGNER.address, Parameters.devnet())
    for vector in book.load(1):
        bidder.restore(vector)
    return bidder


def commit(bidder: Bidder, view: int) -> Commit | None:
    desired = DesiredBid(keccak(b"subject"), 1_000_000, 10_000_000)
    return bidder.commit(view, [desired], PLENTY, keccak(b"salt %d" % view), SIGNER.sign)


def test_a_committed_bid_is_revealed_after_a_restart(tmp_path: Path) -> None:
    store = Store(tmp_path / "keeper.db")
    bidder = life(BidStorage(store))
    commitment = commit(bidder, 7)
    assert commitment is not None
    BidStorage(store).save(1, bidder.vectors[7])
    store.close()
    again = life(BidStorage(Store(tmp_path / "keeper.db")))
    frozen = Round(7, ((SIGNER.address, commitment.commitment),))
    (body,), _ = again.follow(8, AwardState(collecting=8, revealing=(frozen,)))
    assert keccak(body) == commitment.commitment
    assert commit(again, 7) is None  # never two vectors for one view
    assert commit(again, 8) is not None


def test_old_rounds_and_epochs_are_forgotten() -> None:
    store = Store(":memory:")
    book, bidder = BidStorage(store), life(BidStorage(store))
    for view in range(1, 3 * MAX_ROUNDS):
        assert commit(bidder, view) is not None
        book.save(1, bidder.vectors[view])
    assert len(book.load(1)) == MAX_ROUNDS
    book.save(2, bidder.vectors[3 * MAX_ROUNDS - 1])
    assert book.load(1) == []
    assert len(book.load(2)) == 1


def test_failed_views_do_not_delete_the_bid_of_an_open_round() -> None:
    book = BidStorage(Store(":memory:"))
    bidder = life(book)
    for view in (1, 100):
        assert commit(bidder, view) is not None
        book.save(1, bidder.vectors[view])
    assert [vector.view for vector in book.load(1)] == [1, 100]


def test_a_damaged_row_is_ignored() -> None:
    store = Store(":memory:")
    book, bidder = BidStorage(store), life(BidStorage(store))
    assert commit(bidder, 3) is not None
    book.save(1, bidder.vectors[3])
    with store.durable() as rows:
        rows.execute("UPDATE bids SET body = ?", (b"garbage",))
    assert book.load(1) == []
