"""The standalone liquidator as a real process: reaction, RPC bill, tiny pools, memory, lost races.

    python scripts/benches/liquidator.py [CASE ...]

`VENUE:BORROWERS:SPEED`, such as `aave:100000:fastest`, measures 20 falls of the price on blocks of
200 ms. The venue is `aave` or `morpho`, and `SPEEDS` has the speeds. The other cases are `pools`,
`memory` and `relay`. `quick` stands for one case of each speed, and takes several minutes.
`tests/support/liquidator/market.py` describes the chain and the provider.
"""

# ruff: noqa: ASYNC110  (the bench polls other processes)
import os
import sys
import traceback
from collections.abc import Sequence
from functools import partial
from itertools import combinations, product
from statistics import median
from typing import Any, cast

import trio

from keeper.chain.evm import aggregator
from keeper.chain.evm.client import EvmChain
from keeper.chain.rpc import Request, Rpc
from keeper.devnet.contract_harness import MAX_UINT
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.devnet.protocols.uniswap import TICK_SPACINGS
from keeper.venues.aave_v3 import calls
from keeper.venues.morpho_blue.events import LIQUIDATE_TOPIC
from keeper.venues.port import outputs
from tests.support.figures import at_least, at_most, figure
from tests.support.liquidator.market import (
    CHAIN,
    FALLS,
    ONE_WAY_S,
    PREFIX,
    CrowdRpc,
    DistantProvider,
    Market,
    Running,
    aave_loans,
    account_address,
    market,
    morpho_loans,
    new_account,
)
from tests.support.liquidator.new_user import PASSWORD
from tests.support.liquidator.private_relay import PrivateRelay
from tests.support.protocols.lending import E8, ETHER, USD, Lending

BLOCK_S = 0.2
WINDOW_S = 60
"""One cycle of the keeper's slowest regular work."""
SPEEDS = {
    "fastest": ("--speed fastest --set lost_gas_usd=1000", True),
    "simulated": ("--speed fast", True),
    "polled": ("--speed fast", False),
}
"""The options of `keeper venue add`, and whether prices are pushed."""
GAS_PER_S, TINY_POOLS = 100_000_000, 1_000


async def first_liquidation(chain: Market, keeper: Running, borrower: str, since: int) -> int:
    """Wait for a borrower's liquidation in or after a block, and return the number of its block."""
    kinds = ["0x" + topic.hex() for topic in (calls.LIQUIDATION_CALL, LIQUIDATE_TOPIC)]
    topics = [kinds, None, None, f"0x{int(borrower, 16):064x}"]
    query = {"fromBlock": hex(since), "toBlock": "latest", "topics": topics}
    with trio.move_on_after(30):
        while True:
            await trio.sleep(3 * chain.block_s)
            if logs := await chain.made.harness.anvil.rpc.call("eth_getLogs", [query]):
                return int(logs[0]["blockNumber"], 16)
    raise TimeoutError(f"{borrower} was not liquidated; the status is {await keeper.status()}")


async def falls(venue: str, count: int, speed: str) -> None:
    """Measure the time from each fall's block to the broadcast, and the bill of a calm minute."""
    (options, pushed), prefix = SPEEDS[speed], f"liquidator.{venue}.{count}.{speed}"
    async with (
        market(BLOCK_S, morpho_loans if venue == "morpho" else aave_loans) as chain,
        chain.keeper(count, options, pushed=pushed) as keeper,
    ):
        provider = keeper.provider
        await trio.sleep(8)  # for the search of routes and the subscription
        provider.meter.reset()
        if speed == "fastest":
            await trio.sleep(WINDOW_S)
            at_most(f"{prefix}.calls_a_day", provider.meter.calls_a_day(), "calls", 150_000)
        elif not pushed:
            await trio.sleep(12)
            figure(f"{prefix}.calls_a_day", provider.meter.calls_a_day(), "calls")
        delays, blocks, trips, cpu = [], [], [], []
        for number, dollars in enumerate(FALLS):
            borrower = account_address(number)
            provider.meter.reset()
            provider.broadcasts.clear()
            before = keeper.cpu()
            since, block = await chain.fall(dollars)
            blocks.append(await first_liquidation(chain, keeper, borrower, block) - block)
            # An earlier broadcast is for a loan that became liquidatable again.
            sent, spent = min(row for row in provider.broadcasts if row[0] >= since + ONE_WAY_S)
            delays.append(1_000 * (sent - since))
            if not pushed:  # the series starts with the first poll that could see the block
                polls = [poll for poll in provider.polls if poll[0] < sent]
                arrived, before = next((poll for poll in polls if poll[0] >= since), polls[-1])
                since = arrived - ONE_WAY_S - 0.005  # the request for the head may lead by a little
            trips.append(provider.meter.round_trips(since))
            cpu.append(1_000 * (spent - before))
            await trio.sleep(0.5)
        figure(f"{prefix}.block_to_broadcast", median(delays), "ms")
        if not pushed:
            figure(f"{prefix}.next_block", blocks.count(1), "falls")
            at_most(f"{prefix}.round_trips", median(trips), "trips", 3)
            at_most(f"{prefix}.cpu", median(cpu), "ms", 50)
        else:
            at_least(f"{prefix}.next_block", blocks.count(1), "falls", len(FALLS))
            figure(f"{prefix}.round_trips", median(trips), "trips")
            figure(f"{prefix}.cpu", median(cpu), "ms")
        figure(f"{prefix}.block_to_broadcast.worst", max(delays), "ms")
        if (venue, speed) == ("aave", "polled"):
            await baseline(chain, venue)


