"""The result of checking an unwind order: how much it can repay now, and the calls that do it.

A hedge order has `max_sold` set. `signed.share` is the collateral's aToken, and `slip_bps` is the
order's maximum slippage.

An order applies below the health factor `below_ppm`, and must not raise it over `above_ppm`.
An offer sells in the sandbox (`route`), over a Uniswap router (`path`), or else in a flash swap.
"""

from dataclasses import dataclass, replace

from keeper.bridges.port import BridgeCall
from keeper.common.units import PPM, ChainId
from keeper.guard.loans.liquidity import Liquidity
from keeper.guard.unwind.order import (
    UNLIMITED,
    SignedOrder,
    UnwindOrder,
    unwind_call,
)
from keeper.guard.unwind.routes import SaleAttempt, SaleOffer, SandboxSale
from keeper.venues.loans.position import Position, TokenPosition, find_token, to_unwind

_PRICE_MARGIN_PPM = 5_000
"""A sale may be this much cheaper than quoted without lifting the health factor over the limit."""
_HEALTH_MARGIN_PPM = 2_000
POSITION_CHANGED = "the position no longer has the order's debt and collateral"


@dataclass(frozen=True, slots=True)
class UnwindQuote:
    """The result of checking an order against the chain.

    Args:
        chain, signed: the order and its chain.
        reason: why the order is unusable; empty if it is usable.
        offers: the sizes that fit the order's slippage, smallest first.
        needs_permit: the permit has not been submitted yet.
        router02: whether the router is a SwapRouter02.
        gas: of the simulated unwind; 0 if it could not be simulated.
        whole_only: the venue releases the collateral only if the whole debt is repaid.
        warning: a limitation that leaves the order usable.
        proceeds: the debt token with an amount of zero, for a hedge order of a repaid loan.
        sale: makes the calls of offers that sell in the sandbox.
        sender: the account that sends the unwind.
        unbound: a clause if the sales are not bound to their quotes.
        liquidity: the pools on which it rests.
    """

    chain: ChainId
    signed: SignedOrder
    reason: str = ""
    offers: tuple[SaleOffer, ...] = ()
    needs_permit: bool = False
    router02: bool = True
    gas: int = 0
    whole_only: bool = False
    warning: str = ""
    proceeds: TokenPosition | None = None
    sale: SandboxSale | None = None
    sender: bytes = b""
    unbound: str = ""
    liquidity: tuple[Liquidity, ...] = ()

    @property
    def capacity(self) -> int:
        """Debt token units that one unwind can raise within the order's slippage."""
        return self.offers[-1].amount if self.offers and not self.reason else 0

    @property
    def cost_ppm(self) -> int:
        """The cost of selling `capacity`, relative to the oracle price; never negative."""
        return max(self.offers[-1].cost_ppm, 0) if self.offers else 0

    @property
    def surplus_ppm(self) -> int:
        """The collateral that a sale takes beyond its cost, and whose value goes to the owner."""
        takes_all = any(offer.path or offer.route for offer in self.offers)
        return max(self.signed.order.slip_bps * 100 - self.cost_ppm, 0) if takes_all else 0

    def debt_of(self, position: Position) -> TokenPosition | None:
        """Return the position's debt in the order's token. For a hedge order it may be zero."""
        return find_token(position.debts, self.signed.order.debt) or self.proceeds

    def value(self, position: Position) -> int:
        """Return the µUSD that one unwind can raise now, apart from the health factor limits."""
        if (debt := self.debt_of(position)) is None:
            return 0
        closing = debt.value if self.can_close(position) else 0
        if self.signed.order.max_sold:
            return max(closing, debt.value_of(self.max_repay(position)))
        return closing or debt.value_of(self.capacity)

    def max_repay(self, position: Position) -> int:
        """Return the units that can be raised now without exceeding the order's limits."""
        order = self.signed.order
        debt, sold = self.debt_of(position), find_token(position.collaterals, order.collateral)
        if debt is None or sold is None or not self.capacity:
            return 0
        if sells_beyond_debt(order, position):
            return min(self.capacity, worst_case_proceeds(order, debt, sold))
        if self.whole_only:
            return debt.amount if self.can_close(position) else 0
        # A cheaper sale raises the health factor more, so assume the cheapest one. Except in a
        # flash swap, the helper withdraws all that the slippage allows; the owner gets the rest.
        costs = (
            order.slip_bps * 100 if offer.path or offer.route else offer.cost_ppm
            for offer in self.offers
        )
        cost = min(costs) - _PRICE_MARGIN_PPM
        ceiling = order.above_ppm - _HEALTH_MARGIN_PPM
        # The µUSD of debt whose repayment raises the health factor to the ceiling.
        value = to_unwind(position.debt, position.health_ppm, ceiling, sold.threshold_ppm, cost)
        return min(debt.units(value), debt.amount, self.capacity)

    def can_close(self, position: Position) -> bool:
        """Return whether one unwind may and can repay the account's whole debt."""
        order = self.signed.order
        allowed = order.allow_full and len(position.debts) == 1
        # Interest accrues after the quote.
        return allowed and self.capacity * 1001 // 1000 >= position.debts[0].amount

    async def calls(
        self, position: Position, amount: int, attempt: SaleAttempt | None = None
    ) -> tuple[BridgeCall, ...]:
        """Return the transactions that repay an amount, reduced to `max_repay`; none if it is 0.

        A sale in the sandbox is quoted again first.

        Raises:
            ValueError: that request failed.
        """
        owed = sum(debt.amount for debt in position.debts)
        if min(amount, self.max_repay(position)) > owed + owed // 1000:
            amount = min(amount, self.max_repay(position))  # a hedge order, beyond the debt
        elif self.can_close(position) and (self.whole_only or amount >= owed):
            amount = UNLIMITED  # the contract repays the debt including the latest interest
        else:
            amount = min(amount, self.max_repay(position))
        if amount <= 0:
            return ()
        attempt = attempt or SaleAttempt()
        data = await self.routed_call_data(self.signed, position, amount, self.sender, attempt)
        return (BridgeCall(self.chain, self.signed.helper, data),)

    async def routed_call_data(
        self,
        signed: SignedOrder,
        position: Position,
        amount: int,
        sender: bytes,
        attempt: SaleAttempt | None = None,
    ) -> bytes:
        """Return `call_data`, together with the calls of the sender's sandbox if it needs them.

        Raises:
            ValueError: the route failed.
        """
        data, debt = self.call_data(signed, amount), self.debt_of(position)
        route = self._offer(amount).route
        sold = find_token(position.collaterals, signed.order.collateral)
        if route is None:
            return data
        if self.sale is None or debt is None or sold is None:
            raise ValueError(POSITION_CHANGED)
        sale = replace(self.sale, debt=debt, sold=sold)  # at the latest oracle prices
        units = debt.amount if amount == UNLIMITED else amount
        return await sale.call_data(route, units, data, sender, attempt)

    def _offer(self, amount: int) -> SaleOffer:
        return next((offer for offer in self.offers if offer.amount >= amount), self.offers[-1])

    def call_data(self, signed: SignedOrder, amount: int) -> bytes:
        """Return the helper call for an amount, over the route quoted for the next larger size."""
        offer = self._offer(amount)
        return unwind_call(
            signed, amount, offer.venue, offer.path, router02=self.router02,
            with_permit=self.needs_permit,
        )  # fmt: skip


def sells_beyond_debt(order: UnwindOrder, position: Position) -> bool:
    """Return whether it is a hedge order, and no debt in another token needs the collateral."""
    return order.max_sold > 0 and all(debt.token == order.debt for debt in position.debts)


def oracle_price(order: UnwindOrder, position: Position) -> float:
    """Return the price of an order's collateral in its debt, or 0 if the position lacks one."""
    debt = find_token(position.debts, order.debt)
    sold = find_token(position.collaterals, order.collateral)
    return sold.price / debt.price if debt and sold and debt.price else 0


def worst_case_proceeds(order: UnwindOrder, debt: TokenPosition, sold: TokenPosition) -> int:
    """Return the debt token units that collateral raises at the order's worst price."""
    return max(debt.units(sold.value * PPM // (PPM + order.slip_bps * 100)) - 1, 0)
