"""Every substantial flow gets its turn in the sample, whatever ids the other flows have."""

from dataclasses import replace
from types import SimpleNamespace

from keeper.chain.index.table import FOLDING, IndexedLog
from keeper.common.abi import word
from keeper.contracts.records.escrow import PREPARED_TOPIC, STAGE_LOCKED, escrowed_legs
from keeper.snapshot.settlement.flow_sample import SAMPLE, sampled
from tests.support.models.clearing import ETH, B
from tests.support.models.orders import CURRENT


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
