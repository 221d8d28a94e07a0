"""Lives of a filler. They replace the system clocks, so each runs in its own process."""

import pytest

from tests.support.figures import figures_of

pytestmark = [pytest.mark.anvil, pytest.mark.usefixtures("anvil_binary")]


def life(*options):
    return figures_of("scripts.benches.filler_lives", *options, prefix="filler_lives_")


@pytest.mark.slow
def test_the_status_asks_for_trust_in_cctp_and_its_transfers_are_then_not_late():
    figures = life("--seeds=4", "--minutes=35")
    assert figures["causes"] >= 1
    assert figures["healthy"] >= 8


@pytest.mark.long
def test_delivered_transfers_end_after_a_restart_during_an_outage_of_the_bridge():
    assert life("--seeds=1799084079")["outages"] == 1


@pytest.mark.long
def test_the_status_explains_a_transfer_that_was_cancelled_for_lack_of_gas():
    assert life("--seeds=1799104043", "--minutes=124")["causes"] >= 3


@pytest.mark.long
def test_routing_resumes_after_an_outage_of_the_bridge():
    assert life("--seeds=5")["outages"] == 1
