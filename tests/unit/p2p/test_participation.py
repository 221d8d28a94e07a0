"""A member's votes are missing only if it stays silent while this keeper keeps voting."""

from p2p.consensus.recovery import SLOT_VIEWS
from p2p.participation import Participation
from p2p.types import Heartbeat, Kind, Vote


def cast(participation, view, now, signers, kind=Kind.NOTARIZE):
    for signer in signers:
        participation.on_message(signer, Vote(1, kind, view, b"", signer, b""), now)


def test_a_member_that_only_nullifies_or_repeats_a_vote_is_missing_until_it_votes():
    participation = Participation(4, 0)
    cast(participation, 1, 0, range(4))
    for view in range(2, 13):
        assert participation.missing() == ()
        cast(participation, view, view, (1, 0, 3))
        cast(participation, view, view, (2,), Kind.NULLIFY)
        cast(participation, 1, view, (2,))
    assert participation.missing() == participation.without_vote(12) == (2,)
    cast(participation, 13, 13, (0, 2))
    assert participation.missing() == ()


def test_one_member_cannot_make_this_keeper_look_behind():
    participation = Participation(4, 0)
    for member, height, reached in ((1, 10**9, -1), (2, 50, 50), (3, 40, 50)):
        participation.on_message(member, Heartbeat(1, b"", 0, 0, b"", ((7, height),), 1, 0), 0)
        assert participation.indexed_height(7, faults=1) == reached


def test_no_member_is_missing_after_a_pause_of_all():
    participation = Participation(4, 0)
    cast(participation, 1, 0, range(4))
    cast(participation, 2, 600, (0, 9))
    assert participation.missing() == ()


def test_members_that_do_not_help_to_end_a_view_are_missing():
    participation = Participation(4, 0)
    cast(participation, 1, 0, range(4))
    for now in range(60, 71):
        assert participation.missing() == ()
        cast(participation, 1, now, (0, 1), Kind.NULLIFY)
        cast(participation, now // 10 * SLOT_VIEWS, now, (0,), Kind.NULLIFY)  # a vote to skip
    assert participation.missing() == (2, 3)


def test_a_keeper_notices_that_only_the_others_vote_for_blocks():
    participation = Participation(4, 0)
    for view in range(1, 12):
        assert not participation.is_left_out
        cast(participation, view, view, (1, 2))
    assert participation.is_left_out
    cast(participation, 12, 12, (0,))
    assert not participation.is_left_out
