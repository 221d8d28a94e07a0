"""The scenario `crash-night`: a guarded loan lives through a real crash day and its side effects.

    before the fall   the first endpoint of each chain begins to fall behind
    the fall          the prices of the file, at each chain's crash fee
    at the trigger    the provider of the other endpoints has no quota left, and fees spike

The chains have the ids, block times and fees of Base and Arbitrum One. The loan and its unguarded
twin are on Base, and the guard's funds on Arbitrum One. The keeper is the real process, and has the
gas that `keeper wallet balances` advises on a calm day. A rival liquidates every loan as soon as it
can, and a checker compares the keeper's status with the chain.
"""

import math
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import trio
from eth_utils.address import to_checksum_address

from keeper.bridges.cctp.lane import MESSAGE_RECEIVED_TOPIC, MESSAGE_SENT_TOPIC
from keeper.common.chains.facts import FACTS, GWEI, ChainTraits
from keeper.common.units import ChainId
from keeper.devnet.chains import AnvilSpec, ensure_anvil, free_port, run_anvil
from keeper.devnet.cluster import KeeperProcess, command, scaled_timeout
from keeper.devnet.flaky_rpc.lagging_node import LaggingNode
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.devnet.flaky_rpc.pruning_node import PruningNode
from keeper.devnet.launch import Announce
from keeper.devnet.reaper import run_reaper
from keeper.devnet.results import verdict
from keeper.devnet.scenarios.standalone.events import GuardEvents, logs_of
from keeper.devnet.scenarios.standalone.guard import ScenarioInputs, unwind_helper
from keeper.devnet.scenarios.standalone.lending_chains import (
    ATTESTER_INDEX,
    ETHER,
    GUARDED,
    TWIN,
    USD,
    GuardStage,
    bridge_sections,
    create_keeper,
    deploy_stage,
    link_bridges,
    liquidate,
    liquidated_pair,
    send_advised_gas,
    wait_until_ready,
)
from keeper.devnet.services.cctp_attester import CctpAttester
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.key_derivation import role_address
from keeper.web.client import get_json

CHAINS = {ChainId(8453): "base", ChainId(42161): "arbitrum"}
"""The loan's chain and the funds' chain, with the profiles of their providers."""
STEP_S = 5.0
"""The time for a fall of 1 %. The worst recorded minute, a fall of 9.3 %, was a little slower."""
LAG_S, LAG_GROWTH, LEAD_S = 60, 0.8, 10.0
"""The lagging endpoints lose 0.8 s each second, up to a minute, from 10 s before the fall."""
QUOTA_S, SPIKE_S, SPIKE_FACTOR = 15.0, 18.0, 20
"""The spike is this multiple of the crash fee, which the advised gas cannot pay."""
MAX_FALSE_GREEN_S = 30
SETTLE_S = 30.0
"""The longest wait after the last price, for a rescue that is on its way."""
_CHECK_S = 0.5
_HISTORY_BLOCKS = 400
"""Covers `LAG_S` at four blocks a second, and the 128 states that each endpoint then serves."""


@dataclass
class _Site:
    """One chain with its two endpoints."""

    stage: GuardStage
    lagging: LaggingNode
    provider: Provider
    urls: Sequence[str]

    @property
    def traits(self) -> ChainTraits:
        return FACTS[self.stage.anvil.chain]

    def set_fee(self, crash_fees: int) -> None:
        self.stage.anvil.base_fee = crash_fees * self.traits.crash_fee - self.traits.calm_tip


