"""A keeper's ledger agrees with the chains, and a withdrawal collects or names all that it owns."""

import json
import subprocess
import sys

import pytest

from tests.support.anvil import pinned_anvil

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


@pytest.mark.parametrize(
    "options",
    [
        pytest.param(["--finality", "60"], id="withdrawal"),
        pytest.param([], id="arena", marks=pytest.mark.long),
    ],
)
def test_the_money_adds_up_on_virtual_time(options, request):
    pinned_anvil()
    command = [sys.executable, "-m", "scripts.benches._arena_money", *options]
    run = subprocess.run(
        command, capture_output=True, text=True, cwd=request.config.rootpath, check=False
    )
    assert run.returncode == 0, run.stderr
    figures = [json.loads(line) for line in run.stdout.splitlines()]
    assert figures[-1]["name"].endswith("not_paid_out")
    assert [figure for figure in figures if not figure["ok"]] == []
