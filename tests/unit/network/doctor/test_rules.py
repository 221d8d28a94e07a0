"""The doctor names the faults that lose funds while an older rule set is in force."""

from dataclasses import replace

import pytest

from keeper.contracts.records.committee import FIRST_EPOCH, committee_of
from keeper.network.doctor.rules import check_rules
from keeper.node.doctor.finding import Grade
from p2p.types import Member
from tests.support.clearing_model import NETWORK


async def findings(founded_with, in_force, peer=b"peer"):
    spec = replace(NETWORK, rule_set=founded_with)
    member = Member(b"\1" * 20, b"peer")
    answers = {
        "current": FIRST_EPOCH,
        "members": ["0x" + member.address.hex()],
        "config": committee_of(spec, FIRST_EPOCH, (member,), in_force).config,
        "peer": peer,
    }

    async def read(address, name, function, *args):
        return (answers[function],)

    return await check_rules(spec, read)


@pytest.mark.parametrize("founded_with", [4, 5])
async def test_rule_set_5_has_both_faults_and_one_step(founded_with):
    (finding,) = await findings(founded_with, in_force=5)
    assert finding.grade is Grade.WARNING
    assert "back a credit" in finding.message
    assert "forged" in finding.message
    assert "keeper network parameters announce 6 " in finding.remedy


@pytest.mark.parametrize("founded_with", [5, 6])
async def test_rule_set_6_has_two_faults_between_lenders(founded_with):
    (finding,) = await findings(founded_with, in_force=6)
    assert "has no price" in finding.message
    assert "feed has stopped" in finding.message
    assert "keeper network parameters announce 7 " in finding.remedy


@pytest.mark.parametrize("founded_with", [5, 7])
async def test_rule_set_7_ends_the_warning(founded_with):
    assert await findings(founded_with, in_force=7) == []


async def test_a_rule_set_that_the_hub_does_not_show_keeps_the_warning_with_that_doubt():
    (finding,) = await findings(5, in_force=6, peer=b"changed")
    assert "a later rule set may be in force" in finding.message