@dataclass
class _StatusChecker:
    """Reads the chain directly, and times each green status that it contradicts."""

    sites: Sequence[_Site]
    keeper: KeeperProcess
    trigger: int
    """The health factor below which the guard must act, in 10**-18."""
    health: int = 100 * ETHER
    lowest_health: int = 100 * ETHER
    false_green_s: float = 0.0
    endangered: trio.Event = field(default_factory=trio.Event)

    async def run(self) -> None:
        loan, green_since = self.sites[0], dict[str, float]()
        while True:
            self.health = await loan.stage.aave.health(loan.stage.harness.accounts[GUARDED])
            self.lowest_health = min(self.lowest_health, self.health)
            if self.health < self.trigger:
                self.endangered.set()
            # Without the provider, the keeper has only endpoints that lag.
            is_wrong = self.health < self.trigger or loan.provider.quota_used_up
            now = trio.current_time()
            green = await self._green() if is_wrong else []
            green_since = {name: green_since.get(name, now - _CHECK_S) for name in green}
            longest_s = now - min(green_since.values(), default=now)
            self.false_green_s = max(self.false_green_s, longest_s)
            await trio.sleep(_CHECK_S)

    async def _green(self) -> list[str]:
        """Return the pages that say that all is well. A keeper whose rescue is sent is ready."""
        status, ready = await self.keeper.status(), await self.keeper.ready()
        page = await get_json("127.0.0.1", self.keeper.http_port, "/overview")
        sent, arrived = await _transfers(self.sites)
        pages = {
            "/status": status and all(row["protection"] == "protected" for row in status["guards"]),
            "/readyz": ready and ready["ready"] and sent == arrived,
            "/overview": isinstance(page, dict) and page["verdict"]["state"] == "fine",
        }
        return [name for name, is_green in pages.items() if is_green]


async def run(
    folder: Path, cache: Path, announce: Announce, script: ScenarioInputs
) -> dict[str, Any]:
    """Play the scenario and return its report; the arguments are those of `guard.run`."""
    announce("starting two chains like Base and Arbitrum One, with Aave v3 on both")
    binary = await trio.to_thread.run_sync(ensure_anvil, cache)
    async with AsyncExitStack() as stack:
        reaper, sites = await stack.enter_async_context(run_reaper()), []
        for domain, (chain, profile) in enumerate(CHAINS.items()):
            spec = AnvilSpec(chain, like=FACTS[chain], history=_HISTORY_BLOCKS)
            anvil = await stack.enter_async_context(run_anvil(binary, spec, reaper))
            stage = await deploy_stage(anvil, domain, cache / "npm", script.debt)
            lagging = LaggingNode(anvil.rpc)
            provider = Provider(load(profile), PruningNode(anvil.rpc))
            # The lagging endpoint answers faster, so the keeper prefers it.
            fast = Provider(replace(load(profile), latency_s=0.0), PruningNode(lagging))
            urls = [await stack.enter_async_context(serve(one)) for one in (fast, provider)]
            sites.append(_Site(stage, lagging, provider, urls))
        stages, port = [site.stage for site in sites], free_port()
        await link_bridges(stages)
        nursery = await stack.enter_async_context(trio.open_nursery())
        stack.callback(nursery.cancel_scope.cancel)
        attester_key = stages[0].anvil.key(ATTESTER_INDEX)
        attester = CctpAttester(attester_key, {stage.domain: stage.cctp for stage in stages})
        await nursery.start(attester.run, port)

        announce("setting up a standalone keeper, and adding an account to its guard")
        sections = stages[0].sections() + "liquidate = false\n" + bridge_sections(stages, port)
        endpoints = {site.stage.anvil.chain: site.urls for site in sites}
        keeper, keys = create_keeper(folder, endpoints, sections, reaper)
        guard = to_checksum_address(role_address(keys.operator, SenderRole.SETTLEMENT))
        await stages[1].usdc.tx("mint", guard, script.funds * USD)
        guarded = stages[0].harness.accounts[GUARDED]
        await command(keeper.home, "guard", "add", guarded, "--venue", "aave0")
        advised = await send_advised_gas(stages, keeper.home, announce)
        try:
            await keeper.start()
            await wait_until_ready(keeper)
            announce(f"dashboard: http://127.0.0.1:{keeper.http_port}/")
            announce(f"the guarded account and its twin each owe ${script.debt:,} against 10 ether")
            checker = await _play(sites, keeper, script, announce)
        finally:
            await keeper.stop()
        return await _report(sites, checker, advised)


