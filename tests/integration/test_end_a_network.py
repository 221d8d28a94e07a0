"""The commands of docs/how-to/end-a-network.md bring everybody's money to their wallets."""

import json
import subprocess
import sys

import pytest

from tests.support.shared_data import ROOT

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]

LENT_USD = 60_000


def test_every_command_of_the_page_does_its_job(anvil_binary):
    story = "scripts.benches._wind_down_stories", "end", "1", "60", str(LENT_USD)
    done = subprocess.run(
        [sys.executable, "-m", *story], cwd=ROOT, timeout=1800, stdout=subprocess.PIPE, check=True
    )
    seen = json.loads(done.stdout)
    assert seen["not_run"] == []
    assert all(abs(dollars) < 1 for dollars in seen["left_usd"].values()), seen
    assert seen["lender_usd"] >= LENT_USD
    assert seen["exit_share"] == seen["bonds_returned"] == 1
