"""Reports and attached reveals stay bounded with many bidders, late bodies and old rounds."""

from collections.abc import Iterable
from types import SimpleNamespace

import pytest

from keeper.chain.index.observation import HEADS_PER_CHAIN, SeenHead, SeenPrice, decode
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.network.epoch.observer import ChainObserver
from keeper.network.runners.auction.bid_pool import COMMIT_TAG, REVEAL_TAG, BidPool
from keeper.snapshot.competition.auction import MAX_BIDDERS, MAX_REVEALS_PER_VIEW
from keeper.snapshot.competition.bids import (
    MAX_BIDS,
    Bid,
    BidVector,
    Commit,
    commit_hash,
    make_vector,
)
from keeper.snapshot.competition.rounds import COMMIT_VIEWS, MAX_REVEALING
from keeper.snapshot.competition.state import AwardState, Round
from p2p import wire
from p2p.consensus.signing import EcdsaSigner
from tests.support.models.clearing import BOND, USD, ClearingEnv, fields
from tests.support.peers.fleet import committee_of, seed_of
from tests.unit.snapshot.competition.auction_steps import SUBJECT, liquidatable_env, only

NETWORK, CONFIG, SALT = keccak(b"network"), keccak(b"config"), bytes(32)
SIGNERS = tuple(EcdsaSigner(keccak(b"bidder %d" % i)) for i in range(MAX_BIDDERS + 8))
STAKES = {signer.address: 1_000 + number for number, signer in enumerate(SIGNERS)}


def vector_of(signer: EcdsaSigner, view: int) -> BidVector:
    return make_vector(view, signer.address, [Bid(SUBJECT, USD)], SALT)


def commit_frame(signer: EcdsaSigner, view: int) -> bytes:
    hashed = vector_of(signer, view).commitment
    digest = commit_hash(NETWORK, 1, CONFIG, view, signer.address, hashed)
    commit = Commit(1, CONFIG, view, signer.address, hashed, signer.sign(digest))
    return COMMIT_TAG + commit.encode()


def pool_with_bids(views: Iterable[int], signers: Iterable[EcdsaSigner]) -> BidPool:
    """Return a bid pool that has received the commitments and reveals of these rounds."""
    pool = BidPool(NETWORK, 1, CONFIG, lambda keeper: STAKES.get(keeper, 0))
    bidders = tuple(signers)
    for view in views:
        for signer in bidders:
            assert pool.add(commit_frame(signer, view)) is None
            assert pool.add(REVEAL_TAG + vector_of(signer, view).encode()) is None
    return pool


def frozen(view: int, signers: Iterable[EcdsaSigner], opened: int = 0) -> Round:
    vectors = sorted((s.address, vector_of(s, view)) for s in signers)
    pairs = tuple((bidder, vector.commitment) for bidder, vector in vectors)
    bodies = tuple((bidder, vector.encode()) for bidder, vector in vectors[:opened])
    return Round(view, pairs, bodies)


def test_only_commitments_and_reveals_of_live_rounds_are_reported() -> None:
    pool = pool_with_bids((1, 2, 3), SIGNERS[:3])
    assert {commitment.view for commitment in pool.report()[0]} == {1, 2, 3}
    state = AwardState(collecting=3, revealing=(frozen(2, SIGNERS[:3], opened=1),))
    pool.advance(3, state)
    commitments, reveals = pool.report()
    assert {commitment.view for commitment in commitments} == {3}
    unopened = {pair[1] for pair in state.revealing[0].frozen[1:]}
    newer = {vector_of(signer, 3).commitment for signer in SIGNERS[:3]}
    assert set(reveals) == unopened | newer


def test_a_round_that_waits_for_slow_keepers_is_still_reported() -> None:
    pool = pool_with_bids((1, 2, 3), SIGNERS[:3])
    pool.advance(3, AwardState(collecting=3, late=(2,)))
    assert {commitment.view for commitment in pool.report()[0]} == {2, 3}


