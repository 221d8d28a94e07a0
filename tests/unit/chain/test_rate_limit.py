"""Pacing, priorities and failover behind the providers' plans, on virtual time."""

from dataclasses import replace
from itertools import cycle
from types import SimpleNamespace

import pytest
import trio

from keeper.chain.endpoints import Endpoints
from keeper.chain.evm.client import EvmChain
from keeper.chain.passive_health import PassiveChainHealth
from keeper.chain.port import Advance, FinalizedBlock
from keeper.chain.rate_limit import Priority, priority
from keeper.chain.reads import head_age, read
from keeper.common.errors import RemoteFault
from keeper.common.timing.clock import CLOCK
from keeper.devnet.flaky_rpc.profile import PLANS, load
from keeper.devnet.flaky_rpc.provider import Provider
from tests.support.blocks import in_background
from tests.support.chains.stub_providers import ClockedNode, InProcess


@pytest.fixture(autouse=True)
def wall_clock_of_the_clocked_node(monkeypatch):
    monkeypatch.setattr(CLOCK, "unix", lambda: 80_000_000 + trio.current_time())


def provider(plan="unlimited", **changes):
    return Provider(replace(load(plan), **changes), ClockedNode())


@pytest.mark.slow
@pytest.mark.parametrize("plan", ["alchemy-free", "infura-free", "base-public"])
async def test_a_scan_does_not_starve_the_guard(plan, autojump_clock):
    limited = provider(plan)
    endpoints, waits = Endpoints([InProcess(limited)]), []

    async def scan():
        with priority(Priority.HISTORY):
            while True:
                assert await endpoints.batch([("eth_gasPrice", [])] * 10) == ["0x1"] * 10

    async with in_background(scan, scan):
        with priority(Priority.GUARD):
            for _ in range(40):
                began = trio.current_time()
                await endpoints.call("eth_gasPrice")
                waits.append(trio.current_time() - began)
                await trio.sleep(3)
    assert max(waits) < 1.5
    assert sorted(waits)[35] < 0.1
    assert limited.refused["limited"] < limited.meter.billed / 8
    assert limited.meter.units > 0.6 * 120 * limited.profile.units_per_s, "the plan is well used"


async def test_a_single_refusal_sets_no_limit(autojump_clock):
    endpoints = Endpoints([InProcess(provider(limited_every=150))])
    for _ in range(400):
        assert await endpoints.call("eth_gasPrice") == "0x1"
    assert endpoints.health[0].rpc.limiter.rate == float("inf")


@pytest.mark.parametrize("plan", PLANS)
async def test_log_ranges_reach_the_limit_of_the_plan(plan, autojump_clock):
    limited = provider(plan)
    chain = EvmChain(1, [InProcess(limited)])
    head, first = await chain.head(), 0
    for _ in range(12):
        first = (await chain.span([bytes(20)], first, head.ref))[0] + 1
    assert chain.blocks_per_log_query == (limited.profile.log_range or 1_000 << 12)


async def test_failover_uses_the_endpoint_that_answers_and_warns(autojump_clock):
    dead, alive = provider(), provider()
    dead.down = True
    strict = EvmChain(1, [InProcess(dead), InProcess(alive)])
    with pytest.raises(RemoteFault, match="no_quorum"):
        await strict.head()
    chain = EvmChain(1, [InProcess(dead, "dead"), InProcess(alive)], failover=True)
    async with in_background(chain.endpoints.run):
        assert await chain.nonce(bytes(20)) == 1
        (warning,) = chain.endpoints.warnings()
        assert "dead" in warning
        assert "503" in warning
        dead.down = False
        await trio.sleep(31)
        assert (chain.endpoints.warnings(), chain.endpoints.quorum) == ([], 2)


async def test_failover_does_not_choose_between_contradicting_answers(autojump_clock):
    honest, other = provider(), provider()
    other.chain.answer = "0x2"
    chain = EvmChain(1, [InProcess(honest), InProcess(other)], failover=True)
    with pytest.raises(RemoteFault, match="no_quorum"):
        await chain.nonce(bytes(20))


async def test_reads_leave_an_endpoint_that_stopped_advancing(autojump_clock):
    frozen, alive = provider(latency_s=0.01), provider(latency_s=0.02)
    frozen.chain.frozen = True
    chain = EvmChain(1, [InProcess(frozen, "frozen"), InProcess(alive)], failover=True)
    for _ in range(8):
        await trio.sleep(5)
        reading = await read(chain, [])
    assert reading.number == alive.chain.height
    assert (await chain.head()).ref.number == alive.chain.height
    assert "behind" in chain.endpoints.warnings()[0]


async def test_reads_leave_an_endpoint_that_lags_and_return_when_it_has_caught_up(autojump_clock):
    lagging, alive = provider(latency_s=0.01), provider(latency_s=0.02)
    lagging.chain.speed = 0.5
    chain = EvmChain(31_501, [InProcess(lagging, "lagging"), InProcess(alive)], failover=True)
    async with in_background(chain.endpoints.run):
        for _ in range(60):
            await trio.sleep(2)
            reading = await read(chain, [])
            assert not reading.age.stale
            assert alive.chain.height - reading.number <= 10
        assert "lagging is not usable" in chain.endpoints.warnings()[0]
        lagging.chain.speed = 1
        await trio.sleep(31)
        assert chain.endpoints.warnings() == []


