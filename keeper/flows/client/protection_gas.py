"""Check that the owner can pay for the transactions of a protection before they are due."""

from keeper.flows.client.account import MarginAccountState
from keeper.flows.client.connection import Connection
from keeper.flows.client.intent import IntentStep
from keeper.flows.client.price_exits import PriceExits
from keeper.flows.client.settler import lacks_gas


def gas_warning(connection: Connection, step: IntentStep, state: MarginAccountState) -> str:
    """Name the chains on which an action lacks gas. A deposit needs it on only one chain."""
    terms, result = step.terms, step.result
    closes = list(state.positions) if terms.get("reduce") else []
    if "exits" in terms and "exit" not in result:
        closes += PriceExits(**terms["exits"]).positions(state)
    venues = {position.chain for position in closes}
    lacking = {chain for chain in venues if lacks_gas(connection, chain, "trade")}
    if terms.get("budget_uusd", 0) > result.get("deposited_uusd", 0):
        funded = {balance.chain for balance in state.balances if balance.wallet}
        if all(lacks_gas(connection, chain, "deposit") for chain in funded):
            lacking |= funded
    return "; ".join(
        f"the wallet has too little native token for gas on chain {chain}"
        for chain in sorted(lacking)
    )
