"""The doctor reports the members' bonds, and the seats without one."""

from dataclasses import replace

import pytest

from keeper.contracts.records.bonds import BondStatus
from keeper.network.doctor.seats import check_seats
from keeper.node.doctor.finding import Grade
from keeper.settings.parameters import Parameters
from tests.support.contracts import ETHER, build_env, members
from tests.support.models.clearing import NETWORK, A, B


async def test_the_members_bonds_are_read_from_the_hub():
    env = build_env()
    for number in range(len(members())):
        join = ("Bonds", "join", env.actor("admin"), b"peer")
        env.call(*join, sender=f"operator {number}", value=100 * ETHER)
    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())

    async def read(address, name, function, *args):
        return env.call(name, function, *args).values

    (finding,) = await check_seats(spec, read)
    assert (finding.grade, "have 400 in active bonds" in finding.message) == (Grade.OK, True)


async def findings(statuses, bond=4 * ETHER):
    """Return check → message for members with these statuses and equal bonds."""
    addresses = ["0x" + f"{seat + 1:040x}" for seat in range(len(statuses))]

    async def read(address, name, function, *args):
        if function == "stake":
            return ((bond, 0, 0, 0, statuses[addresses.index(args[0])]),)
        answers = {"current": 1, "members": addresses, "parameters": ETHER}
        return (answers.get(function, b""),)

    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())
    reported = await check_seats(replace(spec, committee_size=4), read)
    return {finding.check: finding.message for finding in reported}


@pytest.mark.parametrize(
    ("others", "check", "cost"),
    [
        ([BondStatus.ACTIVE, BondStatus.LEAVING], "leaving_members", "12 in active"),
        ([BondStatus.ACTIVE, BondStatus.NONE], "unbonded_seats", "12 in active"),
        ([BondStatus.TOMBSTONED, BondStatus.NONE], "unbonded_seats", "costs them nothing"),
    ],
)
async def test_seats_without_an_active_bond_are_reported(others, check, cost):
    messages = await findings([BondStatus.ACTIVE] * 2 + others)
    assert messages.keys() == {"seats", check}
    assert cost in messages["seats"]
    assert "of the 4 members" in messages[check]


async def test_a_seat_whose_whole_bond_was_slashed_is_reported():
    assert "unbonded_seats" in await findings([BondStatus.ACTIVE] * 4, bond=0)
