"""Positions at several venues are reduced by one flow, all or none, within governance's limit."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any

import pytest

from keeper.common.abi import word
from keeper.contracts.records.perps import legs
from keeper.flows.offers import open_obligations
from keeper.settings.parameters import Parameters
from keeper.snapshot.flow_state import FlowState
from keeper.snapshot.settlement.flow import ABORT, COMMIT
from tests.contracts.flows.position_flows import (
    LOCK_S,
    Deal,
    payment,
    reduction,
    refresh_prices,
    size_of,
    steps,
)
from tests.support.contracts import (
    E8,
    ETH_USD,
    USD,
    ContractEnv,
    Reverted,
    account_id,
    back_house,
    fill,
    give_credit,
    perps_args,
    trade,
)
from tests.support.flows.net import ESCAPE, FIRST, LAG, START_BALANCE, Net, rolled_back

SIZES = (10 * E8, -4 * E8)
"""Alice is long on the first chain and short on the second, at 2,000 dollars."""
CLOSES = (5 * E8, 2 * E8)


@pytest.fixture
def net(deployed: list[ContractEnv]) -> Iterator[Net]:
    with rolled_back(deployed):
        yield opened(deployed)


def opened(deployed: Sequence[ContractEnv], **settings: Any) -> Net:
    """Return a net on which alice holds her positions."""
    net = Net(deployed, **settings)
    for at, size in enumerate(SIZES):
        give_credit(net.envs[at], "alice", 100_000 * USD)
        net.trade(at, "alice", size)
    net.settle_down()
    return net


def pair(net: Net) -> Deal:
    """Both positions are halved, and bob pays alice on the third chain."""
    legs = [reduction(net, at, size) for at, size in enumerate(CLOSES)]
    return Deal(net, [*legs, payment(net, 2, 30)])


def result(net: Net) -> str:
    """Return what became of the legs: "done", "none", or a split."""
    state = (size_of(net, 0), size_of(net, 1), net.held(2, "alice"))
    halved = (SIZES[0] - CLOSES[0], SIZES[1] + CLOSES[1], START_BALANCE + 30)
    return {halved: "done", (*SIZES, START_BALANCE): "none"}.get(state, f"split: {state}")


@pytest.mark.slow
def test_positions_on_two_chains_are_reduced_together(net: Net) -> None:
    deal = pair(net)
    deal.lock()
    before = net.envs[0].call("DevToken", "balanceOf", net.envs[0].actor("alice")).value
    deal.finish()
    assert (result(net), deal.outcomes()) == ("done", {COMMIT})
    assert net.held(0, "alice") == before  # a reduction moves no token
    assert net.conserved()
    (leg,) = legs(net.spec.chains[0], net.tables[0])[account_id(net.envs[0].actor("alice"))]
    assert leg.size == SIZES[0] - CLOSES[0]


@pytest.mark.slow
def test_a_day_long_stall_at_any_step_reduces_both_positions_or_none(
    deployed: list[ContractEnv],
) -> None:
    outcomes = []
    for stop in range(10):
        with rolled_back(deployed):
            net = opened(deployed)
            deal = pair(net)
            for step in steps(deal)[:stop]:
                step()
            net.day()
            refresh_prices(net)
            deal.finish()
            outcomes.append(result(net))
            assert net.conserved()
    assert outcomes == ["none"] * 3 + ["done"] * 7


@pytest.mark.slow
def test_a_reorg_of_one_lock_reduces_nothing(net: Net) -> None:
    deal = pair(net)
    deal.enter(0)
    deal.enter(2)
    with net.fork(1):
        deal.enter(1)
        net.mine(LAG)
        assert net.view() == ()
    net.day()
    refresh_prices(net)
    deal.finish()
    assert (result(net), deal.outcomes()) == ("none", {ABORT})


@pytest.mark.slow
def test_only_the_owner_can_reduce_a_position(net: Net) -> None:
    env = net.envs[0]
    with pytest.raises(Reverted, match="size exceeds position"):
        Deal(net, [reduction(net, 0, CLOSES[0], who="bob")]).enter(0)
    with pytest.raises(Reverted, match="size exceeds position"):
        Deal(net, [reduction(net, 0, CLOSES[0], receiver=word(b"\x01" * 20))]).enter(0)
    with pytest.raises(Reverted, match="size exceeds position"):
        Deal(net, [reduction(net, 0, SIZES[0] + 1)]).enter(0)
    deal = Deal(net, [reduction(net, 0, CLOSES[0])])
    with pytest.raises(Reverted, match="wrong chain or payer"):  # alice's leg, submitted by bob
        net.send(0, "Escrow", "prepare", *deal.flow.entry(0), sender="bob")
    for who in ("alice", "bob", "deployer"):
        with env.reverts("perps: only the escrow"):
            args = (env.actor("alice"), 0, ETH_USD, 1)
            env.call("Perps", "reduce_for", *args, sender=who)
    assert size_of(net, 0) == SIZES[0]


@pytest.mark.slow
def test_a_reduction_closes_the_remainder_of_a_position_that_shrank(net: Net) -> None:
    deal = pair(net)
    deal.lock()
    net.close(0, "alice", 8 * E8)  # always allowed
    net.close(1, "alice", 4 * E8)
    deal.finish()
    assert (size_of(net, 0), size_of(net, 1)) == (0, 0)
    assert deal.outcomes() == {COMMIT}
    assert net.held(2, "alice") == START_BALANCE + 30
    with pytest.raises(Reverted, match="nothing locked"):
        deal.pay(0)


@pytest.mark.slow
def test_a_committed_reduction_waits_for_its_price_and_cannot_fail(net: Net) -> None:
    deal = pair(net)
    deal.lock()
    deal.bring()
    for env in net.envs:
        env.mine(1, 4_000)
    for index in range(3):
        deal.pay(index)
    with pytest.raises(Reverted, match="price not yet available"):
        fill(net.envs[0], "alice")
    refresh_prices(net)
    deal.finish()
    assert result(net) == "done"


@pytest.mark.slow
def test_a_deposit_of_a_reduction_comes_back(net: Net) -> None:
    env = net.envs[0]
    deal = Deal(net, [reduction(net, 0, CLOSES[0], token=env.at["DevToken"], deposit=7)])
    deal.enter(0, "pledge")
    assert open_obligations(net.spec, net.records()) == {}  # a trade's size is not a token amount
    deal.lock()
    assert net.held(0, "alice") == START_BALANCE - 7
    deal.finish()
    assert (size_of(net, 0), net.held(0, "alice")) == (SIZES[0] - CLOSES[0], START_BALANCE)


@pytest.mark.slow
def test_an_aborted_or_escaped_reduction_pays_nothing_out(net: Net) -> None:
    deal = Deal(net, [reduction(net, 0, CLOSES[0]), reduction(net, 1, CLOSES[1])])
    deal.enter(0)
    net.day()
    refresh_prices(net)
    deal.finish()
    assert deal.outcomes() == {ABORT}
    again = Deal(net, deal.asked, 1)
    again.enter(0)
    net.envs[0].mine(ESCAPE)
    leg = again.flow.legs[0]
    net.send(0, "Escrow", "escape", again.flow.id, leg.struct, sender="alice")
    assert (size_of(net, 0), net.held(0, "alice")) == (SIZES[0], START_BALANCE)


# --- governance's limit


def with_window(net: Net, dollars: int, blocks: int = 100) -> None:
    """Set governance's limit per market and window."""
    parameters: Parameters = net.parameters
    limits = replace(parameters.liquidation, window_value=dollars * USD, window_blocks=blocks)
    net.parameters = replace(parameters, liquidation=limits)


