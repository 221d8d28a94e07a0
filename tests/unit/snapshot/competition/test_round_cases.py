"""Exact cases of a round: the commitments that enter it, its end, and the bids that count."""

from dataclasses import replace

import pytest

from keeper.chain.index.observation import ObservationBody, SeenCommitment
from keeper.common.hashing import abi_hash, keccak, type_hash
from keeper.snapshot.competition.auction import freeze, reported_reveals
from keeper.snapshot.competition.bids import (
    MAX_BIDS,
    PAYEE_PREFIX,
    Bid,
    BidVector,
    Commit,
    commit_hash,
    decode_commit,
    decode_reveal,
    make_vector,
)
from keeper.snapshot.competition.bond import FreeBonds
from keeper.snapshot.competition.rounds import RevealedBids, RoundStep, required_reveals
from keeper.snapshot.competition.state import AwardState, Round
from keeper.snapshot.decisions import AttachedObservation
from p2p.consensus.signing import domain_separator
from tests.support.models.auction_cases import (
    ACCOUNTS,
    MEMBERS,
    NETWORK,
    RUNNER_UP,
    VIEW,
    WINNER,
    usd,
    view_of,
)

SUBJECT, SALT = b"s" * 32, bytes(32)


def observed(count, commitments=(), reveals=()):
    seen = tuple(SeenCommitment(*row) for row in commitments)
    body = ObservationBody(VIEW, commitments=seen, reveals=tuple(reveals))
    return tuple(AttachedObservation(index, MEMBERS[index], body) for index in range(count))


def vector(bidder=WINNER, view=VIEW, bid=10, bonus=0):
    return BidVector(view, bidder, (Bid(SUBJECT, bid, bonus),), SALT)


@pytest.mark.parametrize(
    ("reports", "seen", "frozen", "equivocations"),
    [
        (1, [(9, WINNER, b"a")], 0, 0),
        (2, [(9, WINNER, b"a")], 0, 0),
        (3, [(9, WINNER, b"a")], 1, 0),
        (3, [(8, WINNER, b"a"), (10, WINNER, b"b"), (9, RUNNER_UP, b"c")], 0, 0),
        (3, [(9, WINNER, b"b"), (9, WINNER, b"a")], 0, 1),
    ],
)
def test_one_commitment_with_f_plus_one_reports_enters_its_round(
    reports, seen, frozen, equivocations
):
    result, row = freeze(observed(reports, seen), 9, 2, {WINNER: 1}), ((WINNER, b"a"),)
    assert (result.commitments, result.equivocations) == (row * frozen, row * equivocations)


def test_the_largest_bonds_enter_a_full_round():
    bonds = {bytes([bond]) * 20: bond for bond in range(1, 41)}
    result = freeze(observed(2, [(9, bidder, b"a") for bidder in bonds]), 9, 1, bonds)
    assert [bonds[bidder] for bidder, _ in result.commitments] == list(range(9, 41))


@pytest.mark.parametrize(
    ("late", "committed", "still_late", "closed"),
    [
        ((), {9: 1}, (9,), []),
        ((), {9: 2}, (), [(9, VIEW)]),
        ((7, 8), {7: 1}, (8, 9), [(7, VIEW)]),
        ((7, 8), {9: 2}, (8, 0), [(9, VIEW)]),
        ((7, 0), {}, (9,), []),
        ((7, 8), {}, (8, 9), []),
    ],
)
def test_a_round_closes_with_f_plus_one_members_or_in_its_third_view(
    late, committed, still_late, closed
):
    seen = [(view, member, b"a") for view, count in committed.items() for member in MEMBERS[:count]]
    context, rounds = view_of(observed=observed(2, seen)), []
    step = RoundStep(context, AwardState(collecting=9, late=late), pytest.fail)
    assert step.freeze(FreeBonds(dict.fromkeys(MEMBERS, 1)), rounds) == still_late
    assert [(round_.view, round_.closed) for round_ in rounds] == closed
    assert all(round_.age == 0 for round_ in rounds)


def test_two_commitments_cost_five_dollars():
    seen, fines = observed(2, [(7, WINNER, b"a"), (7, WINNER, b"b")]), []
    step = RoundStep(view_of(observed=seen), AwardState(late=(7, 0)), fines.append)
    step.freeze(FreeBonds({WINNER: 1}), [])
    assert [(fine.amount, fine.beneficiary, fine.task == b"a") for fine in fines] == [
        (3 * usd(5), bytes(20), False)
    ]


@pytest.mark.parametrize(
    ("sent", "age", "reports", "is_attached", "ages", "fined"),
    [
        (vector(), 0, 2, True, [], 0),
        (vector(), 1, 1, True, [2], 0),
        (vector(), 2, 1, True, [3], 0),
        (vector(), 3, 1, True, [], 1),
        (vector(), 3, 2, False, [3], 0),  # it did not fit into the proposal
        (vector(RUNNER_UP), 0, 2, True, [], 1),
        (vector(view=VIEW - 1), 0, 2, True, [], 1),
    ],
)
def test_a_bidder_has_four_views_to_reveal_its_own_bids(
    sent, age, reports, is_attached, ages, fined
):
    attachments = {sent.commitment: sent.encode()} if is_attached else {}
    context = view_of(
        observed=observed(reports, reveals=[sent.commitment]), attachments=attachments
    )
    before, fines = AwardState(revealing=(Round(VIEW, ((WINNER, sent.commitment),), age=age),)), []
    waiting, _ = RoundStep(context, before, fines.append).reveal()
    assert ([round_.age for round_ in waiting], len(fines)) == (ages, fined)


