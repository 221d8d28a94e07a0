"""A member's index behind a provider with 10 calls a second and a log range of 10 blocks."""

import random
from contextlib import asynccontextmanager, suppress
from dataclasses import replace

import pytest
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.index.watcher import Watcher
from keeper.chain.rate_limit import Priority, priority
from keeper.common.errors import RemoteFault
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider
from keeper.settings.network import ChainSpec
from tests.support.chains.light_client import execution_block
from tests.support.chains.stub_providers import ClockedNode, InProcess

CALL = ("eth_gasPrice", [])


@pytest.fixture(autouse=True)
def seeded_scheduler(monkeypatch):
    """Fix the order of tasks, which decides whose request the provider refuses."""
    monkeypatch.setattr(trio._core._run, "_ALLOW_DETERMINISTIC_SCHEDULING", True)
    monkeypatch.setattr(trio._core._run, "_r", random.Random(0))


class LinkedNode(ClockedNode):
    """An empty chain with a block every second of trio's time."""

    def __init__(self):
        super().__init__()
        self.blocks = [execution_block(0, bytes(32), 0)]

    @property
    def height(self):
        return 5 + int(trio.current_time())

    async def call(self, method, params=()):
        while (number := len(self.blocks)) <= self.height:
            parent = bytes.fromhex(self.blocks[-1]["hash"][2:])
            self.blocks.append(execution_block(number, parent, number))
        if method == "eth_getBlockByNumber":
            return self.blocks[int(params[0], 16)]
        if method == "eth_getBlockByHash":
            return next(block for block in reversed(self.blocks) if block["hash"] == params[0])
        return await super().call(method, params)


@asynccontextmanager
async def member(**changes):
    limits = {"final_s": 2, "block_s": 1, "final_step": 1, "latency_s": 0.02, "log_range": 10}
    provider = Provider(replace(load("unlimited"), **limits | changes), LinkedNode())
    watcher = Watcher(
        ChainSpec(7, (("Vault", b"\xaa" * 20),), start_block=1), EvmChain(7, [InProcess(provider)])
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(watcher.run)
        await trio.sleep(10)
        yield provider, watcher, nursery
        nursery.cancel_scope.cancel()


async def repeat(rpc, level, calls, every_s, for_s):
    with priority(level), trio.move_on_after(for_s):
        while True:
            with suppress(RemoteFault):
                await rpc.batch([CALL] * calls)
            await trio.sleep(every_s)


async def lags(provider, watcher, seconds):
    """Return the number of final blocks that the index lacks, once a second."""
    lag_samples = []
    for _ in range(seconds):
        await trio.sleep(1)
        lag_samples.append(provider.chain.height - 2 - watcher.index.newest.number)
    return lag_samples


@pytest.mark.parametrize("limit", [{"units_per_s": 10}, {"calls_per_s": 10}])
async def test_bursts_of_transactions_do_not_stall_the_index(limit, autojump_clock):
    async with member(**limit) as (provider, watcher, nursery):
        rpc = watcher.chain.endpoints
        nursery.start_soon(repeat, rpc, Priority.LIQUIDATION, 1, 1, 100)
        nursery.start_soon(repeat, rpc, Priority.EXECUTOR, 1, 1, 100)
        nursery.start_soon(repeat, rpc, Priority.EXECUTOR, 9, 4, 60)
        lag_samples = await lags(provider, watcher, 100)
    assert provider.refused["limited"] > 0
    assert max(lag_samples) <= 8
    assert max(lag_samples[-25:]) <= 2


@pytest.mark.parametrize("limit", [{"units_per_s": 10}, {"calls_per_s": 10}])
async def test_transactions_that_are_refused_again_and_again_do_not_stall_it(limit, autojump_clock):
    async with member(**limit) as (provider, watcher, nursery):
        rpc = watcher.chain.endpoints
        for task in range(4):
            nursery.start_soon(repeat, rpc, Priority.LIQUIDATION, 1, 1.3 + task, 60)
            nursery.start_soon(repeat, rpc, Priority.EXECUTOR, 1, 0.9 + task / 17, 60)
        nursery.start_soon(repeat, rpc, Priority.EXECUTOR, 9, 5, 60)
        lag_samples = await lags(provider, watcher, 60)
    assert sum(lag_samples) / len(lag_samples) <= 8


async def test_the_index_recovers_after_another_client_used_up_the_limit(autojump_clock):
    async with member(units_per_s=10) as (provider, watcher, nursery):
        nursery.start_soon(repeat, watcher.chain.endpoints, Priority.EXECUTOR, 2, 1, 100)
        await repeat(InProcess(provider), Priority.HISTORY, 1, 0.05, 15)
        lag_samples = await lags(provider, watcher, 50)
    assert max(lag_samples[12:]) <= 2


async def follow_cuts(provider, watcher, seconds):
    for _ in range(seconds):
        await trio.sleep(1)
        watcher.mark_agreed(provider.chain.height - 2)


async def test_a_member_that_cannot_keep_up_reports_the_lag_and_its_cause(autojump_clock):
    async with member(units_per_s=10) as (provider, watcher, _):
        await follow_cuts(provider, watcher, 30)
        assert watcher.behind == ""
        plan, provider.profile = provider.profile, replace(provider.profile, units_per_s=1)
        await follow_cuts(provider, watcher, 60)
        blocks = provider.chain.height - 2 - watcher.index.newest.number
        assert watcher.behind.startswith(f"{blocks} blocks (")
        assert "is rate-limiting" in watcher.behind
        provider.profile = plan
        await follow_cuts(provider, watcher, 40)
        assert watcher.behind == ""


@pytest.mark.parametrize(("changes", "reported"), [({}, False), ({"latency_s": 1}, True)])
async def test_a_slow_member_that_holds_back_the_cut_reports_it(changes, reported, autojump_clock):
    async with member(final_s=8, **changes) as (provider, watcher, _):
        for _ in range(12):
            await trio.sleep(5)
            watcher.mark_agreed(watcher.index.newest.number if watcher.index.newest else 0)
            watcher.others_reached(provider.chain.height - 2)
        assert ("behind the other members" in watcher.behind) is reported
        assert ("s to answer" in watcher.behind) is reported


async def test_an_endpoint_that_lags_is_named_as_the_cause(autojump_clock):
    async with member(final_s=8) as (provider, watcher, _):
        await follow_cuts(provider, watcher, 30)
        assert "its endpoints report only block" in watcher.behind


async def test_a_cut_beyond_the_final_block_makes_the_member_read_finality_early(autojump_clock):
    async with member(final_s=200, final_step=32) as (provider, watcher, _):
        await trio.sleep(300)
        for _ in range(4):
            await trio.sleep(32 - (provider.chain.height - 200) % 32)
            watcher.mark_agreed(cut := provider.chain.height - 200)
            await trio.sleep(2)
            assert watcher.index.newest.number == cut
