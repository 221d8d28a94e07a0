"""The faults of the bridge in a life, while its only loan depends on funds on the other chain."""

import random
from collections.abc import Awaitable, Callable

import trio

from tests.support.faults.checker import FALSE_GREEN_S, wait_for_deliveries
from tests.support.faults.circle import ATTESTATION_S, NOTICE_S, SLOW_TRIGGER, STANDARD_S, Outage
from tests.support.faults.lives.checker import LifeChecker, LifeOutcome, require
from tests.support.faults.lives.market import BorrowersMarket
from tests.support.faults.stories.loans import CALM_PRICE
from tests.support.faults.world import World

STALLED = "stalled"
"""Circle answers as usual, and attests nothing. Only a transfer can show that."""
MAX_FAULTS = 2
SLOW_DIP_HEALTH, FAST_DIP_HEALTH = 1.22, 1.115
"""These are below the triggers of a standard and of a fast transfer, and above that of a sale."""
RETURN_S = 120
"""The time in which the dashboard must be fine again after a fault of a few minutes."""


class BridgeFaults:
    """It has its own random numbers, so that it does not change a seed's other events."""

    def __init__(
        self, market: BorrowersMarket, world: World, checker: LifeChecker, outcome: LifeOutcome
    ) -> None:
        self._market, self._world, self._checker, self._outcome = market, world, checker, outcome
        self._random = random.Random(f"bridge {outcome.seed}")

    async def strike(self) -> bool:
        """Let the bridge fail and recover if a protected loan depends on it; return if it has."""
        faults = self._outcome.bridge_faults
        if len(faults) == MAX_FAULTS or not (
            await self._checker.needs_bridge() and await self._is_fine()
        ):
            return False
        await trio.sleep(self._random.uniform(0, 60))
        kind = self._random.choice(
            [*Outage, STALLED] if self._price_at(FAST_DIP_HEALTH) else [*Outage]
        )
        faults.append(str(kind))
        self._note(f"the bridge is {kind}")
        await (self._outage(kind) if isinstance(kind, Outage) else self._stall())
        dollars = await wait_for_deliveries(self._world)
        require(not dollars, "delivery", f"${dollars:,.0f} is still in the bridge")
        await trio.sleep(FALSE_GREEN_S)
        self._checker.check_safety()
        if self._market.price != CALM_PRICE:
            await self._set_price(CALM_PRICE)
            await trio.sleep(FALSE_GREEN_S)
        else:
            await self._wait_for(self._is_fine, RETURN_S, "recovery", "the alert stays")
        return True

    async def _outage(self, outage: Outage) -> None:
        checker, circle = self._checker, self._market.circle

        async def has_followed() -> bool:
            return not await checker.relies_on_fast_transfer()

        circle.set_outage(outage)
        await self._notice(has_followed, f"the bridge is {outage}, and the loan is protected")
        price = self._price_at(SLOW_DIP_HEALTH)
        if price and not outage.stops_transfers and await self._is_protected():
            await self._set_price(price)
            await trio.sleep(FALSE_GREEN_S)
            require(self._world.undelivered_usd(), "recovery", "no standard transfer has left")
            if self._random.random() < 0.3:  # the whole wait takes seconds of CPU time
                await trio.sleep(STANDARD_S + FALSE_GREEN_S)
                (loan,) = checker.loans().values()
                require(loan.health >= SLOW_TRIGGER, "recovery", f"the transfer has left {loan}")
        circle.set_outage(None)

    async def _stall(self) -> None:
        async def has_followed() -> bool:
            is_ready = (await self._world.network.get("/readyz"))["ready"]
            return not (is_ready or await self._is_protected() or await self._is_fine())

        self._market.circle.delay_s = 86_400
        await self._set_price(self._price_at(FAST_DIP_HEALTH))
        await self._notice(has_followed, "the transfer is late, and the status does not say so")
        self._market.circle.delay_s = ATTESTATION_S

    async def _notice(self, has_followed: Callable[[], Awaitable[bool]], evidence: str) -> None:
        seconds = await self._wait_for(has_followed, NOTICE_S, "truth", evidence)
        self._outcome.bridge_notice_s.append(round(seconds, 1))

    async def _wait_for(
        self, holds: Callable[[], Awaitable[bool]], limit_s: float, name: str, evidence: str
    ) -> float:
        """Return the time until something holds, or raise `Violated` after a limit."""
        began = trio.current_time()
        while not await holds():
            require(trio.current_time() + 3 <= began + limit_s, name, evidence)
            await trio.sleep(3)
        return trio.current_time() - began

    def _price_at(self, health: float) -> float:
        """Return the price for a health factor, or 0 if a stop loss comes first."""
        ((venue, loan),) = self._checker.loans().items()
        price = self._market.price * health / loan.health
        return price if price > 1.005 * self._checker.signed_stops.get(venue, 0) else 0

    async def _set_price(self, dollars: float) -> None:
        self._note(f"ether moves to ${dollars:,.0f}")
        self._market.set_price(dollars)
        await self._world.next_blocks()
        self._checker.accept_state()

    async def _is_fine(self) -> bool:
        return bool((await self._checker.verdict())["state"] == "fine")

    async def _is_protected(self) -> bool:
        (venue,) = self._checker.loans()
        return (await self._checker.states()).get(venue) == "protected"

    def _note(self, text: str) -> None:
        self._outcome.events.append(f"{self._world.elapsed():.0f} s: {text}")
        self._world.log(f"life: {text}")