@pytest.mark.parametrize(
    ("members", "closed", "waits"), [(1, 8, False), (1, 9, True), (1, 10, True), (2, 9, False)]
)
def test_only_members_overtake_a_round_that_awaits_reveals(members, closed, waits):
    rows = tuple((member, vector(member).encode()) for member in MEMBERS[:members])
    rounds = Round(7, ((WINNER, b"a"),), closed=9), Round(VIEW, rows, rows, closed=closed)
    step = RoundStep(view_of(), AwardState(revealing=rounds), pytest.fail)
    assert len(step.reveal()[0]) == 1 + waits


@pytest.mark.parametrize(
    ("members", "opened", "closed", "bid", "counts"),
    [
        (2, 0, 1, 10, True),
        (2, 1, 2, 11, True),
        (2, 0, 1, 9, False),  # below the reserve
        (2, -1, 1, 19, False),  # too small for a standing bid
        (2, -1, 1, 20, True),
        (1, 0, 2, 20, False),
        (1, 0, 3, 20, True),
        (1, 1, 4, 20, True),
        (1, -1, 3, 20, False),
    ],
)
def test_bids_count_if_members_compete_or_others_had_three_views(
    members, opened, closed, bid, counts
):
    """`opened` and `closed` count from the view that listed the task."""
    bids, listed = RevealedBids(view_of()), VIEW + 1
    for member in MEMBERS[:members]:
        bids.add(vector(member, listed + opened, bid), listed + closed)
    assert len(bids.for_task(SUBJECT, listed, 10, range(20, 30))) == members * counts


@pytest.mark.parametrize("field", ["price", "bonus"])
@pytest.mark.parametrize(
    ("amount", "is_valid"), [(0, True), (2**63 - 1, True), (2**63, False), (2**64, False)]
)
def test_the_amounts_of_a_bid_fit_in_63_bits(field, amount, is_valid):
    sent = replace(vector(), bids=(replace(Bid(SUBJECT, 1), **{field: amount}),))
    assert decode_reveal(sent.encode()) == (sent if is_valid else None)


@pytest.mark.parametrize(
    ("count", "is_valid"), [(0, False), (MAX_BIDS, True), (MAX_BIDS + 1, False)]
)
def test_a_reveal_has_at_least_one_bid_and_at_most_a_full_vector(count, is_valid):
    sent = replace(vector(), bids=tuple(Bid(subject, 1) for subject in ACCOUNTS[:count]))
    assert decode_reveal(sent.encode()) == (sent if is_valid else None)


@pytest.mark.parametrize(
    ("bid", "salt"),
    [
        (Bid(SUBJECT, -1), SALT),
        (Bid(SUBJECT, 1, -1), SALT),
        (Bid(bytes(33), 1), SALT),
        (Bid(SUBJECT, 1), bytes(31)),
        (Bid(SUBJECT, 1), bytes(33)),
    ],
)
def test_a_vector_that_could_not_be_revealed_is_refused(bid, salt):
    with pytest.raises(ValueError, match="a vector needs"):
        make_vector(VIEW, WINNER, [bid], salt)


def test_a_vector_tells_its_offers_from_its_payee():
    offers = Bid(ACCOUNTS[0], 5), Bid(ACCOUNTS[2], 7)
    sent = make_vector(VIEW, WINNER, [*offers, Bid(PAYEE_PREFIX + RUNNER_UP, 0)], SALT)
    read = decode_reveal(sent.encode())
    assert (read.offers, read.payee) == (offers, RUNNER_UP)
    assert list(map(read.bid_for, ACCOUNTS[:3])) == [offers[0], None, offers[1]]


@pytest.mark.parametrize(
    "fault", [{}, {"epoch": -1}, {"view": -1}, {"bidder": bytes(19)}, {"signature": bytes(65)}]
)
def test_a_commit_with_a_field_out_of_bounds_is_not_read(fault):
    commit = replace(Commit(0, SALT, 0, WINNER, SALT, bytes(64)), **fault)
    assert decode_commit(commit.encode()) == (None if fault else commit)


def test_a_bidder_signs_an_eip_712_struct():
    name = "Commitment(uint32 epoch,bytes32 config,uint64 view,address bidder,bytes32 hash)"
    types, values = (
        ("uint32", "bytes32", "uint64", "address", "bytes32"),
        (3, SALT, VIEW, WINNER, SUBJECT),
    )
    struct = abi_hash(("bytes32", *types), (type_hash(name), *values))
    assert commit_hash(NETWORK.id, *values) == keccak(
        b"\x19\x01" + domain_separator(NETWORK.id) + struct
    )


def test_the_oldest_rounds_reveals_are_attached_first_and_the_others_wait():
    older, newer = ACCOUNTS[20:40], ACCOUNTS[:20]
    rounds = tuple(
        Round(view, tuple((commitment[:20], commitment) for commitment in commitments))
        for view, commitments in enumerate((older, newer), 7)
    )
    context = view_of(observed=observed(2, reveals=newer + older))
    assert required_reveals(context, AwardState(revealing=rounds)) == {*older, *newer[:12]}


def test_a_bid_of_nothing_competes_for_a_task_without_a_reserve():
    bids = RevealedBids(view_of())
    for member in MEMBERS[:2]:
        bids.add(vector(member, bid=0), VIEW + 1)
    assert [price for _, price in bids.for_task(SUBJECT, VIEW)] == [0, 0]


@pytest.mark.parametrize(("reports", "counted"), [(1, set()), (2, set()), (3, {b"a"})])
def test_a_reveal_counts_once_more_members_hold_it_than_can_be_faulty(reports, counted):
    assert reported_reveals(observed(reports, reveals=[b"a", b"b"]), [b"a"], faults=2) == counted
