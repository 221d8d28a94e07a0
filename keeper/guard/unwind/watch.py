"""Notice in every reading the changes that can make an unwind order fail. It does no I/O."""

from collections.abc import Mapping

from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.guard.unwind.check import SIZE_DIVISORS
from keeper.guard.unwind.order import SignedOrder
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import Position, TokenPosition, find_token


def reads(signed: SignedOrder, market: LendingMarket) -> list[Call]:
    """Return the reads of the owner's permission, and of the pool's cash in both tokens."""
    if not isinstance(market, AaveMarket):
        return []
    cash = *market.cash_reads(signed.order.collateral), *market.cash_reads(signed.order.debt)
    return [*_permission_reads(signed), *cash]


def conditions(
    signed: SignedOrder, market: LendingMarket, position: Position, outputs: Mapping[Call, bytes]
) -> tuple[object, ...]:
    """Return a value that changes when the order needs a new quote."""
    if not isinstance(market, AaveMarket):
        return ()

    def sizes_in_cash(part: TokenPosition) -> int:
        answers = filter(None, map(outputs.get, market.cash_reads(part.token)))
        cash = min((int.from_bytes(answer[:32]) for answer in answers), default=part.amount)
        return sum(cash >= part.amount // divisor for divisor in SIZE_DIVISORS)

    sold = find_token(position.collaterals, signed.order.collateral)
    debt = find_token(position.debts, signed.order.debt)
    cash = (sizes_in_cash(part) for part in (sold, debt) if part)
    return *map(outputs.get, _permission_reads(signed)), *cash


def _permission_reads(signed: SignedOrder) -> list[Call]:
    owner = signed.order.owner
    allowance = Call(signed.share, calldata("allowance(address,address)", owner, signed.helper))
    return [allowance, Call(signed.helper, calldata("nonces(address)", owner))]
