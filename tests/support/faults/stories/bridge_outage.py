"""The loan of `orders.py` depends on Circle's bridge, which can fail before the price falls."""

from collections.abc import Mapping
from functools import partial

import trio

from tests.support.faults.catalog import Event, Fault
from tests.support.faults.circle import NOTICE_S, Outage
from tests.support.faults.stories.loans import COLLATERAL, DEBT, THRESHOLD
from tests.support.faults.stories.orders import BridgeOrderRescue
from tests.support.faults.world import World

FIRST_CHECK_S = 15
"""An outage begins no earlier, so that the keeper has seen the bridge work."""
OUTAGE_S = NOTICE_S + 15
DIP_PRICE = 1.2 * DEBT / (COLLATERAL * THRESHOLD)
"""The loan is safe at this price with a fast transfer, and not with a standard one."""


class BridgeOutage(BridgeOrderRescue):
    """The keeper must notice an outage while nothing else changes."""

    incident_at_s, daily_calls = FIRST_CHECK_S + OUTAGE_S + 10.0, None
    instant_events = BridgeOrderRescue.instant_events | {f"bridge-{one}" for one in Outage}
    _was_slow = False

    def events(self) -> Mapping[str, Event]:
        return {**super().events(), **{f"bridge-{o}": partial(self._outage, o) for o in Outage}}

    def is_restored(self, health: float) -> bool:
        """A rescue at the dip has reached its target if the later fall leaves the loan safe."""
        was_restored = health * DIP_PRICE / self.price >= self.target - 0.03
        return super().is_restored(health) or (self._was_slow and was_restored)

    async def _outage(self, outage: Outage, world: World, fault: Fault) -> None:
        await trio.sleep(max(FIRST_CHECK_S - world.elapsed(), 0))
        if self.price > DIP_PRICE:
            self.set_price(DIP_PRICE)
        self._was_slow |= not outage.stops_transfers
        self.circle.set_outage(outage)
        await trio.sleep(OUTAGE_S)
        self.circle.set_outage(None)
