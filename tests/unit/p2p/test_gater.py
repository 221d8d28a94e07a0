"""The gate: admission, size, rate, standing, in that order, each counted."""

from types import SimpleNamespace
from typing import Any

import pytest
import trio

from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import Instant
from p2p.gater import (
    BURST_FRAME_COST,
    CATCH_UP_S,
    FOLLOWER_FRAME_BYTES,
    MAX_MEMBER_BAN_S,
    Gate,
    ScoreStore,
)
from p2p.identity import peer_id_of, peer_id_text
from p2p.port import Limits, Role
from p2p.score_store import StoredScores
from p2p.scoring import Ignore, PeerStanding, Reject
from p2p.transport.links import MESSAGE, frame, serve_link

ME, MEMBER, BONDED, FOLLOWER, *OTHERS = (peer_id_of(bytes([i]) * 32) for i in range(9))
LIMITS = Limits(frames_per_s=10, frames_burst=5, queue_frames=2, followers=1)


class Bench:
    def __init__(self, book: ScoreStore | None = None) -> None:
        self.now = 0.0
        self.cut: list[tuple[bytes, Reason]] = []
        self.metrics = Metrics()
        self.gate = Gate(
            ME, LIMITS, self.metrics, lambda: self.now, lambda p, r: self.cut.append((p, r)), book
        )
        self.gate.set_roles(frozenset({ME, MEMBER}), frozenset({BONDED}))

    def take(self, peer: bytes, frame: bytes = b"x", limit: int = 100) -> bool:
        return self.gate.admit_frame(peer, "road", frame, Instant(self.now), limit)

    def drops(self, peer: bytes) -> dict[Reason, int]:
        return dict(self.gate.scores.drops(peer))


@pytest.fixture
def bench():
    return Bench()


def test_roles_and_the_quota_of_followers(bench) -> None:
    gate = bench.gate
    assert gate.role(MEMBER) is Role.COMMITTEE
    assert gate.role(BONDED) is Role.BONDED
    assert gate.refusal_reason(FOLLOWER) is None
    gate.set_connected(FOLLOWER, True)
    another = peer_id_of(bytes([9]) * 32)
    assert gate.refusal_reason(another) is Reason.NOT_ADMITTED
    assert gate.refusal_reason(FOLLOWER) is None, "a connected follower may connect again"
    assert gate.refusal_reason(BONDED) is None
    gate.set_connected(FOLLOWER, False)
    assert gate.refusal_reason(another) is None
    assert gate.refusal_reason(ME) is Reason.DUPLICATE


def test_metrics_drop_the_labels_of_former_keepers(bench) -> None:
    for peer in OTHERS:
        bench.gate.set_roles(frozenset({ME, MEMBER}), frozenset({peer}))
        for sender in (peer, MEMBER):
            assert bench.take(sender)
            bench.gate.record_round_trip(sender, 0.1)
            bench.gate.record_lateness(sender, 0.1)
            bench.gate.count_sent(sender, 1)
        assert not bench.take(peer, bytes(200))
        bench.now += 10
    bench.gate.set_roles(frozenset({ME, MEMBER}), frozenset())
    exposition = bench.metrics.exposition().decode()
    assert all(peer_id_text(peer) not in exposition for peer in OTHERS)
    label = f'peer="{peer_id_text(MEMBER)}",road="road"'
    assert f"keeper_p2p_frames_total{{{label}}} {len(OTHERS)}.0" in exposition
    assert bench.take(MEMBER)
    assert f"{{{label}}} {len(OTHERS) + 1}.0" in bench.metrics.exposition().decode()


def test_oversize_is_rejected_and_rate_is_limited(bench) -> None:
    assert not bench.take(MEMBER, bytes(101))
    assert bench.drops(MEMBER) == {Reason.OVERSIZE: 1}
    bench = Bench()
    assert [bench.take(BONDED) for _ in range(7)] == [True] * 5 + [False] * 2
    bench.now = 0.1
    assert bench.take(BONDED)
    assert bench.drops(BONDED) == {Reason.RATE_LIMITED: 2}


def test_bytes_are_limited_beside_frames() -> None:
    limits = Limits(bytes_per_s=100, bytes_burst=150)
    gate = Gate(ME, limits, Metrics(), lambda: 0.0, lambda _p, _r: None)
    gate.set_roles(frozenset({MEMBER}), frozenset())
    assert gate.admit_message(MEMBER, 100, 1000)
    assert not gate.admit_message(MEMBER, 100, 1000)


