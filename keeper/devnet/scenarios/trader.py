"""Scenario: longs at full leverage go through a crash, faster than their answers become final.

final deposits ─▶ credit ─▶ positions ─▶ the worst minutes, in real time ─▶ losses are paid

A third of the traders answer each margin call with a deposit, a third with a reduction, and the
others are passive. Every second passive trader sets a stop loss before it goes offline. The chains
mine ahead to finality only before and after the crash.
"""

from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from random import Random
from typing import Any

import trio

from keeper.common.units import PPM, symbol_text
from keeper.contracts.records import perps
from keeper.contracts.records.events import signed, unsigned
from keeper.contracts.triggers import Side, Trigger, ordering_side, set_call
from keeper.devnet.batch_sender import BatchSender, send_together
from keeper.devnet.cluster import Cluster, scaled_timeout
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.results import (
    EXECUTED_TOPIC,
    ChainFacts,
    read_chain,
    read_chains,
    read_store,
    verdict,
)
from keeper.devnet.scenarios import liquidation
from keeper.devnet.scenarios.report import conserved
from keeper.devnet.scenarios.trader_accounts import MARKET, TrueAccounts
from keeper.devnet.scenarios.trader_prices import STEP_S
from keeper.devnet.sizing import usual_age_s
from keeper.devnet.traders import GAS, USD, Trader, TraderActions, make_trader, venue_chain
from keeper.network.deploy.contract_calls import view
from keeper.network.deploy.creation import FEE_PPM, Arguments
from keeper.network.deploy.margin_terms import with_margin_terms
from keeper.settings.parameters import Parameters
from keeper.settings.waits import DECISION_S
from keeper.snapshot.clearing.leverage import EXAMPLE_USD, max_leverage_ppm
from keeper.snapshot.decision_fields import AwardFields, fields_of
from keeper.transactions.calls import BatchCall

TRADERS = range(3, 101)
"""One of each kind at least. Keepers grant about 50 credits in a view."""
USED_PPM = 960_000, 990_000
"""The range of the traders' positions, as a share of the largest that their credit allows."""
SAVINGS = 10 * EXAMPLE_USD * USD
"""The tokens in each trader's wallet, which exceed the largest position."""
AFTERMATH_S = 2 * DECISION_S
"""The time at the last price before the chains mine ahead."""
STOP_PPM = 990_000
"""A stop's price as a share of the first. At full leverage, a fall of 3 % starts a liquidation."""
REACHED_STEPS = 30 // STEP_S
"""Keepers must notice a stop that the feed has reached for this many prices on end."""


def parameters(devnet: Parameters) -> Parameters:
    """Return the devnet's parameters with the margins of a new network's set "main"."""
    return with_margin_terms(devnet, devnet.margin.chain_of)


async def run(
    cluster: Cluster, options: liquidation.Options, announce: Callable[[str], None]
) -> dict[str, Any]:
    """Play the scenario through `options.prices`, and return its report."""
    async with publishing_prices(cluster) as (feeds, _):
        await cluster.wait("a sealed view", liquidation.all_sealed, 60)
        crash = _Crash(cluster, feeds, options)
        announce(f"{options.traders} traders deposit, ask for credit and open longs")
        await crash.open_positions()
        fall = 100 - 100 * min(options.prices) / options.prices[0]
        announce(
            f"replaying {len(options.prices) * STEP_S // 60} minutes, with a fall of {fall:.1f} %"
        )
        await crash.replay()
        announce("the last liquidations become final, and losses are paid")
        await crash.settle()
        return await crash.report()


