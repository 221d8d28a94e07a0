"""One flow opens positions on two chains atomically."""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from keeper.common.units import ChainId
from keeper.contracts import leaves
from keeper.contracts.records.escrow import SIDE_BITS, Flow, FlowLeg
from keeper.contracts.records.perps import reserved_credit
from keeper.snapshot.clearing.outstanding import ActiveLimits
from keeper.snapshot.settlement.flow import ABORT, COMMIT
from tests.contracts.flows.position_flows import (
    Deal,
    payment,
    reduction,
    refresh_prices,
    size_of,
    steps,
)
from tests.support.contracts import E8, ETH_USD, USD, ContractEnv, Reverted, account_id, give_credit
from tests.support.flows.net import ESCAPE, FIRST, LAG, START_BALANCE, Net, rolled_back

OPENS = (5 * E8, -5 * E8)
"""A basis: long on the first chain, short on the second."""
CREDIT, LIFE_S = 10_000 * USD, 3_600


@pytest.fixture
def net(deployed: list[ContractEnv]) -> Iterator[Net]:
    with rolled_back(deployed):
        yield net_with_credit(deployed)


def net_with_credit(deployed: Sequence[ContractEnv]) -> Net:
    """Return a net on which alice has credit at two venues, and no position."""
    net = Net(deployed)
    net.fund_pools()
    for at in range(2):
        env = net.envs[at]
        give_credit(env, "alice", CREDIT, expiry=env.now + LIFE_S)
    net.settle_down()
    return net


def opening(net: Net, at: int, size: int, who: str = "alice") -> FlowLeg:
    side = (1 if size > 0 else 2) << SIDE_BITS
    return reduction(net, at, abs(size), who, receiver=side.to_bytes(32, "big"))


def basis(net: Net, number: int = 0) -> Deal:
    """Both sides of the basis, and bob pays alice on the third chain."""
    legs = [opening(net, at, size) for at, size in enumerate(OPENS)]
    return Deal(net, [*legs, payment(net, 2, 30)], number)


def result(net: Net) -> str:
    """Return what became of the legs: "done", "none", or a split."""
    state = (size_of(net, 0), size_of(net, 1), net.held(2, "alice"))
    done = (*OPENS, START_BALANCE + 30)
    return {done: "done", (0, 0, START_BALANCE): "none"}.get(state, f"split: {state}")


def credit_reserved(net: Net, at: int) -> int:
    reserved = reserved_credit(net.spec.chains[at], net.tables[at])
    return reserved.get(account_id(net.envs[at].actor("alice")), 0)


@pytest.mark.slow
def test_both_sides_are_opened_together(net: Net) -> None:
    deal = basis(net)
    deal.lock()
    assert credit_reserved(net, 0) > 500 * USD
    deal.finish()
    assert (result(net), deal.outcomes()) == ("done", {COMMIT})
    assert credit_reserved(net, 0) == credit_reserved(net, 1) == 0
    assert net.conserved()


def forge(net: Net, at: int, kind: leaves.LeafKind, name: str, call: str, *fields: Any) -> None:
    leaf = kind.leaf(*net.envs[at].place(name), *fields)
    net.send(at, name, call, *net.envs[at].proven(leaf), *fields, sender="alice")


@pytest.mark.slow
@pytest.mark.parametrize("forged", ["credit", "outcome"])
def test_no_flow_commits_because_of_a_forgery(net: Net, forged: str) -> None:
    env = net.envs[0]
    if forged == "credit":
        credit = (account_id(env.actor("alice")), CREDIT, 2, env.now + LIFE_S)
        forge(net, 0, leaves.CREDIT_LEAF, "Perps", "apply_credit", *credit)
    else:
        give_credit(env, "alice", 10**9 * USD)  # the opening exceeds the limit on flows
    deal = Deal(net, [opening(net, 0, E8 if forged == "credit" else 250_000 * E8)], 0)
    if forged == "outcome":  # on a chain without a leg, where a seal is enough
        forge(net, 2, leaves.FLOW_OUTCOME, "Escrow", "settle", deal.flow.id, COMMIT, 0)
    deal.lock()
    deal.finish()
    assert env.call("Escrow", "outcome", deal.flow.id).value == ABORT


def clearing_context(net: Net) -> Any:
    """Return the context that the clearing rules read: the network, its tables and clocks."""
    clocks = {ChainId(env.chain): env.now for env in net.envs}
    tables = net.records()
    return SimpleNamespace(network=net.spec, tables=tables, clocks=clocks, legs={})


