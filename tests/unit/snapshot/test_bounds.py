"""Each chain's queues are sized as rate × finality, and one chain's backlog delays no other's."""

import pytest

from keeper.settings.parameters import Parameters
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT, queue_size
from keeper.settings.rules import MAX_OUTSTANDING
from keeper.snapshot.bounds import MAX_EVALUATED, full_queues
from keeper.snapshot.competition.tasks.task import MAX_TASKS
from tests.support.models.clearing import USD, A, B, fields, trader
from tests.support.models.slow_finality import SlowNetwork, main_parameters, with_rates
from tests.unit.snapshot.competition.widest_decisions import CHAINS, WIDEST


def test_the_limits_of_all_rules_fit_in_the_agreed_state() -> None:
    assert sum(MAX_IN_FLIGHT.values()) <= MAX_OUTSTANDING
    assert {kind for kind, _, _ in WIDEST.values()} <= set(MAX_IN_FLIGHT)


@pytest.mark.parametrize("count", [2, 3, CHAINS])
def test_at_any_rate_all_queues_can_be_full_at_once(count):
    parameters = with_rates(Parameters.devnet(range(count)), 2**40)
    sizes = [
        queue_size(parameters, kind, row.chain)
        for kind in MAX_IN_FLIGHT
        for row in parameters.margin.chains[kind in ("Award", "Attestation") :]  # not on the hub
    ]
    assert sum(sizes) <= MAX_OUTSTANDING


def test_a_queue_holds_its_rate_for_as_long_as_margins_assume_finality_to_take():
    parameters = main_parameters(960)
    assert queue_size(parameters, "Award", B) == 20 * (1_440 + 120)
    assert queue_size(parameters, "Credit", B) == 6 * (1_440 + 120)
    assert queue_size(with_rates(parameters, 0), "Credit", B) == MAX_IN_FLIGHT["Credit"]


@pytest.fixture
def small_queues(monkeypatch):
    """Return a network whose queues have a few places."""
    for kind in ("Award", "Release", "Transfer"):
        monkeypatch.setitem(MAX_IN_FLIGHT, kind, 8)
    monkeypatch.setitem(MAX_IN_FLIGHT, "Credit", 72)
    parameters = with_rates(main_parameters(30), 0)
    return SlowNetwork(30, parameters=parameters)


def _cause(network, kind, chain, numbers):
    """Make one decision of a kind due on a chain for each number."""
    if kind == "Award":
        network.open_longs(len(numbers), len(numbers), chain, first=numbers[0])
        return
    for account in map(trader, numbers):
        network.deposit(account, chain, 1_000 * USD)
        if kind == "Credit":
            network.request_credit(account, 100 * USD, chain)
        elif kind == "Release":
            network.request_withdraw(account, chain, 100 * USD)
        else:
            network.chains[chain].add_realised(account, -200 * USD)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["Award", "Credit", "Release", "Transfer"])
def test_a_halted_chain_delays_no_decision_of_another(small_queues, kind):
    network = small_queues
    _cause(network, kind, A, range(300))
    network.settle_in()
    network.slow_chains[A].is_halted = True
    network.fall(12 * (kind == "Award"))
    for _ in range(8):
        network.step()
    state = network.snapshot.state
    assert (kind, A) in full_queues(network.network, network.parameters, state.outstanding)
    _cause(network, kind, B, range(300, 302))
    network.step(31)
    network.fall(12 * (kind == "Award"))
    for _ in range(8):
        network.step()
    made = [at for at in network.snapshot.state.outstanding if (at.kind, at.chain) == (kind, B)]
    accounts = {fields(decision)[kind == "Award"] for decision in made}
    assert len(accounts & {trader(300), trader(301)}) == 2


def test_a_large_withdrawal_precedes_a_flood_of_small_ones():
    network = SlowNetwork(30)
    _cause(network, "Release", A, range(600))
    network.deposit(trader(600), A, 50_000 * USD)
    network.request_withdraw(trader(600), A, 50_000 * USD)
    network.step(32)
    assert trader(600) in {fields(decision)[0] for decision in network.snapshot.decisions}


@pytest.mark.slow
def test_large_requests_that_are_always_refused_do_not_starve_a_small_one():
    network, refused = SlowNetwork(30), 2 * MAX_EVALUATED
    for account in map(trader, range(refused)):
        network.deposit(account, A, 200 * USD)
        network.request_credit(account, 10**9 * USD)
    _cause(network, "Credit", B, [refused])
    network.step(32)
    for _ in range(4):
        network.step()
    assert set(network.chains[B].credits) & set(map(trader, range(refused + 1))) == {
        trader(refused)
    }


@pytest.mark.slow
def test_large_tasks_without_bids_on_one_chain_leave_places_for_another():
    network = SlowNetwork(30, pool_usd=10**10, bond_usd=0)
    network.open_longs(MAX_TASKS, MAX_TASKS, A, scale=12)
    network.open_longs(2, 2, B, first=MAX_TASKS)
    network.settle_in()
    network.fall()
    network.step()
    chains = [task.target.chain for task in network.competition.tasks]
    assert (len(chains), chains.count(B)) == (MAX_TASKS, 2)
