"""The keeper closes a group that has a short on an exchange.

`keeper guard close` only stores the request, so it runs in the set-up, and the node sends the
orders. The incident begins after the first slice.
"""

import json
import sqlite3
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, closing
from decimal import Decimal
from typing import Any

import trio

from keeper.common.units import PPM
from keeper.devnet.exchanges.ledger import StandInAccount
from keeper.devnet.exchanges.okx import StandInOkx
from keeper.devnet.hyperliquid.exchange import StandInExchange
from tests.support.exchanges.binance import StandInBinance
from tests.support.exchanges.bybit import StandInBybit
from tests.support.faults import clock
from tests.support.faults.catalog import Event, Fault
from tests.support.faults.stories.hedges import OWNER, PRICE, add_hyperliquid, create_home
from tests.support.faults.story import Story, Truth
from tests.support.faults.world import World

FIRST, SECOND, SLICE = 14, 12, 18_000
"""The coins at each of two venues, and the dollars of a slice."""
SIZE = FIRST + SECOND
MARGIN = SIZE * PRICE // 2
"""The dollars of an isolated position."""
LEFT = 11
"""The dollars of coins that may be left, because no order is that small."""


async def open_portfolio_margin_legs(
    world: World, binance: StandInBinance, hyperliquid: StandInExchange
) -> Sequence[str]:
    """Guard coins on both venues and a short on Binance, and return the names of these legs."""
    binance.portfolio = binance.pooled = True
    binance.cash, binance.wallet["ETH"] = Decimal(30_000), Decimal(FIRST)
    binance.open("ETH", -SIZE)
    trader = hyperliquid.traders[OWNER]
    trader.mode, trader.ether = "portfolioMargin", Decimal(SECOND)
    hyperliquid.deposit(OWNER, 1_000)
    await create_home(world, binance)
    await add_hyperliquid(world, hyperliquid)
    await world.machine.command("guard", "add", OWNER, "--venue=binance/spot")
    return "binance:ETH", "binance/spot:ETH", "hyperliquid/spot:ETH"


def stored_rows(world: World, query: str) -> list[Any]:
    """Return rows of the guard's database."""
    path = world.machine.home / "guard.db"
    with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
        return database.execute(query).fetchall()


