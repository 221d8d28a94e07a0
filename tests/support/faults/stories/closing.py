"""The keeper closes a group: coins on Binance and Hyperliquid, against a short on Binance.

Both venues are in portfolio margin mode. `keeper guard close` only stores the request, so it runs
in the set-up, and the node sends the orders. The incident begins after the first slice.
"""

import json
import sqlite3
from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack, closing
from decimal import Decimal

import trio

from keeper.common.units import PPM
from keeper.devnet.hyperliquid.exchange import StandInExchange
from tests.support.faults import clock
from tests.support.faults.catalog import Event, Fault
from tests.support.faults.stories.hedges import OWNER, PRICE, add_hyperliquid, create_home
from tests.support.faults.story import Story, Truth
from tests.support.faults.world import World
from tests.support.stand_in_binance import StandInBinance

AT_BINANCE, AT_HYPERLIQUID, SLICE = 14, 12, 18_000
"""The coins at each venue, and the dollars of a slice."""
LEFT = 11
"""The dollars of coins that may be left, because no order is that small."""


class GroupClosing(Story):
    """The open delta must stay within the command's plan, and the group must end last."""

    incident_at_s = 7.0
    outside_s = 16.0
    """The orders that are left at the incident take this long without faults."""
    instant_events = frozenset({"price-moves", "deleveraged"})

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open the legs, declare the group, and ask for it to be closed."""
        binance = self._binance = StandInBinance(clock.now)
        binance.portfolio = binance.pooled = True
        binance.cash, binance.wallet["ETH"] = Decimal(30_000), Decimal(AT_BINANCE)
        binance.open("ETH", -AT_BINANCE - AT_HYPERLIQUID)
        self._hyperliquid = StandInExchange(clock.now)
        trader = self._hyperliquid.traders[OWNER]
        trader.mode, trader.ether = "portfolioMargin", Decimal(AT_HYPERLIQUID)
        self._hyperliquid.deposit(OWNER, 1_000)
        await create_home(world, binance)
        await add_hyperliquid(world, self._hyperliquid)
        command = world.machine.command
        await command("guard", "add", OWNER, "--venue=binance/spot")
        legs = "binance:ETH", "binance/spot:ETH", "hyperliquid/spot:ETH"
        (group,) = json.loads(await command("guard", "pair", *legs, "--json"))
        words = "guard", "close", legs[0], f"--slice={SLICE}", "--yes", "--json"
        plan = json.loads(await command(*words))
        self._band, self._bound = group["band_uusd"] / PPM, plan["max_open_delta_uusd"] / PPM
        self._lowest, self._forced, self._last_sizes = float(PRICE), 0.0, self._sizes()

    def _set_price(self, price: float) -> None:
        self._lowest = min(self._lowest, price)
        for venue in (self._binance, self._hyperliquid):
            venue.set_mark("ETH", Decimal(f"{price:.2f}"))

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
        self._set_price(float(self._binance.price("ETH")) * 0.995)

    async def _deleveraged(self, world: World, fault: Fault) -> None:
        """Close a tenth of the short."""
        if size := round(-self._binance.size("ETH") / 10, 3):
            self._forced += float(size)
            self._binance.close("ETH", size)

    def _sizes(self) -> tuple[float, ...]:
        """Return the coins at each venue, and the size of the short."""
        coins = self._binance.wallet["ETH"], self._hyperliquid.traders[OWNER].ether
        return tuple(map(float, (*coins, -self._binance.size("ETH"))))

    def _is_listed(self, world: World) -> bool:
        """Return whether `keeper guard pairs` would list the group. Its absence reports success."""
        (path,) = world.machine.home.rglob("guard.db")
        with closing(sqlite3.connect(f"file:{path}?mode=ro", uri=True)) as database:
            return bool(database.execute("SELECT id FROM guard_pair").fetchall())

    def _has_repeated_an_order(self) -> bool:
        ids = [order["c"] for act in self._hyperliquid.executed for order in act.get("orders", ())]
        filled = sum(map(bool, self._binance.orders.values()))
        return len(set(ids)) < len(ids) or filled < len(self._binance.log)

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
        elif is_open and not is_listed:
            unsafe = f"the group was deleted with the legs {sizes}"
        if abs(delta) * float(self._binance.price("ETH")) > self._band:
            danger = f"{delta:+.1f} ETH are unhedged"
        return Truth(not (is_open or is_listed), danger, unsafe)
