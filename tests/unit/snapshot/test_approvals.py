"""Only a quorum decides, and no single member undoes its decision."""

from dataclasses import replace

import pytest

from keeper.chain.index import observation
from keeper.chain.index.observation import MAX_APPROVALS, ObservationBody
from keeper.settings.parameters import Parameters
from keeper.snapshot import approvals, governance
from keeper.snapshot.decisions import AttachedObservation

COMMITTEE = tuple(bytes([number]) * 20 for number in range(1, 5))
NEWCOMER, PARAMETERS, PAUSE = b"\x09" * 20, Parameters.devnet(), approvals.pause(1)


def view(state, subject, approving, silent=(), committee=COMMITTEE, parameters=PARAMETERS):
    """Return the state after a view in which some seats approve, and some others do not."""
    observed = [
        AttachedObservation(seat, committee[seat], ObservationBody(0, approvals=subjects))
        for seats, subjects in ((approving, (subject,)), (silent, ()))
        for seat in seats
    ]
    return governance.count_approvals(state, parameters, committee, observed)


def carried(state):
    return governance.decode(state).carried


def test_a_quorum_counts_although_no_view_has_all_of_its_observations():
    state = view(b"", PAUSE, [0, 1], silent=[3])
    assert carried(state) == ()
    assert carried(view(state, PAUSE, [1, 2], silent=[3])) == (PAUSE,)


def test_a_decision_lasts_while_more_than_the_faulty_members_approve_it():
    state = view(view(b"", PAUSE, [0, 1, 2]), PAUSE, [0, 1], silent=[2])
    assert carried(state) == (PAUSE,)
    state = view(state, PAUSE, [0], silent=[1, 2])
    assert carried(state) == carried(view(state, PAUSE, [0, 1], silent=[2])) == ()


def test_a_former_members_approval_does_not_count():
    state = view(b"", PAUSE, [0, 1], silent=[2])
    assert carried(view(state, PAUSE, [1], committee=(*COMMITTEE[1:], NEWCOMER))) == ()


def test_the_list_begins_as_the_plans_or_else_as_the_committee():
    listed = (*COMMITTEE, NEWCOMER)
    planned = replace(PARAMETERS, rotation=replace(PARAMETERS.rotation, admitted=listed))
    assert governance.decode(view(b"", PAUSE, [], parameters=planned)).members == listed
    stored_by_an_earlier_release = governance.GovernanceState(settled=bytes(32)).encode()
    for state in (b"", stored_by_an_earlier_release):
        assert governance.decode(view(state, PAUSE, [])).members == COMMITTEE


def test_a_quorum_adds_and_removes_a_member():
    state = view(b"", approvals.admission(NEWCOMER), [0, 1], silent=[2, 3])
    assert governance.decode(state).members == COMMITTEE
    state = view(view(state, approvals.admission(NEWCOMER), [2]), PAUSE, [], silent=range(4))
    assert governance.decode(state).members == (*COMMITTEE, NEWCOMER)
    state = view(state, approvals.removal(COMMITTEE[0]), [1, 2, 3])
    assert governance.decode(state).members == (*COMMITTEE[1:], NEWCOMER)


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
