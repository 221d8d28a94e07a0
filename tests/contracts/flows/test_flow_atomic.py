"""A flow commits on all chains or none, wherever a party stops. A hash lock does not."""

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from keeper.common.hashing import keccak
from keeper.margin.breaker import BreakerLevel
from keeper.snapshot.decisions import Decision
from keeper.snapshot.flow_state import FlowState
from keeper.snapshot.settlement.flow import ABORT, COMMIT, STALL_S, FlowRule
from tests.contracts.flows.flow_parties import ARM_S, FOUR, LOCK_S, TWO, Flow, Leg
from tests.support.contracts import EPOCH, ContractEnv, Reverted
from tests.support.flows.net import (
    DAY_S,
    ESCAPE,
    FIRST,
    LAG,
    START_BALANCE,
    TICKS_A_DAY,
    Net,
    rolled_back,
    tolerate,
)


@pytest.fixture
def net(deployed: list[ContractEnv]) -> Iterator[Net]:
    with rolled_back(deployed):
        yield Net(deployed)


def steps(flow: Flow) -> list[Callable[[], None]]:
    """Return every step of a successful flow, including those of keepers and relayers."""

    def settled(act: Callable[[int], None], index: int) -> None:
        act(index)
        flow.net.settle_down()

    def bring(at: int) -> None:
        for decision in flow.net.outstanding():
            if decision.chain == flow.net.spec.chains[at].id:
                flow.net.bring(decision)

    legs = range(len(flow.legs))
    return [
        *(partial(settled, flow.pledge, index) for index in legs if flow.deposit),
        *(partial(settled, flow.prepare, index) for index in legs),
        *(partial(settled, bring, at) for at in flow.chains),
        *(partial(flow.pay, index) for index in legs),
        *(partial(flow.pay, index) for index in legs if flow.deposit),
    ]


@pytest.mark.slow
def test_a_flow_that_goes_well_pays_every_leg(net: Net) -> None:
    flow = Flow(net, FOUR)
    for step in steps(flow):
        step()
        assert net.conserved()
    assert flow.result() == {"paid"}
    assert [net.in_contract(at, "Escrow") for at in range(3)] == [0, 0, 0]
    net.settle_down()
    assert net.outstanding() == ()
    assert FlowState.decode(net.snapshot.state.rules["flow"]).rows == ()


@pytest.mark.parametrize("deposit", [0, 10], ids=["no deposits", "deposits"])
@pytest.mark.parametrize("legs", [TWO, FOUR], ids=["two legs", "four legs"])
@pytest.mark.slow
def test_a_day_long_stall_at_any_step_never_splits_a_flow(
    deployed: list[ContractEnv], legs: tuple[Leg, ...], deposit: int
) -> None:
    outcomes, blamed = [], set()
    first = len(legs) if deposit else 0
    for stop in range(len(steps(Flow(Net(deployed), legs, deposit=deposit))) + 1):
        with rolled_back(deployed):
            flow = Flow(Net(deployed), legs, deposit=deposit)
            for step in steps(flow)[:stop]:
                step()
            flow.net.day()  # no transactions for a day
            flow.finish()
            if not stop:
                assert (flow.net.decided, flow.held()) == ([], flow.due(ABORT))
                continue
            ((outcome, late),) = {decision.fields[1:] for decision in flow.net.decided}
            assert isinstance(outcome, int)
            assert isinstance(late, int)
            assert flow.held() == flow.due(outcome, late), f"split after step {stop}"
            assert flow.net.conserved()
            assert all(flow.net.in_contract(at, "Escrow") == 0 for at in range(3))
            outcomes.append(outcome)
            blamed |= {(stop - first, late)} if late else set()
    before = first + len(legs) - 1  # the steps before the last lock
    assert outcomes == [ABORT] * before + [COMMIT] * (len(outcomes) - before)
    # Only payers that had not locked while the others waited are late.
    rest = [(1 << len(legs)) - (1 << locked) for locked in range(len(legs))]
    if deposit and legs is TWO:
        assert blamed == {(1, rest[1])}
    elif deposit:
        assert blamed == {(locked, rest[locked]) for locked in (1, 2, 3)}
    else:
        assert blamed == set()


def test_an_unlocked_leg_aborts_the_others(net: Net) -> None:
    flow = Flow(net, FOUR)
    flow.prepare(0, 1, 3)
    net.settle_down()
    assert net.decided == []
    net.mine(LOCK_S)
    net.mine(LAG + 1)
    decisions = net.view()
    assert [(d.chain - FIRST, d.fields[1]) for d in decisions] == [(0, ABORT), (1, ABORT)]
    with pytest.raises(Reverted, match="too late to lock"):
        flow.prepare(2)
    flow.finish()
    assert flow.result() == {"back"}
    assert {d.fields[1] for d in net.decided} == {ABORT}


