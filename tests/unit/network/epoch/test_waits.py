"""A keeper without a seat always sees why it has none."""

from dataclasses import replace
from types import SimpleNamespace

import pytest

from keeper.network.epoch.waits import SeatWaits
from keeper.snapshot.committee.approvals import STATE_KEY
from keeper.snapshot.committee.rotation import NAME, Rotation
from keeper.snapshot.committee.selection import next_members
from p2p.types import Member
from tests.properties.bonded_context import SPEC, context, peer_of

ME = b"\x63" * 20
ACTIVE, LEAVING = 1, 2
TICK = 1_000


def keepers(count):
    return tuple(bytes([number]) * 20 for number in range(1, count + 1))


def waits_and_selection(
    size, *, left=0, bond=100, peers=None, status=ACTIVE, me=ME, admitted=(), seats=31, **rotation
):
    """Return this keeper's waits, and whether the rule selects it."""
    members = keepers(size)
    bonds = dict.fromkeys(members[left:], (100, ACTIVE)) | ({ME: (bond, status)} if bond else {})
    rules = context(members, bonds, peers, seats, admitted)
    rules.network = replace(SPEC, committee_size=size)
    state = Rotation(**{"epoch": 1, "since": 0, **rotation})
    snapshot = SimpleNamespace(
        header=SimpleNamespace(tick=TICK),
        parameters=lambda _: rules.parameters,
        state=SimpleNamespace(rules={NAME: state.encode(), STATE_KEY: rules.approvals.encode()}),
    )
    chosen = next_members(rules, frozenset(address for address, _ in state.excluded))
    waits = SeatWaits(rules, snapshot, rules.tables, me).all((), {})
    return waits, any(member.address == ME for member in chosen)


@pytest.mark.parametrize(
    ("size", "situation", "code", "selected"),
    [
        (1, {}, "committee", False),
        (2, {}, "committee", False),
        (3, {}, "selection", True),
        (4, {"left": 1}, "selection", True),
        (4, {"left": 2}, "committee", False),
        (7, {"left": 2}, "bonds", False),
        (4, {"bond": 0}, "bond", False),
        (4, {"admitted": keepers(4)}, "admission", False),
        (4, {"admitted": (*keepers(4), ME)}, "selection", True),
        (4, {"bond": 49}, "selection", True),
        (4, {"bond": 49, "seats": 4}, "seat_price", False),
        (4, {"peers": {ME: keepers(1)[0]}}, "peer_id", False),
        (4, {"excluded": ((ME, TICK + 1),)}, "barred", False),
        (4, {"since": TICK}, "epoch", True),
    ],
)
def test_the_wait_agrees_with_the_selection_rule(size, situation, code, selected):
    (wait,), chosen = waits_and_selection(size, **situation)
    assert (wait.code, chosen) == (code, selected)
    assert (wait.until is not None) == (code in ("barred", "epoch"))


def test_a_keeper_that_is_left_out_of_a_change_sees_its_own_reason_too():
    called = tuple(Member(keeper, peer_of(keeper)) for keeper in keepers(5))
    waits, _ = waits_and_selection(4, admitted=keepers(5), selected=called, begins=TICK + 5)
    assert [wait.code for wait in waits] == ["settling", "admission"]


def test_members_see_a_seat_without_a_bond_and_its_holder_must_keep_running():
    leaver, other = keepers(2)
    assert waits_and_selection(4, bond=0, me=other)[0] == []
    for me in (leaver, other):
        (wait,), _ = waits_and_selection(4, left=1, bond=0, me=me)
        assert (wait.code, "a successor needs a bond and" in wait.text) == ("successor", True)
        assert ("keep this keeper running" in wait.text) == (me == leaver)


def test_a_leaving_keeper_does_not_wait_for_a_seat():
    assert waits_and_selection(4, status=LEAVING) == ([], False)


def test_a_successor_of_two_leaving_members_waits_only_for_its_selection():
    members = keepers(4)
    bonds = dict.fromkeys((*members, ME), (100, ACTIVE)) | dict.fromkeys(members[:2], (9, LEAVING))
    rules = context(members, bonds)
    snapshot = SimpleNamespace(
        header=SimpleNamespace(tick=TICK),
        parameters=lambda _: rules.parameters,
        state=SimpleNamespace(
            rules={NAME: Rotation(1, 0).encode(), STATE_KEY: rules.approvals.encode()}
        ),
    )
    (wait,) = SeatWaits(rules, snapshot, rules.tables, ME).all((), {})
    assert wait.code == "selection"


def test_a_selected_keeper_that_leaves_must_keep_running():
    called = tuple(Member(keeper, peer_of(keeper)) for keeper in (*keepers(4), ME))
    waits, _ = waits_and_selection(4, status=LEAVING, selected=called, begins=TICK + 5)
    assert [wait.code for wait in waits] == ["settling", "successor"]
    assert "keep it running" in waits[1].text
