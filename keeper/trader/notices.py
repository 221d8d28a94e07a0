"""Tell a trader of a near liquidation, a past one and a debt.

The page and the commands print these sentences as they are.
"""

from collections.abc import Callable, Sequence

from keeper.common.amounts import dollars, dollars_down, format_units
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import utc_time
from keeper.common.units import PPM, ceil_div, symbol_text
from keeper.flows.migration import collateral_shortfall
from keeper.settings.network import Token
from keeper.trader.account.discount import paying_value
from keeper.trader.account.figure_text import health_text, offer_text
from keeper.trader.account.state import MarginAccountState
from keeper.trader.account.statement import Missing, Statement, read_statement
from keeper.trader.connection.session import Connection
from keeper.trader.history.fills import HistoryEntry

NEAR_PPM, RESTORED_PPM = 1_500_000, 1_600_000
"""The health below which the trader is warned, and the one that the warning's remedy restores."""
SERIES_S = 3_600
"""Keepers liquidate a position in parts. Those of so many seconds are told together, unless the
trader has added to the position between them."""
CENT = 10_000


def danger_warning(statement: Statement, state: MarginAccountState) -> str:
    """Return a warning with its remedy if a liquidation is near. `state` has the prices."""
    margin = statement.margin()
    if (
        not (margin and margin.requirement and state.positions)
        or Missing.COINS in statement.unknown
    ):
        return ""
    if margin.health_ppm >= NEAR_PPM:
        return ""
    text = f"the health is {health_text(margin.health_ppm)}, and keepers liquidate below 1"
    prices = {held.market: held.liquidation_price_e8 for held in state.positions}
    if margin.healthy and (lines := [(name, e8) for name, e8 in prices.items() if e8]):
        text += ": " + " or ".join(f"at {dollars(e8 // 100)} in {name}" for name, e8 in lines)
    missing = collateral_shortfall(margin.equity, margin.requirement, RESTORED_PPM)
    parameters = statement.sealed.parameters
    dollar = parameters.margin.asset_of[parameters.clearing.settlement_assets[0]]
    deposit = ceil_div(missing * PPM, PPM - dollar.haircut_ppm)
    text += f". To restore {health_text(RESTORED_PPM)}, deposit {dollars(deposit)}"
    text += f" in {symbol_text(dollar.symbol)}"
    if margin.equity <= 0:  # a close would only turn the loss into a debt
        return text
    if len(state.positions) > 1:  # closing one side of a hedge lowers the health
        return f"{text}, or reduce the positions"
    (held,) = state.positions
    relief = margin.requirement * RESTORED_PPM // PPM - held.fees_uusd // 2
    size = ceil_div(abs(held.size) * missing, max(1, relief))
    step = 10 ** max(0, len(str(size)) - 3)
    size = min(abs(held.size), ceil_div(size, step) * step)
    return f"{text}, or close {offer_text(size, held.decimals)} {held.market}"


def debt_uusd(statement: Statement) -> int:
    """Return the µUSD of the account's losses that its collateral cannot pay."""
    if Missing.COINS in statement.unknown or statement.margin() is None:
        return 0
    results = sum(leg.quote for leg in statement.legs if not leg.size)
    results += min(0, sum(position.profit_uusd for position in statement.state.positions))
    debt = -results - paying_value(statement)
    return debt if debt >= CENT else 0


def debt_warning(statement: Statement) -> str:
    """Name the account's debt, if it has one."""
    if not (debt := debt_uusd(statement)):
        return ""
    return f"{_owes(debt)}. Keepers take that from the next deposit, unless they write it off first"


def deposit_warning(connection: Connection, token: Token, amount: int) -> str:
    """Say what a debt takes of a deposit, if the account has one or that is unknown."""
    try:
        statement = read_statement(connection, with_requests=False)
    except FlowkeeperError as error:  # another chain's outage must not prevent a deposit
        return f"it is unknown whether keepers take a debt from this deposit: {error}"
    if not (debt := debt_uusd(statement)):
        return ""
    value = amount * statement.newest.prices.get(token.asset, 0) // 10 ** (token.decimals + 2)
    rest = f"about {dollars_down(value - debt)}" if value > debt else "nothing"
    return f"{_owes(debt)}. Keepers take that from this deposit, and {rest} of it remains"


def _owes(debt: int) -> str:
    return f"the account owes {dollars(debt)}, because its losses have exceeded its collateral"


def liquidation_text(
    entries: Sequence[HistoryEntry], read: Callable[[], MarginAccountState]
) -> str:
    """Give the size and cost of the last liquidation among entries, and what remains today."""
    liquidations = [entry for entry in entries if entry.kind == "liquidation"]
    if not liquidations:
        return ""
    last = max(liquidations, key=lambda entry: entry.time)
    place = last.chain, last.market
    here = [entry for entry in entries if (entry.chain, entry.market) == place]
    openings = [entry.time for entry in here if entry.kind == "open"]
    since = max([last.time - SERIES_S, *(time for time in openings if time < last.time)])
    parts = [entry for entry in here if entry.kind == "liquidation" and entry.time > since]
    size = sum(abs(part.size or 0) for part in parts)
    amount = f"{format_units(size, last.decimals)} " if all(part.size for part in parts) else ""
    text = f"keepers liquidated {amount}{last.market} on chain {last.chain}"
    if amount and all(part.price_e8 for part in parts):
        price_e8 = sum(abs(part.size or 0) * (part.price_e8 or 0) for part in parts) // size
        text += f" at {'an average of ' if parts[1:] else ''}{dollars(price_e8 // 100)}"
    text += f" on {utc_time(last.time)}"
    costs = []
    if all(part.fee_uusd is not None for part in parts):
        costs.append(f"cost a bonus of {dollars(sum(part.fee_uusd or 0 for part in parts))}")
    if all(part.realised_uusd is not None for part in parts):
        result = sum(part.realised_uusd or 0 for part in parts)
        costs.append(f"realised a {'gain' if result > 0 else 'loss'} of {dollars(abs(result))}")
    text += f". That {', and '.join(costs)}" if costs else ""
    if any(time > last.time for time in openings):
        return text
    try:
        return f"{text}. {_remains_text(last, read())}"
    except FlowkeeperError as error:
        return f"{text}. It is unknown what remains there: {error}"


def _remains_text(entry: HistoryEntry, state: MarginAccountState) -> str:
    """Name the rest. A page reads the history rarely, so this has no figure that prices move."""
    for held in state.positions:
        if (held.chain, held.market) == (entry.chain, entry.market):
            size = offer_text(abs(held.size), held.decimals)
            return f"The account still holds {size} {held.market}"
    return "No position remains there"


def profit_text(state: MarginAccountState) -> str:
    """Give the account's profit, and apart from it the spread that a close may never pay."""
    if state.total_profit_uusd is None:
        return ""
    spread = sum(position.spread_uusd for position in state.positions)
    text = dollars(state.total_profit_uusd + spread)
    return f"{text}, or {dollars(spread)} less if you close at a quiet feed" if spread else text
