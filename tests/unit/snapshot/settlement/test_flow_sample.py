"""Every substantial flow gets its turn in the sample, whatever ids the other flows have."""

from dataclasses import replace
from types import SimpleNamespace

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
    escrowed_legs,
)
from keeper.settings.parameters import Parameters
from keeper.settings.parameters.capacity import MAX_IN_FLIGHT
from keeper.snapshot.settlement import flow
from keeper.snapshot.settlement.flow import ABORT, COMMIT, FlowRule
from keeper.snapshot.settlement.flow_sample import SAMPLE, sampled
from tests.support.models.clearing import ETH, NETWORK, USD, A, B, ClearingEnv, address, fields
from tests.support.models.orders import CURRENT

ESCROW, PAYER = address(B, "Escrow"), b"\x0a" * 20
SPEC = replace(NETWORK.chain(B), contracts=(("Escrow", ESCROW),), folds=True)


def test_flows_with_neighbouring_ids_do_not_hide_a_flow():
    spec, honest = replace(CURRENT.chain(B), folds=True), 2**255
    trade = bytes(5 * 32) + word(spec.contract("Perps")) + ETH + bytes(4 * 32)
    table = FOLDING.apply(
        IndexedLog(
            spec.contract("Escrow"),
            (PREPARED_TOPIC, (honest - below).to_bytes(32), bytes(32)),
            trade + STAGE_LOCKED.to_bytes(32),
            1,
        )
        for below in range(3 * SAMPLE)
    )
    read = set()
    for view in range(1_000, 1_003):
        context = SimpleNamespace(
            chains_at_cut=lambda: [(spec, table)], view=view, previous_states={}
        )
        ((_, records),) = sampled(context, ())
        flows = {leg.flow for leg in escrowed_legs(spec, records)}
        assert len(flows) == SAMPLE
        read |= flows
    assert len(read) == 3 * SAMPLE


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


@pytest.mark.slow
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
