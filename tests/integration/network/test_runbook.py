"""A network of four members recovers from each incident by the commands of the manual."""

import pytest

from tests.support.figures import run_module

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]


def play(program, folder, *incidents):
    print(output := run_module(program, folder, *incidents, timeout_s=1800))
    assert "commands not run: []" in output


def test_every_command_of_the_page_does_its_job(tmp_path, anvil_binary):
    incidents = "lost_disk", "two_restores", "reverted_block", "pause"
    play("tests.support.virtual_devnet.runbook", tmp_path, *incidents)


@pytest.mark.long
def test_four_processes_recover_from_each_incident(tmp_path, anvil_binary):
    incidents = "omitted_logs", "two_restores", "first_member_away", "lost_disk", "reverted_block"
    play("tests.support.scenarios.runbook", tmp_path, *incidents, "pause")
