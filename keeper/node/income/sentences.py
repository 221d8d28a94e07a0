"""Word the income ledger's entries, for the terminal and for the dashboard's events."""

from keeper.common.amounts import dollars, truncated_dollars
from keeper.common.chains.facts import GWEI
from keeper.common.formatting import CHAINS, native_amount
from policies.records.income import IncomeKind


def liquidation_text(uusd: int, price: int) -> str:
    """Return what the execution of an award has earned, after its auction price."""
    if not (uusd or price):
        return "A liquidation closed nothing, so it earned no bonus and cost no price."
    verb = "Paid" if uusd < 0 else "Earned"
    amount = truncated_dollars(abs(uusd))
    return f"{verb} {amount} for a liquidation, after a price of {dollars(price)}."


def income_text(kind: str, chain: int, uusd: int, gwei: int, price: int) -> str:
    """Return the sentence of an entry that has a value."""
    amount = truncated_dollars(abs(uusd))
    if gwei:
        token = CHAINS[chain][1] if chain in CHAINS else "ETH"
        amount = f"{native_amount(abs(gwei) * GWEI)} {token} ({amount})"
    match kind:
        case IncomeKind.LIQUIDATIONS:
            return liquidation_text(uusd, price)
        case IncomeKind.DELIVERIES if uusd < 0:
            return f"Lost {amount} on an order."
        case IncomeKind.DELIVERIES:
            return f"Earned {amount} for an order, after a rebate of {dollars(price)}."
        case IncomeKind.PENALTIES:
            return f"A penalty took {amount} from the bond."
        case _:
            return f"{'Paid' if uusd < 0 else 'Earned'} {amount} in {kind.replace('_', ' ')}."
