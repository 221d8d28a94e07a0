"""The doctor prices a third of the seats by the bonds on the hub."""

from dataclasses import replace

import pytest

from keeper.contracts.records.committee import FIRST_EPOCH
from keeper.node.doctor.finding import Grade
from keeper.node.doctor.seats import seat_cost
from keeper.settings.parameters import Parameters
from tests.support.clearing_model import NETWORK, A, B
from tests.support.contracts import ETHER, build_world


@pytest.mark.parametrize(("rule_set", "ether", "grade"), [(1, 2, Grade.ODD), (2, 100, Grade.FINE)])
async def test_the_cost_follows_the_members_bonds_and_the_rule_set(rule_set, ether, grade):
    world = build_world()
    for number in range(len(world.call("Committee", "members", FIRST_EPOCH).value)):
        join = ("Bonds", "join", world.actor("admin"), b"peer")
        world.call(*join, sender=f"operator {number}", value=100 * ETHER)

    async def read(address, name, function, *args):
        return world.call(name, function, *args).values

    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode(), rule_set=rule_set)
    (finding,) = await seat_cost(spec, read)
    assert (finding.grade, f"outsider {ether} in bonds" in finding.says) == (grade, True)


async def test_without_bonded_members_the_cost_assumes_minimum_bonds():
    world = build_world()

    async def read(address, name, function, *args):
        return world.call(name, function, *args).values

    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode(), rule_set=2)
    (finding,) = await seat_cost(spec, read)
    minimum = world.call("Bonds", "parameters").values[0] / ETHER
    assert f"outsider {2 * minimum:g} in bonds" in finding.says
    assert "no bonded members yet" in finding.says