def test_requests_have_their_own_rate(bench) -> None:
    admitted = sum(bench.gate.admit_request(MEMBER) for _ in range(1000))
    assert admitted == LIMITS.requests_burst


def test_a_follower_gets_a_share_of_every_rate(bench) -> None:
    spoken = sum(bench.gate.admit_message(FOLLOWER, 1, 10) for _ in range(2000))
    assert spoken == int(LIMITS.frames_burst * LIMITS.follower_share)
    other = peer_id_of(bytes([77]) * 32)
    admitted = sum(bench.gate.admit_request(other) for _ in range(1000))
    assert admitted == LIMITS.requests_burst * LIMITS.follower_share
    assert sum(bench.gate.admit_message(BONDED, 1, 10) for _ in range(2000)) == LIMITS.frames_burst


def test_an_offender_is_disconnected_once_and_banned(bench) -> None:
    bench.take(MEMBER)
    for _ in range(5):
        bench.gate.report(MEMBER, Reject(Reason.BAD_SIGNATURE))
    assert bench.cut == [(MEMBER, Reason.BAD_SIGNATURE)]
    assert bench.gate.inbox.receive_nowait() is None, "what it left is forgotten"
    assert not bench.take(MEMBER)
    assert bench.gate.refusal_reason(MEMBER) is Reason.REFUSED
    bench.now = 1000.0
    assert bench.gate.refusal_reason(MEMBER) is None
    text = bench.metrics.exposition().decode()
    assert 'keeper_p2p_cut_total{reason="bad_signature"} 1.0' in text


@pytest.mark.parametrize(
    "verdict",
    [*map(Ignore, Reason), *map(Reject, (Reason.RATE_LIMITED, Reason.RECONNECTING))],
)
def test_a_member_gets_no_points_for_honest_behaviour(verdict: Ignore | Reject, bench) -> None:
    bench.gate.report(MEMBER, verdict, 10_000)
    assert bench.drops(MEMBER) == {verdict.reason: 10_000}
    assert (bench.gate.scores.score(MEMBER, 0.0), bench.cut) == (0.0, [])


def test_a_bonded_keeper_without_a_seat_gets_points_for_a_flood(bench) -> None:
    bench.gate.report(BONDED, Ignore(Reason.RATE_LIMITED), 10_000)
    assert bench.cut == [(BONDED, Reason.RATE_LIMITED)]


def test_a_member_over_its_rate_is_throttled_without_loss(bench) -> None:
    admitted = 0
    for _ in range(100):
        bench.now += bench.gate.throttle_delay(MEMBER, 1) + 1e-9
        admitted += bench.take(MEMBER)
    assert admitted == 100
    assert bench.now == pytest.approx(97 * BURST_FRAME_COST / LIMITS.frames_per_s, rel=0.01)
    assert bench.gate.throttle_delay(BONDED, 1) == 0


class BackloggedStream:
    """A stream with a backlog of frames from a member."""

    def __init__(self, frames: int) -> None:
        self.muxed_conn = SimpleNamespace(peer_id=SimpleNamespace(to_bytes=lambda: MEMBER))
        self._chunks = [frame(MESSAGE, b"x") * frames, b""]

    async def read(self, _size: int) -> bytes:
        return self._chunks.pop(0)


async def test_two_streams_of_a_member_lose_nothing_either(autojump_clock: object) -> None:
    gate = Gate(ME, Limits(), Metrics(), trio.current_time, lambda _peer, _reason: None)
    gate.set_roles(frozenset({MEMBER}), frozenset())
    kept = 0

    def take(peer: bytes, body: bytes) -> bool:
        nonlocal kept
        spoke = gate.admit_message(peer, len(body), 1)
        kept += spoke
        return spoke

    async with trio.open_nursery() as nursery:
        for _ in range(2):
            stream: Any = BackloggedStream(500)
            nursery.start_soon(serve_link, stream, gate, take, lambda *_: True)
    assert kept == 1000


def test_a_backlog_after_a_local_stall_is_not_penalized(bench) -> None:
    bench.gate.record_alive()
    bench.now = 30.0
    bench.gate.count_flood_drops(BONDED, 10_000)
    assert bench.cut == []
    while bench.now < 30.0 + CATCH_UP_S:
        bench.now += 0.5
        bench.gate.record_alive()
    bench.gate.count_flood_drops(BONDED, 10_000)
    assert bench.cut == [(BONDED, Reason.RATE_LIMITED)]


