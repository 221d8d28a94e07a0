"""Committee rotation keeps consensus safe, whoever bonds, leaves or is jailed."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from keeper.contracts.records.committee import FIRST_EPOCH, candidates, committee_of
from keeper.network.epoch.ceremony import terms_of
from keeper.settings.parameters.devnet import ROTATION
from keeper.snapshot.committee.rotation import CommitteeRule, Rotation, decode
from keeper.snapshot.committee.selection import next_members
from keeper.snapshot.forgery import Forgery
from p2p.consensus.quorum import faults, quorum
from p2p.types import Member
from tests.properties.bonded_context import SPEC, context

keepers = st.integers(1, 60).map(lambda number: bytes([number]) * 20)
stakes = st.dictionaries(keepers, st.tuples(st.integers(0, 5), st.integers(0, 4)), max_size=45)


@given(st.sets(keepers, min_size=4, max_size=31), stakes, st.frozensets(keepers, max_size=5))
def test_a_quorum_stays_and_at_most_f_members_are_new(
    old: set[bytes], bonded: dict[bytes, tuple[int, int]], barred: frozenset[bytes]
) -> None:
    members = tuple(sorted(old))
    chosen = next_members(context(members, bonded), barred)
    assert chosen == next_members(context(members, dict(reversed(bonded.items()))), barred)
    if not chosen:
        return
    seats = {member.address for member in chosen}
    assert [member.address for member in chosen] == sorted(seats)
    assert seats != old
    assert SPEC.committee_size <= len(seats) <= ROTATION.seats
    assert not seats & barred
    assert all(bonded[seat][1] == 1 for seat in seats), "active keepers only"
    assert len(seats & old) >= quorum(len(old))
    assert len(seats - old) <= faults(len(seats))


def test_many_new_keepers_join_over_several_epochs() -> None:
    old = tuple(bytes([number]) * 20 for number in range(1, 5))
    bonded = {bytes([number]) * 20: (100, 1) for number in range(1, 9)}
    sizes = []
    while chosen := next_members(context(old, bonded), frozenset()):
        old = tuple(member.address for member in chosen)
        sizes.append(len(old))
    assert sizes == [5, 7, 8], "f grows with n"


def test_a_committee_shrinks_over_several_epochs() -> None:
    bonded = {bytes([number]) * 20: (number, 1) for number in range(1, 14)}
    old, sizes = tuple(sorted(bonded)), []
    while chosen := next_members(context(old, bonded, seats=2), frozenset()):
        old = tuple(member.address for member in chosen)
        sizes.append(len(old))
    assert sizes == [9, 6, 4], "a quorum stays, and the network's committee_size is the minimum"
    assert old == tuple(bytes([number]) * 20 for number in range(10, 14)), "the largest bonds"


def test_a_tombstoned_member_loses_its_seat_once_another_can_take_it() -> None:
    old = tuple(bytes([number]) * 20 for number in range(1, 5))
    bonded = dict.fromkeys(old, (100, 1)) | {old[2]: (0, 4)}
    assert next_members(context(old, bonded), frozenset()) == (), "three are too few"
    bonded[b"\x09" * 20] = (100, 1)
    chosen = next_members(context(old, bonded), frozenset())
    assert {member.address for member in chosen} == {*old, b"\x09" * 20} - {old[2]}


@pytest.mark.parametrize("bond", [(100, 2), (0, 0)], ids=["unbonding", "withdrawn"])
@pytest.mark.parametrize(("size", "leaving"), [(4, 2), (4, 4), (6, 2), (7, 3)])
def test_members_that_leave_together_are_replaced_over_several_epochs(
    size: int, leaving: int, bond: tuple[int, int]
) -> None:
    everyone = tuple(bytes([number]) * 20 for number in range(1, size + leaving + 1))
    bonded = dict.fromkeys(everyone, (100, 1)) | dict.fromkeys(everyone[:leaving], bond)

    def selection(old: tuple[bytes, ...]) -> tuple[bytes, ...]:
        view = context(old, bonded)
        vars(view).update(network=replace(SPEC, committee_size=size))
        return tuple(member.address for member in next_members(view, frozenset()))

    old = everyone[:size]
    while seats := selection(old):
        assert len({*seats} & {*old}) >= quorum(len(old))
        assert not ({*old} - {*seats}).isdisjoint(everyone[:leaving])
        assert len({*seats} - {*old}) <= faults(len(seats))
        old = seats
    assert old == everyone[leaving:]


@pytest.mark.parametrize(
    ("status", "barred", "seats"), [(2, False, 4), (2, True, 0), (4, False, 0)]
)
def test_a_leaving_member_renews_a_stolen_key_unless_it_is_barred_or_tombstoned(
    status: int, barred: bool, seats: int
) -> None:
    old = tuple(bytes([number]) * 20 for number in range(1, 5))
    view = context(old, dict.fromkeys(old, (100, 1)) | {old[0]: (100, status)})
    assert next_members(view, frozenset()) == ()
    assert len(next_members(view, frozenset(old[:barred]), renew=True)) == seats


def test_two_keepers_with_the_same_peer_id_are_never_both_members() -> None:
    old = tuple(bytes([number]) * 20 for number in range(1, 5))
    thief, honest = b"\x08" * 20, b"\x09" * 20
    bonded = dict.fromkeys(old, (100, 1)) | {thief: (900, 1)}
    assert next_members(context(old, bonded, {thief: old[0]}), frozenset()) == ()
    bonded[honest] = (100, 1)
    view = context(old, bonded, {thief: honest})
    (seated,) = {member.address for member in next_members(view, frozenset())}.difference(old)
    assert seated == thief, "it is chosen first, fails the ceremony, and is barred"
    (seated,) = {member.address for member in next_members(view, frozenset({thief}))} - {*old}
    assert seated == honest


def next_rotation(view: Any, tick: int, before: Rotation) -> Rotation:
    """Return the rotation state after a view of epoch 2 at this tick."""
    vars(view).update(epoch=2, tick=tick, observed=(), outstanding=(), forgery=Forgery())
    vars(view).update(now_ms=0)
    after = decode(CommitteeRule().derive(view, before.encode())[0])
    assert after is not None
    return after


def test_a_keeper_that_stalled_a_key_ceremony_stays_barred_in_the_next_epoch() -> None:
    old, missing = tuple(bytes([number]) * 20 for number in range(1, 5)), b"\x09" * 20
    view = context(old, dict.fromkeys((*old, missing), (100, 1)))
    state = Rotation(1, 0, excluded=((missing, 700),), closed=True)
    for tick, called in ((500, False), (600, False), (700, True)):
        state = next_rotation(view, tick, state)
        assert (state.epoch, bool(state.selected)) == (2, called)


def test_registering_other_keepers_peer_ids_in_turn_cannot_block_rotation() -> None:
    old, thief, honest = (
        tuple(bytes([number]) * 20 for number in range(1, 5)),
        b"\x08" * 20,
        b"\x09" * 20,
    )
    bonds = dict.fromkeys((*old, honest), (100, 1)) | {thief: (900, 1)}
    state, tick = Rotation(2, 0), ROTATION.epoch_ticks
    while not state.in_ceremony(tick):
        tick += 1
        view = context(old, bonds, {thief: honest if tick % 2 else old[0]})
        state = next_rotation(view, tick, state)
        assert tick <= ROTATION.epoch_ticks + ROTATION.settle_ticks + 1
    assert len({member.peer_id for member in state.selected}) == len(state.selected) == 5


@pytest.mark.parametrize("outbid", [False, True])
def test_changing_a_bond_in_every_view_cannot_block_rotation(outbid: bool) -> None:
    old, rivals = (
        tuple(bytes([number]) * 20 for number in range(1, 5)),
        (b"\x08" * 20, b"\x09" * 20),
    )
    bonds = dict.fromkeys(old, (100, 1))
    state, tick = Rotation(2, 0), ROTATION.epoch_ticks
    while not state.in_ceremony(tick):
        tick += 1
        if outbid:
            now = {rivals[tick % 2]: (101, 1), rivals[1 - tick % 2]: (99, 1)}
            view = context(old, bonds | now)
        else:  # a different peer id in each view
            view = context(old, bonds | {rivals[0]: (100, 1)}, {rivals[0]: bytes([tick]) * 20})
        state = next_rotation(view, tick, state)
        assert tick <= ROTATION.epoch_ticks + ROTATION.settle_ticks + 1
    assert len(state.selected) == 5


@pytest.mark.parametrize("left", [(100, 2), (0, 0)], ids=["unbonding", "withdrawn"])
def test_an_outsider_gets_no_seat_even_when_all_members_leave(left: tuple[int, int]) -> None:
    old = tuple(bytes([number]) * 20 for number in range(1, 5))
    view = context(old, dict.fromkeys(old, left) | {b"\x09" * 20: (10**9, 1)}, listed=old)
    assert not next_rotation(view, ROTATION.epoch_ticks, Rotation(2, 0)).selected


def test_a_member_that_keeps_dropping_out_cannot_postpone_the_ceremony() -> None:
    """An invalid peer id removes a keeper from the candidates until it registers a valid one."""
    everyone, state = tuple(bytes([number]) * 20 for number in range(1, 6)), Rotation(2, 0)
    for tick in range(ROTATION.epoch_ticks, ROTATION.epoch_ticks + ROTATION.settle_ticks + 1):
        bonds = dict.fromkeys(everyone[tick % 2 :], (100, 1))
        view = context(everyone[:4], bonds)
        vars(view).update(faults=1)
        state = next_rotation(view, tick, state)
    assert state.in_ceremony(tick)


def test_the_first_committee_has_no_duplicate_peer_id() -> None:
    first = [bytes([number]) * 20 for number in range(1, 6)]
    view = context((), dict.fromkeys(first, (100, 1)), {first[1]: first[0]})
    members = candidates(SPEC, view.tables)
    assert members is not None
    assert [member.address for member in members] == [first[0], *first[2:]]
    assert terms_of(committee_of(SPEC, FIRST_EPOCH, members, 1)).hosts
    view = context((), dict.fromkeys(first[:4], (100, 1)), {first[1]: first[0]})
    assert candidates(SPEC, view.tables) is None


@given(
    st.builds(
        Rotation,
        epoch=st.integers(1, 2**32 - 1),
        since=st.integers(0, 2**63),
        selected=st.lists(st.builds(Member, keepers, st.binary(min_size=38, max_size=38))).map(
            tuple
        ),
        begins=st.integers(0, 2**63),
        group_key=st.integers(0, 2**256 - 1),
        excluded=st.lists(st.tuples(keepers, st.integers(0, 2**63))).map(tuple),
        closed=st.booleans(),
    )
)
def test_rotation_state_round_trips(state: Rotation) -> None:
    assert decode(state.encode()) == state
