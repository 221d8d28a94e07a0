"""Random schedules of payers, keepers, relayers and outages never split a flow."""

import random
from typing import Any

import pytest

from tests.contracts.flows.flow_parties import FOUR, TWO, Flow
from tests.support.contracts import ContractEnv, Reverted
from tests.support.flows.net import ACTORS, START_BALANCE, Net, rolled_back


def move(net: Net, flows: list[Flow], unlocked: list[tuple[Flow, int]], rng: random.Random) -> str:
    """Make one random move; a contract may refuse it. Return its name."""
    moves = {"prepare": 4, "view": 5, "bring": 3, "pay": 1, "wait": 1, "forked": 1, "pledge": 2}
    (name,) = rng.choices([*moves], [*moves.values()])
    if name in ("prepare", "forked") and unlocked:
        flow, index = rng.choice(unlocked)
        if name == "prepare":
            unlocked.remove((flow, index))
            flow.prepare(index)
        else:
            with net.fork(flow.legs[index][0]):
                flow.prepare(index)
                net.mine()
                net.view()
    elif name == "pledge" and unlocked:
        flow, index = rng.choice(unlocked)
        flow.pledge(index)
    elif name == "view":
        net.mine()
        net.view()
    elif name == "bring" and net.outstanding():
        net.bring(rng.choice(net.outstanding()))
    elif name == "pay":
        flow = rng.choice(flows)
        flow.pay(rng.randrange(len(flow.legs)))
    elif name == "wait":
        net.mine(rng.choice((5, 200, 700)))
    return name


@pytest.mark.slow
def test_no_schedule_splits_a_flow(deployed: list[ContractEnv]) -> None:
    outcomes: set[int] = set()
    for seed in range(8):
        with rolled_back(deployed):
            outcomes |= play(Net(deployed), seed)
    assert outcomes == {1, 2}, "the schedules must lead to both outcomes"


def play(net: Net, seed: int) -> set[int]:
    """Play one schedule and check what it led to; return the outcomes."""
    rng = random.Random(seed)
    flows = [Flow(net, TWO), Flow(net, FOUR, deposit=7), Flow(net, TWO, 1, deposit=5)]
    unlocked = [(flow, index) for flow in flows for index in range(len(flow.legs))]
    for _ in range(40):
        try:
            move(net, flows, unlocked, rng)
        except Reverted as error:
            if not str(error).startswith("escrow: "):
                raise
    assert net.conserved()
    net.day()
    for flow in flows:
        flow.finish()
    outcomes: dict[object, set[Any]] = {}
    for decision in net.decided:
        outcomes.setdefault(decision.fields[0], set()).add(decision.fields[1:])
    assert all(len(flow_outcomes) == 1 for flow_outcomes in outcomes.values())
    assert all(net.in_contract(at, "Escrow") == 0 for at in range(3))
    expected = {(at, who): START_BALANCE for at in range(3) for who in ACTORS}
    for flow in flows:
        for outcome, late in outcomes.get(flow.id, ()):
            for place, balance in flow.due(outcome, late).items():
                expected[place] += balance - START_BALANCE
    assert {place: net.held(*place) for place in expected} == expected, seed
    return {fields[0] for flow_outcomes in outcomes.values() for fields in flow_outcomes}
