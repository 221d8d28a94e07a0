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


OUTSIDE_DATA = """
import pytest
from tests.support import shared_data

@pytest.fixture(autouse=True)
def checkout(monkeypatch, tmp_path):
    monkeypatch.setattr(shared_data, "ROOT", tmp_path / "checkout")

def test_folder():
    shared_data.shared_path("prices.csv")

def test_file(tmp_path):
    (tmp_path / "shared").mkdir()
    shared_data.shared_path("prices.csv")

def test_program():
    pytest.skip("needs a program")
"""


def report_of(tests, tmp_path, *extra):
    """Run tests under the project's configuration, and return the printed lines."""
    (file := tmp_path / "test_inner.py").write_text(tests)
    options = "-q", "-rfE", "-c", "pyproject.toml", "-p", "tests.conftest", "-p", "no:cacheprovider"
    command = sys.executable, "-m", "pytest", *options, f"--basetemp={tmp_path}/inner", file
    done = subprocess.run([*command, *extra], cwd=ROOT, capture_output=True, text=True, check=False)
    return done.stdout.splitlines()


@pytest.mark.slow
def test_ci_accepts_a_skip_only_for_the_absent_folder_of_outside_data(tmp_path):
    lines = report_of(OUTSIDE_DATA, tmp_path, "--no-skips")
    failed = [line.split()[1] for line in lines if line.startswith("FAILED")]
    assert [test.rpartition("_")[2] for test in failed] == ["file", "program"], lines
    assert "skipped 1: needs the shared folder beside the repository" in lines


@pytest.mark.slow
def test_the_summary_names_each_leaking_test_and_the_cause_of_a_skip(tmp_path):
    lines = report_of(TESTS, tmp_path)
    blamed = [line.split()[1] for line in lines if line.startswith(("ERROR", "FAILED"))]
    assert [test.rpartition("_")[2] for test in blamed] == ["itself", "fixture", "shared"], lines
    assert "skipped 1: needs a program" in lines
