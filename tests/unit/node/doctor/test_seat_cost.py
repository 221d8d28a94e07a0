"""The doctor prices a third of the seats by the bonds on the hub."""

from dataclasses import replace

import pytest

from keeper.contracts.records.committee import FIRST_EPOCH, committee_of
from keeper.node.doctor.finding import Grade
from keeper.node.doctor.seats import seat_cost
from keeper.settings.parameters import Parameters
from p2p.types import Member
from tests.support.clearing_model import NETWORK, A, B
from tests.support.contracts import ETHER, build_env, members


@pytest.mark.parametrize(
    ("first", "in_force", "peer", "ether", "grade"),
    [
        (1, 1, b"peer", 2, Grade.WARNING),
        (2, 2, b"peer", 100, Grade.OK),
        (1, 2, b"peer", 100, Grade.OK),
        (1, 2, b"changed", 2, Grade.WARNING),
    ],
)
async def test_the_cost_follows_the_members_bonds_and_the_rule_set_in_force(
    first, in_force, peer, ether, grade
):
    env = build_env()
    for number in range(len(members())):
        join = ("Bonds", "join", env.actor("admin"), peer)
        env.call(*join, sender=f"operator {number}", value=100 * ETHER)
    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode(), rule_set=first)
    seated = tuple(Member(address, b"peer") for address in members())

    async def read(address, name, function, *args):
        if function == "config":
            return (committee_of(spec, FIRST_EPOCH, seated, in_force).config,)
        return env.call(name, function, *args).values

    (finding,) = await seat_cost(spec, read)
    assert (finding.grade, f"outsider {ether} in bonds" in finding.message) == (grade, True)
    assert ("a later rule set may be in force" in finding.message) == (peer == b"changed")


async def test_without_bonded_members_the_cost_assumes_minimum_bonds():
    env = build_env()

    async def read(address, name, function, *args):
        return env.call(name, function, *args).values

    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode(), rule_set=2)
    (finding,) = await seat_cost(spec, read)
    minimum = env.call("Bonds", "parameters").values[0] / ETHER
    assert f"outsider {2 * minimum:g} in bonds" in finding.message
    assert "no committee with bonded members" in finding.message
