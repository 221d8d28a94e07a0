"""Let a hedged owner close at a frozen feed, against whole members, and print the result as JSON.

The hub's feed falls, and the owner then closes its long at once. The members must stop the market
before that order gets the unchanged price. The argument is the number of rounds in which the feed
falls. Run this module as its own process.
"""

from scripts.benches._trader_waits import LONGS, Journey, play  # isort: skip  (it replaces the clocks)

import sys

import trio

from keeper.common.units import symbol
from keeper.margin.breaker import RestrictedAction
from keeper.network.deploy.contract_calls import transaction
from tests.support.faults import clock
from tests.support.virtual_devnet.planned import HUB, PRICE_USD, VENUE

MEMBERS = 4
SIZE_ETH = 5
FALLEN_USD = PRICE_USD * 90 // 100
FROZEN_S = 120
ROUND_S = 12
INCREASE = RestrictedAction.INCREASE.to_bytes(32)


class FrozenFeed(Journey):
    """A network whose hub has a second feed of ether."""

    rounds = 1
    weth_chains = HUB, VENUE
    """ETH-USD then shares the feeds of WETH."""

    def edit_plan(self, plan: str) -> str:
        """Add no allowance."""
        return plan

    async def measure(self) -> dict[str, float]:
        """Return the time of the members' stop, and what the owner has gained."""
        long, short = LONGS[:2]
        await self.trade(long, f"order ETH-USD {SIZE_ETH}")
        await self.trade(short, f"order ETH-USD {SIZE_ETH} --short")
        fell_s = 0.0
        for at in range(1, self.rounds + 1):
            await trio.sleep(ROUND_S * (at > 1))
            price_e8 = (PRICE_USD - (PRICE_USD - FALLEN_USD) * at // self.rounds) * 10**8
            fall = transaction("DevFeed", self.feeds["ETH"], "set_answer", price_e8)
            await self.wallets[HUB].send(fall)
            fell_s = fell_s or clock.now()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.trade, long, f"order ETH-USD {SIZE_ETH} --close")
            await trio.sleep(FROZEN_S)
            await self.report_price(FALLEN_USD)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.trade, short, f"order ETH-USD {SIZE_ETH} --close")
            await trio.sleep(50)  # beyond the order delay
            await self.report_price(FALLEN_USD)
        stopped_s = self.event_time("Breaker", "Graded", symbol("ETH-USD"), INCREASE)
        return {
            "stop_s": stopped_s - fell_s if stopped_s else FROZEN_S,
            "gain_usd": sum([await self.realised_usd(index) for index in (long, short)]),
            "error_usd": SIZE_ETH * (PRICE_USD - FALLEN_USD),
        }


if __name__ == "__main__":
    FrozenFeed.rounds = int(sys.argv[1])
    play(FrozenFeed, MEMBERS)
