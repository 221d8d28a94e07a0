"""Whose turn it is: the first at once, others later, ever more seldom what cannot arrive."""

from keeper.common.round_robin import RoundRobin, turn_of


def test_each_member_has_one_turn_of_a_round() -> None:
    for first in (0, 3, 2**32 - 1):
        assert sorted(turn_of(me, 7, first) for me in range(7)) == list(range(7))
        assert turn_of(first % 7, 7, first) == 0


def test_the_first_brings_at_once_and_each_next_one_a_patience_later() -> None:
    turns = RoundRobin[bytes](4, 5.0)
    turns.keep([b"m"], 100.0)
    turns.keep([b"m", b"n"], 103.0)
    assert [turns.at(b"m", turn) for turn in range(4)] == [100.0, 105.0, 110.0, 115.0]
    assert turns.at(b"n", 0) == 103.0


def test_after_a_try_all_others_have_their_turns() -> None:
    turns = RoundRobin[bytes](4, 5.0)
    turns.keep([b"m"], 0.0)
    for now in (10.0, 30.0, 50.0):
        turns.tried(b"m", now)
        assert turns.at(b"m", 2) == now + 20.0


def test_what_may_never_arrive_is_tried_ever_more_seldom_up_to_a_bound() -> None:
    turns, now = RoundRobin[bytes](4, 5.0, doublings=3), 0.0
    turns.keep([b"m"], now)
    waits = []
    for _ in range(6):
        turns.tried(b"m", now)
        waits.append(turns.at(b"m", 0) - now)
        now = turns.at(b"m", 0)
    assert waits == [20.0, 40.0, 80.0, 160.0, 160.0, 160.0]


def test_what_is_ready_no_more_is_forgotten() -> None:
    turns = RoundRobin[bytes](4, 5.0)
    turns.keep([b"m", b"n"], 0.0)
    turns.tried(b"m", 0.0)
    turns.keep([b"n"], 1.0)
    turns.keep([b"m", b"n"], 2.0)
    assert (turns.at(b"m", 0), turns.at(b"n", 0)) == (2.0, 0.0), "one is new again"
