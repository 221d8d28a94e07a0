"""The set-ups of a liquidator. The loan is a stranger's, and a profit is a negative loss."""

import trio

from tests.support.faults.defaults.loans import GAS, PAID_INIT, Borrower, sends
from tests.support.faults.defaults.user import Holdings, SetUp
from tests.support.faults.lives.market import MORPHO, WALLET


class Liquidator(Borrower):
    """Has a paid endpoint, and no rival."""

    keeps_exposure = True
    experts = ({"venue add": "--speed fast"},)

    async def open_position(self) -> None:
        """Let the stranger borrow."""
        await super().open_position()
        self.local = {**self.local, "venue add": "--set first_block=0"}

    def set_price(self, dollars: float) -> None:
        self.market.set_price(dollars)

    async def pass_minute(self) -> None:
        """Let the next close follow a liquidation at once, because a real price does not wait."""
        ether = self.market.loan(self.venue).ether
        with trio.move_on_after(60):
            while self.market.loan(self.venue).ether >= ether:  # noqa: ASYNC110  it polls the chain
                await trio.sleep(0.25)

    def holdings(self) -> Holdings:
        return self.funds()


class MorphoLiquidator(Liquidator):
    """The same at Morpho Blue."""

    venue = MORPHO


_ADD = PAID_INIT, "venue add $VENUE"
_ADD_MARKET = PAID_INIT, "venue add $VENUE --set markets=$MARKET"
_TOKENS = sends(WALLET, "operator", Liquidator.size)
"""Profits arrive in the debt's token, so an operator's account holds some."""

SET_UPS = (
    # docs/tutorials/first-liquidation.md
    SetUp("liquidator", Liquidator, (*_ADD, GAS, "mode live", "run")),
    SetUp("liquidator-tokens", Liquidator, (*_ADD, _TOKENS, GAS, "mode live", "run")),
    # docs/how-to/add-a-venue.md
    SetUp("liquidator-morpho", MorphoLiquidator, (*_ADD_MARKET, GAS, "mode live", "run")),
)