async def _play(
    sites: Sequence[_Site], keeper: KeeperProcess, script: ScenarioInputs, announce: Announce
) -> _StatusChecker:
    loan = sites[0].stage
    guarded, twin = (loan.harness.accounts[index] for index in (GUARDED, TWIN))
    bridges = [site.stage.cctp for site in sites]
    events = GuardEvents(loan.aave.pool, unwind_helper(loan), bridges, guarded, twin)
    status = await keeper.status() or {}
    checker = _StatusChecker(sites, keeper, round(float(status["guards"][0]["begins_at"]) * ETHER))

    async def pause(seconds: float, until: Callable[[], bool] = lambda: False) -> None:
        end = trio.current_time() + seconds
        while trio.current_time() < end and not until():
            await trio.sleep_until(min(end, trio.current_time() + 1))
            for sentence in await events.describe_new_events():
                announce(sentence)

    async with trio.open_nursery() as nursery:
        await nursery.start(liquidate, loan, (guarded, twin))
        nursery.start_soon(checker.run)
        nursery.start_soon(_fall_behind, sites)
        announce("the first endpoint of each chain begins to lag")
        await trio.sleep(LEAD_S)
        for site in sites:
            site.set_fee(1)
        announce(f"the fall begins, and gas costs {sites[0].traits.crash_fee / GWEI:g} gwei")
        nursery.start_soon(_strike, sites, checker.endangered, announce)
        for dollars in script.steps:
            end = trio.current_time() + STEP_S
            await loan.price(dollars)
            health = await loan.aave.health(guarded)
            announce(f"ether at ${dollars:,}: the guarded health factor is {health / ETHER:.3f}")
            await pause(end - trio.current_time())
        await pause(scaled_timeout(SETTLE_S), until=lambda: checker.health >= checker.trigger)
        nursery.cancel_scope.cancel()
    return checker


async def _fall_behind(sites: Sequence[_Site]) -> None:
    began = trio.current_time()
    while True:
        await trio.sleep(_CHECK_S)
        lag_s = min(LAG_S, LAG_GROWTH * (trio.current_time() - began))
        for site in sites:
            site.lagging.lag_blocks = site.traits.blocks_in(lag_s)


async def _strike(sites: Sequence[_Site], endangered: trio.Event, announce: Announce) -> None:
    """Use up the provider's quota and raise the fees at the moment when the guard must act."""
    await endangered.wait()
    for site in sites:
        site.provider.quota_used_up = True
        site.set_fee(SPIKE_FACTOR)
    spike = SPIKE_FACTOR * sites[0].traits.crash_fee / GWEI
    announce(f"the provider's quota is used up, and gas spikes to {spike:g} gwei")
    await trio.sleep(QUOTA_S)
    for site in sites:
        site.provider.quota_used_up = False
    announce("the provider answers again")
    await trio.sleep(SPIKE_S - QUOTA_S)
    for site in sites:
        site.set_fee(1)
    announce("the spike is over")


async def _transfers(sites: Sequence[_Site]) -> tuple[int, int]:
    """Return how many transfers have left the funds' chain, and how many have arrived."""
    sent = await logs_of(sites[1].stage.cctp, MESSAGE_SENT_TOPIC)
    return len(sent), len(await logs_of(sites[0].stage.cctp, MESSAGE_RECEIVED_TOPIC))


async def _report(sites: Sequence[_Site], checker: _StatusChecker, advised: int) -> dict[str, Any]:
    guarded, twin = await liquidated_pair(sites[0].stage)
    false_green_s = math.ceil(checker.false_green_s)
    checks = {
        "the guarded account is saved": not guarded and checker.lowest_health >= ETHER,
        "its twin without a guard is liquidated": twin,
        f"no green status is wrong for more than {MAX_FALSE_GREEN_S} s": (
            false_green_s <= MAX_FALSE_GREEN_S
        ),
    }
    report = {
        "guarded_liquidated": int(guarded),
        "unguarded_liquidated": int(twin),
        "false_green_s": false_green_s,
        "lowest_health": round(checker.lowest_health / ETHER, 3),
        "transfers": (await _transfers(sites))[1],
        "gas_advised_wei": advised,
    }
    return report | verdict(checks)