def test_the_last_second_to_lock_commits(net: Net) -> None:
    flow = Flow(net, TWO)
    flow.prepare(0)
    net.mine(1, flow.terms.lock_by - net.envs[1].now)
    flow.prepare(1)
    flow.finish()
    assert flow.result() == {"paid"}


def halt_chain(net: Net, at: int, seconds: int) -> None:
    """Let time pass everywhere but on one chain, whose clock stands still."""
    env = net.envs[at]
    before = env.now
    net.mine(LAG + 1, seconds)
    env.mine(0, before - env.now)
    net.mine(LAG + 1)
    env.mine(0, before - env.now)


def test_a_halted_chain_is_waited_for_and_no_payer_is_blamed(net: Net) -> None:
    flow = Flow(net, TWO, deposit=10)
    for index in range(2):
        flow.pledge(index)
    flow.prepare(0)
    halt_chain(net, 1, LOCK_S + 100)
    assert net.view() == ()  # leg 1 may still be locked in time
    with net.fork(1):
        flow.prepare(1)
    halt_chain(net, 1, STALL_S)
    decisions = net.view()
    assert {decision.fields[1:] for decision in decisions} == {(ABORT, 0)}
    assert [decision.chain - FIRST for decision in decisions] == [0, 1]
    flow.prepare(1)  # in time by its own clock, but it is aborted too
    net.settle_down(6)
    assert {d.fields[1] for d in net.decided} == {ABORT}
    flow.finish()
    assert flow.result() == {"back"}


def test_only_one_outcome_is_ever_sealed(net: Net) -> None:
    flow = Flow(net, TWO)
    flow.prepare(0)
    halt_chain(net, 1, LOCK_S + STALL_S + 100)
    assert [d.fields[1] for d in net.view()] == [ABORT]
    flow.prepare(1)  # complete now, but too late
    net.settle_down(6)
    assert {d.fields[1] for d in net.decided} == {ABORT}
    (first, second) = net.outstanding()
    net.bring(first)
    with pytest.raises(Reverted, match="flow is settled"):
        net.bring(first)
    # A certificate of the other outcome cannot change the settled one.
    other = forged(net, first, COMMIT)
    with pytest.raises(Reverted, match="flow is settled"):
        net.bring(other)
    net.bring(second)
    assert flow.outcome(0) == flow.outcome(1) == ABORT


def forged(net: Net, decision: Decision, outcome: int) -> Decision:
    """Return a decision with another outcome under the proof of the given one."""
    fields = (decision.fields[0], outcome, 0)
    other = replace(decision, leaf=keccak(decision.leaf), fields=fields)
    net.sealed[other.leaf] = net.sealed[decision.leaf]
    return other


def committed(net: Net) -> tuple[Flow, list[Decision]]:
    flow = Flow(net, TWO)
    flow.prepare(0, 1)
    net.settle_down()
    return flow, list(net.outstanding())


def test_a_certificate_is_for_one_flow_one_outcome_and_one_chain(net: Net) -> None:
    flow, decisions = committed(net)
    rival = Flow(net, TWO, 1)
    rival.prepare(0)
    here, there = decisions
    for wrong in (
        forged(net, here, ABORT),
        replace(here, fields=(flow.id, COMMIT, 1)),
        replace(here, fields=(rival.id, COMMIT, 0)),
        replace(here, chain=there.chain, contract=there.contract),
    ):
        net.sealed[wrong.leaf] = net.sealed[here.leaf]
        with pytest.raises(Reverted, match="invalid Merkle proof"):
            net.bring(wrong)
    net.bring(here)
    assert (flow.outcome(0), flow.outcome(1), rival.outcome(0)) == (COMMIT, 0, 0)


def test_a_certificate_is_for_one_epoch(net: Net) -> None:
    _, (here, _) = committed(net)
    seal, proof = net.sealed[here.leaf]
    net.sealed[here.leaf] = ((EPOCH + 1, *seal[1:]), proof)
    with pytest.raises(Reverted):
        net.bring(here)


def test_a_flow_of_another_epoch_never_commits(net: Net) -> None:
    flow = Flow(net, TWO, epoch=EPOCH + 1)
    flow.prepare(0, 1)
    flow.finish()
    assert flow.result() == {"back"}


def test_a_flow_opened_while_the_committee_changes_commits(net: Net) -> None:
    net.epoch = EPOCH + 1
    flow = Flow(net, TWO)
    flow.prepare(0, 1)
    net.settle_down()
    assert {decision.fields[1] for decision in net.decided} == {COMMIT}


