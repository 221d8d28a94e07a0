"""Count every RPC call of a complete idle member, on Ethereum and Arbitrum timing in virtual time.

The member runs in the fault harness's world, with the main parameter set, a funded liquidity pool
and a few deposits, so that its audits and periodic duties run. It is the only member, and therefore
relays every decision itself. Run this module as its own process: it replaces the system clocks.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import json
import sys
import time
from collections import Counter
from contextlib import AsyncExitStack, closing
from dataclasses import replace
from pathlib import Path

import trio

from keeper.common.storage.store import Store
from keeper.common.units import ChainId, symbol
from keeper.devnet import launch
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import Anvil, AnvilSpec, run_anvil
from keeper.devnet.cluster import Cluster
from keeper.devnet.traders import TraderActions, make_traders
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.contracts import NewMarket, deploy_chain
from keeper.network.deploy.network_plan import HEARTBEAT_S
from keeper.network.deploy.plan_parameters import main_set
from keeper.settings import config
from keeper.settings.network import GENERATION_2, NetworkSpec, account_id
from keeper.settings.parameters import Parameters
from keeper.settings.rules import RULE_SET
from keeper.transactions.ledger import TransactionLedger
from tests.support.anvil import pinned_anvil
from tests.support.faults.runner import new_world, warm_up
from tests.support.faults.stories.member import RULES, join, register_committee
from tests.support.faults.world import World

HUB, VENUE = ChainId(31501), ChainId(31502)
CHAINS = {HUB: ("Ethereum", 12.0, 780, 32), VENUE: ("Arbitrum", 0.25, 1_080, 1_536)}
"""Name, block time, time to finality, and the blocks that become final at once: an epoch."""
TICK_MS, PRICE = 1_000, 3_000 * 10**8
FINAL_S = 1_080 + 384
"""The longest time until a block is final."""
MEASURED_S = 3_600
"""Two renewals of the liquidity pool's credit."""


async def _deploy(folder: Path, anvils: dict[ChainId, Anvil]) -> Cluster:
    timings = {
        chain: BlockTiming(round(1000 * block_s), round(final_s + step * block_s))
        for chain, (_, block_s, final_s, step) in CHAINS.items()
    }
    network, parameters = b"\1" * 32, main_set(Parameters.devnet(list(anvils)), timings)
    wallets = {
        chain: BatchSender(anvil.rpc, chain, anvil.key(0)) for chain, anvil in anvils.items()
    }
    specs = []
    for chain, (_, block_s, final_s, _) in CHAINS.items():
        chain_spec = await deploy_chain(
            wallets[chain],
            network,
            parameters,
            hub=chain == HUB,
            venue=chain == VENUE,
            markets=[NewMarket(symbol("ETH-USD"), PRICE, heartbeat_s=HEARTBEAT_S)],
            assets=[("USDC", 10**8)],
            receivers=[account_id(network, bytes(19) + bytes([at])) for at in range(4)],
            finality_depth=round(final_s / block_s),
        )
        feeds = tuple(replace(feed, heartbeat_s=HEARTBEAT_S) for feed in chain_spec.feeds)
        specs.append(replace(chain_spec, feeds=feeds))
    now_ms, encoded = 1000 * int(time.time()), parameters.encode()
    spec = NetworkSpec(
        network,
        now_ms,
        TICK_MS,
        HUB,
        tuple(specs),
        encoded,
        1,
        rule_set=RULE_SET,
        generation=GENERATION_2,
    )
    (folder / "network.json").write_text(json.dumps(spec.to_json()))
    (folder / "password").write_text(launch.PASSWORD)
    (folder / "password").chmod(0o600)
    return Cluster(folder, anvils, spec, parameters, wallets)


def _relayed(world: World) -> int:
    with closing(Store(config.load(world.machine.home).store_file, read_only=True)) as store:
        return sum(count for count, _ in TransactionLedger(store).fees().values())


async def _measure(cluster: Cluster, world: World) -> None:
    await register_committee(world, cluster)
    await trio.sleep(FINAL_S)  # until the first credits are final
    before, sent = await world.network.get("/status"), _relayed(world)
    world.sent.clear()
    await trio.sleep(MEASURED_S)
    calls = {name: Counter[str]() for name, *_ in CHAINS.values()}
    for request in world.sent:
        calls[request.service].update(kind.partition(":")[0] for kind in request.kinds)
    after, sent = await world.network.get("/status"), _relayed(world) - sent
    views, health = after["sealed_view"] - before["sealed_view"], after["health"]
    if not health["ready"] or views < 0.9 * MEASURED_S * 1000 / TICK_MS or sent < 2:
        raise SystemExit(f"the member does not work: {views} views, {sent} sent, {health}")
    daily = {
        name: {method: count * 86_400 // MEASURED_S for method, count in counts.most_common()}
        for name, counts in calls.items()
    }
    sys.stdout.write(json.dumps(daily) + "\n")


async def main() -> None:
    """Print chain name → method → calls a day, as JSON."""
    async with AsyncExitStack() as stack:
        world, anvils, rules = new_world(stack), {}, {}
        for chain, (name, block_s, final_s, step) in CHAINS.items():
            spec = AnvilSpec(chain, block_time_s=None, accounts=20)
            anvils[chain] = await stack.enter_async_context(run_anvil(pinned_anvil(), spec))
            block_ms = round(1000 * block_s)
            rules[name] = replace(RULES, block_ms=block_ms, final_s=final_s, final_step=step)
        cluster = await _deploy(world.machine.home.parent, anvils)
        traders = TraderActions(cluster, make_traders(cluster, 1, 8, PRICE))
        await traders.fund()
        await traders.deposit_and_request_credit()
        await join(world, cluster, rules)
        clock.skip_to(clock.now() + FINAL_S)
        warm_up(world, 4 * FINAL_S + MEASURED_S, lambda _: _measure(cluster, world))


if __name__ == "__main__":
    trio.run(main)
