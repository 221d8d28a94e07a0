"""The member of the story `member` fires and fills a stop loss whose owner is offline.

Both traders have a stop. Ether falls to the first, and neither position becomes liquidatable. The
member quotes the order from stand-in exchanges.
"""

from collections.abc import Mapping, Sequence
from contextlib import AsyncExitStack
from typing import Any
from unittest.mock import patch

import trio

from keeper.contracts.triggers import Side, Trigger, set_call
from keeper.devnet import launch
from tests.support.exchanges.memory_books import SECTION, memory_books
from tests.support.faults.catalog import Event
from tests.support.faults.lasting import LastingFault
from tests.support.faults.stories.member import FALL, MARKET, Member, _hex
from tests.support.faults.story import Truth
from tests.support.faults.world import World

STOPS_PPM = (998_000, 500_000)
FALLEN_PPM = 997_000
ROUND_S = 5


class StopLoss(Member):
    instant_events = frozenset[str]()
    own_sites: tuple[str, ...] = ("network/duties/",)
    outside_s = 2 * ROUND_S + 1

    async def join(self, world: World, stack: AsyncExitStack) -> None:
        """Create and bond a member that reads exchanges."""
        self._books = {"ETH": self._prices[MARKET]}
        stack.enter_context(memory_books(self._books))
        with patch.object(launch, "books_section", return_value=SECTION):
            await super().join(world, stack)

    async def warm_up(self, world: World) -> None:
        """Open the positions, and set their stops."""
        await super().warm_up(world)
        venue = self._cluster.contracts[1]
        for trader, stop_ppm in zip(self._traders, STOPS_PPM, strict=True):
            stop = Trigger(0, Side.BELOW, self._prices[MARKET] * stop_ppm // 10**6)
            call = _hex(set_call(0, stop))
            world.chains[1].send(trader.owner, venue.contract("Perps"), call)
        await trio.sleep(ROUND_S)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let ether fall to the first stop."""
        self._fell = True
        self._books["ETH"] = self._prices[MARKET] = self._prices[MARKET] * FALLEN_PPM // 10**6
        for _ in range(int(self.outside_s) // ROUND_S + 1):
            self._publish(world)
            await trio.sleep(ROUND_S)

    def truth(self, world: World) -> Truth:
        stopped, other = self._positions(world)
        is_wrong = other != self._sizes[1] or (stopped != self._sizes[0] and not self._fell)
        unsafe = "a position was reduced before its stop was reached" if is_wrong else ""
        late = stopped and world.elapsed() > self.incident_at_s + self.outside_s
        return Truth(not stopped, "a position is open beyond its stop" if late else "", unsafe)

    def events(self) -> Mapping[str, Event]:
        """Return none, because the story `member` has them."""
        return {}

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        """Return the loss of the gas of the account that fires and fills."""
        name = "no-gas-settlement"
        return {name: super().lasting_faults(world)[name]}


class EmptyLiquidation(StopLoss):
    """Ether crashes just after the stop, whose fill leaves the liquidation nothing to close."""

    swept, calm_run_s = "*@venue@eth_sendRawTransaction*", 60
    own_sites = ()

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let ether fall to the stop, and crash while the stop's order waits for its quote."""
        self._fell, calm = True, self._prices[MARKET]
        for price in (calm * FALLEN_PPM // 10**6, int(calm * FALL)):
            self._books["ETH"] = self._prices[MARKET] = price
            self._publish(world)
            await trio.sleep(1.5)

    def audit(self, world: World, status: Mapping[str, Any]) -> str:
        """Check that the story has reached its subject."""
        sizes = [log.size for log in self._executions(world)]
        return "" if sizes == [0] or world.injections else f"the executions closed {sizes}"