def test_at_most_f_members_are_banned() -> None:
    store = Store(":memory:")
    bench = Bench(StoredScores(store))
    members = frozenset({MEMBER, BONDED, *OTHERS})  # eight including us, so f = 2
    bench.gate.set_roles(frozenset(), members)  # scored before they became members
    for peer in sorted(members):
        for _ in range(30):
            bench.gate.report(peer, Reject(Reason.MALFORMED))
    assert all(bench.gate.refusal_reason(peer) is Reason.REFUSED for peer in members)
    again = Bench(StoredScores(store))
    again.now = bench.now
    again.gate.set_roles(members, frozenset())
    refused = [peer for peer in sorted(members) if again.gate.refusal_reason(peer)]
    assert len(refused) == 2
    again.now += MAX_MEMBER_BAN_S
    assert not any(again.gate.refusal_reason(peer) for peer in members)
    for peer in sorted(members):
        for _ in range(3):
            again.gate.report(peer, Reject(Reason.MALFORMED))
    assert sum(again.gate.refusal_reason(peer) is not None for peer in members) == 2
    store.close()


def test_only_current_and_former_keepers_may_send_large_frames(bench) -> None:
    long = LIMITS.frame_bytes
    assert [bench.gate.frame_limit(peer) for peer in (MEMBER, BONDED)] == [long, long]
    assert bench.gate.frame_limit(FOLLOWER) == FOLLOWER_FRAME_BYTES
    bench.gate.set_roles(frozenset({FOLLOWER}), frozenset())
    assert bench.gate.frame_limit(MEMBER) == long, "it may not have heard"
    assert bench.gate.frame_limit(FOLLOWER) == long


def test_allow_returns_the_removed_peers(bench) -> None:
    assert bench.gate.set_roles(frozenset({BONDED}), frozenset()) == (MEMBER,)
    assert bench.gate.role(MEMBER) is Role.FOLLOWER


def test_scores_survive_a_restart() -> None:
    store = Store(":memory:")
    bench = Bench(StoredScores(store))
    for _ in range(3):
        bench.gate.report(FOLLOWER, Reject(Reason.MALFORMED))
    again = Bench(StoredScores(store))
    again.now = 1.0
    assert again.gate.refusal_reason(FOLLOWER) is Reason.REFUSED
    assert again.gate.scores.standing(FOLLOWER, 1.0) is PeerStanding.BANNED
    store.close()


def test_peer_rows_show_latency_and_traffic(bench) -> None:
    bench.gate.record_round_trip(MEMBER, 0.1)
    bench.gate.record_round_trip(MEMBER, 0.2)
    bench.gate.record_lateness(MEMBER, 0.05)
    bench.gate.count_sent(MEMBER, 10)
    bench.take(MEMBER, b"12345")
    row = next(row for row in bench.gate.peers() if row.peer == MEMBER)
    assert row.round_trip_s == pytest.approx(0.12)
    assert (row.lateness_s, row.sent_bytes, row.received_bytes) == (0.05, 10, 5)
    assert [row.peer for row in bench.gate.peers()] == sorted([MEMBER, BONDED])


def test_followers_share_one_metric_label(bench) -> None:
    for number in range(50):
        follower = peer_id_of(number.to_bytes(32, "big"))
        bench.gate.admit_message(follower, 1, 10)
        bench.gate.report(follower, Reject(Reason.MALFORMED))
        bench.gate.record_round_trip(follower, 0.1)
    bench.gate.report(MEMBER, Reject(Reason.MALFORMED))
    text = bench.metrics.exposition().decode()
    assert 'keeper_p2p_dropped_total{peer="follower",reason="malformed"} 50.0' in text
    assert 'keeper_p2p_bytes_total{direction="received",peer="follower"} 50.0' in text
    named = {line.split('peer="')[1].split('"')[0] for line in text.splitlines() if "peer=" in line}
    assert named == {"follower", peer_id_text(MEMBER)}


def test_counters_of_followers_are_bounded(bench) -> None:
    for number in range(2000):
        bench.gate.admit_message(peer_id_of(number.to_bytes(32, "big")), 1, 10)
    assert len(bench.gate.peers()) <= 4 * LIMITS.connections + 2


def test_a_founder_that_sees_the_first_committee_earlier_is_not_penalised() -> None:
    gate = Bench().gate
    gate.set_roles(frozenset(), frozenset({BONDED}))
    assert gate.not_a_member(BONDED) == gate.not_a_member(FOLLOWER) == Ignore(Reason.NOT_A_MEMBER)
    gate.set_roles(frozenset({ME}), frozenset({BONDED}))
    assert gate.not_a_member(BONDED) == Reject(Reason.NOT_A_MEMBER)
