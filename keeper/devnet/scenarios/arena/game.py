"""Scenario: keepers with different policies compete for liquidations and orders that keep coming.

    prices replay ─▶ traders open positions and send orders ─▶ auctions ─▶ …
    without --keep   a keeper joins ─▶ the devnet stops and continues ─▶ the day ends ─▶ report

The new keeper joins with the README's policy and a filling policy, through `keeper network join`.
The devnet continues from its directory alone, as it does for `keeper devnet up`.
"""

import shutil
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from keeper.common.abi import word
from keeper.common.errors import LocalError
from keeper.contracts.records.intents import FILLED_TOPIC, OPEN_TOPIC
from keeper.contracts.records.positions import SystemAccount, system_account
from keeper.devnet import playground
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, published_prices
from keeper.devnet.launch import Announce
from keeper.devnet.operators import Operator
from keeper.devnet.results import EXECUTED_TOPIC, ChainFacts, read_balances, read_store, verdict
from keeper.devnet.scenarios.arena.market import MARKET, PriceReplay
from keeper.devnet.scenarios.arena.money import MAX_ERROR_USD, MoneyReading, read_money
from keeper.devnet.scenarios.arena.traders import ArenaTraders
from keeper.devnet.scenarios.liquidation import until
from keeper.devnet.scenarios.report import conserved
from keeper.devnet.traders import venue_chain
from keeper.settings import config

JOIN = "keeper network join . --policy keen.py:Keen --policy keen.py:KeenFiller"
STEP_PAUSE_S = 1.0
"""The pause after a price is mined. A step of the replay therefore takes about two seconds."""
TICK_S = 1.0
"""The default tick. With half of it, many bids are late on a machine with two cores."""
HISTORY = 64
"""The blocks whose state a chain keeps. Anvil holds a full copy of the state for each."""
INSURANCE_TOKENS = 1_000_000
STOP_AT = 1 / 3
"""The share of a run after which the devnet is stopped and continued."""
MAX_PROFIT_ERROR = 0.05
"""The share by which a backtest's profit may differ from the keeper's."""
REPORTING = "computing the report"

Start = Callable[[], AbstractAsyncContextManager[Cluster]]


@dataclass(frozen=True, slots=True)
class Arena:
    """An arena's prices, its number of traders, their seed, and where its messages go."""

    replay: PriceReplay
    traders: int
    seed: int
    announce: Announce

    @asynccontextmanager
    async def market(self, cluster: Cluster) -> AsyncIterator[Feeds]:
        """Publish the last prices inside the context, with funded fillers, pools and insurance."""
        rpcs = {int(chain): anvil.rpc for chain, anvil in cluster.chains.items()}
        feeds = Feeds(cluster, await published_prices(cluster.contracts, rpcs), STEP_PAUSE_S)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(feeds.run)
            if not playground.is_funded(cluster):
                self.announce("funding the keepers' fillers, the liquidity pool and the insurance")
                hub = cluster.spec.chain(cluster.spec.hub)
                wallet = cluster.wallets[hub.id]
                fund = system_account(cluster.spec, SystemAccount.INSURANCE)
                await wallet.send(
                    *playground.deposit_calls(hub, wallet.address, fund, INSURANCE_TOKENS)
                )
                await playground.fund(cluster)
            yield feeds
            nursery.cancel_scope.cancel()

    @asynccontextmanager
    async def trading(self, cluster: Cluster, feeds: Feeds) -> AsyncIterator[None]:
        """Replay the prices, and let the traders act, inside the context."""
        traders = ArenaTraders(cluster, feeds, self.replay, self.seed, self.announce)

        def step() -> None:
            if traders.is_overloaded:
                return
            feeds.prices[MARKET] = self.replay.advance(feeds.prices[MARKET])
            self.replay.save(cluster.folder)

        self.announce(f"{self.traders} traders take turns, and the prices replay")
        feeds.before_update = step
        async with trio.open_nursery() as nursery:
            nursery.start_soon(traders.trade, self.traders)
            nursery.start_soon(traders.watch_load)
            nursery.start_soon(traders.send_orders)
            yield
            nursery.cancel_scope.cancel()
        feeds.before_update = None

    async def _play(self, cluster: Cluster, feeds: Feeds, share: float, seconds: float) -> None:
        """Trade for a share of a time, or of the day if the time is 0."""
        async with self.trading(cluster, feeds):
            await trio.sleep(share * seconds)
            last = self.replay.played + (0 if seconds else share * len(self.replay.steps))
            while self.replay.played < last:  # noqa: ASYNC110  # the feeds advance the replay
                await trio.sleep(STEP_PAUSE_S)

    async def run(self, start: Start, resume: Start, seconds: float) -> dict[str, Any]:
        """Play the day once, or for a time, with one stop and continuation; return the report."""
        async with (
            start() as cluster,
            _joiner(cluster, self.announce) as joiner,
            self.market(cluster) as feeds,
        ):
            await _wait_until_joined(joiner)
            money = await read_money(cluster, cluster.folder / "joiner")
            await self._play(cluster, feeds, STOP_AT, seconds)
            self.announce("stopping the devnet")
            await cluster.finish_auctions(self.announce)
            heads = await _heads(cluster)
        async with (
            resume() as cluster,
            _joiner(cluster, self.announce) as joiner,
            self.market(cluster) as feeds,
        ):
            resumed = await _heads(cluster, heads) == heads
            await _wait_until_joined(joiner)
            await self._play(cluster, feeds, 1 - STOP_AT, seconds)
            self.announce(REPORTING)
            stop_block, _ = heads[venue_chain(cluster).id]
            return await _report(cluster, joiner, stop_block, money, resumed=resumed)


