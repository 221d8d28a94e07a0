"""Let whole members compete through a crash at 16 minutes to finality, on virtual time.

    python -m tests.support.virtual_devnet.crash PLAN FOLDER

PLAN is a `CrashPlan` as JSON, and the output is a `CrashResult`. The traders hold longs at full
leverage, and do nothing. The executions and the accounts are read from the chains.
"""

# ruff: noqa: E402
from tests.support.faults import clock

clock.install()

import sys
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import msgspec
import trio

from keeper.common.chains.facts import BASE
from keeper.common.storage.store import Store
from keeper.common.units import ChainId, symbol_text
from keeper.contracts.records.awards import EXECUTED_TOPIC
from keeper.contracts.records.events import address, unsigned
from keeper.devnet.chains import AnvilSpec
from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import run_cluster, stop_keepers
from keeper.devnet.results import read_chain
from keeper.devnet.scenarios import liquidation, trader
from keeper.devnet.scenarios.trader_accounts import MARKET, TrueAccounts
from keeper.devnet.scenarios.trader_prices import STEP_S
from keeper.devnet.sizing import SPARE_ACCOUNTS, DevnetSize
from keeper.devnet.traders import Trader, TraderActions, venue_chain
from keeper.node.income.ledger import IncomeLedger
from policies.api import Act
from policies.records.auction import AuctionRecord
from policies.records.format import Decided, entries_in
from policies.records.income import IncomeKind
from tests.support.anvil import CACHE
from tests.support.faults.inline_policy import inline_policies
from tests.support.virtual_devnet.anvils import virtual_anvils
from tests.support.virtual_devnet.competition import (
    FINALITY_S,
    STATUS_POLL_S,
    CrashPlan,
    CrashResult,
    ExecutedTask,
    Long,
)
from tests.support.virtual_devnet.keepers import keepers_as_tasks
from tests.support.virtual_devnet.socket_clock import SocketClock

BLOCK_S = 4
"""Anvil keeps a copy of its state for each block until finality."""
TICK_MS = 2_000
TIMEOUT_S = 200
_usual_chain = DevnetSize.chain


def _chain_like_base(size: DevnetSize, chain: ChainId, history: int) -> AnvilSpec:
    return replace(_usual_chain(size, chain, history), like=replace(BASE, block_ms=1000 * BLOCK_S))


async def _stop_until(cluster: Cluster, deadline: float) -> None:
    """Let time pass without the cost of views."""
    await stop_keepers(cluster)
    await trio.sleep_until(deadline)
    for keeper in cluster.keepers:
        await keeper.start()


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


async def _set_gas(cluster: Cluster, gas_wei: tuple[int, ...]) -> None:
    for wei in gas_wei:
        for anvil in cluster.chains.values():
            anvil.base_fee = wei - BASE.calm_tip
        await trio.sleep(STEP_S)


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


def _booked(keeper: KeeperProcess) -> int:
    with closing(Store(keeper.home / "keeper.db")) as store:
        return IncomeLedger(store).net(IncomeKind.LIQUIDATIONS)


def _auctions_of(keeper: KeeperProcess) -> dict[bytes, tuple[AuctionRecord, Act | None]]:
    """Return each auction by its id, with the policy's highest bid for it."""
    auctions, highest = {}, dict[bytes, Act]()
    for entry in entries_in(keeper.home / "records"):
        if isinstance(entry, Decided):
            for act in entry.decisions:
                if isinstance(act, Act) and act.price >= highest.get(act.task, act).price:
                    highest[act.task] = act
        elif isinstance(entry, AuctionRecord):
            auctions[entry.id] = entry, highest.pop(entry.task, None)
    return auctions


async def _result(
    cluster: Cluster, traders: list[Trader], prices: list[int], start_s: int
) -> CrashResult:
    venue = venue_chain(cluster)
    ids = [one.account for one in traders]
    accounts = TrueAccounts(cluster.parameters.margin, cluster.spec.hub, venue.id, ids)
    accounts.prices = [(start_s + number * STEP_S, price) for number, price in enumerate(prices)]
    facts = {
        chain.id: await read_chain(cluster.chains[chain.id].rpc, chain)
        for chain in cluster.contracts
    }
    for chain_facts in facts.values():
        for log in chain_facts.logs:
            accounts.add_event(chain_facts.times[log.block], log.topics, log.data)
    auctions = _auctions_of(cluster.keepers[0])
    keepers = [keeper.keys and keeper.keys.address for keeper in cluster.keepers]
    executions = []
    for log in facts[venue.id].events("Awards", EXECUTED_TOPIC):
        auction, act = auctions[log.topics[1]]
        executor = address(log.topics[3])
        bonus = unsigned(log.data, 3)
        listed_ms = auction.at_ms - (auction.view - auction.listed) * TICK_MS
        executions.append(
            ExecutedTask(
                keeper=keepers.index(executor),
                trader=ids.index(log.topics[2]),
                listed_s=listed_ms // 1000 - start_s,
                mined_s=facts[venue.id].times[log.block] - start_s,
                value=auction.value,
                bonus=bonus,
                price=min(bonus, auction.price) if executor == auction.winner else 0,
                gas_wei=unsigned(log.data, 4),
                asked=0 if act is None else act.price,
                is_fixed=act is not None and bool(act.fixed),
            )
        )
    opened = [accounts.holdings(account, start_s) for account in ids]
    return CrashResult(
        parameters=cluster.spec.parameters,
        prices=prices,
        longs=[
            Long(collateral=held.deposited + held.realised, size=held.size, quote=held.quote)
            for held in opened
        ],
        executions=executions,
        equities=[accounts.equity(account) for account in ids],
        booked=[_booked(keeper) for keeper in cluster.keepers],
    )


async def main(plan: CrashPlan, folder: Path) -> CrashResult:
    async with run_cluster(
        folder,
        CACHE,
        keepers=len(plan.strategies),
        chains=2,
        announce=lambda _: None,
        tick_ms=TICK_MS,
        accounts=plan.traders + SPARE_ACCOUNTS,
        finality_s=FINALITY_S,
        adjust=trader.parameters,
        strategies=plan.strategies,
        bond_wei=round(plan.bond_ether * 10**9) * 10**9,
    ) as cluster:
        async with publishing_prices(cluster) as (feeds, nursery):
            first = feeds.prices[symbol_text(MARKET)]
            prices = [first * price // plan.prices[0] for price in plan.prices]
            options = liquidation.Options(traders=plan.traders, seed=plan.seed)
            traders = trader.full_longs(cluster, options, first)
            await _open_positions(cluster, traders)
            start_s = int(clock.now())
            nursery.start_soon(_publish, feeds, prices)
            nursery.start_soon(_set_gas, cluster, plan.gas_wei)
            nursery.start_soon(_skip_wait_for_finality, cluster, len(traders))
            await trio.sleep(plan.seconds)
        await stop_keepers(cluster)
        return await _result(cluster, traders, prices, start_s)


if __name__ == "__main__":
    given = msgspec.json.decode(sys.argv[1], type=CrashPlan)
    with (
        virtual_anvils(),
        keepers_as_tasks(),
        inline_policies(),
        patch("keeper.devnet.cluster.POLL_S", STATUS_POLL_S),
        patch.object(DevnetSize, "block_s", BLOCK_S),
        patch.object(DevnetSize, "chain", _chain_like_base if given.gas_wei else _usual_chain),
    ):
        virtual = clock.go_virtual(clock.now(), SocketClock())
        result = trio.run(main, given, Path(sys.argv[2]), clock=virtual)
    sys.stdout.buffer.write(msgspec.json.encode(result))
