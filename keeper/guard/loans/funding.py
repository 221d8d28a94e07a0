"""Compute the amounts, approvals and texts that several funding sources share. No I/O."""

from dataclasses import replace

from keeper.bridges.known import chain_name
from keeper.bridges.port import BridgeCall
from keeper.chain.gas_estimates import CallKind
from keeper.common.abi import calldata
from keeper.common.units import ChainId
from keeper.guard.port import FundingSource
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.position import TokenPosition

UNLIMITED = 2**256 - 1
EXPIRY_WARNING_S = 7 * 86_400
"""An owner may need days to reach a hardware wallet, or the other signers of a Safe."""
APPROVE = "approve(address,uint256)"


def blocked_text(part: TokenPosition) -> str:
    """Return a clause if the venue does not accept a token now."""
    return part.blocked_reason and f"{part.symbol} {part.blocked_reason} at the venue"


def units_to_repay(debt: TokenPosition, amount: int) -> int:
    """Convert µUSD to token units. A whole debt gets a margin, because interest accrues."""
    return debt.units(amount) if amount < debt.value else debt.amount + debt.amount // 1_000 + 1


def approvals(
    call: BridgeCall, token: bytes, allowance: int, new_allowance: int
) -> list[BridgeCall]:
    """Return the transactions that set an allowance. USDT accepts a new one only after a reset."""
    steps = (0, new_allowance) if allowance else (new_allowance,)
    return [BridgeCall(call.chain, token, calldata(APPROVE, call.to, step)) for step in steps]


def missing_gas(balances: Balances, chain: ChainId, limit: int = 0) -> str:
    """Return a clause if the guard's account cannot pay for a gas limit now.

    The default is the limit of a repayment with its approval.
    """
    limit = limit or balances.gas.limit(chain, CallKind.APPROVAL, CallKind.REPAYMENT)
    need = balances.gas_need(chain, limit)
    # The executor lowers the tip to what the balance pays.
    is_short = replace(need, price=balances.funds[chain].base_fee or need.price).is_short_now
    return f"the guard's account lacks gas on {chain_name(chain)}" if is_short else ""


def with_refusal(source: FundingSource, refusal: str) -> FundingSource:
    """Add a warning to a source with large transactions, if endpoints may refuse those."""
    if source.warning or not refusal:
        return source
    return replace(source, warning=f"endpoints may refuse {source.name}: {refusal}")
