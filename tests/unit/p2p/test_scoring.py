"""Peer scores: penalties, decay, bans and rate limits."""

import pytest

from keeper.common.reasons import Reason
from p2p import scoring
from p2p.scoring import (
    ACCEPT,
    BAN_HISTORY_S,
    BAN_MAX_S,
    BAN_S,
    HALF_LIFE_S,
    MAX_SCORED_PEERS,
    Ignore,
    PeerRateLimiter,
    PeerStanding,
    Reject,
    Scores,
)

PEER = b"peer"


def offend(scores: Scores, reason: Reason, times: int, now: float = 0.0) -> PeerStanding:
    for _ in range(times):
        scores.apply(PEER, Reject(reason), now)
    return scores.standing(PEER, now)


@pytest.fixture
def scores():
    return Scores()


def test_repeated_offences_mute_and_then_ban_a_peer(scores) -> None:
    assert offend(scores, Reason.MALFORMED, 1) is PeerStanding.GOOD
    assert offend(scores, Reason.MALFORMED, 1) is PeerStanding.MUTED
    assert offend(scores, Reason.MALFORMED, 1) is PeerStanding.BANNED


def test_a_ban_expires_and_doubles_up_to_a_limit() -> None:
    scores, now, length = Scores(), 0.0, BAN_S
    for _ in range(9):
        offend(scores, Reason.OVERSIZE, 3, now)
        assert scores.standing(PEER, now + length - 0.1) is PeerStanding.BANNED
        assert scores.standing(PEER, now + length) is not PeerStanding.BANNED
        now += length
        length = min(2 * length, BAN_MAX_S)
    now += BAN_HISTORY_S + BAN_MAX_S
    offend(scores, Reason.OVERSIZE, 3, now)
    assert scores.standing(PEER, now + BAN_S) is not PeerStanding.BANNED


def test_a_score_halves_in_one_half_life(scores) -> None:
    offend(scores, Reason.MALFORMED, 1)
    before = scores.score(PEER, 0.0)
    assert scores.score(PEER, HALF_LIFE_S) == pytest.approx(before / 2)
    assert scores.standing(PEER, HALF_LIFE_S) is PeerStanding.GOOD


@pytest.mark.parametrize("reason", [Reason.QUEUE_FULL, Reason.DUPLICATE, Reason.STALE])
def test_honest_traffic_never_mutes(reason: Reason, scores) -> None:
    for second in range(600):
        for _ in range(5):
            scores.apply(PEER, Ignore(reason), float(second))
    assert scores.standing(PEER, 600.0) is PeerStanding.GOOD


def test_ignored_messages_cost_few_points_for_any_reason(scores) -> None:
    for _ in range(100):
        scores.apply(PEER, Ignore(Reason.MALFORMED), 0.0)
    assert scores.standing(PEER, 0.0) is PeerStanding.GOOD


def test_a_flood_of_anything_adds_up(scores) -> None:
    for _ in range(600):
        scores.apply(PEER, Ignore(Reason.RATE_LIMITED), 0.0)
    assert scores.standing(PEER, 0.0) is PeerStanding.BANNED


def test_acceptance_is_free_and_leaves_no_entry(scores) -> None:
    assert scores.apply(PEER, ACCEPT, 0.0) is PeerStanding.GOOD
    assert scores.records() == ()


def test_a_ban_survives_a_restart(scores) -> None:
    offend(scores, Reason.BAD_SIGNATURE, 3)
    again = Scores(scores.records())
    assert again.standing(PEER, 1.0) is PeerStanding.BANNED
    assert again.standing(PEER, BAN_S) is not PeerStanding.BANNED


def test_scores_can_change_while_records_are_read(monkeypatch: pytest.MonkeyPatch, scores) -> None:
    offend(scores, Reason.BAD_SIGNATURE, 1)

    def made(peer: bytes, *fields: float) -> tuple[bytes, ...]:
        scores.apply(b"another", Reject(Reason.MALFORMED), 0.0)
        return (peer,)

    monkeypatch.setattr(scoring, "PeerScore", made)
    assert scores.records() == ((PEER,),)


def test_drops_are_sorted_by_frequency(scores) -> None:
    scores.apply(PEER, Ignore(Reason.STALE), 0.0)
    scores.apply(PEER, Ignore(Reason.DUPLICATE), 0.0)
    scores.apply(PEER, Ignore(Reason.DUPLICATE), 0.0)
    assert scores.drops(PEER) == ((Reason.DUPLICATE, 2), (Reason.STALE, 1))


def test_the_score_table_is_bounded(scores) -> None:
    for number in range(MAX_SCORED_PEERS + 100):
        scores.apply(number.to_bytes(4, "big"), Reject(Reason.MALFORMED), 0.0)
    assert len(scores.records()) == MAX_SCORED_PEERS


def test_the_token_bucket_allows_a_burst_and_then_its_rate() -> None:
    bucket = PeerRateLimiter(rate=10.0, burst=5.0)
    assert [bucket.take(0.0) for _ in range(6)] == [True] * 5 + [False]
    assert bucket.take(0.1)
    assert not bucket.take(0.1)
    assert not bucket.take(0.05), "a clock that goes back gives nothing"
    assert [bucket.take(100.0) for _ in range(6)] == [True] * 5 + [False]