def double_price(net: Net) -> None:
    """Double the price. With the expired credit, that would cancel an ordinary order."""
    for at in range(2):
        net.send(at, "ETH feed", "set_answer", 4_000 * E8, sender="deployer")


@pytest.mark.parametrize("after", [refresh_prices, double_price], ids=["as it was", "dearer"])
@pytest.mark.slow
def test_a_day_long_stall_at_any_step_opens_both_positions_or_none(
    deployed: list[ContractEnv], after: Callable[[Net], None]
) -> None:
    outcomes = []
    for stop in range(10):
        with rolled_back(deployed):
            net = net_with_credit(deployed)
            deal = basis(net)
            for step in steps(deal)[:stop]:
                step()
            net.day()
            after(net)
            deal.finish()
            outcomes.append(result(net))
            assert credit_reserved(net, 0) == credit_reserved(net, 1) == 0
            assert net.conserved()
    assert outcomes == ["none"] * 3 + ["done"] * 7


@pytest.mark.slow
def test_plain_orders_with_the_same_pause_between_them_do_split(net: Net) -> None:
    """The control: without reserved credit, the second venue can reject its order."""
    net.trade(0, "alice", OPENS[0])
    net.day()
    refresh_prices(net)
    with pytest.raises(Reverted, match=r"credit expired|insufficient pool credit"):
        net.trade(1, "alice", OPENS[1])
    assert result(net).startswith("split")


@pytest.mark.slow
def test_a_reorg_of_one_lock_opens_nothing(net: Net) -> None:
    deal = basis(net)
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
    assert credit_reserved(net, 0) == 0


@pytest.mark.slow
def test_a_lock_needs_credit_that_lasts_and_is_free(net: Net) -> None:
    late = basis(net)
    terms = replace(late.flow.terms, lock_by=late.flow.terms.lock_by + LIFE_S)
    late.flow = Flow.of(net.spec.id, terms, late.asked)
    with pytest.raises(Reverted, match="credit expired"):
        late.enter(0)
    with pytest.raises(Reverted, match="above the credit"):
        Deal(net, [opening(net, 0, 2_000 * E8)]).enter(0)
    with pytest.raises(Reverted, match="credit expired"):
        Deal(net, [opening(net, 0, E8, "bob")]).enter(0)
    deal = basis(net)
    deal.enter(0)
    with pytest.raises(Reverted, match="credit reserved by a flow"):
        net.send(0, "Perps", "order", 0, ETH_USD, E8, False, 0, sender="alice")
    with pytest.raises(Reverted, match="credit reserved by a flow"):
        basis(net, 1).enter(0)


def test_only_the_escrow_can_reserve_credit_or_open_for_a_flow(net: Net) -> None:
    env = net.envs[0]
    for function, last in (("promise", env.now), ("open_for", True)):
        with env.reverts("perps: only the escrow"):
            args = (env.actor("alice"), 0, ETH_USD, E8, last)
            env.call("Perps", function, *args, sender="alice")
    with env.reverts("perps: number too large"):  # the marker of flow orders is reserved
        env.call("Perps", "order", 0, ETH_USD, E8, False, 2**59 - 1, sender="alice")


@pytest.mark.slow
def test_the_agreed_state_counts_reserved_credit_after_the_credit_expires(net: Net) -> None:
    deal = basis(net)
    deal.enter(0)
    net.day()
    refresh_prices(net)
    net.settle_down()
    place = (ChainId(FIRST), net.envs[0].at["Perps"])
    account = account_id(net.envs[0].actor("alice"))
    assert ActiveLimits(clearing_context(net), ())[account][place] == credit_reserved(net, 0) > 0
    deal.finish()
    assert account not in ActiveLimits(clearing_context(net), ())


def test_an_escaped_leg_gives_its_credit_back(net: Net) -> None:
    deal = Deal(net, [opening(net, 0, OPENS[0]), opening(net, 1, OPENS[1])])
    deal.enter(0)
    net.envs[0].mine(ESCAPE)
    refresh_prices(net)
    leg = deal.flow.legs[0]
    net.send(0, "Escrow", "escape", deal.flow.id, leg.struct, sender="alice")
    assert (credit_reserved(net, 0), size_of(net, 0)) == (0, 0)
