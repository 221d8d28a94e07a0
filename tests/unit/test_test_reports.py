"""The tests' own configuration blames a leak on its test, and says why a test was skipped."""

import subprocess
import sys

import pytest

from tests.support.shared_data import ROOT

TESTS = """
import gc, socket, pytest

def leaked():
    cycle = [socket.socket()]
    cycle.append(cycle)
    return cycle

@pytest.fixture
def leaky():
    yield leaked()

def test_itself():
    leaked()

def test_fixture(leaky):
    pass

@pytest.fixture(scope="class")
def shared():
    yield leaked()

class TestGroup:
    def test_shared(self, shared):
        pass

def test_later():
    gc.collect()

async def test_skipped():
    pytest.skip("needs a program")
"""


@pytest.mark.slow
def test_the_summary_names_each_leaking_test_and_the_cause_of_a_skip(tmp_path):
    (file := tmp_path / "test_leaks.py").write_text(TESTS)
    options = "-q", "-rfE", "-c", "pyproject.toml", "-p", "tests.conftest", "-p", "no:cacheprovider"
    command = sys.executable, "-m", "pytest", *options, f"--basetemp={tmp_path}/inner", file
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    lines = done.stdout.splitlines()
    blamed = [line.split()[1] for line in lines if line.startswith(("ERROR", "FAILED"))]
    assert [test.rpartition("_")[2] for test in blamed] == ["itself", "fixture", "shared"], lines
    assert "skipped 1: needs a program" in lines
