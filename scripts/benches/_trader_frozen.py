"""Let a hedged owner close at a frozen feed, against whole members, and print the result as JSON.

The hub's feed falls, and the owner then closes its long at once. The members must stop the market
before that order gets the unchanged price. The argument is the number of rounds in which the feed
falls. Run this module as its own process.
"""

from scripts.benches._trader_waits import Journey, play  # isort: skip  (it replaces the clocks)

import sys

import trio

from keeper.common.units import symbol
from keeper.contracts import topic
from keeper.margin.breaker import RestrictedAction
from keeper.network.deploy.contract_calls import creation, transaction, view
from tests.support.faults import clock
from tests.support.virtual_devnet.planned import HUB, LONGS, PRICE_USD, USD, VENUE, with_row

MEMBERS = 4
SIZE_ETH = 5
FALLEN_USD = PRICE_USD * 90 // 100
FROZEN_S = 120
ROUND_S = 12
INCREASE = RestrictedAction.INCREASE.to_bytes(32)


class FrozenFeed(Journey):
    """A network whose hub has a second feed of ether."""

    rounds = 1

    async def edit_plan(self, plan: str) -> str:
        """Add WETH on both chains, so that ETH-USD shares its feeds."""
        for chain, wallet in self.wallets.items():
            (created,) = await wallet.send(creation("DevToken", "WETH", "WETH", 18))
            token = created.contract or b""
            row = f'WETH = {{ address = "0x{token.hex()}", feed = "0x{self.ether_feed.hex()}" }}\n'
            plan = with_row(plan, f"chains.{chain}.tokens", row)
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
            fall = transaction("DevFeed", self.ether_feed, "set_answer", price_e8)
            await self.wallets[HUB].send(fall)
            fell_s = fell_s or clock.now()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.trade, long, f"order ETH-USD {SIZE_ETH} --close")
            await trio.sleep(FROZEN_S)
            await self.publish(FALLEN_USD)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.trade, short, f"order ETH-USD {SIZE_ETH} --close")
            await trio.sleep(50)  # beyond the order delay
            await self.publish(FALLEN_USD)
        stopped_s = await self.first_log_time(
            [topic("Breaker", "Graded"), symbol("ETH-USD"), INCREASE]
        )
        return {
            "stop_s": stopped_s - fell_s if stopped_s else FROZEN_S,
            "gain_usd": sum([await self._realised(index) for index in (long, short)]) / USD,
            "error_usd": SIZE_ETH * (PRICE_USD - FALLEN_USD),
        }

    async def _realised(self, index: int) -> int:
        spec = self.cluster.spec
        venue = spec.chain(VENUE).contract("Perps")
        account = spec.account(self.owner(index))
        return int(await view(self.anvils[VENUE].rpc, "Perps", venue, "realised", account))


if __name__ == "__main__":
    FrozenFeed.rounds = int(sys.argv[1])
    play(FrozenFeed, MEMBERS)
