"""State the condition under which the contract allows an order to be used. No I/O."""

from decimal import Context, Decimal

from keeper.common.formatting import ratio
from keeper.guard.orders.model import PRICE_SCALE, BridgeOrder, Order, ProtectionOrder
from keeper.venues.loans.position import Position, TokenPosition, find_token


def stop_price_text(order: ProtectionOrder, sold: TokenPosition, debt: TokenPosition) -> str:
    """Return a stop loss's price, such as `WETH at 1,650 USDC or less`."""
    price = (Decimal(order.stop_price) / PRICE_SCALE).scaleb(sold.decimals - debt.decimals)
    return f"{sold.symbol} at {price.normalize(Context(prec=6)):,f} {debt.symbol} or less"


def condition_text(order: Order, position: Position | None) -> str:
    """Return an order's condition in a few words. `position` is None at an exchange."""
    if isinstance(order, BridgeOrder):
        return "allowed at any time"
    if not order.stop_price:
        below_ppm = position.from_chain(order.below_ppm) if position else order.below_ppm
        return f"allowed below a health factor of {ratio(below_ppm)}"
    sold = position and find_token(position.collaterals, order.terms.funds.asset)
    debt = position and find_token(position.debts, order.token)
    if not (sold and debt):
        return "stop loss for tokens that the loan no longer has"
    return f"stop loss with {stop_price_text(order, sold, debt)}"
