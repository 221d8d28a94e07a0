"""A flood of small flows does not keep the places for outcomes from a large flow."""

from dataclasses import replace

import pytest

from keeper.chain.index.table import FOLDING, IndexedLog
from keeper.common.abi import word
from keeper.contracts.records.escrow import (
    PREPARED_TOPIC,
    SETTLED_TOPIC,
    STAGE_LOCKED,
    Flow,
    FlowLeg,
    FlowTerms,
)
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.snapshot.settlement import flow
from keeper.snapshot.settlement.flow import ABORT, COMMIT, FlowRule
from tests.support.models.clearing import NETWORK, USD, A, B, ClearingEnv, address, fields

ESCROW, PAYER = address(B, "Escrow"), b"\x0a" * 20
SPEC = replace(NETWORK.chain(B), contracts=(("Escrow", ESCROW),), folds=True)


def log(env, topics, *values):
    chain = env.chains[B]
    data = b"".join(word(at) if isinstance(at, bytes) else at.to_bytes(32) for at in values)
    chain.table = chain.table.apply([IndexedLog(ESCROW, topics, data, chain.number + 1)])


def lock(env, number, amount, outcome):
    """Lock a flow of one leg. It aborts if it names another epoch."""
    terms, token = FlowTerms(1 if outcome == COMMIT else 9, number, 0, 2**40), env.token(B)
    flow_id = Flow.of(NETWORK.id, terms, [FlowLeg(B, ESCROW, PAYER, token, amount, word(PAYER))]).id
    leg = (PAYER, token, amount, 0, PAYER, 0, 0)
    log(env, (PREPARED_TOPIC, flow_id, bytes(32)), *leg, *terms.struct, STAGE_LOCKED)
    return flow_id


@pytest.mark.parametrize("flood", [COMMIT, ABORT])
@pytest.mark.parametrize("outcome", [COMMIT, ABORT])
def test_a_large_flow_gets_one_of_the_first_places_that_become_free(monkeypatch, flood, outcome):
    monkeypatch.setitem(MAX_IN_FLIGHT, "FlowOutcome", 4)
    monkeypatch.setattr(flow, "MAX_FLOWS", 16)
    network = replace(NETWORK, chains=(NETWORK.chain(A), SPEC))
    parameters = Parameters.devnet([A, B])
    parameters = replace(parameters, clearing=replace(parameters.clearing, others_per_hour=0))
    env = ClearingEnv(rules=(FlowRule(),), network=network, parameters=parameters)
    env.chains[B].table = FOLDING
    env.view()
    for number in range(300):
        lock(env, number, 2 * USD, flood)
    in_flight = env.view().decisions
    large = lock(env, 0, 500 * USD, outcome)
    assert (len(in_flight), env.view().decisions) == (4, ())
    for decision in in_flight:
        env.chains[B].use("Escrow", decision.leaf)
        log(env, (SETTLED_TOPIC, fields(decision)[0]), flood, 0)
    assert (large, outcome, 0) in map(fields, env.view().decisions)
