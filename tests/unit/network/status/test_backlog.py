"""The alert for a backlog names the limit that causes it, and ends with the backlog."""

from dataclasses import replace
from types import SimpleNamespace

import pytest
import trio

from keeper.chain.port import Simulation
from keeper.common.condition import State
from keeper.common.formatting import chain_name
from keeper.contracts import selector
from keeper.network.status.backlog import MAX_WAIT_S, BacklogConditions
from keeper.settings.parameters.capacity import queue_size
from keeper.snapshot import block_rate
from keeper.snapshot.decisions import Decision
from tests.support.manual_clock import ManualClock
from tests.support.models.clearing import B, fields
from tests.support.models.slow_finality import SlowNetwork, main_parameters

FINAL_S = 120


def watched(network):
    clock = ManualClock()

    def answer(data):
        chain = network.chains[B]
        if data[:4] == selector("Awards", "state"):
            return {None: 0, "executed": 1}.get(chain.tasks.get(data[4:]), 2).to_bytes(32)
        size, _ = chain.positions.get((data[4:36], data[36:]), (0, 0))
        return size.to_bytes(32, signed=True) + bytes(64)

    async def aggregate(calls, *_):
        return SimpleNamespace(results=[Simulation(ok=True, output=answer(c.data)) for c in calls])

    watchers = {B: SimpleNamespace(chain=SimpleNamespace(aggregate=aggregate))}
    reporter = BacklogConditions(
        lambda: SimpleNamespace(setting=network.setting, newest=network.snapshot), clock, watchers
    )

    def conditions(after_s=0):
        clock.elapsed_s += after_s
        trio.run(reporter.read_executions)
        return {condition.subject: condition for condition in reporter.conditions()}

    return conditions


def fallen(group="competition", changes=None, is_idle=False, **options):
    parameters = main_parameters(FINAL_S)
    changed = {group: replace(getattr(parameters, group), **(changes or {}))}
    network = SlowNetwork(FINAL_S, parameters=replace(parameters, **changed), **options)
    network.idle = set(network.addresses) if is_idle else set()
    network.open_longs(20, at_risk=20)
    network.settle_in()
    network.fall()
    for _ in range(8):
        network.step()
    return network


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "cause"),
    [
        ({"changes": {"open_awards": 1}}, "4 keepers at the limit of 1 open awards"),
        ({"is_idle": True}, "an award that no keeper has executed"),
        ({"bond_usd": 0}, "no keeper with a free bond bids"),
        ({"bond_usd": 150}, "their bonds are spent"),
    ],
)
def test_the_alert_names_what_keeps_accounts_from_an_award(options, cause):
    conditions = watched(fallen(**options))
    assert conditions()["liquidations"].state is State.OK
    backlog = conditions(after_s=MAX_WAIT_S)["liquidations"]
    assert backlog.state is State.BAD
    assert "unhealthy accounts not liquidated, the oldest for 60 s" in backlog.cause
    assert cause in backlog.cause


@pytest.mark.slow
def test_accounts_whose_liquidation_awaits_finality_are_no_backlog():
    network = fallen()
    conditions = watched(network)
    conditions()
    assert network.snapshot.book.columns.unhealthy.sum() == 20
    assert {one.state for one in conditions(after_s=MAX_WAIT_S).values()} == {State.OK}


def test_an_unhealthy_account_whose_award_was_voided_is_a_backlog():
    network = fallen(is_idle=True)
    network.chains[B].tasks |= {award.task.id: "voided" for award in network.competition.awards}
    conditions = watched(network)
    conditions()
    assert "waits until the last one is final" in conditions(MAX_WAIT_S)["liquidations"].cause


@pytest.mark.slow
def test_an_account_that_a_half_execution_leaves_unhealthy_is_a_backlog():
    network = SlowNetwork(FINAL_S)
    network.open_longs(20, at_risk=20)
    network.settle_in()
    execute = network.execute
    network.execute = lambda award, keeper: execute(award, keeper, fields(award)[4] // 2 + 1)
    network.fall()
    for _ in range(8):
        network.step()
    assert len(network.liquidated) == 20
    conditions = watched(network)
    conditions()
    assert "waits until the last one is final" in conditions(MAX_WAIT_S)["liquidations"].cause


@pytest.mark.slow
def test_a_further_fall_shows_the_accounts_that_wait_for_finality():
    network = fallen()
    conditions = watched(network)
    network.fall(4)
    network.step()
    conditions()
    assert "waits until the last one is final" in conditions(MAX_WAIT_S)["liquidations"].cause


def test_a_full_queue_is_named_until_it_has_room():
    network = SlowNetwork(FINAL_S)
    network.settle_in()
    size = queue_size(network.parameters, "Release", B)
    calm, conditions = network.snapshot, watched(network)
    releases = (Decision("Release", B, bytes(20), b"", b"", ()),) * size
    network.snapshot = replace(calm, state=replace(calm.state, outstanding=releases))
    full = conditions()["decisions"]
    assert f"the queue of withdrawals on {chain_name(B)} is full" in full.cause
    assert ["releases_per_hour" in it.text for it in full.remedies] == [True]
    network.snapshot = calm
    assert conditions()["decisions"].state is State.OK


def test_nothing_is_known_between_epochs():
    assert {one.state for one in BacklogConditions(lambda: None).conditions()} == {State.UNKNOWN}


@pytest.mark.slow
def test_the_alert_names_a_chain_whose_blocks_are_too_slow_for_more_awards():
    network = SlowNetwork(FINAL_S, pool_usd=10**9)
    network.open_longs(160, at_risk=160)
    network.settle_in()
    state, cut = network.snapshot.state, network.snapshot.cut[B]
    earlier = replace(cut, number=cut.number - 1_000, timestamp=cut.timestamp - 12_000)
    rules = {
        **state.rules,
        block_rate.STATE_KEY: block_rate.encode(block_rate.advance({}, {B: earlier})),
    }
    network.snapshot = replace(network.snapshot, state=replace(state, rules=rules))
    network.fall()
    for _ in range(10):
        network.step()
    assert len(network.competition.awards) == 4 * 32
    conditions = watched(network)
    conditions()
    assert "all that they can send" in conditions(MAX_WAIT_S + 1)["liquidations"].cause
