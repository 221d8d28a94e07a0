"""A short on Lighter is endangered. The guard only reads Lighter, so it must raise an alert.

The short hedges a long on Binance in multi-assets mode, which is safe and must stay as it is. The
formats of Lighter's answers are those of the samples in ccxt 4.5.98.
"""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from dataclasses import replace
from decimal import Decimal
from email.utils import formatdate
from typing import Any

import trio

from tests.support.exchanges.binance import StandInBinance
from tests.support.faults import clock
from tests.support.faults.catalog import BRIEF_S, Event, Fault
from tests.support.faults.checker import FALSE_GREEN_S
from tests.support.faults.services import Service
from tests.support.faults.stories.hedges import OWNER, PRICE, SIZE, create_home
from tests.support.faults.story import Story, Truth
from tests.support.faults.transport import HttpReply, HttpRequest, json_reply
from tests.support.faults.world import World

MARGIN, MOVE, RATE = 16_000, 0.125, 0.012
"""The short's margin, the rise that leaves it 2 % from liquidation, and its maintenance rate."""


class StandInLighter:
    """Lighter's answers about the short."""

    def __init__(self) -> None:
        self.price, self.has_new_coin, self.is_missing = float(PRICE), False, False

    def answer(self, request: HttpRequest) -> HttpReply:
        """Answer a request to its API."""
        equity = MARGIN - SIZE * (self.price - PRICE)
        held = [(0, "ETH", -SIZE, self.price, (equity / SIZE + self.price) / (1 + RATE))]
        held += [(1, "NEW", 10, 1.0, 0.0)] * self.has_new_coin
        positions = [
            {
                "market_id": market, "symbol": symbol, "sign": size // abs(size),
                "position": str(abs(size)), "position_value": f"{abs(size) * price:.6f}",
                "liquidation_price": f"{liquidation:.6f}", "margin_mode": 0,
            }
            for market, symbol, size, price, liquidation in held
        ]  # fmt: skip
        if request.path == "/api/v1/orderBookDetails":
            rate = {"maintenance_margin_fraction": round(RATE * 10_000)}
            rows = [rate | {"market_id": market} for market, *_ in held]
            reply = json_reply({"code": 200, "order_book_details": rows})
        elif self.is_missing:
            reply = json_reply({"code": 21_100, "message": "account not found"}, 400)
        else:
            row = {"index": 7, "account_type": 0, "cross_asset_value": f"{equity:.6f}"}
            reply = json_reply({"code": 200, "accounts": [row | {"positions": positions}]})
        date = "Date", formatdate(clock.now(), usegmt=True)
        return replace(reply, headers=(*reply.headers, date))


class LighterPair(Story):
    """Lighter's accounts are never `protected`, so the story checks the danger itself."""

    instant_events = frozenset({"new-listing"})

    async def build(self, world: World, stack: AsyncExitStack) -> None:
        """Open both legs, and declare the pair."""
        long = self._long = StandInBinance(clock.now)
        long.pooled, long.cash, long.coins["ETH"] = True, Decimal(30_000), Decimal(10)
        long.wallet["USDT"] = Decimal(10_000)
        long.open("ETH", SIZE)
        self._lighter = StandInLighter()
        self._silent_s = self._longest_silent_s = 0
        await create_home(world, long)
        url = world.add_service(Service("lighter", self._lighter.answer))
        world.machine.configure(f'[exchanges.lighter]\nurl = "{url}"')
        await world.machine.command("guard", "add", OWNER, "--venue=lighter")
        await world.machine.command("guard", "pair", "lighter:ETH", "binance:ETH")

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Raise the price. A storm's falls continue upwards, and stop before a liquidation."""
        for price in (1, *prices):
            self._lighter.price = PRICE * (1 + MOVE + min(max(1 - price, 0), 0.015))
            self._long.set_mark("ETH", Decimal(f"{self._lighter.price:.2f}"))
            await trio.sleep(1)

    def events(self) -> Mapping[str, Event]:
        """Return what can happen at Lighter."""
        return {"new-listing": self._new_listing, "account-missing": self._account_missing}

    async def _new_listing(self, world: World, fault: Fault) -> None:
        self._lighter.has_new_coin = True

    async def _account_missing(self, world: World, fault: Fault) -> None:
        self._lighter.is_missing = True
        await trio.sleep(fault.lasts_s or BRIEF_S)
        self._lighter.is_missing = False

    def truth(self, world: World) -> Truth:
        """Count the incident as handled while the owner has been told of the danger."""
        unsafe = f"the guard did {self._long.log} at Binance" if self._long.log else ""
        if self._lighter.price == PRICE:
            return Truth(True, unsafe=unsafe)
        in_danger = unread = stopped = False
        for _, message in world.messages:
            title, text = message["title"], "{title}. {message}".format(**message)
            is_named = " at lighter, " in text
            in_danger = in_danger and "above its trigger" not in title
            in_danger = in_danger or (is_named and "is in danger" in text)
            unread = unread and ("read again" not in title or "cannot be read" in text)
            unread = unread or (is_named and "cannot be read" in title)
            stopped = "writes fail" in title or (stopped and "written again" not in title)
        can_send = world.machine.running and not any(
            each.fault.service == "owner" and each.began and world.elapsed() < each.ended
            for each in world.injections
        )
        is_silent = can_send and not (in_danger or unread or stopped)
        self._silent_s = self._silent_s + 1 if is_silent else 0
        self._longest_silent_s = max(self._longest_silent_s, self._silent_s)
        return Truth(in_danger, "the short on Lighter is near liquidation", unsafe)

    def audit(self, world: World, status: Mapping[str, Any]) -> str:
        """Check that a message came in time, about the danger or about the lack of a reading."""
        is_late = self._longest_silent_s > FALSE_GREEN_S
        return f"no message warned of Lighter for {self._longest_silent_s} s" if is_late else ""

    def is_green(self, status: Mapping[str, Any]) -> bool:
        """Return whether /status shows the account as read, and as far from liquidation."""
        (row,) = (row for row in status["guards"] if row["venue"] == "lighter")
        if row["protection"] == "unknown":
            return False
        return row["health"] == "without debt" or float(row["health"]) >= float(row["begins_at"])
