"""The doctor prices a third of the seats by the bonds on the hub."""

from dataclasses import replace

import pytest
import trio

from keeper.contracts.records.bonds import BondStatus
from keeper.network.doctor.seats import seat_cost
from keeper.node.doctor.finding import Grade
from keeper.settings.parameters import Parameters
from tests.support.clearing_model import NETWORK, A, B
from tests.support.contracts import ETHER, build_env, members


async def test_the_cost_follows_the_members_bonds():
    env = build_env()
    for number in range(len(members())):
        join = ("Bonds", "join", env.actor("admin"), b"peer")
        env.call(*join, sender=f"operator {number}", value=100 * ETHER)
    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())

    async def read(address, name, function, *args):
        return env.call(name, function, *args).values

    (finding,) = await seat_cost(spec, read, trio.sleep_forever)
    assert (finding.grade, "outsider 100 in bonds" in finding.message) == (Grade.OK, True)


async def findings(statuses, posted=(), bond=4 * ETHER):
    """Return check → message for members with these statuses and equal bonds."""
    addresses = ["0x" + f"{seat + 1:040x}" for seat in range(len(statuses))]

    async def read(address, name, function, *args):
        if function == "stake":
            return ((bond, 0, 0, 0, statuses[addresses.index(args[0])]),)
        answers = {"current": 1, "members": addresses, "parameters": ETHER}
        return (answers.get(function, b""),)

    async def bonds():
        if posted is None:
            await trio.sleep_forever()
        return {bytes([number]): (amount, b"") for number, amount in enumerate(posted)}

    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())
    reported = await seat_cost(replace(spec, committee_size=4), read, bonds, timeout_s=30)
    return {finding.check: finding.message for finding in reported}


@pytest.mark.parametrize(
    ("posted", "cost", "basis"),
    [
        ([], 2, "4 assumed bonds of 1"),
        ([8, 8, 8], 8, "the 3 largest bonds, 24 and 1 assumed"),
        ([4, 1, 4, 4, 4], 4, "the 4 largest bonds, 16 ("),
    ],
)
async def test_before_the_first_committee_the_posted_bonds_count(posted, cost, basis):
    text = (await findings([], [bond * ETHER for bond in posted]))["seats"]
    assert f"outsider {cost} in bonds" in text
    assert basis in text


@pytest.mark.parametrize(
    ("others", "check", "cost"),
    [
        ([BondStatus.ACTIVE, BondStatus.LEAVING], "leaving_members", "4 in bonds"),
        ([BondStatus.ACTIVE, BondStatus.NONE], "unbonded_seats", "4 in bonds"),
        ([BondStatus.TOMBSTONED, BondStatus.NONE], "unbonded_seats", "0, because"),
    ],
)
async def test_seats_without_an_active_bond_are_reported(others, check, cost):
    messages = await findings([BondStatus.ACTIVE] * 2 + others)
    assert messages.keys() == {"seats", check}
    assert f"outsider {cost}" in messages["seats"]
    assert "of the 4 members" in messages[check]


async def test_a_seat_whose_whole_bond_was_slashed_is_reported():
    assert "unbonded_seats" in await findings([BondStatus.ACTIVE] * 4, bond=0)


async def test_bonds_that_take_too_long_to_read_give_no_price(autojump_clock):
    assert "not read within 30 s" in (await findings([], None))["seats"]