def full_longs(cluster: Cluster, options: liquidation.Options, price: int) -> list[Trader]:
    """Return traders whose longs use nearly all the leverage that the network allows."""
    parameters = cluster.parameters
    chain = venue_chain(cluster).id
    age_s = usual_age_s(parameters.margin.chain_of[chain]) + DECISION_S
    full_ppm = max_leverage_ppm(
        parameters, {MARKET: price}, chain, MARKET, age_s=age_s, fee_ppm=FEE_PPM
    )
    deposit, draw = EXAMPLE_USD * USD, Random(options.seed)
    credit = deposit * full_ppm * parameters.margin.market_of[MARKET].credit_ppm // PPM**2
    leverages = [full_ppm * draw.randint(*USED_PPM) // PPM for _ in range(options.traders)]
    return [
        replace(make_trader(cluster, number, deposit, leverage_ppm, price), credit=credit)
        for number, leverage_ppm in enumerate(leverages)
    ]


class _Crash:
    """The traders, their true accounts, and the steps of the scenario."""

    def __init__(self, cluster: Cluster, feeds: Feeds, options: liquidation.Options) -> None:
        self._cluster, self._feeds, self._options = cluster, feeds, options
        self._venue, self._first_price = venue_chain(cluster), feeds.prices[symbol_text(MARKET)]
        traders = self._traders = full_longs(cluster, options, self._first_price)
        self._passive, self._depositing, self._reducing = (traders[kind::3] for kind in range(3))
        self._stopping = self._passive[1::2]
        markets = [market.symbol for market in Arguments.of(self._venue).markets]
        self._stop = Trigger(markets.index(MARKET), Side.BELOW, self._first_price * STOP_PPM // PPM)
        self._accounts = TrueAccounts(
            cluster.parameters.margin,
            cluster.spec.hub,
            self._venue.id,
            (trader.account for trader in traders),
        )
        self._unread = {chain.id: chain for chain in cluster.contracts}
        self._reading = trio.Lock()
        self._answering, self._answered = set[bytes](), set[bytes]()

    async def open_positions(self) -> None:
        """Request credit once the collateral is final, and make the positions final too."""
        actions = TraderActions(self._cluster, self._traders)
        await TraderActions(
            self._cluster, [replace(trader, on_hub=SAVINGS) for trader in self._traders]
        ).fund()
        await actions.deposit()
        await self._finalize()
        await actions.request_credit()
        await liquidation.until(
            "every credit", lambda: liquidation.all_credited(actions), self._options.timeout_s(60)
        )
        await actions.open()
        await self._set_stops()
        await self._finalize()

    async def _set_stops(self) -> None:
        chain = self._venue.id
        rpc = self._cluster.chains[chain].rpc
        call = BatchCall(self._venue.contract("Perps"), set_call(0, self._stop), gas=GAS)
        if sends := [(BatchSender(rpc, chain, it.secret), [call]) for it in self._stopping]:
            await send_together(rpc, sends)

    async def _finalize(self) -> None:
        await self._follow()
        await self._cluster.skip_finality()
        for chain in self._unread.values():
            passed = liquidation.cut_passed(chain.id, chain.start_block - 1)
            await self._cluster.wait("a cut with every event", passed, self._options.timeout_s(60))

    async def _follow(self) -> None:
        """Add the chains' new events to the true accounts."""
        async with self._reading:
            for chain in self._unread.values():
                facts = await read_chain(self._cluster.chains[chain.id].rpc, chain)
                for log in facts.logs:
                    self._accounts.add_event(facts.times[log.block], log.topics, log.data)
                self._unread[chain.id] = replace(chain, start_block=facts.head + 1)

    async def replay(self) -> None:
        """Publish each price, scaled to the devnet's first, and let the traders answer."""
        steps, start = self._options.prices, trio.current_time()
        rpc = self._cluster.chains[self._venue.id].rpc
        feed = next(feed.address for feed in self._venue.feeds if feed.market == MARKET)
        async with trio.open_nursery() as nursery:
            for number, step in enumerate(steps + steps[-1:] * (AFTERMATH_S // STEP_S)):
                await trio.sleep_until(start + number * STEP_S)
                await self._feeds.set(
                    symbol_text(MARKET), max(1, self._first_price * step // steps[0])
                )
                _, price, _, updated_s, _ = await view(rpc, "DevFeed", feed, "latestRoundData")
                self._accounts.prices.append((updated_s, price))
                await self._follow()
                deposits = [
                    replace(trader, on_hub=amount)
                    for trader, (amount, _) in self._called(self._depositing)
                ]
                closes = [
                    replace(trader, size=size) for trader, (_, size) in self._called(self._reducing)
                ]
                self._answering.update(trader.account for trader in deposits + closes)
                if deposits:
                    nursery.start_soon(partial(self._answer, deposits, closes=False))
                if closes:
                    nursery.start_soon(partial(self._answer, closes, closes=True))

    def _called(self, traders: Sequence[Trader]) -> list[tuple[Trader, tuple[int, int]]]:
        """Return the traders with a new margin call, and their possible answers."""
        idle = (trader for trader in traders if trader.account not in self._answering)
        return [
            (trader, answers)
            for trader in idle
            if any(answers := self._accounts.answers(trader.account))
        ]

    async def _answer(self, traders: Sequence[Trader], *, closes: bool) -> None:
        actions = TraderActions(self._cluster, traders)
        accounts = {trader.account for trader in traders}
        await (actions.close(traders) if closes else actions.deposit())
        await self._follow()
        self._answered |= accounts
        self._answering -= accounts

    async def settle(self) -> None:
        """Mine ahead until keepers have no work left."""

        async def finalize_repeatedly() -> None:
            while True:
                await trio.sleep(DECISION_S)
                await self._cluster.skip_finality()

        await self._finalize()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(finalize_repeatedly)
            timeout_s = self._options.timeout_s(300)
            await liquidation.wait_until_idle(self._cluster, "liquidations and claims", timeout_s)
            nursery.cancel_scope.cancel()
        await self._follow()

    async def report(self) -> dict[str, Any]:
        """Return the figures, which come from the chains and the keepers' archives."""
        cluster, accounts = self._cluster, self._accounts
        facts = await read_chains(cluster)
        stores = [await read_store(keeper) for keeper in cluster.keepers]
        store, venue = max(stores, key=lambda store: len(store.views)), facts[self._venue.id]
        awards = [
            (fields_of(decision, AwardFields).account, archived.final_ms // 1000)
            for archived in store.views
            for decision in archived.decisions
            if decision.kind == "Award"
        ]
        liquidated = {log.topics[2] for log in venue.events("Awards", EXECUTED_TOPIC)}
        equities = [accounts.equity(trader.account) for trader in self._traders]
        reached, filled = self._stops(venue)
        report: dict[str, Any] = {
            "keepers": len(stores),
            "traders": len(self._traders),
            "credit_s": _slowest_credit_s(venue),
            "answered": len(self._answered),
            "answered_too_late": len(self._answered & liquidated),
            "liquidated_while_healthy": len(
                {award[0] for award in awards if accounts.was_healthy(*award)}
            ),
            "passive_liquidated": sum(
                trader.account in liquidated for trader in self._passive[::2]
            ),
            "stops_reached": len(reached),
            "stops_filled": len(filled),
            "lowest_equity_usd": min(equities) / USD,
            "bad_debt_usd": sum(max(0, -equity) for equity in equities) / USD,
            "conserved": conserved(cluster, facts, store),
        }
        checks = {
            f"credit took at most {DECISION_S} s": report["credit_s"] <= scaled_timeout(DECISION_S),
            "traders answered their margin calls": report["answered"] > 0,
            "no healthy account got an award": report["liquidated_while_healthy"] == 0,
            "passive traders were liquidated": report["passive_liquidated"] > 0,
            "no position is left at a stop that was reached": not any(
                accounts.holdings(account).size for account in reached
            ),
            "no bad debt is left": report["bad_debt_usd"] == 0,
            "funds add up on all chains": report["conserved"],
        }
        return verdict(checks) | report

    def _stops(self, venue: ChainFacts) -> tuple[set[bytes], set[bytes]]:
        """Return the accounts whose stop the feed has reached, and those at which it has traded."""
        fired = {
            (log.topics[1], unsigned(log.data, 0))
            for log in venue.events("Perps", perps.ORDERED_TOPIC)
            if ordering_side(log.data) is not None
        }
        filled = {
            log.topics[1]
            for log in venue.events("Perps", perps.FILLED_TOPIC)
            if (log.topics[1], unsigned(log.data, 0)) in fired and signed(log.data, 2)
        }
        reached = {account for account, _ in fired}
        runs = groupby(self._stop.is_reached(price) for _, price in self._accounts.prices)
        if any(is_reached and len(list(run)) >= REACHED_STEPS for is_reached, run in runs):
            reached |= {trader.account for trader in self._stopping}
        return reached, filled


def _slowest_credit_s(venue: ChainFacts) -> int:
    """Return the longest time from the block of a trader's request to that of its first credit."""
    requested, granted = (
        {log.topics[1]: venue.times[log.block] for log in reversed(venue.events("Perps", topic))}
        for topic in (perps.CREDIT_REQUESTED_TOPIC, perps.CREDIT_SET_TOPIC)
    )
    return max(granted[account] - time_s for account, time_s in requested.items())
