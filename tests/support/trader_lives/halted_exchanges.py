"""The end of a life with exchanges: they halt, and the member must say so until they trade."""

import trio

from keeper.network.books.service import UNPRICED_S
from keeper.node.monitoring.kinds import ALERT_KINDS
from tests.support.trader_lives.checker import Checker
from tests.support.trader_lives.world import World


async def halt_exchanges(world: World, checker: Checker) -> None:
    """Halt the books of ether, let them trade again, and read the member's alerts after each."""
    checker.note("-- the exchanges halt")
    shown = []
    for price in (0, world.books["ETH"]):
        world.books["ETH"] = price
        await trio.sleep(3 * UNPRICED_S)
        titles = [alert["title"] for alert in (await world.ask("/verdict"))["alerts"]]
        shown.append(ALERT_KINDS["books"].title in titles)
    checker.require(shown == [True, False], "Truth", f"the alert during and after a halt: {shown}")
