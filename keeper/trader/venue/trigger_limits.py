"""Find the triggers that keepers do not execute, because they are too small for their gas."""

from dataclasses import dataclass

from keeper.chain.evm import codec
from keeper.common.amounts import dollars
from keeper.common.units import WEI_PRICE_PER_MICRO_USD, ChainId, symbol
from keeper.contracts.triggers import DUST_UUSD, GAS_LIMIT_PERCENT, gas_cap_uusd
from keeper.trader.account.order_queue import is_overdue
from keeper.trader.account.state import PendingTrade
from keeper.trader.account.statement import Statement
from keeper.trader.account.triggers import PositionTrigger
from keeper.trader.connection.session import Connection
from keeper.trader.venue.trigger_outlook import TriggerOutlook

FILL_GAS = 165_000, 195_000
"""A trigger's fill, which costs more than its firing, before and after the fork Amsterdam."""
_NATIVE_MARKETS = symbol("ETH-USD"), symbol("WETH")


@dataclass(frozen=True, slots=True)
class TriggerLimit:
    """Why keepers would not execute a trigger now, and the highest gas price that they pay for it.

    `max_gas_price_wei` is None if the network has no price of ether.
    """

    problem: str = ""
    max_gas_price_wei: int | None = None


def gwei_text(wei: int) -> str:
    """Return a gas price in words."""
    return f"{wei / 10**9:,.0f} gwei" if wei >= 10**11 else f"{wei / 10**9:.2g} gwei"


def limit_of(
    connection: Connection, outlook: TriggerOutlook, trigger: PositionTrigger
) -> TriggerLimit:
    """Compare the keepers' cap on a trigger's gas with its chain's present gas price."""
    return _limit(connection, outlook.statement, trigger.chain, outlook.closed_uusd(trigger))


def is_left_unfilled(connection: Connection, statement: Statement, trade: PendingTrade) -> bool:
    """Return whether a trade is a fired trigger's order that keepers do not fill now.

    The comparison with the gas price is an estimate, because members have their own fees and price
    of ether. An overdue order is therefore left whatever that comparison says.
    """
    if trade.placed_by != "trigger":
        return False
    ahead = [one for one in statement.state.pending if one.chain == trade.chain].index(trade)
    return is_overdue(connection, connection.chain(trade.chain), ahead) or bool(
        _limit(connection, statement, trade.chain, trade.notional_uusd).problem
    )


def _limit(
    connection: Connection, statement: Statement, chain: ChainId, closed_uusd: int
) -> TriggerLimit:
    if closed_uusd < DUST_UUSD:
        least = dollars(DUST_UUSD)
        return TriggerLimit(
            f"is not watched: keepers fire no trigger that closes less than {least}"
        )
    prices = statement.newest.prices
    native_e8 = next((prices[name] for name in _NATIVE_MARKETS if prices.get(name)), 0)
    if not native_e8:
        return TriggerLimit()
    gas = FILL_GAS[statement.heads[chain].amsterdam] * GAS_LIMIT_PERCENT // 100
    most = gas_cap_uusd(closed_uusd) * WEI_PRICE_PER_MICRO_USD // (gas * native_e8)
    present = connection.request(chain, "eth_gasPrice", decode=codec.quantity)
    if present <= most:
        return TriggerLimit(max_gas_price_wei=most)
    problem = (
        f"is not executed now: keepers pay at most {gwei_text(most)} for a close of this size, and"
        f" gas costs {gwei_text(present)}"
    )
    return TriggerLimit(problem, most)