async def baseline(chain: Market, name: str, count: int = 1_000) -> None:
    """Measure the simple design: one aggregated read of every health factor in each poll."""
    provider = Provider(load("alchemy-paid"), cast(Rpc, CrowdRpc(chain.made)))
    pool = calls.AaveDeployment(CHAIN, chain.made.aave.pool.raw, b"", b"")
    reads = [
        calls.account_data_read(pool, bytes.fromhex(f"{PREFIX}{n:016x}")) for n in range(count)
    ]
    async with serve(provider) as url:
        port = EvmChain(CHAIN, [url], attempt_s=30)
        for _ in range(2):  # the first read learns the gas of a call
            provider.meter.reset()
            await outputs(port, reads, (await port.head()).ref)
        await port.aclose()
    a_day = provider.meter.billed * 86_400 / 2  # one read every 2 s
    figure(f"liquidator.{name}.baseline_polling.{count}.calls_a_day", a_day, "calls")


class SlowNode(CrowdRpc):
    """Answers an aggregated call no sooner than its gas takes at `GAS_PER_S`."""

    gas = 0

    async def batch(self, requests: Sequence[Request]) -> list[Any]:
        """Return the chain's responses."""
        began, results, gas = trio.current_time(), await super().batch(requests), 0
        for (method, params), result in zip(requests, results, strict=True):
            is_aggregated = method == "eth_call" and params[0]["to"][2:] == aggregator.ADDRESS.hex()
            if is_aggregated and isinstance(result, str):
                gas += sum(row[1] for row in aggregator.decode(bytes.fromhex(result[2:])).rows)
        self.gas += gas
        await trio.sleep_until(began + gas / GAS_PER_S)
        return results