def test_a_round_keeps_its_bids_through_failed_views_until_it_concludes() -> None:
    pool, slow = pool_with_bids((1,), SIGNERS[:1]), SIGNERS[1]
    reveal, round_ = REVEAL_TAG + vector_of(slow, 1).encode(), frozen(1, SIGNERS[:2])
    pool.advance(50, AwardState(collecting=50, late=(1,)))
    assert pool.add(commit_frame(slow, 1)) is None
    assert pool.add(commit_frame(slow, 2)) is Reason.STALE
    pool.advance(100, AwardState(revealing=(round_,)))
    assert pool.add(reveal) is None
    assert set(pool.report()[1]) == {commitment for _, commitment in round_.frozen}
    pool.advance(101, AwardState())
    assert pool.add(reveal) is Reason.MISSING_BODY


@pytest.mark.long
def test_a_flood_of_reveals_leaves_every_reported_body_to_the_leader() -> None:
    """A body that members report and no leader has would stop consensus."""
    pool = pool_with_bids((1,), SIGNERS[:1])
    for view in range(2, 29):
        pool.advance(view, AwardState(revealing=(frozen(1, SIGNERS[:1]),)))
        for signer in SIGNERS:
            assert pool.add(commit_frame(signer, view)) is None
            assert pool.add(REVEAL_TAG + vector_of(signer, view).encode()) is None
    assert {vector_of(SIGNERS[0], 1).commitment} < set(pool.report()[1]) <= pool.bodies().keys()


def test_a_member_that_missed_a_frozen_commitment_takes_its_reveal() -> None:
    pool, vector = pool_with_bids((), ()), vector_of(SIGNERS[0], 1)
    pool.advance(2, AwardState(revealing=(frozen(1, SIGNERS[:1]),)))
    assert pool.add(REVEAL_TAG + vector.encode()) is None
    assert pool.bodies() == {vector.commitment: vector.encode()}


def test_only_the_bidders_with_the_largest_bonds_are_reported_per_round() -> None:
    pool = pool_with_bids((1,), SIGNERS)
    commitments, _ = pool.report()
    largest = sorted(STAKES, key=lambda keeper: -STAKES[keeper])[:MAX_BIDDERS]
    assert {commitment.bidder for commitment in commitments} == set(largest)


def test_bids_for_later_rounds_displace_no_open_commitment_and_no_due_reveal() -> None:
    honest, outsiders = SIGNERS[0], SIGNERS[1:3]
    pool = pool_with_bids((1, 2, 3, 4), outsiders)
    for view in (1, 2):
        assert pool.add(commit_frame(honest, view)) is None
    assert pool.add(REVEAL_TAG + vector_of(honest, 1).encode()) is None
    pool.advance(2, AwardState(collecting=2, revealing=(frozen(1, [honest]),)))
    commitments, reveals = pool.report(limit=3)
    assert [commitment.view for commitment in commitments] == [2, 2, 2]
    assert vector_of(honest, 1).commitment in reveals


def test_every_open_round_reports_its_largest_bonds_ahead_of_closed_and_later_rounds() -> None:
    pool = pool_with_bids(range(1, 5), SIGNERS[:3])
    pool.advance(3, AwardState(collecting=3, late=(1, 0), revealing=(frozen(2, SIGNERS[:3]),)))
    largest = max((signer.address for signer in SIGNERS[:3]), key=STAKES.__getitem__)
    commitments, _ = pool.report(limit=2)
    assert [(seen.view, seen.bidder) for seen in commitments] == [(1, largest), (3, largest)]


