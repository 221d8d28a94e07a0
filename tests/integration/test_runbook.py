"""A network of four members recovers from each incident by the commands of the manual."""

import subprocess
import sys

import pytest

from tests.support.shared_data import ROOT

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


def play(program, folder, *incidents):
    command = [sys.executable, "-m", program, folder, *incidents]
    result = subprocess.run(
        command, cwd=ROOT, timeout=1800, stdout=subprocess.PIPE, text=True, check=False
    )
    print(result.stdout)
    assert result.returncode == 0
    assert "commands not run: []" in result.stdout


def test_every_command_of_the_page_does_its_job(tmp_path, anvil_binary):
    incidents = "lost_disk", "two_restores", "reverted_block", "pause"
    play("tests.support.virtual_devnet.runbook", tmp_path, *incidents)


@pytest.mark.long
def test_four_processes_recover_from_each_incident(tmp_path, anvil_binary):
    incidents = "omitted_logs", "two_restores", "first_member_away", "lost_disk", "reverted_block"
    play("tests.support.runbook", tmp_path, *incidents, "pause")