def test_the_next_committee_seals_the_same_outcome_for_a_chain_that_was_cut_off(net: Net) -> None:
    _, (here, there) = committed(net)
    net.bring(here)
    net.settle_down()
    net.epoch = EPOCH + 1  # the key of the first committee expires before `there` is brought
    net.mine(DAY_S)
    net.settle_down()
    (again,) = (d for d in net.outstanding() if d.leaf != there.leaf)
    assert (again.chain, again.fields) == (there.chain, there.fields)


def test_a_reorg_before_finality_undoes_a_leg_and_nothing_is_decided(net: Net) -> None:
    flow = Flow(net, TWO)
    flow.prepare(0)
    net.settle_down()
    with net.fork(1):
        flow.prepare(1)
        net.mine(LAG)
        assert net.view() == ()
    net.settle_down()
    assert net.decided == []
    net.day()
    flow.finish()
    assert flow.result() == {"back"}


def test_a_leg_that_comes_again_after_a_reorg_commits(net: Net) -> None:
    flow = Flow(net, TWO)
    flow.prepare(0)
    with net.fork(1):
        flow.prepare(1)
        net.mine()
        net.view()
    flow.prepare(1)
    flow.finish()
    assert flow.result() == {"paid"}


def test_a_flow_with_a_leg_on_a_cursed_chain_does_not_commit(net: Net) -> None:
    flow, other = Flow(net, TWO), Flow(net, ((0, "alice", "bob", 5), (2, "bob", "alice", 4)))
    net.curse(1)
    for index in range(2):
        flow.prepare(index)
        other.prepare(index)
    net.settle_down()
    assert {d.fields[0] for d in net.decided} == {other.id}  # a flow on other chains commits
    net.mine(LAG + 1, LOCK_S)
    net.mine(LAG + 1)
    net.view()
    assert {d.fields[1] for d in net.decided if d.fields[0] == flow.id} == {ABORT}
    flow.finish()
    other.finish()
    assert flow.outcome(0) == flow.outcome(1) == ABORT


def test_a_flow_commits_when_governance_lifts_a_curse_in_time(net: Net) -> None:
    flow = Flow(net, TWO)
    net.curse(1)
    flow.prepare(0, 1)
    net.settle_down()
    assert net.decided == []
    net.curse(1, BreakerLevel.CLOSED)
    flow.finish()
    assert flow.result() == {"paid"}


def test_a_leg_that_escaped_can_only_abort(net: Net) -> None:
    flow = Flow(net, TWO)
    flow.prepare(0)
    net.envs[0].mine(ESCAPE)
    net.send(0, "Escrow", "escape", flow.id, flow.asked[0].struct, sender="alice")
    net.envs[1].mine(0, flow.terms.lock_by - net.envs[1].now)  # a clock that is far behind
    flow.prepare(1)
    flow.finish()
    assert flow.result() == {"back"}


@pytest.mark.slow
@pytest.mark.parametrize(("days", "result"), [(1, "paid"), (5, "back")])
def test_a_flow_does_not_commit_when_its_escape_is_near(
    deployed: list[ContractEnv], days: int, result: str
) -> None:
    with rolled_back(deployed):
        net = Net(deployed)
        flow = Flow(net, TWO)
        flow.prepare(0, 1)
        for _ in range(days):
            net.day()
        flow.finish()
        assert flow.result() == {result}


@pytest.mark.slow
def test_spam_flows_cannot_block_the_outcome_of_a_complete_flow(net: Net) -> None:
    junk = [Flow(net, TWO, number) for number in range(1, 9)]
    for spam_flow in junk:
        spam_flow.prepare(0)
    flow = Flow(net, TWO)
    flow.prepare(0, 1)
    flow.finish()
    assert flow.outcome(0) == flow.outcome(1) == COMMIT
    assert FlowState.decode(net.snapshot.state.rules["flow"]).rows == ()
    net.mine(LOCK_S)
    net.settle_down()
    rows = FlowState.decode(net.snapshot.state.rules["flow"]).rows
    assert sorted(row.flow for row in rows) == sorted(spam_flow.id for spam_flow in junk)
    assert {row.outcome for row in rows} == {ABORT}


