"""Check that the owner can pay for the transactions of a protection before they are due."""

from keeper.trader.account.state import MarginAccountState
from keeper.trader.connection.session import Connection
from keeper.trader.intents.steps import MonitorStep
from keeper.trader.vault.settler import lacks_gas


def gas_warning(connection: Connection, step: MonitorStep, state: MarginAccountState) -> str:
    """Name the chains on which an action lacks gas. A deposit needs it on only one chain."""
    closes = list(state.positions) if step.terms.reduce else []
    if step.open_exits:
        closes += step.open_exits.positions(state)
    venues = {position.chain for position in closes}
    lacking = {chain for chain in venues if lacks_gas(connection, chain, "trade")}
    if step.terms.budget_uusd > step.progress.deposited_uusd:
        funded = {balance.chain for balance in state.balances if balance.wallet}
        if all(lacks_gas(connection, chain, "deposit") for chain in funded):
            lacking |= funded
    return "; ".join(
        f"the wallet has too little native token for gas on chain {chain}"
        for chain in sorted(lacking)
    )