@pytest.mark.parametrize("reader", [lambda chain: read(chain, []), lambda chain: chain.head()])
async def test_an_endpoint_without_quota_is_probed_while_the_other_lags(reader, autojump_clock):
    lagging, good = provider(latency_s=0.01), provider(latency_s=0.02)
    lagging.chain.speed = 0.2
    chain = EvmChain(8453, [InProcess(lagging, "lagging"), InProcess(good)], failover=True)
    async with in_background(chain.endpoints.run):
        for second in range(0, 130, 2):
            good.quota_used_up = 40 <= second < 110
            await reader(chain)
            assert bool(head_age(chain).stale) == good.quota_used_up or 110 <= second < 118
            await trio.sleep(2)


async def test_the_only_endpoint_is_reported_while_it_lags(autojump_clock):
    lagging = provider()
    lagging.chain.speed = 0.5
    chain = EvmChain(31_501, [InProcess(lagging)], failover=True)
    for _ in range(30):
        await trio.sleep(2)
        reading = await read(chain, [])
    assert "lags" in reading.age.stale
    assert PassiveChainHealth(chain).last_error == head_age(chain).stale == reading.age.stale
    lagging.chain.speed = 1
    assert not (await read(chain, [])).age.stale


async def test_the_only_endpoint_is_asked_again_if_one_of_its_nodes_lags(autojump_clock):
    current, lagging = provider(), provider()
    lagging.chain.frozen, transport = True, InProcess(current)
    chain = EvmChain(31_501, [transport], failover=True)
    await trio.sleep(60)
    newest = (await read(chain, [])).number
    turns = cycle([lagging, current])
    transport.provider = SimpleNamespace(answer=lambda body: next(turns).answer(body))
    assert (await read(chain, [])).number >= newest
    head, asked = await chain.head(), chain.endpoints.health[0].requests
    assert head.ref.number >= newest
    assert (await chain.head(), chain.endpoints.health[0].requests) == (head, asked + 1)

    turns = cycle([lagging])
    assert (await read(chain, [])).age.stale
    asked = chain.endpoints.health[0].requests
    await read(chain, [])
    assert chain.endpoints.health[0].requests == asked + 1, "a lasting lag costs no more"


@pytest.mark.slow
async def test_passive_health_is_cheap_and_reports_an_outage(autojump_clock):
    counted = provider()
    chain = EvmChain(31_501, [InProcess(counted)], failover=True)
    health = PassiveChainHealth(chain)
    async with in_background(health.run):
        await trio.sleep(3000)
        assert health.last_error == ""
        assert counted.meter.billed <= 5
        counted.down = True
        with pytest.raises(RemoteFault):
            await read(chain, [])
        await trio.sleep(11)
        assert "503" in health.last_error
        counted.down = False
        await trio.sleep(5)
        assert health.last_error == ""


async def test_passive_health_leaves_the_probing_to_a_failing_startup_check(autojump_clock):
    counted = provider()
    chain = EvmChain(31_501, [InProcess(counted)], failover=True)
    health = PassiveChainHealth(chain)
    counted.down, health.startup_error = True, "0 of 1 endpoints answer"
    async with in_background(health.run):
        await trio.sleep(60)
        assert chain.endpoints.health[0].requests == 1
        counted.down, health.startup_error = False, ""
        await trio.sleep(6)
        assert health.last_error == ""


async def test_a_chain_with_slow_finality_is_sampled(autojump_clock):
    counted, events = provider(), []
    chain = EvmChain(1, [InProcess(counted)])
    chain.allow_sampling()

    async def emit(event):
        events.append(event)

    with trio.move_on_after(400):
        await chain.run(emit)
    assert {type(event) for event in events} == {Advance, FinalizedBlock}
    heads = [event.ref.number for event in events if isinstance(event, Advance)]
    assert heads[-1] >= counted.chain.height - 5
    assert counted.meter.billed < 70, "200 blocks have passed"


async def test_a_slow_spare_endpoint_is_fine_and_a_dead_one_is_noticed(autojump_clock):
    spare = provider(latency_s=0.5)
    chain = EvmChain(1, [InProcess(provider(latency_s=0.01)), InProcess(spare)], failover=True)
    async with in_background(chain.endpoints.run):
        await chain.submit(b"raw")
        assert chain.endpoints.warnings() == []
        await trio.sleep(60)
        spare.down = True
        await trio.sleep(1300)
        assert len(chain.endpoints.warnings()) == 1


async def test_a_members_head_poll_clears_the_lag_of_an_endpoint_that_caught_up(autojump_clock):
    lagging = provider()
    chain = EvmChain(1, [InProcess(one) for one in (lagging, provider(), provider())])
    await trio.sleep(120)
    chain.endpoints.record_lag(chain.endpoints.health[0], 60)
    for lagging.chain.speed, warnings in ((0.5, 1), (1, 0)):
        await chain.head()
        assert len(chain.endpoints.warnings()) == warnings