async def many_pairs(tiny_pools: int, deployment: Lending) -> None:
    """Open nine loans in nine pairs. The first tiny pools are those on the pairs' paths."""
    harness, aave, dex, weth, usdc = (
        deployment.harness,
        deployment.aave,
        deployment.dex,
        deployment.weth,
        deployment.usdc,
    )
    gho, staked = (
        await harness.token("GHO", 18),
        [await harness.token(f"S{n}", 18) for n in range(4)],
    )
    await aave.list_reserve(gho, await harness.feed(E8), (0, 0, 0))
    await aave.lend(gho, 10**6 * ETHER)
    await dex.add_pool((gho, usdc), (10**6 * ETHER, 10**6 * USD), ticks=100)
    for token in staked:
        await aave.list_reserve(token, deployment.feed, (8_000, 8_300, 10_500))
        await dex.add_pool((token, weth), (500 * ETHER, 500 * ETHER), ticks=100)
    for number, (collateral, debt) in enumerate([(weth, usdc), *product(staked, (usdc, gho))]):
        user, unit = await new_account(deployment, number), USD if debt is usdc else ETHER
        await aave.borrow(user, collateral, 10 * ETHER, debt, 15_900 * unit)
    others = [await harness.token(f"X{n}", 18) for n in range(17 if tiny_pools else 0)]
    tokens = [(weth, ETHER // 10), (usdc, 200 * USD), (gho, 200 * ETHER)]
    tokens += [(token, ETHER // 10) for token in (*staked, *others)]
    for token, _ in tokens:
        await token.tx("mint", harness.deployer, 10**30)
        await token.tx("approve", dex.positions.address, MAX_UINT)
    pairs = sorted(combinations(tokens, 2), key=lambda pair: tokens.index(pair[1]))
    tiny = list(product(pairs, TICK_SPACINGS))[:tiny_pools]
    opening = [call for pair, fee in tiny for call in dex.position_calls(pair, fee, ticks=600)]
    for at in range(0, len(opening), 10):  # five pools fit into a block
        await dex.positions.tx("multicall", opening[at : at + 10])


async def pools() -> None:
    """Count the blocks until nine loans are decided, without and with tiny pools."""
    blocks = []
    for tiny_pools in (0, TINY_POOLS):
        prefix = f"liquidator.pools.{tiny_pools}"
        async with market(BLOCK_S, partial(many_pairs, tiny_pools), are_final=False) as chain:
            node = SlowNode(chain.made)
            provider = DistantProvider(cast(Rpc, node))
            async with chain.keeper(0, pushed=True, provider=provider, mode="shadow") as keeper:
                await trio.sleep(10)
                _, block = await chain.fall(1_890)
                decided = 0
                with trio.move_on_after(30):
                    while (decided := (await keeper.status())["acts"].get("recorded", 0)) < 9:
                        await trio.sleep(0.05)
                blocks.append(chain.mined[1] - block)
        at_least(f"{prefix}.decided", decided, "loans", 9)
        figure(f"{prefix}.blocks", blocks[-1], "blocks")
        figure(f"{prefix}.gas_of_all_reads", node.gas / 1e6, "million gas")
    at_most("liquidator.pools.delay", blocks[1] - blocks[0], "blocks", 2)


async def memory(count: int = 1_000_000) -> None:
    """Measure the whole process with a million positions."""
    async with market(2, aave_loans) as chain, chain.keeper(count) as keeper:
        await trio.sleep(15)
        at_most(f"liquidator.{count}.memory", keeper.peak_megabytes(), "MB", 1_000)


async def lost_race() -> None:
    """Count the blocks from a rival's liquidation to this keeper's next one, through a relay."""
    async with market(2, aave_loans) as chain:
        deployment, rpc = chain.made, chain.made.harness.anvil.rpc
        relay, first = PrivateRelay(rpc), await new_account(deployment, 0)
        async with serve(relay) as url, chain.keeper(100, relay_url=url):
            await trio.sleep(4)
            await chain.fall(FALLS[0])
            with trio.fail_after(30):
                while not relay.held:
                    await trio.sleep(0.05)
                pair = deployment.weth.address, deployment.usdc.address
                rival = (
                    deployment.aave.pool,
                    "liquidationCall",
                    *pair,
                    first,
                    MAX_UINT,
                    False,
                )
                _, lost = await chain.fall(FALLS[1], rival)
                chain.relay = relay
                topics = ["0x" + calls.LIQUIDATION_CALL.hex()]
                query = {"fromBlock": hex(lost), "toBlock": "latest", "topics": topics}
                while True:
                    await trio.sleep(2)
                    if logs := (await rpc.call("eth_getLogs", [query]))[1:]:  # the rival's is first
                        break
        blocks = int(logs[0]["blockNumber"], 16) - lost
        at_most("liquidator.lost_race_to_next_liquidation", blocks, "blocks", 2)


def main() -> None:
    """Print the figures of the named cases, or of all."""
    os.environ["KEEPER_PASSWORD"] = PASSWORD
    others = {"pools": pools, "memory": memory, "relay": lost_race}
    every = [":".join(case) for case in product(("aave", "morpho"), ("100", "100000"), SPEEDS)]
    quick = ["aave:100000:fastest", "morpho:100000:simulated", "aave:100000:polled"]
    for name in sys.argv[1:] or [*every, *others]:
        for case in quick if name == "quick" else [name]:
            try:
                if case in others:
                    trio.run(others[case])
                else:
                    venue, count, speed = case.split(":")
                    trio.run(falls, venue, int(count), speed)
            except Exception:  # noqa: BLE001 the other cases are still measured
                traceback.print_exc()
                at_least(f"liquidator.{case.replace(':', '.')}.completed", 0, "runs", 1)


if __name__ == "__main__":
    main()
