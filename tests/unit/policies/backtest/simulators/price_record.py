"""A record of prices and of equal traders, for the simulator of a network."""

from policies.api import COLLATERAL, PERP, USD
from policies.data.accounts import HoldingsFile
from policies.data.convert import write_ticks
from policies.data.holdings import AccountHolding
from policies.data.initial_state import ETH, PRICE_UNIT, USDC
from policies.records.format import RecordedMarket

STEP_MS = 20_000


def record_of(path, traders, prices, step_ms=STEP_MS):
    """Each trader has $10,000 and 20 ETH, as in docs/explanation/margin.md."""
    holdings = []
    for number in range(traders):
        account = number.to_bytes(32, "big")
        holdings.append(AccountHolding(account, USDC, COLLATERAL, 10_000 * USD))
        holdings.append(AccountHolding(account, ETH, PERP, 20 * 10**18))
    ticks = (
        RecordedMarket(at * step_ms, ((ETH, price * PRICE_UNIT), (USDC, PRICE_UNIT)))
        for at, price in enumerate(prices)
    )
    write_ticks(ticks, path, HoldingsFile("traders", holdings), {"seed": 1})
    return path