@pytest.mark.slow
def test_a_flow_above_the_limit_aborts_at_once(net: Net) -> None:
    with_window(net, 9_999)
    deal = pair(net)  # 10,000 dollars on the first chain
    deal.lock()
    assert deal.outcomes() == {ABORT}
    deal.finish()
    assert result(net) == "none"


@pytest.mark.slow
def test_a_flow_waits_for_capacity_in_the_next_window(net: Net) -> None:
    with_window(net, 10_000)
    first = Deal(net, [reduction(net, 0, 4 * E8)], 1)
    first.lock()
    assert first.outcomes() == {COMMIT}
    deal = pair(net)
    deal.lock()
    assert deal.outcomes() == set()  # 2,000 dollars are left of this window
    chain, _, _, used = FlowState.decode(net.snapshot.state.rules["flow"]).windows[0]
    assert (chain, used) == (FIRST, 8_000 * USD)
    for _ in range(40):
        net.mine(LAG + 1)
    net.view()
    assert deal.outcomes() == {COMMIT}
    first.finish()
    deal.finish()
    assert size_of(net, 0) == SIZES[0] - 4 * E8 - CLOSES[0]


@pytest.mark.slow
def test_a_flow_aborts_if_there_is_no_capacity_by_its_lock_deadline(net: Net) -> None:
    with_window(net, 10_000, blocks=10**6)
    Deal(net, [reduction(net, 0, 4 * E8)], 1).lock()
    deal = pair(net)
    deal.lock()
    assert deal.outcomes() == set()
    net.mine(LAG + 1, LOCK_S)
    net.mine(LAG + 1)
    net.view()
    assert deal.outcomes() == {ABORT}


@pytest.mark.slow
def test_an_already_closed_position_uses_no_capacity(net: Net) -> None:
    with_window(net, 10_000, blocks=10**6)
    empty = Deal(net, [reduction(net, 1, 4 * E8)], 1)
    empty.enter(0)
    net.close(1, "alice", 4 * E8)
    net.settle_down()
    assert empty.outcomes() == {COMMIT}
    windows = FlowState.decode(net.snapshot.state.rules["flow"]).windows
    assert [used for *_, used in windows] == [0]


def test_a_reduction_without_a_price_waits_for_one(net: Net) -> None:
    prices, net.prices = net.prices, {}
    deal = pair(net)
    deal.lock()
    assert deal.outcomes() == set()
    net.prices = prices
    net.settle_down()
    assert deal.outcomes() == {COMMIT}


@pytest.mark.slow
def test_a_leg_at_an_unregistered_venue_aborts_the_flow(net: Net) -> None:
    """A fake venue could report a position and never reduce it."""
    env = net.envs[0]
    fake = env.deploy("Perps", *perps_args(env), alias="Fake")
    real, env.at["Perps"] = env.at["Perps"], fake
    back_house(env)
    give_credit(env, "alice", 100_000 * USD)
    trade(env, "alice", CLOSES[0])
    env.at["Perps"] = real
    deal = Deal(net, [reduction(net, 0, CLOSES[0], vault=fake), payment(net, 2, 30)])
    deal.lock()
    assert deal.outcomes() == {ABORT}
