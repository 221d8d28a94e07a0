"""The encoding of commitments and reveals, and the bidder's reservations."""

import pytest
from eth_abi.abi import encode

from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.network.runners.auction.bidder import (
    COMMITMENT_LATE,
    ROUND_EXPIRED,
    Bidder,
    DesiredBid,
)
from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.bids import (
    MAX_BIDS,
    Bid,
    BidVector,
    Commit,
    commit_hash,
    decode_commit,
    decode_reveal,
    make_vector,
    verify_commit,
)
from keeper.snapshot.competition.state import AwardState, OpenAward, Round
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target, bond_lock
from p2p.consensus.signing import EcdsaSigner

NETWORK, CONFIG = keccak(b"n"), keccak(b"c")
SIGNER = EcdsaSigner(b"\7" * 32)
SALT = b"\5" * 32
PARAMETERS = Parameters.devnet()
USD = 10**6
PLENTY = 10**24


def subject(number: int) -> bytes:
    return keccak(number.to_bytes(4, "big"))


def vector(count: int = 3, view: int = 9) -> BidVector:
    return make_vector(view, SIGNER.address, [Bid(subject(i), i) for i in range(count)], SALT)


def signed(commitment: bytes, view: int = 9, epoch: int = 1, config: bytes = CONFIG) -> Commit:
    digest = commit_hash(NETWORK, epoch, config, view, SIGNER.address, commitment)
    return Commit(epoch, config, view, SIGNER.address, commitment, SIGNER.sign(digest))


def test_reveal_is_read_back_exactly() -> None:
    for count in (1, 2, MAX_BIDS):
        bids = vector(count)
        assert decode_reveal(bids.encode()) == bids
        assert bids.commitment == keccak(bids.encode())


def test_a_vector_keeps_its_best_bids() -> None:
    bids = vector(MAX_BIDS + 5)
    assert len(bids.bids) == MAX_BIDS
    assert min(bid.price for bid in bids.bids) == 5


@pytest.mark.parametrize("cut", [1, 31, 32, 64])
def test_truncated_or_padded_reveals_are_rejected(cut: int) -> None:
    raw = vector().encode()
    assert decode_reveal(raw[:-cut]) is None
    assert decode_reveal(raw + bytes(cut)) is None


def test_a_changed_byte_changes_the_commitment_or_fails_to_decode() -> None:
    raw = vector().encode()
    for at in range(0, len(raw), 7):
        changed = raw[:at] + bytes([raw[at] ^ 1]) + raw[at + 1 :]
        decoded = decode_reveal(changed)
        assert decoded is None or decoded.commitment != vector().commitment


def test_unsorted_or_repeated_subjects_are_rejected() -> None:
    bids = vector().bids
    for wrong in (tuple(reversed(bids)), (bids[0], bids[0])):
        assert decode_reveal(BidVector(9, SIGNER.address, wrong, SALT).encode()) is None


def test_commit_is_read_back_and_verified() -> None:
    commit = signed(vector().commitment)
    assert decode_commit(commit.encode()) == commit
    assert verify_commit(NETWORK, 1, CONFIG, commit)


def test_a_commit_of_another_epoch_config_network_or_view_is_refused() -> None:
    commit = signed(vector().commitment)
    assert not verify_commit(NETWORK, 2, CONFIG, commit)
    assert not verify_commit(NETWORK, 1, keccak(b"x"), commit)
    assert not verify_commit(keccak(b"x"), 1, CONFIG, commit)
    moved = Commit(1, CONFIG, 10, commit.bidder, commit.commitment, commit.signature)
    assert not verify_commit(NETWORK, 1, CONFIG, moved)
    stolen = Commit(1, CONFIG, 9, b"\1" * 20, commit.commitment, commit.signature)
    assert not verify_commit(NETWORK, 1, CONFIG, stolen)


@pytest.mark.parametrize(
    "raw", [b"", b"\x90", b"\xc0", b"\x96\x01\x02\x03\x04\x05\x06", b"\xff" * 40, b"\x00" * 300]
)
def test_malformed_bytes_do_not_decode_as_a_commit(raw: bytes) -> None:
    assert decode_commit(raw) is None


def bidder() -> Bidder:
    return Bidder(NETWORK, 1, CONFIG, SIGNER.address, PARAMETERS)


def desired(number: int, price: int = 10 * USD) -> DesiredBid:
    return DesiredBid(subject(number), price, 1_000 * USD, profit=price)


