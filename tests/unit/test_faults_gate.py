"""The gate's choice of cases, and its verdict on a job."""

import random
import subprocess
import sys

import pytest

from tests.support.faults.catalog import Fault
from tests.support.faults.gate import choose
from tests.support.shared_data import ROOT

FAULTS = [Fault("lag", "base", f"kind-{at}", 0) for at in range(40)]


@pytest.mark.parametrize("seed", range(5))
def test_every_group_gets_a_case(seed):
    rng = random.Random(seed)
    groups = {str(at): rng.sample(FAULTS, rng.randint(1, 5)) for at in range(30)}
    chosen = choose(groups, str(seed))
    assert all(set(faults) & set(chosen) for faults in groups.values())
    assert len(set(chosen)) == len(chosen) < len(groups)


def test_one_case_serves_two_groups():
    assert choose({"a": FAULTS[:21], "b": FAULTS[20:]}, "0") == [FAULTS[20]]


def test_the_seed_chooses_the_case():
    first, again, other = (choose({"a": FAULTS}, seed) for seed in "112")
    assert first == again != other


@pytest.mark.slow
def test_only_a_job_that_returns_true_passes():
    script = """
import signal, sys
from tests.support.faults.jobs import run_jobs
jobs = {
    "passes": lambda claim: claim(["a"]) == ["a"],
    "fails": lambda _: False,
    "exits": lambda _: sys.exit(0),
    "waits": lambda _: signal.raise_signal(signal.SIGALRM),
}
print(*sorted(run_jobs(jobs)[0]), sep=", ")
"""
    printed = subprocess.check_output([sys.executable, "-c", script], cwd=ROOT, text=True)
    assert printed == "exits, fails, waits (its set-up is blocked)\n"
