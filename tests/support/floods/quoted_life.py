"""Traders keep ordering through restarts, state syncs, reorgs and a new epoch of whole members."""

from collections import defaultdict
from itertools import count
from random import Random
from typing import Any
from unittest.mock import patch

import trio

from keeper.devnet.cluster import Cluster, KeeperProcess
from keeper.devnet.feeds import Feeds
from keeper.network.epoch.final_state import FinalState
from keeper.snapshot.archive import Archive
from keeper.snapshot.decision_fields import QuoteFields, fields_of
from keeper.snapshot.quotes.rule import QUOTE_KIND
from keeper.snapshot.types import Snapshot
from tests.support.floods.accounts import MARKET
from tests.support.floods.order_floods import Orders
from tests.support.scenarios.clusters import add_keeper, kill_all, start_all

TRADERS, EVERY_S, ABSENCE_S = 40, 2, 150
"""A member that is absent this long cannot derive the views that it has missed."""


class QuotedLife:
    """See the module. It records the quotes of every view that any member finalizes."""

    def __init__(self, cluster: Cluster, feeds: Feeds) -> None:
        self._cluster, self._feeds, self._orders = cluster, feeds, Orders(cluster, feeds)
        self._draw = Random(1)
        self._prices = defaultdict[tuple[bytes, int, bytes], set[int]](set)
        self._epochs, self._fetches = set[int](), 0

    def _note(self, snapshot: Snapshot) -> None:
        for decision in snapshot.decisions:
            if decision.kind == QUOTE_KIND and (quote := fields_of(decision, QuoteFields)).price_e8:
                self._prices[quote[:3]].add(quote.price_e8)
                self._epochs.add(snapshot.header.epoch)

    async def _trade(self) -> None:
        accounts, crowd = self._orders.accounts, await self._orders.crowd(TRADERS, 10_000, 3_600)
        for step in count():
            await self._feeds.move("ETH-USD", self._draw.randrange(-300, 300))
            with trio.move_on_after(10):  # a reorg can remove the transaction
                trader = crowd[step % TRADERS]
                order = accounts.at_venue("order", trader.index, MARKET, 10**6, False, 0)
                await accounts.send_as_crowd([order])
            await trio.sleep(EVERY_S * self._draw.random())

    async def _restart(self, members: list[KeeperProcess], after_s: float) -> None:
        await kill_all(members)
        await trio.sleep(after_s)
        await start_all(members)
        await trio.sleep(20)

    async def _seat_newcomer(self) -> None:
        keeper = await add_keeper(cluster := self._cluster, "newcomer")
        await keeper.start()
        cluster.keepers.append(keeper)
        with trio.move_on_after(600):
            while len(self._epochs) < 2:  # noqa: ASYNC110  it polls the members' views
                await trio.sleep(5)

    async def _live(self) -> None:
        members = self._cluster.keepers
        for depth in (1, 2, 3, 4):
            await trio.sleep(7)
            await self._orders.rpc.call("anvil_reorg", [depth, []])
            await self._restart([self._draw.choice(members)], 1)
        await self._restart(members, 1)
        await self._restart(members[:1], ABSENCE_S)
        await self._seat_newcomer()
        await trio.sleep(150)

    async def measure(self) -> dict[str, Any]:
        """Return how many orders were quoted, how many twice, and what the life has included."""
        add, fetch = Archive.add, FinalState._fetch

        def noting(archive: Archive, digest: bytes, snapshot: Snapshot, now_ms: int) -> None:
            self._note(snapshot)
            add(archive, digest, snapshot, now_ms)

        async def counting(*arguments: Any) -> str:
            self._fetches += 1
            return await fetch(*arguments)

        await self._orders.fund_pool()
        with patch.object(Archive, "add", noting), patch.object(FinalState, "_fetch", counting):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._trade)
                await self._live()
                nursery.cancel_scope.cancel()
        return {
            "quoted": len(self._prices),
            "twice": sum(len(prices) > 1 for prices in self._prices.values()),
            "epochs": len(self._epochs),
            "fetches": self._fetches,
        }


async def quoted_life(cluster: Cluster, feeds: Feeds) -> dict[str, Any]:
    return await QuotedLife(cluster, feeds).measure()
