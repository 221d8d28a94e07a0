"""The stress tests of the risk report."""

import re

import pytest

from keeper.margin.audit.report import STRESSES
from keeper.settings.parameters import RiskGroup


@pytest.mark.parametrize("name", STRESSES)
def test_a_stress_test_applies_the_moves_in_its_name(name):
    groups = {"majors": {RiskGroup.MAJOR}, "alts": {RiskGroup.ALT}, "stables": {RiskGroup.STABLE}}
    stated = {
        group: int(percent) * 10_000
        for label, percent in re.findall(r"(\w+) ([+-]\d+) %", name)
        for group in groups.get(label, {RiskGroup.MAJOR, RiskGroup.ALT})
    }
    assert STRESSES[name] == stated
