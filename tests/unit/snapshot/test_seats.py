"""Committee seats cost bond in proportion to what the sitting members have at stake."""

import pytest

from keeper.snapshot.rotation import next_members
from keeper.snapshot.seats import describe_takeover, seat_price, takeover_cost
from tests.properties.test_rotation_safety import context

FOUNDERS = tuple(bytes([number]) * 20 for number in range(1, 5))
OUTSIDERS = {bytes([number]) * 20 for number in range(11, 21)}


def seats_bought(bond, rule_set):
    """Return (the outsider's seats, all seats) once no further rotation is wanted."""
    members = FOUNDERS
    bonds = dict.fromkeys(FOUNDERS, (10_000, 1)) | dict.fromkeys(OUTSIDERS, (bond, 1))
    while chosen := next_members(context(members, bonds, rule_set=rule_set), frozenset()):
        members = tuple(member.address for member in chosen)
    return len(OUTSIDERS.intersection(members)), len(members)


@pytest.mark.parametrize(
    ("rule_set", "bond", "seats"),
    [(1, 1, (10, 14)), (2, 1, (0, 4)), (2, 4_999, (0, 4)), (2, 5_000, (10, 14))],
)
def test_a_newcomer_needs_half_of_the_median_bond(rule_set, bond, seats):
    assert seats_bought(bond, rule_set) == seats


def test_one_member_of_four_can_neither_raise_nor_lower_the_price():
    assert seat_price([100, 100, 100, 10**9], 2) == seat_price([100, 100, 100, 0], 2) == 50


@pytest.mark.parametrize("members", [4, 7, 16, 31])
def test_a_third_of_the_seats_costs_at_least_a_quarter_of_the_members_bonds(members):
    assert takeover_cost([10_000] * members, 31, 1, 2) >= 10_000 * members // 4


def test_takeover_cost_by_rule_set_and_free_seats():
    assert takeover_cost([10_000] * 4, 31, 1, 1) == 2
    assert takeover_cost([10_000] * 4, 31, 1, 2) == 10_000
    assert takeover_cost([10_000] * 4, 4, 1, 1) == 20_002


def test_a_plan_is_described_at_the_minimum_bond_and_at_a_hundred_times_that():
    text = describe_takeover(4, 31, 10**18, 2)
    assert text == (
        "2 in bonds if each founder posts the minimum of 1, and 100 if each posts 100"
        " (in the hub's native token, under rule set 2)"
    )
    assert "and 2 if each posts 100" in describe_takeover(4, 31, 10**18, 1)
