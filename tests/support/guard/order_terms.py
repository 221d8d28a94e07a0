"""Orders with the usual terms of the guard's tests."""

from typing import Any

from keeper.common.units import ChainId
from keeper.guard.orders.model import (
    Funds,
    Loan,
    OrderAction,
    OrderLimits,
    ProtectionOrder,
    Terms,
)

USD = 10**6
UNTIL = 2**40
LIMITS = OrderLimits(daily=40_000 * USD, total=80_000 * USD, fee_fixed=2 * USD, fee_ppm=1_000)


def raw(address: str) -> bytes:
    return bytes.fromhex(address[2:])


def terms_of(
    chain: ChainId, owner: str, funds: Funds, *executors: str, limits: OrderLimits = LIMITS
) -> Terms:
    """Return terms that do not expire."""
    return Terms(chain, raw(owner), tuple(map(raw, executors)), funds, limits, UNTIL)


def repayment(terms: Terms, loan: Loan, token: bytes, **changes: Any) -> ProtectionOrder:
    """Return an order whose wide bounds would let two keepers repay one after the other."""
    fields: dict[str, Any] = {
        "action": OrderAction.REPAY,
        "below_ppm": 1_600_000,
        "above_ppm": 3_000_000,
    }
    return ProtectionOrder(terms, loan, token=token, **(fields | changes))
