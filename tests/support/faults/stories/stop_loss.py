"""The member of the story `member` fires and fills a stop loss whose owner is offline.

Both traders have a stop. Ether falls to the first, and neither position becomes liquidatable. The
member has no exchanges, so it quotes a round of the feed.
"""

from collections.abc import Mapping, Sequence

import trio

from keeper.contracts.triggers import Side, Trigger, set_call
from keeper.snapshot.quotes.pricing import OBSERVED_AGE_S
from tests.support.faults.catalog import Event
from tests.support.faults.lasting import LastingFault
from tests.support.faults.stories.member import MARKET, Member, _hex
from tests.support.faults.story import Truth
from tests.support.faults.world import World

STOPS_PPM = (998_000, 500_000)
FALLEN_PPM = 997_000
ROUND_S = 5


class StopLoss(Member):
    """See the module."""

    instant_events = frozenset[str]()
    own_sites = ("network/duties/",)

    async def warm_up(self, world: World) -> None:
        """Open the positions, and set their stops."""
        await super().warm_up(world)
        venue = self._cluster.contracts[1]
        self.outside_s = OBSERVED_AGE_S + 2 * ROUND_S
        for trader, stop_ppm in zip(self._traders, STOPS_PPM, strict=True):
            stop = Trigger(0, Side.BELOW, self._prices[MARKET] * stop_ppm // 10**6)
            call = _hex(set_call(0, stop))
            world.chains[1].send(_hex(trader.owner), _hex(venue.contract("Perps")), call)
        await trio.sleep(ROUND_S)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Let ether fall to the first stop, and publish the rounds that price its order."""
        self._fell = True
        self._prices[MARKET] = self._prices[MARKET] * FALLEN_PPM // 10**6
        for _ in range(int(self.outside_s) // ROUND_S + 1):
            self._publish(world)
            await trio.sleep(ROUND_S)

    def truth(self, world: World) -> Truth:
        """Read the positions."""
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
