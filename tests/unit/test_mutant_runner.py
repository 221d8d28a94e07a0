"""The runner of `scripts/mutate` tells a fault from unchanged code."""

import subprocess
import sys

import pytest

from tests.support.shared_data import ROOT

PROGRAM = """
import sys
from pathlib import Path
from scripts.tools.mutant_runner import run

path = "keeper/margin/adl.py"
for addition in ("", "IS_MUTATED = True"):
    print(run(path, Path(path).read_text() + addition, {sys.argv[1]: 1})[0])
"""


def test_the_module_is_not_mutated():
    from keeper.margin import adl

    assert not hasattr(adl, "IS_MUTATED")


@pytest.mark.slow
def test_only_the_mutant_fails_its_test():
    judge = "tests/unit/test_mutant_runner.py::test_the_module_is_not_mutated"
    statuses = subprocess.check_output([sys.executable, "-c", PROGRAM, judge], cwd=ROOT, text=True)
    assert statuses.split() == ["0", "1"]
