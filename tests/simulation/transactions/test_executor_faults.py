"""What a sender counts: unreadable simulations, and closed tasks."""

import trio
from prometheus_client.parser import text_string_to_metric_families

from keeper.common.errors import RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.units import Wei
from keeper.transactions.request import TaskState
from tests.simulation.transactions.executor_rig import make_request, rig


def counted(metrics, label):
    """Return the exported counts that have a label and are not zero, by that label."""
    return {
        sample.labels[label]: sample.value
        for family in text_string_to_metric_families(metrics.exposition().decode())
        for sample in family.samples
        if sample.name.endswith("_total") and label in sample.labels and sample.value
    }


async def test_a_waiting_task_survives_a_simulation_that_cannot_be_read(monkeypatch):
    async def unreadable(*_, **__):
        raise RemoteFault("endpoints", Reason.NO_QUORUM)

    metrics = Metrics()
    async with rig(metrics=metrics) as at, trio.open_nursery() as nursery:
        at.chain.base_fee = Wei(10**12)
        request = make_request(1, fee_cap=Wei(10**15))
        nursery.start_soon(at.executor.submit, request)
        while at.state(request) is not TaskState.PLANNED:
            await at.settle()
        await at.block()
        with monkeypatch.context() as patch:
            patch.setattr(at.chain, "simulate", unreadable)
            at.chain.base_fee = Wei(10**9)
            await at.block()
        faults = set(counted(metrics, "reason"))
        assert (at.state(request), faults) == (TaskState.PLANNED, {Reason.NO_QUORUM.value})
        await at.block(4)
        assert (await at.executor.wait(request.key)).succeeded


async def test_a_task_is_counted_as_closed_once():
    metrics = Metrics()
    async with rig(metrics=metrics) as at, trio.open_nursery() as nursery:
        request = make_request(2)
        nursery.start_soon(at.executor.submit, request)
        while at.state(request) is not TaskState.FINAL:
            await at.block()
        assert counted(metrics, "status") == {"succeeded": 1}
