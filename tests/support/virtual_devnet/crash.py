"""Let three whole members with one policy compete through a crash, on virtual time.

    python -m tests.support.virtual_devnet.crash POLICY BOND_ETHER CANDLES_FILE

Finality takes 16 minutes. The traders hold longs at full leverage, and do nothing. The executions
and the accounts are read from the chains.
"""

from tests.support.faults.virtual_time import clock  # isort: skip

import sys
from pathlib import Path
from statistics import mean
from unittest.mock import patch

import trio

from keeper.common.units import PPM, symbol_text
from keeper.contracts.records.awards import EXECUTED_TOPIC
from keeper.devnet.cluster import Cluster, Strategy
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import stop_keepers
from keeper.devnet.results import read_chains
from keeper.devnet.scenarios import liquidation, trader
from keeper.devnet.scenarios.trader_accounts import MARKET, TrueAccounts
from keeper.devnet.scenarios.trader_prices import STEP_S, crash_steps
from keeper.devnet.sizing import SPARE_ACCOUNTS, DevnetSize
from keeper.devnet.traders import USD, Trader, TraderActions, venue_chain
from policies.records.auction import AuctionRecord
from policies.records.format import entries_in
from tests.support.figures import figure
from tests.support.scenarios.clusters import devnet, start_all
from tests.support.virtual_devnet.joiner import STATUS_POLL_S
from tests.support.virtual_devnet.rig import scratch_folder, virtual_keepers

MEMBERS, TRADERS = 3, 30
FINALITY_S = 960
CRASH_S = FINALITY_S + 140
"""The length of a crash: until the first liquidations are final, and the next ones are mined."""
DEEPER_PPM = 1_700_000
"""The real fall leaves no bad debt even without keepers, so it is deepened."""
BLOCK_S = 4
"""Anvil keeps a copy of its state for each block until finality."""
TICK_MS = 2_000
TIMEOUT_S = 200
_SIZE_TIMES_PRICE_PER_UUSD = 10**10


async def _stop_until(cluster: Cluster, deadline: float) -> None:
    """Let time pass without the cost of views."""
    await stop_keepers(cluster)
    await trio.sleep_until(deadline)
    await start_all(cluster.keepers)


async def _finalize(cluster: Cluster) -> None:
    heads = {
        chain: int(await anvil.rpc.call("eth_blockNumber"), 16)
        for chain, anvil in cluster.chains.items()
    }
    await _stop_until(cluster, trio.current_time() + FINALITY_S + BLOCK_S)
    for chain, head in heads.items():
        await cluster.wait("a cut with every event", liquidation.cut_passed(chain, head), TIMEOUT_S)


async def _open_positions(cluster: Cluster, traders: list[Trader]) -> None:
    actions = TraderActions(cluster, traders)
    await cluster.wait("a sealed view", liquidation.all_sealed, TIMEOUT_S)
    await actions.fund()
    await actions.deposit()
    await _finalize(cluster)
    await actions.request_credit()
    await liquidation.until("every credit", lambda: liquidation.all_credited(actions), TIMEOUT_S)
    await actions.open()
    await _finalize(cluster)


async def _publish(feeds: Feeds, prices: list[int]) -> None:
    start = trio.current_time()
    for number, price in enumerate(prices):
        await trio.sleep_until(start + number * STEP_S)
        await feeds.set(symbol_text(MARKET), price)


async def _skip_wait_for_finality(cluster: Cluster, traders: int) -> None:
    """Stop the keepers while every trader has an unfinalized liquidation, and so gets no task."""
    venue = venue_chain(cluster)
    rpc = cluster.chains[venue.id].rpc
    query = {
        "fromBlock": await rpc.call("eth_blockNumber"),
        "topics": ["0x" + EXECUTED_TOPIC.hex()],
    }
    while len(await rpc.call("eth_getLogs", [query])) < traders:  # noqa: ASYNC110  # a chain's poll
        await trio.sleep(BLOCK_S)
    await trio.sleep(2 * BLOCK_S)  # until the keepers have their receipts
    await _stop_until(cluster, trio.current_time() + FINALITY_S - BLOCK_S)


async def _report(cluster: Cluster, traders: list[Trader], price: int, start_s: int) -> None:
    venue, ids = venue_chain(cluster).id, [one.account for one in traders]
    accounts = TrueAccounts(cluster.parameters.margin, cluster.spec.hub, venue, ids)
    accounts.prices = [(start_s, price)]
    facts = await read_chains(cluster)
    for chain in facts.values():
        for log in chain.logs:
            accounts.add_event(chain.times[log.block], log.topics, log.data)
    listed_s = {
        entry.id: (entry.at_ms - (entry.view - entry.listed) * TICK_MS) // 1000
        for entry in entries_in(cluster.keepers[0].home / "records")
        if isinstance(entry, AuctionRecord)
    }
    waits_s = [
        facts[venue].times[log.block] - listed_s[log.topics[1]]
        for log in facts[venue].events("Awards", EXECUTED_TOPIC)
    ]
    unattended = [
        held.deposited
        + held.realised
        + held.quote
        + held.size * price // _SIZE_TIMES_PRICE_PER_UUSD
        for held in (accounts.holdings(account, start_s) for account in ids)
    ]
    for name, equities in (
        ("bad debt without keepers", unattended),
        ("bad debt", list(map(accounts.equity, ids))),
    ):
        figure(name, sum(max(0, -equity) for equity in equities) / USD, "USD")
    figure("liquidations", len(waits_s), "tasks")
    figure("mean time from a task to its execution", mean(waits_s), "s")


async def main(policy: str, bond_ether: int, real: tuple[int, ...], folder: Path) -> None:
    fall = [real[0] - (real[0] - price) * DEEPER_PPM // PPM for price in real]
    async with devnet(
        folder,
        MEMBERS,
        tick_ms=TICK_MS,
        accounts=TRADERS + SPARE_ACCOUNTS,
        finality_s=FINALITY_S,
        adjust=trader.parameters,
        strategies=(Strategy(policy, ""),) * MEMBERS,
        bond_wei=bond_ether * 10**18,
    ) as cluster:
        async with publishing_prices(cluster) as (feeds, nursery):
            first = feeds.prices[symbol_text(MARKET)]
            prices = [first * price // fall[0] for price in fall]
            options = liquidation.Options(traders=TRADERS)
            traders = trader.full_longs(cluster, options, first)
            await _open_positions(cluster, traders)
            start_s = int(clock.now())
            nursery.start_soon(_publish, feeds, prices)
            nursery.start_soon(_skip_wait_for_finality, cluster, len(traders))
            await trio.sleep(CRASH_S)
        await stop_keepers(cluster)
        await _report(cluster, traders, prices[-1], start_s)


if __name__ == "__main__":
    steps = crash_steps(Path(sys.argv[3]))
    with (
        scratch_folder() as directory,
        virtual_keepers(has_sandbox=False) as virtual,
        patch("keeper.devnet.cluster.POLL_S", STATUS_POLL_S),
        patch.object(DevnetSize, "block_s", BLOCK_S),
    ):
        trio.run(main, sys.argv[1], int(sys.argv[2]), steps, directory, clock=virtual)
