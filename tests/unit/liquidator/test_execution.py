"""The liquidator acts on a task id only once, and counts the gas of a reverted liquidation."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import Mock

import pytest
import trio

from keeper.chain.port import BlockRef
from keeper.chain.simulated import Reverted
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.contracts.port import Call
from keeper.liquidator.dispatcher import ActDispatcher
from keeper.liquidator.execution import SINGLE_CALL_STEP, ActStore, StartedAct, StoredCall
from keeper.liquidator.services import RunnerServices
from keeper.transactions.profit import NATIVE, Price
from keeper.transactions.request import SenderRole
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.port import OpenTasks, Whole
from policies.records.format import ReceiptEntry
from tests.simulation.transactions.executor_rig import CHAIN, SIGNERS, rig
from tests.support.chains.chain_ports import ECHO, ETH
from tests.unit.liquidator.sample_act import ACT, CLOSE, SALE, TASK, VIEW, change


@asynccontextmanager
async def liquidator(tmp_path):
    store, coin = Store(":memory:"), Price(price_e8=10**8, decimals=18)
    async with rig(store=store) as at:
        venue = SimpleNamespace(
            chain=at.chain,
            coins={(CHAIN, NATIVE): coin},
            allowances=(),
            whole=lambda _: Whole(Call(CHAIN, ECHO, bytes(32)), coin),
            credited=lambda _: 0,
            acted=lambda _: None,
        )
        keeper, locks = SIGNERS[SenderRole.URGENT].address, {CHAIN: trio.Lock()}
        services = RunnerServices(
            tmp_path, store, at.executor, keeper, lambda _: None, Metrics(), locks
        )

        async def dispatch(dispatcher, *tasks):
            head = await at.chain.head()
            view = change(VIEW, view=head.ref.number, tasks=[change(TASK, task=t) for t in tasks])
            async with trio.open_nursery() as nursery:
                dispatcher.dispatch(view, [change(ACT, task=t) for t in tasks], head, nursery)
                while nursery.child_tasks:
                    await at.block()

        def start():
            return ActDispatcher("one", venue, services, lambda *_: None)

        yield start, dispatch, ActStore(store, "one")


async def test_a_view_built_before_an_act_ended_does_not_start_it_again(tmp_path):
    async with liquidator(tmp_path) as (start, dispatch, _):
        dispatcher = start()
        await dispatch(dispatcher, TASK.task)
        await dispatch(dispatcher, TASK.task)
        assert dispatcher.ended == {"succeeded": 1}
        await dispatch(dispatcher, b"u" * 32)
        assert dispatcher.ended == {"succeeded": 2}


async def test_a_stored_act_with_a_used_id_is_dropped_after_a_restart(tmp_path):
    async with liquidator(tmp_path) as (start, dispatch, acts):
        await dispatch(start(), TASK.task)
        acts.begin(StartedAct(ACT, 1, ETH))
        acts.store_call(TASK.task, SINGLE_CALL_STEP, StoredCall(ECHO, b"other", 2**40))
        dispatcher = start()
        await dispatch(dispatcher)
        assert (dispatcher.ended, acts.open()) == ({"refused": 1}, [])
        await dispatch(dispatcher, b"u" * 32)
        assert dispatcher.ended["succeeded"] == 1


async def run_in_steps(tmp_path, steps, *, reverts):
    """Run an act as separate transactions. Return the dispatcher and the recorded receipts."""
    store, records = Store(":memory:"), []
    async with rig(store=store) as at:
        venue = Mock(
            IndexedVenue,
            chain=at.chain,
            coins={(CHAIN, NATIVE): Price(price_e8=10**8, decimals=18)},
            allowances=(),
            gas=Mock(),
            tasks=Mock(),
            unconfirmed=False,
            whole=lambda *_: None,
            call=lambda *_: Call(CHAIN, ECHO, bytes(32)),
            credited=lambda _: 0,
        )
        keeper, locks = SIGNERS[SenderRole.URGENT].address, {CHAIN: trio.Lock()}
        services = RunnerServices(
            tmp_path, store, at.executor, keeper, records.append, Metrics(), locks
        )
        dispatcher = ActDispatcher("one", venue, services, lambda *_: None)
        head, submit, pending = await at.chain.head(), at.chain.submit, []

        async def noted(raw: bytes) -> bytes:
            pending.append(transaction := await submit(raw))
            return transaction

        at.chain.submit = noted
        async with trio.open_nursery() as nursery:
            view = change(VIEW, view=head.ref.number)
            dispatcher.dispatch(view, [change(ACT, steps=steps)], head, nursery)
            while not pending:
                await at.settle()
            if reverts:  # the simulation has passed, so the transaction reverts in its block
                at.chain.contracts[ECHO] = Mock(side_effect=Reverted)
            while nursery.child_tasks:
                await at.block()
    assert ActStore(store, "one").open() == []
    return dispatcher, [entry for entry in records if isinstance(entry, ReceiptEntry)]


@pytest.mark.parametrize("steps", [(CLOSE,), (CLOSE, SALE)], ids=["no sale", "sale"])
async def test_the_gas_of_a_reverted_first_step_is_a_realised_loss(tmp_path, steps):
    dispatcher, receipts = await run_in_steps(tmp_path, steps, reverts=True)
    assert dispatcher.ended == {"reverted": 1}
    assert [(entry.step, entry.status) for entry in receipts] == [("liquidate", 0)]
    loss = -receipts[0].gas_used * receipts[0].gas_price // 10**12  # one token is worth 1 USD
    assert dispatcher.realised == receipts[0].realised == loss < 0
    assert dispatcher.predicted == receipts[0].predicted == 0
    assert dispatcher.kept == 0


async def test_a_venue_without_an_atomic_call_gets_one_transaction_for_each_step(tmp_path):
    dispatcher, receipts = await run_in_steps(tmp_path, (CLOSE, SALE), reverts=False)
    assert dispatcher.ended == {"succeeded": 1}
    assert [(entry.step, entry.status) for entry in receipts] == [("liquidate", 1), ("swap", 1)]


def test_a_task_gets_a_new_id_after_each_act_even_in_the_same_block():
    tasks, block, used = OpenTasks(b"pool"), BlockRef(CHAIN, 1, b"h" * 32), set()
    other = tasks.id_of(b"other", block)
    for _ in range(3):
        task = tasks.id_of(b"user", block)
        assert task not in used
        used.add(task)
        tasks.acted(task)
    assert tasks.id_of(b"other", block) == other
