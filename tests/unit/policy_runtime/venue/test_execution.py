"""The ledger accepts one call per task id, so the liquidator must not act on an id twice."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import trio

from keeper.chain.port import BlockRef
from keeper.common.metrics import Metrics
from keeper.common.store import Store
from keeper.contracts.port import Call
from keeper.policy_runtime.venue.dispatcher import ActDispatcher
from keeper.policy_runtime.venue.execution import (
    SINGLE_CALL_STEP,
    ActStore,
    StartedAct,
    StoredCall,
)
from keeper.policy_runtime.venue.services import RunnerServices
from keeper.transactions.profit import NATIVE, Price
from keeper.transactions.request import SenderRole
from keeper.venues.port import OpenTasks, Whole
from tests.simulation.test_executor_senders import CHAIN, SIGNERS, rig
from tests.support.chain_ports import ECHO, ETH
from tests.unit.policy_runtime.venue.test_runner import ACT, TASK, VIEW, change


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


def test_a_task_gets_a_new_id_after_each_act_even_in_the_same_block():
    tasks, block, used = OpenTasks(b"pool"), BlockRef(CHAIN, 1, b"h" * 32), set()
    other = tasks.id_of(b"other", block)
    for _ in range(3):
        task = tasks.id_of(b"user", block)
        assert task not in used
        used.add(task)
        tasks.acted(task)
    assert tasks.id_of(b"other", block) == other
