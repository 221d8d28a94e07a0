"""Join a protection order with the prices of its loan at one reading."""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial

from keeper.chain.port import Call
from keeper.chain.reads import head_since
from keeper.common.abi import calldata
from keeper.common.amounts import approx_dollars
from keeper.common.units import PPM, USD
from keeper.guard.loans import funding
from keeper.guard.loans.funding import units_to_repay
from keeper.guard.loans.liquidity import Liquidity, read_liquidity
from keeper.guard.orders.funding.swaps import NO_PRICE
from keeper.guard.orders.funding.watched import OrderRehearsal, OrderView, WatchedOrder, priced_by
from keeper.guard.orders.model import (
    PRICE_SCALE,
    UNLIMITED,
    ZERO,
    OrderAction,
    ProtectionOrder,
    Source,
)
from keeper.guard.rescue import GuardedAccount
from keeper.venues.aave_v3.calls import FLASH_LOANS, first_word
from keeper.venues.aave_v3.flash_cash import FlashCash
from keeper.venues.block_reader import BlockReader, CachingReader
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import Position, TokenPosition, find_token
from keeper.venues.tokens import balance_read


@dataclass(frozen=True, slots=True)
class LoanOrder:
    """A protection order and its loan at one reading.

    Args:
        token: the price of what the order repays or supplies; None if the loan has no such part.
        unusable: why the order cannot be used, apart from its rehearsal.
        room, room_text: the asset units that the venue accepts as collateral, and a clause on that.
        doubt: why a stop loss is in doubt, or an empty string.
    """

    watched: WatchedOrder[ProtectionOrder]
    view: OrderView
    market: LendingMarket
    position: Position
    token: TokenPosition | None
    unusable: str
    room: int = UNLIMITED
    room_text: str = ""
    doubt: str = ""

    def within_cap(self, outputs: Mapping[Call, bytes]) -> LoanOrder:
        """Return an order that adds collateral with the limit that a reading shows at its venue."""
        market, token, supplies = self.market, self.token, self.order.action == OrderAction.SUPPLY
        if not (supplies and token and isinstance(market, AaveMarket)):
            return self
        if (found := market.supply_room(token.token, outputs)) is None:
            return self
        units, cause = found
        is_full = (value := token.value_of(units)) < USD
        amount = "no more" if is_full else f"only {approx_dollars(value)} more of"
        text = f"the venue accepts {amount} {token.symbol} because {cause}"
        room, unusable = units * PRICE_SCALE // self.view.price, self.unusable or text * is_full
        return replace(self, room=room, room_text=text, unusable=unusable)

    @property
    def order(self) -> ProtectionOrder:
        """The order without its signature."""
        return self.watched.order

    @property
    def swaps(self) -> bool:
        """Whether it exchanges its funds, so that its capacity depends on a pool."""
        return self.order.swaps

    @property
    def is_sale(self) -> bool:
        """Whether it sells the loan's collateral."""
        return self.order.terms.funds.source == Source.COLLATERAL

    @property
    def is_stop_due(self) -> bool:
        """Whether it is a stop loss that should sell now, even if it cannot."""
        is_armed = self.view.total_left > 0 and not self.doubt and self.view.unusable != NO_PRICE
        is_allowed = self.position.health_ppm < self.position.from_chain(self.order.below_ppm)
        return is_armed and is_allowed and self.view.price <= self.order.stop_price

    @property
    def asset(self) -> TokenPosition | None:
        """The price of the order's asset."""
        asset = self.order.terms.funds.asset
        return self.token and priced_by(self.token, asset, self.view.price, PRICE_SCALE)

    def amount_for(self, asset_units: int) -> int:
        """Return the token units that some asset units pay for, after the fee and any slippage."""
        slippage_ppm = self.order.slippage_ppm if self.order.swaps or self.is_sale else 0
        gross = asset_units * self.view.price * PPM // (PRICE_SCALE * (PPM + slippage_ppm))
        return gross - self.order.terms.limits.max_fee(gross)

    def value_for(self, asset_units: int) -> int:
        """Return `amount_for` in µUSD."""
        return self.token.value_of(self.amount_for(asset_units)) if self.token else 0

    @property
    def most_needed(self) -> int:
        """The asset units that the loan could need at once."""
        asset = self.asset
        if asset is None or self.token is None or self.order.action == OrderAction.CLOSE:
            return self.view.held
        value = self.token.value if self.order.action == OrderAction.REPAY else self.position.debt
        return asset.units(value + value // 20)

    @property
    def capacity(self) -> int:
        """The asset units that passed the rehearsal and that its limits and its venue allow."""
        return min(self.view.left, self.room, (self.watched.rehearsal or OrderRehearsal()).capacity)

    def debt_limitation(self, funds: int) -> str:
        """Return a clause if the order's debt is only a part of the loan, and below some µUSD."""
        debt = None if self.order.action == OrderAction.SUPPLY else self.token
        if debt is None or debt.value >= min(funds, self.position.debt // 2):
            return ""
        owed = approx_dollars(debt.value)
        return f"an order repays only {debt.symbol}, of which the loan owes {owed}"

    async def reader(self) -> BlockReader:
        """Return a reader of the newest block, or raise `RemoteFault`."""
        chain = self.market.chain
        return CachingReader(chain, await head_since(chain, self.view.block))

    @property
    def _flash_loan(self) -> tuple[AaveMarket, TokenPosition] | None:
        """The market and the debt of a sale at Aave. No other order borrows."""
        market, debt = self.market, self.token
        if self.is_sale and isinstance(market, AaveMarket) and debt and debt.amount:
            return market, debt
        return None

    async def flash_cash(self, reader: BlockReader | None = None) -> FlashCash:
        """Read what a sale can borrow, or raise `RemoteFault`."""
        if (borrowed := self._flash_loan) is None:
            return FlashCash()
        return await read_cash(*borrowed, reader or await self.reader())

    async def flash_liquidity(self, amount: int, reader: BlockReader) -> tuple[Liquidity, ...]:
        """Measure the cash that a sale of some token units borrows, or raise `RemoteFault`."""
        if (borrowed := self._flash_loan) is None:
            return ()
        cash, wanted = await measure_cash(*borrowed, reader), min(amount, borrowed[1].amount)
        return (cash.for_cash(min(int(cash.simulated), wanted), wanted),)


def loan_order(
    watched: WatchedOrder[ProtectionOrder],
    view: OrderView,
    account: GuardedAccount,
    market: LendingMarket,
    position: Position,
) -> LoanOrder:
    """Return an order with the prices of its loan, and with any reason why they do not match."""
    order = watched.order
    loan, asset = order.loan, order.terms.funds.asset
    parts = position.collaterals if order.action == OrderAction.SUPPLY else position.debts
    token, sold = find_token(parts, order.token), None
    if order.terms.funds.source == Source.COLLATERAL:
        sold = find_token(position.collaterals, asset)
        token = token if sold else None
    market_id = bytes.fromhex(account.venue.partition("/")[2].removeprefix("0x")) or bytes(32)
    actual = position.chain, market.contract, market_id, account.owner
    if (order.terms.chain, loan.venue, loan.market, loan.borrower) != actual:
        unusable = "the order is for another loan"
    elif position.from_chain(order.above_ppm) <= PPM:
        unusable = "the order cannot lift the health factor above 1"
    elif token is None:
        unusable = view.unusable or "the loan does not have the order's debt or collateral"
    else:
        blocked = (funding.blocked_text(part) for part in (token, sold) if part)
        unusable = next(filter(None, (view.unusable, *blocked)), "")
    if sold and position.debts:
        unusable = unusable or position.withdrawal_blocker(sold.symbol)
    return LoanOrder(watched, view, market, position, token, unusable)


async def read_cash(market: AaveMarket, debt: TokenPosition, reader: BlockReader) -> FlashCash:
    """Read the lenders' cash. A pool whose cash is unknown is taken to have enough.

    Raises:
        RemoteFault: the chain cannot be read.
    """
    pool, free = _cash(await reader(_reads(market, debt)), has_morpho=bool(market.morpho))
    lenders = "the pool or Morpho Blue" if market.morpho else "the pool"
    cash = approx_dollars(debt.value_of(min(max(pool, free), debt.amount)))
    shortage = f"{lenders} has only {cash} of {debt.symbol} in cash for a sale's flash loan"
    return FlashCash(units_to_repay(debt, debt.value), pool, free, market.morpho or ZERO, shortage)


async def measure_cash(market: AaveMarket, debt: TokenPosition, reader: BlockReader) -> Liquidity:
    """Measure the largest flash loan, or raise `RemoteFault`."""
    cash, loss = partial(_cash, has_morpho=bool(market.morpho)), "its flash lenders have less cash"
    return await read_liquidity(loss, _reads(market, debt), lambda row: max(cash(row)), reader)


def _reads(market: AaveMarket, debt: TokenPosition) -> list[Call]:
    free = [balance_read(debt.token, market.morpho)] if market.morpho else []
    configuration = Call(market.contract, calldata("getConfiguration(address)", debt.token))
    return [configuration, *market.cash_reads(debt.token), *free]


def _cash(outputs: Sequence[bytes], *, has_morpho: bool) -> tuple[int, int]:
    """Return the cash of the pool and of Morpho Blue. A reserve without flash loans has none."""
    configuration, *outputs = outputs
    of_pool, free = (outputs[:-1], first_word(outputs[-1])) if has_morpho else (outputs, 0)
    if configuration and not first_word(configuration) & FLASH_LOANS:
        return 0, free
    return min(map(first_word, filter(None, of_pool)), default=UNLIMITED), free