def test_many_bids_and_chains_fit_in_one_observation() -> None:
    """Peers reject a larger observation, and without observations there are no views."""
    pool = pool_with_bids((1, 2, 3, 4), SIGNERS)
    pool.advance(4, AwardState(collecting=4, late=(1, 2, 3)))
    heads = [
        SeenHead(ChainId(8_453 + chain), 2**40 + block, bytes([9]) * 32, bytes([9]) * 32, 2**32)
        for chain in range(20)
        for block in range(HEADS_PER_CHAIN)
    ]
    watchers = {
        ChainId(chain): SimpleNamespace(
            index=SimpleNamespace(recent=lambda chain=chain: [h for h in heads if h.chain == chain])
        )
        for chain in {head.chain for head in heads}
    }
    prices = tuple(SeenPrice(bytes([market]) * 32, 2**40, 2**32) for market in range(20))
    observer = ChainObserver(
        SimpleNamespace(tick_ms=1_000),
        committee_of(3),
        EcdsaSigner(seed_of(1)),
        watchers,
    )
    observer.bids = pool.report
    signed = observer.signed(observer.observe(2**32, prices))
    assert wire.decode(wire.encode(signed)) == signed
    body = decode(signed.body)
    assert body is not None
    assert len(body.heads) == len(heads)
    assert len(body.commitments) == len(body.reveals) > MAX_BIDDERS
    assert {commitment.view for commitment in body.commitments} == {1, 2, 3, 4}


def test_an_older_state_that_comes_late_changes_nothing() -> None:
    pool = pool_with_bids((3,), SIGNERS[:1])
    pool.advance(3, AwardState(collecting=3))
    before = pool.report()
    pool.advance(1, AwardState(collecting=1))
    assert (pool.report(), pool.view) == (before, 3)


def crowded(bidders: int) -> tuple[ClearingEnv, list[BidVector]]:
    """Return an environment with a task and this many committed keepers, smallest bond first."""
    env = liquidatable_env(keepers=0)
    keepers = [bytes([7]) * 19 + bytes([number]) for number in range(bidders)]
    for number, keeper in enumerate(keepers):
        env.bond(keeper, BOND + number)
    env.view()
    return env, [env.commit(keeper, {SUBJECT: 10 * USD}) for keeper in keepers]


def test_a_crowd_of_small_bonds_does_not_freeze_and_is_not_fined() -> None:
    env, vectors = crowded(MAX_BIDDERS + 4)
    env.freeze()
    (round_,) = env.competition.revealing
    assert [bidder for bidder, _ in round_.frozen] == [v.bidder for v in vectors[4:]]
    for vector in vectors:
        env.reveal(vector)
    env.view()
    assert only(env, "Penalty") == []
    (award,) = only(env, "Award")
    assert not {v.bidder for v in vectors[:4]} & set(fields(award)[6])


def test_reveals_that_do_not_fit_are_attached_later_without_a_fine() -> None:
    env, first = crowded(MAX_REVEALS_PER_VIEW)
    for _ in range(2 + COMMIT_VIEWS):  # three rounds are frozen before the first body comes
        env.view()
        for vector in first if env.number < first[0].view + 3 else ():
            env.commit(vector.bidder, {SUBJECT: 10 * USD})
    rounds = list(env.competition.revealing)
    assert len(rounds) == 3
    vectors = [
        make_vector(round_.view, bidder, [Bid(SUBJECT, 10 * USD)], SALT)
        for round_ in rounds
        for bidder, _ in round_.frozen
    ]
    for _ in rounds:
        for vector in vectors:
            env.reveal(vector)
        env.view()
    assert env.sealed
    assert not [decision for decision in env.sealed if decision.kind == "Penalty"]


def test_no_round_is_opened_while_too_many_wait() -> None:
    env, vectors = crowded(2)
    keepers = [vector.bidder for vector in vectors]
    most = 0
    for _ in range(3 * MAX_REVEALING):  # no bidder ever reveals
        env.view()
        most = max(most, len(env.competition.revealing))
        if env.competition.collecting:
            for keeper in keepers:
                env.commit(keeper, {SUBJECT: 10 * USD})
    assert 1 < most <= MAX_REVEALING


def test_a_vector_is_a_small_part_of_a_proposal() -> None:
    subjects = [keccak(b"%d" % number) for number in range(2 * MAX_BIDS)]
    bids = [Bid(subject, USD + number) for number, subject in enumerate(subjects)]
    body = make_vector(1, b"\1" * 20, bids, SALT).encode()
    assert len(body) * MAX_REVEALS_PER_VIEW <= 72 * 1024
