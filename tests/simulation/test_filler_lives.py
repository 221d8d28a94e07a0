"""Lives of a filler. They replace the system clocks, so each runs in its own process."""

import json
import subprocess
import sys

import pytest

from tests.support.shared_data import ROOT

pytestmark = [pytest.mark.anvil, pytest.mark.usefixtures("anvil_binary")]


def figures_of(*options):
    """Return the figures of a run without violations."""
    command = [sys.executable, "-m", "scripts.benches.filler_lives", *options]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr[-6000:] + done.stdout
    rows = map(json.loads, done.stdout.splitlines())
    return {row["name"].removeprefix("filler_lives_"): row["value"] for row in rows}


@pytest.mark.slow
def test_the_status_asks_for_trust_in_cctp_and_its_transfers_are_then_not_late():
    figures = figures_of("--seeds=4", "--minutes=35")
    assert figures["causes"] >= 1
    assert figures["healthy"] >= 8


@pytest.mark.long
def test_delivered_transfers_end_after_a_restart_during_an_outage_of_the_bridge():
    assert figures_of("--seeds=1799084079")["outages"] == 1


@pytest.mark.long
def test_the_status_explains_a_transfer_that_was_cancelled_for_lack_of_gas():
    assert figures_of("--seeds=1799104043", "--minutes=124")["causes"] >= 3


@pytest.mark.long
def test_routing_resumes_after_an_outage_of_the_bridge():
    assert figures_of("--seeds=5")["outages"] == 1
