"""A command reads the funds correctly while the keeper is stopped during a transfer."""

from types import SimpleNamespace

import pytest
import trio

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import USD
from keeper.guard.inspection import ReadOnlyExecutor
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.rescue import reserve_id
from keeper.guard.service import Guard
from keeper.transactions.fees import FeeOffer
from keeper.transactions.ledger import Attempt, NewTask, SignedTransaction, TransactionLedger
from keeper.transactions.request import Mode, TaskState
from tests.support.guard.memory_chains import (
    AWAY,
    KEEPER,
    USDC,
    GuardEnv,
    MemoryBridge,
    MemoryMarket,
    now,
)


@pytest.mark.parametrize("mined", [True, False])
async def test_a_transfer_of_a_stopped_keeper_is_subtracted_once(autojump_clock, mined):
    env = GuardEnv(0, 5_000)
    env.downtime_s, env.away.congested = 1_000, True
    async with env.run():
        env.price = 1_750
        await trio.sleep(15)
        env.kill()
        await trio.sleep(1)
        env.away.congested = not mined
        await trio.sleep(4)
        assert len(env.burns()) == mined

        store = Store(":memory:")
        ledger = TransactionLedger(store)
        for nonce, (key, task) in enumerate(env.executor.tasks.items()):
            signed = SignedTransaction(key, KEEPER, nonce, Attempt(key, b"", FeeOffer(1, 1), 1, 1))
            ledger.apply([NewTask(task.request), signed], int(now()))
        market, executor = MemoryMarket(env), ReadOnlyExecutor(ledger, env.chains)
        venues = LendingVenues(
            env.chains, lambda _: market, [MemoryBridge()], executor, KEEPER, env.store,
            clock=env.clock,
        )  # fmt: skip
        guard = Guard(env.store, venues, Mode.LIVE, Metrics(), clock=env.clock)
        await guard.inspect()
        store.close()
        assert guard.reserves()[reserve_id(AWAY, USDC)].value // USD == 2_077


async def test_an_origin_that_hangs_delays_a_command_by_five_seconds(autojump_clock):
    async def receipts(hashes):
        await trio.sleep_forever()

    task = SimpleNamespace(state=TaskState.SENT, request=SimpleNamespace(chain=AWAY), attempts=())
    ledger = SimpleNamespace(task=lambda key: task, gas=None)
    chain = SimpleNamespace(receipts=receipts)
    assert await ReadOnlyExecutor(ledger, {AWAY: chain}).find_task(b"key") is task
    assert trio.current_time() == 5