@pytest.mark.slow
def test_aborts_never_crowd_out_a_commit(net: Net, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("keeper.snapshot.settlement.flow.MAX_FLOWS", 4)
    junk = [Flow(net, TWO, number) for number in range(1, 7)]
    for spam_flow in junk:
        spam_flow.prepare(0)
    net.mine(LOCK_S + 5)
    net.settle_down()
    rows = FlowState.decode(net.snapshot.state.rules["flow"]).rows
    assert [row.outcome for row in rows] == [ABORT] * 2  # at most half of the capacity
    flow = Flow(net, TWO)
    flow.prepare(0, 1)
    net.settle_down()
    decisions = {d.fields[0]: d.fields[1] for d in net.decided}
    assert decisions[flow.id] == COMMIT
    for _ in range(4):  # each submitted outcome frees capacity
        for decision in net.outstanding():
            net.bring(decision)
        net.settle_down()
    decisions = {d.fields[0]: d.fields[1] for d in net.decided}
    assert decisions == {flow.id: COMMIT} | {spam_flow.id: ABORT for spam_flow in junk}


def test_a_late_lock_cannot_be_made_by_pledging_late(net: Net) -> None:
    flow = Flow(net, TWO, deposit=10)
    flow.pledge(0)
    net.mine(ARM_S + 1)
    for enter in (flow.pledge, flow.prepare):
        with pytest.raises(Reverted, match="too late for a deposit"):
            enter(1)
    # A deposit was missing, so no payer had to lock and none is late.
    flow.finish()
    assert {d.fields[1:] for d in net.decided} == {(ABORT, 0)}
    assert flow.result() == {"back"}


def test_locking_with_the_deposit_needs_no_separate_pledge(net: Net) -> None:
    flow = Flow(net, TWO, deposit=10)
    flow.prepare(0, 1)
    flow.finish()
    assert flow.result() == {"paid"}


def test_a_sole_payer_is_never_marked_late(net: Net) -> None:
    own: tuple[Leg, ...] = ((0, "alice", "bob", 100), (1, "alice", "bob", 70))
    flow = Flow(net, own, deposit=10)
    for index in range(2):
        flow.pledge(index)
    flow.prepare(0)
    net.day()
    flow.finish()
    assert {d.fields[1:] for d in net.decided} == {(ABORT, 0)}
    assert flow.result() == {"back"}


def test_an_outcome_that_is_never_submitted_is_sealed_again(net: Net) -> None:
    flow, (here, there) = committed(net)
    for env in net.envs:
        env.mine(700)
    net.mine(LAG + 1)
    assert {d.leaf for d in net.view()} == {here.leaf, there.leaf}
    flow.finish()
    assert flow.result() == {"paid"}


@pytest.mark.parametrize(
    "raw", [b"", b"\xc1", b"\x90", b"\x92\x01\x90", b"\x92\x90\x91\x90", b"\x92\x90\x90\x90"]
)
def test_rows_that_are_not_canonical_are_refused(raw: bytes) -> None:
    assert FlowState.decode(FlowRule().initial()) == FlowState()
    with pytest.raises(ValueError, match="FlowState"):
        FlowState.decode(raw)


# --- the control: the same swap by hash locks


def htlc_steps(net: Net) -> list[Callable[[], None]]:
    """Alice locks for two hours, bob for one; alice redeems, and bob with her secret."""
    secret = keccak(b"alice's secret")
    digest = keccak(secret)

    def lock(at: int, payer: str, receiver: str, amount: int, hours: int) -> Callable[[], None]:
        env = net.envs[at]

        def step() -> None:
            env.call("DevToken", "approve", env.at["FlowHtlc"], amount, sender=payer)
            until = env.now + hours * 3_600
            args = (digest, env.actor(receiver), env.at["DevToken"], amount, until)
            env.call("FlowHtlc", "lock", *args, sender=payer)

        return step

    def redeem(at: int, who: str) -> Callable[[], None]:
        def step() -> None:
            net.envs[at].call("FlowHtlc", "redeem", secret, sender=who)

        return step

    return [
        *(lock(0, "alice", "bob", 100, 2), lock(1, "bob", "alice", 70, 1)),
        *(redeem(1, "alice"), redeem(0, "bob")),
    ]


@pytest.mark.slow
def test_a_hash_lock_splits_in_the_same_harness(deployed: list[ContractEnv]) -> None:
    source = Path(__file__).parent / "FlowHtlc.vy"
    results = []
    for stop in range(5):
        with rolled_back(deployed):
            net = Net(deployed)
            for env in deployed[:2]:
                env.deploy_source("FlowHtlc", source)
            for step in htlc_steps(net)[:stop]:
                step()
            net.day()
            for env, who in zip(deployed[:2], ("alice", "bob"), strict=True):
                digest = keccak(keccak(b"alice's secret"))
                with tolerate("htlc: nothing locked"):
                    env.call("FlowHtlc", "refund", digest, sender=who)
            results.append(Flow(net, TWO).result())
            if stop == 3:  # bob was offline for a day: alice has both legs
                assert [net.held(at, "alice") for at in (0, 1)] == [
                    START_BALANCE,
                    START_BALANCE + 70,
                ]
    assert [results[stop] for stop in (0, 1, 2, 4)] == [{"back"}, {"back"}, {"back"}, {"paid"}]
    assert not results[3] & {"paid", "back"}


def test_a_day_of_the_test_network_has_the_expected_number_of_ticks(net: Net) -> None:
    before = net.tick
    net.mine(LAG + 1, DAY_S)
    assert net.tick - before == TICKS_A_DAY