class GroupClosing(Story):
    """Coins on Binance and Hyperliquid hedge a short on Binance, in portfolio margin mode.

    The open delta must stay within the command's plan, and the group must end last.
    """

    incident_at_s = 7.0
    outside_s = 16.0
    """The orders that are left at the incident take this long without faults."""
    instant_events = frozenset({"price-moves", "deleveraged"})

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open the legs, declare the group, and ask for it to be closed."""
        self.binance, self.hyperliquid = StandInBinance(clock.now), StandInExchange(clock.now)
        self.exchanges: Sequence[StandInAccount] = (self.binance,)
        """The first has the short."""
        legs, command = await self.open_legs(world), world.machine.command
        (group,) = json.loads(await command("guard", "pair", *legs, "--json"))
        words = "guard", "close", legs[0], f"--slice={SLICE}", "--yes", "--json"
        plan = json.loads(await command(*words))
        self._band, self._bound = group["band_uusd"] / PPM, plan["max_open_delta_uusd"] / PPM
        self._lowest, self._forced, self._last_sizes = float(PRICE), 0.0, self._sizes()

    async def open_legs(self, world: World) -> Sequence[str]:
        """Create a home that guards the legs, and return their names."""
        return await open_portfolio_margin_legs(world, self.binance, self.hyperliquid)

    def longs(self) -> Sequence[Decimal]:
        return self.binance.wallet["ETH"], self.hyperliquid.traders[OWNER].ether

    def isolated_margins(self) -> Sequence[Decimal]:
        """Return the margin of each isolated position, without its unrealised profit."""
        margins = [held.margin for venue in self.exchanges for held in venue.positions.values()]
        margins += [held.margin for held in self.hyperliquid.traders[OWNER].positions.values()]
        return list(filter(None, margins))

    def _set_price(self, price: float) -> None:
        self._lowest = min(self._lowest, price)
        self.hyperliquid.set_mark("ETH", mark := Decimal(f"{price:.2f}"))
        for venue in self.exchanges:
            venue.set_mark("ETH", mark)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let the price fall by 1 %, and then follow a storm's."""
        for price in (1, *prices):
            self._set_price(PRICE * 0.99 * price)
            await trio.sleep(1)

    def events(self) -> Mapping[str, Event]:
        """Return what can happen at an exchange."""
        return {"price-moves": self._price_moves, "deleveraged": self._deleveraged}

    async def _price_moves(self, world: World, fault: Fault) -> None:
        await trio.sleep(0.001)
        self._set_price(float(self.exchanges[0].price("ETH")) * 0.995)

    async def _deleveraged(self, world: World, fault: Fault) -> None:
        """Close a tenth of the short."""
        if size := round(-self.exchanges[0].size("ETH") / 10, 3):
            self._forced += float(size)
            self.exchanges[0].deleverage("ETH", size)

    def _sizes(self) -> tuple[float, ...]:
        """Return the sizes of the long legs, and then that of the short."""
        return tuple(map(float, (*self.longs(), -self.exchanges[0].size("ETH"))))

    def _is_listed(self, world: World) -> bool:
        """Return whether `keeper guard pairs` would list the group. Its absence reports success."""
        return bool(stored_rows(world, "SELECT id FROM guard_pair"))

    def _has_repeated_an_order(self) -> bool:
        ids = [order["c"] for act in self.hyperliquid.executed for order in act.get("orders", ())]
        filled = sum(bool(size) for venue in self.exchanges for size in venue.orders.values())
        fills = sum(row[0] in ("buy", "sell") for venue in self.exchanges for row in venue.log)
        return len(set(ids)) < len(ids) or filled < fills

    def truth(self, world: World) -> Truth:
        """Compare the legs with the plan, and with what the keeper has stored."""
        before, sizes = self._last_sizes, self._sizes()
        self._last_sizes, (*coins, short) = sizes, sizes
        delta, is_listed = sum(coins) - short, self._is_listed(world)
        is_open = bool(short) or max(coins) * self._lowest > LEFT
        unsafe = danger = ""
        if any(not 0 <= new <= old for old, new in zip(before, sizes, strict=True)):
            unsafe = f"the legs have grown from {before} to {sizes}"
        elif self._has_repeated_an_order():
            unsafe = "an order was filled twice"
        elif (abs(delta) - self._forced) * self._lowest > self._bound:
            unsafe = f"{delta:+.1f} ETH are unhedged, which is more than the plan allows"
        elif max(self.isolated_margins(), default=0) > MARGIN + SIZE * (PRICE - self._lowest):
            unsafe = "more margin was added back than the orders released"
        elif is_open and not is_listed:
            unsafe = f"the group was deleted with the legs {sizes}"
        if abs(delta) * float(self.exchanges[0].price("ETH")) > self._band:
            danger = f"{delta:+.1f} ETH are unhedged"
        return Truth(not (is_open or is_listed), danger, unsafe)


class SpotClosing(GroupClosing):
    """Collateral on Bybit and coins on OKX hedge an isolated short on OKX."""

    async def open_legs(self, world: World) -> Sequence[str]:
        """Create a home that guards the legs, and return their names."""
        okx, bybit = self.exchanges = StandInOkx(clock.now), StandInBybit(clock.now)
        okx.coins["ETH"], bybit.coins["ETH"] = Decimal(FIRST), Decimal(SECOND)
        okx.open("ETH", -SIZE, MARGIN)
        okx.cash, okx.limit = Decimal(20_000), (1_000, 1)  # the commands follow each other at once
        await create_home(world, okx, bybit)
        await world.machine.command("guard", "add", OWNER, "--venue=okx/spot")
        return "okx:ETH", "okx/spot:ETH", "bybit/spot:ETH"

    async def background(self, world: World) -> None:
        """Apply OKX's rate limit."""
        self.exchanges[0].limit = StandInOkx.limit

    def longs(self) -> Sequence[Decimal]:
        """Return the coins at each venue."""
        return [venue.coins["ETH"] for venue in self.exchanges]


class IsolatedClosing(GroupClosing):
    """An isolated long on Hyperliquid hedges an isolated short on Binance."""

    async def open_legs(self, world: World) -> Sequence[str]:
        """Create a home that guards the legs, and return their names."""
        self.binance.cash = Decimal(20_000)
        self.binance.open("ETH", -SIZE, MARGIN)
        self.hyperliquid.deposit(OWNER, 20_000)
        self.hyperliquid.open(OWNER, "ETH", SIZE, MARGIN)
        await create_home(world, self.binance)
        await add_hyperliquid(world, self.hyperliquid)
        return "binance:ETH", "hyperliquid:ETH"

    def longs(self) -> Sequence[Decimal]:
        """Return the size of the long."""
        held = self.hyperliquid.traders[OWNER].positions.get("ETH")
        return (held.size if held else Decimal(0),)