async def _heads(
    cluster: Cluster, at: dict[int, tuple[int, str]] | None = None
) -> dict[int, tuple[int, str]]:
    """Return each chain's newest block as (number, hash), or the block of a given number."""
    heads: dict[int, tuple[int, str]] = {}
    for chain, anvil in cluster.chains.items():
        tag = hex(at[chain][0]) if at else "latest"
        block = await anvil.rpc.call("eth_getBlockByNumber", [tag, False])
        heads[chain] = int(block["number"], 16), block["hash"]
    return heads


@asynccontextmanager
async def _joiner(cluster: Cluster, announce: Announce) -> AsyncIterator[Operator]:
    """Run `JOIN` inside the context."""
    # This folder holds only the log, because `keeper network join` needs an empty home.
    joiner = Operator(len(cluster.keepers), cluster.folder / "joiner-log", 0, 0)
    joiner.home.mkdir(exist_ok=True)
    joiner.guard = cluster.guard
    shutil.copy(Path(__file__).with_name("policy.py"), cluster.folder / "keen.py")
    announce(f"a keeper joins: {JOIN}")
    try:
        await joiner.launch(JOIN)
        yield joiner
    finally:
        await joiner.stop()


async def _wait_until_joined(joiner: Operator) -> None:
    home = joiner.home.with_name("joiner")

    async def follows() -> bool:
        if joiner.process is not None and joiner.process.returncode is not None:
            raise LocalError(f"`{JOIN}` failed", where=str(joiner.home / "keeper.log"))
        if not (home / "keeper.db").exists():
            return False
        joiner.http_port = config.load(home).http.port
        status = await joiner.status() or {}
        joiner.address = status.get("address", "")
        return bool(status.get("final_view"))

    await until("a final view at the new keeper", follows, 120)


async def _facts(cluster: Cluster) -> tuple[list[ChainFacts], bool]:
    """Return the chains' events, and whether the funds add up, even with pending transfers."""
    store = await read_store(cluster.keepers[0])
    facts = {
        chain: await read_balances(anvil.rpc, cluster.spec.chain(chain))
        for chain, anvil in cluster.chains.items()
    }
    return list(facts.values()), conserved(cluster, facts, store)


async def _report(
    cluster: Cluster, joiner: Operator, stop_block: int, money: MoneyReading, *, resumed: bool
) -> dict[str, Any]:
    from keeper.devnet.scenarios.arena.record import figures_of  # loads the backtester

    venue = venue_chain(cluster)
    last_block, _ = (await _heads(cluster))[venue.id]
    await cluster.finish_auctions(lambda _: None)
    ledger_error = (await read_money(cluster, cluster.folder / "joiner")).error_usd(money)
    facts, is_conserved = await _facts(cluster)
    executed = next(it for it in facts if it.spec == venue).events("Awards", EXECUTED_TOPIC)
    await joiner.stop()
    record = await figures_of(cluster.folder / "joiner" / "records", cluster.folder / "keen.py")
    own = word(bytes.fromhex(joiner.address[2:]))
    in_last_third = sum(log.block > (stop_block + last_block) // 2 for log in executed)
    report: dict[str, Any] = {
        "auctions": len(executed),
        "last_third_auctions": in_last_third,
        "winners": len({log.topics[3] for log in executed}),
        "orders": sum(len(chain.events("Intents", OPEN_TOPIC)) for chain in facts),
        "orders_filled": sum(len(chain.events("Intents", FILLED_TOPIC)) for chain in facts),
        "joiner_wins": sum(log.topics[3] == own for log in executed),
        "joiner_awards": record.awards,
        "joiner_awards_without_rival": record.unrivalled,
        "resumed": resumed,
        "backtest_auctions": record.compared,
        "backtest_mismatches": record.mismatches,
        "backtest_profit_ratio": record.worst_ratio,
        "backtest_profit_ratios": record.profit_ratios,
        "ledger_error_usd": round(ledger_error, 2),
        "conserved": is_conserved,
    }
    checks = {
        "auctions went on after the continuation": in_last_third > 0,
        "orders were filled": report["orders_filled"] > 0,
        "the new keeper won an auction": report["joiner_wins"] > 0,
        "the chains continued from their last blocks": resumed,
        "a backtest on its record gives the live outcomes": record.compared > 0
        and not record.mismatches,
        "a backtest on its record gives its profit": abs(record.worst_ratio - 1)
        <= MAX_PROFIT_ERROR,
        "its ledger agrees with its holdings": ledger_error <= MAX_ERROR_USD,
        "funds add up on all chains": is_conserved,
    }
    return verdict(checks) | report
