"""Staggered turns for permissionless transactions, and backoff after failed attempts."""

from keeper.common.timing.round_robin import RoundRobin, turn_of


def test_each_member_has_one_turn_of_a_round() -> None:
    for first in (0, 3, 2**32 - 1):
        assert sorted(turn_of(me, 7, first) for me in range(7)) == list(range(7))
        assert turn_of(first % 7, 7, first) == 0


def test_the_first_keeper_goes_immediately_and_each_next_one_a_turn_later() -> None:
    turns = RoundRobin[bytes](4, 5.0)
    turns.set_ready([b"m"], 100.0)
    turns.set_ready([b"m", b"n"], 103.0)
    assert [turns.due_at(b"m", turn) for turn in range(4)] == [100.0, 105.0, 110.0, 115.0]
    assert turns.due_at(b"n", 0) == 103.0


def test_a_retry_waits_for_a_full_round() -> None:
    turns = RoundRobin[bytes](4, 5.0)
    turns.set_ready([b"m"], 0.0)
    for now in (10.0, 30.0, 50.0):
        turns.record_attempt(b"m", now)
        assert turns.due_at(b"m", 2) == now + 20.0


def test_backoff_doubles_up_to_a_limit() -> None:
    turns, now = RoundRobin[bytes](4, 5.0, doublings=3), 0.0
    turns.set_ready([b"m"], now)
    waits = []
    for _ in range(6):
        turns.record_attempt(b"m", now)
        waits.append(turns.due_at(b"m", 0) - now)
        now = turns.due_at(b"m", 0)
    assert waits == [20.0, 40.0, 80.0, 160.0, 160.0, 160.0]


def test_items_that_are_no_longer_ready_are_dropped() -> None:
    turns = RoundRobin[bytes](4, 5.0)
    turns.set_ready([b"m", b"n"], 0.0)
    turns.record_attempt(b"m", 0.0)
    turns.set_ready([b"n"], 1.0)
    turns.set_ready([b"m", b"n"], 2.0)
    assert (turns.due_at(b"m", 0), turns.due_at(b"n", 0)) == (2.0, 0.0), "one is new again"


def test_an_items_turns_grow_with_the_backlog_that_it_joins():
    turns = RoundRobin[int](4, 5.0, batch=16)
    turns.set_ready(range(63), 100.0)
    turns.set_ready(range(640), 100.0)
    turns.set_ready((0, 639, 640), 100.0)
    assert [turns.due_at(item, 1) for item in (0, 639, 640)] == [105.0, 155.0, 105.0]
    assert turns.due_at(639, 0) == 100.0
