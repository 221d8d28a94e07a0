"""A guarded loan is liquidated before the keeper can act, and the keeper must report that."""

from collections.abc import Mapping, Sequence
from typing import Any

import trio

from tests.support.faults.catalog import Event
from tests.support.faults.lasting import LastingFault
from tests.support.faults.stories.loans import CALM_PRICE, DEBT, LocalRescue, raw
from tests.support.faults.story import Truth
from tests.support.faults.world import World
from tests.support.protocols.lending import USD

LOW_PRICE = 1_400
_LIQUIDATE = "liquidationCall(address,address,address,uint256,bool)"


class SuddenLiquidation(LocalRescue):
    """The price falls and recovers within one block, so there is nothing to rescue."""

    warm_up_s, daily_calls = 120.0, None

    async def warm_up(self, world: World) -> None:
        """Let the keeper store the loans; it knows of nothing before its first reading."""
        await trio.sleep(70)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Liquidate one loan while the keeper runs."""
        self.liquidate()

    def liquidate(self) -> None:
        """Liquidate a third of the owner's debt in the next block."""
        pool, usdc, amount = self.stage.aave.pool.address, raw(self.usdc), DEBT * USD // 3
        self.base.send(self.admin, self.usdc, "mint(address,uint256)", self.admin, amount)
        self.base.send(self.admin, self.usdc, "approve(address,uint256)", pool, amount)
        self.set_price(LOW_PRICE)
        loan = self.stage.weth.raw, usdc, raw(self.owner)
        self.base.send(self.admin, pool, _LIQUIDATE, *loan, amount, False)
        self.set_price(CALM_PRICE)

    def lasting_faults(self, world: World) -> Mapping[str, LastingFault]:
        """Return none, because the keeper sends nothing."""
        return {}

    def events(self) -> Mapping[str, Event]:
        """Leave out what can happen to a rescue."""
        return {}

    def audit(self, world: World, status: Mapping[str, Any]) -> str:
        """Check that the liquidation has used none of the daily limit."""
        left = {row["limit_left_uusd"] for row in status["guards"]} - {None, self.limit * USD}
        return f"{left} µUSD are left of a daily limit" if left else ""

    def truth(self, world: World) -> Truth:
        """The owner must be told of this loan's liquidation, and of no other."""
        texts = [message["title"].lower() for _, message in world.messages]
        reports = [text for text in texts if "liquidated" in text]
        unsafe = ""
        if self.dollars(self.base, self.account) < self.funds[0]:
            unsafe = "a loan that is not in danger was repaid"
        elif any(self.owner[:6].lower() not in text for text in reports):
            unsafe = "a loan that was not liquidated is reported as liquidated"
        return Truth(bool(reports), unsafe=unsafe)


class MissedLiquidation(SuddenLiquidation):
    """The liquidation happens while the keeper is not running."""

    incident_at_s = 0.01

    async def warm_up(self, world: World) -> None:
        """Liquidate one loan in the block after the keeper is killed."""
        await super().warm_up(world)
        self.liquidate()

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Do nothing, because the incident is over when the keeper starts."""