def test_one_commitment_a_view() -> None:
    book = bidder()
    commit = book.commit(3, [desired(1)], PLENTY, SALT, SIGNER.sign)
    assert commit is not None
    assert verify_commit(NETWORK, 1, CONFIG, commit)
    assert book.commit(3, [desired(2)], PLENTY, SALT, SIGNER.sign) is None
    assert book.commit(2, [desired(2)], PLENTY, SALT, SIGNER.sign) is None
    assert book.commit(4, [desired(2)], PLENTY, SALT, SIGNER.sign) is not None


def test_bids_beyond_the_bond_are_left_out() -> None:
    book = bidder()
    lock = bond_lock(1_000 * USD, 10 * USD, PARAMETERS)
    assert book.commit(3, [desired(1), desired(2)], lock - 1, SALT, SIGNER.sign) is None
    assert book.commit(3, [desired(1), desired(2)], lock, SALT, SIGNER.sign) is not None
    assert len(book.vectors[3].bids) == len(book.unfunded) == 1
    assert book.reserved() == lock
    assert book.commit(4, [desired(3)], lock, SALT, SIGNER.sign) is None


def test_a_bid_for_a_liquidation_is_lowered_to_the_price_that_the_bond_covers() -> None:
    book, bond = bidder(), 2_500 * USD * PARAMETERS.competition.bond_per_unit
    large = DesiredBid(subject(1), price=4_000 * USD, value=200_000 * USD)  # 80 % of its bonus
    assert book.commit(3, [large], bond, SALT, SIGNER.sign) is not None
    assert book.vectors[3].bids == (Bid(subject(1), 2_500 * USD),)
    assert (book.reserved(), book.unfunded) == (bond, [])


def test_rounds_that_overlap_cover_more_than_one_vector_holds() -> None:
    book, desired_bids = bidder(), [desired(number) for number in range(2 * MAX_BIDS)]
    for view in (3, 4):
        assert book.commit(view, desired_bids, PLENTY, SALT, SIGNER.sign) is not None
    bids = [bid.subject for vector in book.vectors.values() for bid in vector.bids]
    assert sorted(bids) == sorted(desired.subject for desired in desired_bids)


def test_a_frozen_bid_is_revealed_and_its_reservation_lasts_until_the_award_ends() -> None:
    book = bidder()
    commit = book.commit(3, [desired(1), desired(2)], PLENTY, SALT, SIGNER.sign)
    assert commit is not None
    assert book.follow(3, AwardState(collecting=3)) == ([], [])
    frozen = AwardState(collecting=4, revealing=(Round(3, ((SIGNER.address, commit.commitment),)),))
    bodies, won = book.follow(4, frozen)
    assert [keccak(body) for body in bodies] == [commit.commitment]
    assert won == []
    target = Target(ChainId(1), b"\1" * 32, b"\2" * 20, b"\3" * 32)
    task = LiquidationTask(b"t" * 32, target, 3, 1, 1, 1, 1, 1)
    award = OpenAward(task, b"l" * 32, (SIGNER.address,), 5, 77, 1, 2, 3, 4, 5)
    _, won = book.follow(5, AwardState(collecting=5, awards=(award,)))
    assert won == [award]
    assert book.reserved() == 77
    book.follow(6, AwardState(collecting=6))
    assert book.reserved() == 0


def test_a_commitment_that_misses_its_round_is_reported_once_with_the_cause() -> None:
    book = bidder()
    for view in (3, 4, 5):
        assert book.commit(view, [desired(view)], PLENTY, SALT, SIGNER.sign) is not None
    assert book.certifications(AwardState(collecting=5, late=(3, 4))) == []
    own, rival = (SIGNER.address, book.vectors[4].commitment), (b"\1" * 20, bytes(32))
    state = AwardState(collecting=6, revealing=(Round(4, (rival, own)), Round(5, (rival,))))
    fates = {fate.vector.view: fate.refused for fate in book.certifications(state)}
    assert fates == {3: ROUND_EXPIRED, 4: "", 5: COMMITMENT_LATE}
    assert book.certifications(state) == []


def test_a_reveal_is_abi_encoded_and_no_other_bytes_give_its_vector() -> None:
    bids = vector(2)
    rows = [(bid.subject, bid.price) for bid in bids.bids]
    types = ("uint64", "address", "(bytes32,uint256)[]", "bytes32")
    raw = encode(types, (bids.view, bids.bidder, rows, bids.salt))
    assert bids.encode() == raw
    for at in range(len(raw)):
        assert decode_reveal(raw[:at]) is None
        assert decode_reveal(raw[:at] + bytes([raw[at] ^ 128]) + raw[at + 1 :]) != bids
