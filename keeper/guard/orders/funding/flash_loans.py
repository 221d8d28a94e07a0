"""Read the cash of those who can lend the debt's token for a sale at Aave."""

from collections.abc import Sequence
from functools import partial

from keeper.chain.port import Call
from keeper.common.abi import calldata
from keeper.common.amounts import approx_dollars
from keeper.guard.loans.funding import units_to_repay
from keeper.guard.loans.liquidity import Liquidity, read_liquidity
from keeper.guard.orders.model import UNLIMITED, ZERO
from keeper.venues.aave_v3.calls import FLASH_LOANS, first_word
from keeper.venues.aave_v3.flash_cash import FlashCash
from keeper.venues.block_reader import BlockReader
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.position import TokenPosition
from keeper.venues.tokens import balance_read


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
