"""Under a new network's plan, bonds buy no seat, and the governor only brakes."""

import pytest

from keeper.margin.breaker import GLOBAL_SCOPE
from keeper.snapshot.committee import approvals
from tests.support.campaign.chains import HOUR
from tests.support.campaign.economy import HUB, LARGE
from tests.support.campaign.powerful import GovernorRun, OutsiderRun, founded
from tests.support.contracts import USD

STEP_S = 600


def test_an_outsiders_bonds_buy_no_seat_until_a_quorum_approves_one_of_its_keepers():
    run = OutsiderRun(seed=1)
    assert (run.play(), run.figures["seats"]) == ({}, 0)
    net = run.net
    net.approvals.add(approvals.admission(net.chains[HUB].env.actor("outsider 0")))
    for seconds in (15, 1_500, 15, 15, 15, HOUR, HOUR, 1_500, 15, 1_500, 15):
        net.let_pass(seconds)
    assert [name for name in net.council.names if "outsider" in name] == ["outsider 0"]


def test_a_trading_governor_gains_nothing():
    run = GovernorRun(seed=1)
    assert run.play() == {}


def seconds_until_paid(pauses):
    """Let the lender leave. The governor pauses the pool's chain, and then the dollars' chain."""
    net = founded()
    began = net.now
    if LARGE in pauses:
        net.must(LARGE, "Breaker", "pause", GLOBAL_SCOPE, sender="deployer")
    net.leave(LARGE, "lender")
    while not net.balance(HUB, net.id("lender")):
        net.let_pass(STEP_S)
    net.ask(HUB, "lender", 1_000 * USD)
    has_asked = net.now
    while not net.cash("lender"):
        if HUB in pauses and net.now >= has_asked + STEP_S:  # the last moment before the release
            net.send(HUB, "Breaker", "pause", GLOBAL_SCOPE, sender="deployer")
        net.let_pass(STEP_S)
        assert net.now < began + 24 * HOUR
    return net.now - began


@pytest.mark.parametrize("pauses", [(LARGE,), (HUB,), (LARGE, HUB)], ids=["pool", "hub", "both"])
def test_the_governor_delays_a_lender_by_at_most_six_hours_even_on_two_chains_in_turn(pauses):
    delay_s = seconds_until_paid(pauses) - seconds_until_paid(())
    assert (delay_s > 5 * HOUR, delay_s <= 6 * HOUR) == (HUB in pauses, True)
