"""A whole keeper loses the race to bridge against one that then dies, on virtual time."""

import json
import subprocess
import sys

import pytest

from keeper.guard.loans.transfers import STANDBY_S
from tests.support.faults.circle import ATTESTATION_S
from tests.support.shared_data import ROOT

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.usefixtures("anvil_binary")]

BRIDGE_CALL = "eth_sendRawTransaction:25975e95"
FAULTS = f"rival-bridges@arbitrum@{BRIDGE_CALL}@20+0", "price-moves@*@*@30+0"


def test_the_loser_delivers_the_transfer_soon_and_sends_no_second_one():
    command = sys.executable, "-m", "scripts.benches.faults", "--story=bridge-order", "--replay"
    done = subprocess.run(
        [*command, *FAULTS], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stderr[-6000:] + done.stdout
    assert json.loads(done.stdout)["struck"] == len(FAULTS)

    def times(text):
        return [float(line.split()[0]) for line in done.stderr.splitlines() if text in line]

    (sent,) = times(f"arbitrum {BRIDGE_CALL}")
    (lost,) = times('"end": "superseded"')
    (delivered,) = times('"event": "guard_delivery"')
    assert not times('"end": "failed"')
    assert lost - sent < 3
    assert delivered - sent < ATTESTATION_S + STANDBY_S + 3
