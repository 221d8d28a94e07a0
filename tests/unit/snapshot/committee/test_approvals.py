"""Only a quorum decides, and no single member undoes its decision."""

import pytest

from keeper.chain.index import observation
from keeper.chain.index.observation import MAX_APPROVALS, ObservationBody
from keeper.snapshot.committee import approvals

COMMITTEE = tuple(bytes([number]) * 20 for number in range(1, 5))
NEWCOMER, FIRST, PAUSE = b"\x09" * 20, approvals.approvals_in({}), approvals.pause(1)


def view(state, subject, approving, silent=(), committee=COMMITTEE, listed=()):
    """Return the state after a view in which some seats approve, and some others do not."""
    seen = {committee[seat]: (subject,) * (seat in approving) for seat in (*approving, *silent)}
    after = approvals.advance(state, listed, committee, seen)
    return approvals.approvals_in({approvals.STATE_KEY: after.encode()})


def test_a_quorum_counts_although_no_view_has_all_of_its_observations():
    state = view(FIRST, PAUSE, [0, 1], silent=[3])
    assert state.carried == ()
    assert view(state, PAUSE, [1, 2], silent=[3]).carried == (PAUSE,)


def test_a_decision_lasts_while_more_than_the_faulty_members_approve_it():
    state = view(view(FIRST, PAUSE, [0, 1, 2]), PAUSE, [0, 1], silent=[2])
    assert state.carried == (PAUSE,)
    state = view(state, PAUSE, [0], silent=[1, 2])
    assert state.carried == view(state, PAUSE, [0, 1], silent=[2]).carried == ()


def test_a_former_members_approval_does_not_count():
    state = view(FIRST, PAUSE, [0, 1], silent=[2])
    assert view(state, PAUSE, [1], committee=(*COMMITTEE[1:], NEWCOMER)).carried == ()


def test_the_list_begins_as_the_plans_or_else_as_the_committee():
    listed = (*COMMITTEE, NEWCOMER)
    assert view(FIRST, PAUSE, [], listed=listed).members == listed
    assert view(FIRST, PAUSE, []).members == COMMITTEE


def test_a_quorum_adds_and_removes_a_member():
    state = view(FIRST, approvals.admission(NEWCOMER), [0, 1], silent=[2, 3])
    assert state.members == COMMITTEE
    state = view(view(state, approvals.admission(NEWCOMER), [2]), PAUSE, [], silent=range(4))
    assert state.members == (*COMMITTEE, NEWCOMER)
    state = view(state, approvals.removal(COMMITTEE[0]), [1, 2, 3])
    assert state.members == (*COMMITTEE[1:], NEWCOMER)


@pytest.mark.parametrize(
    "subjects",
    [
        (PAUSE, PAUSE),
        (approvals.admission(b"short"),),
        tuple(map(approvals.pause, range(MAX_APPROVALS + 1))),
    ],
    ids=["twice", "short", "too many"],
)
def test_an_observation_with_malformed_approvals_is_refused(subjects):
    assert observation.decode(observation.encode(ObservationBody(0, approvals=subjects))) is None
