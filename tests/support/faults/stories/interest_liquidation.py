"""Interest alone makes a loan on Aave liquidatable. No price moves, and no event names the loan."""

import math
from collections.abc import Sequence

from keeper.common.abi import calldata
from keeper.devnet.protocols.aave import RATES
from tests.support.faults.stories.liquidations import AaveLiquidation
from tests.support.faults.stories.loans import raw
from tests.support.faults.world import World
from tests.support.protocols.lending import ETHER, USD

RIVAL_S = 3
"""A rival liquidates a loan this long after it can be liquidated."""
LENT, BORROWED = 50_000_000 * USD, 40_000_000 * USD
RATE_PER_S = RATES[2] / RATES[0] * BORROWED / LENT / (365 * 86_400)
"""The interest of USDC, which is 4.9 % a year."""


class InterestLiquidation(AaveLiquidation):
    """The loan is within 0.001 % of its liquidation from the start, as it would be for hours."""

    incident_at_s, calm_recovery_s = 70.0, RIVAL_S

    async def open_loans(self) -> Sequence[str]:
        """Let a large, safe loan raise the interest rate."""
        market = self.market
        whale = market.harness.accounts[3]
        await market.aave.borrow(whale, market.weth, 100_000 * ETHER, market.usdc, BORROWED)
        return await super().open_loans()

    def health(self, user: str) -> float:
        """Return a borrower's health factor with the interest up to the newest block."""
        self.base.advance()
        data = "0x" + calldata("getUserAccountData(address)", raw(user)).hex()
        call = {"to": self.market.aave.pool.address, "data": data}
        words = self.base.answer("eth_call", [call, "latest"], len(self.base.blocks) - 1)[2:]
        return int(words[320:], 16) / ETHER if int(words[64:128], 16) else math.inf

    def set_crossing(self, user: str, seconds: float) -> None:
        """Set the price at which interest makes a loan liquidatable after some time."""
        self.set_price(self.price / self.health(user) * (1 + seconds * RATE_PER_S))

    async def background(self, world: World) -> None:
        """Set the last price before the keeper has started."""
        self.set_crossing(self.borrowers[0], self.incident_at_s - 0.5)
        await super().background(world)

    async def incident(self, world: World, prices: Sequence[float]) -> None:
        """Only time passes."""
        self._fallen = True
