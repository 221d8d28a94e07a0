"""Tell lenders and winners that their pool holds volatile tokens, such as WETH."""

from collections.abc import Iterator, Mapping

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import chain_name
from keeper.common.legs import LegKind
from keeper.common.units import ChainId
from keeper.contracts.records.positions import ledger_in, pool_account
from keeper.margin.batch import leg_values
from keeper.margin.cover import is_notable
from keeper.snapshot.clearing.balances import available_balances, min_transfer, paying_value
from keeper.snapshot.clearing.pools.pool_value import pool_payments, volatile_values
from keeper.snapshot.decision_fields import TransferFields, fields_of
from keeper.snapshot.decisions import Context


def token_warnings(context: Context, states: Mapping[str, bytes], account: bytes) -> Iterator[str]:
    """Yield a sentence for each loan and gain of an account that a pool's volatile tokens back."""
    ledger = ledger_in(states)
    paying = pool_payments(context.network, context.parameters, context.outstanding)
    for chain, cover in context.covers.items():
        held = volatile_values(context.network, context.parameters, context.book, paying, chain)
        if not is_notable(volatile := sum(held.values()), cover.value):
            continue
        name, tokens = f"the pool on {chain_name(chain)}", " and ".join(held)
        shares = ledger.pool_shares.get(chain)
        if shares and account in shares.lenders:
            own = volatile * shares.lenders[account].shares // max(1, shares.total)
            yield (
                f"your share of {name} includes {truncated_dollars(own)} of {tokens}: you bear"
                " that price risk, and can be paid in those tokens"
            )
        if _gain(context, chain, account) > _dollars(context, chain):
            text = f"{name} lacks the dollars for your gain, and pays the rest in {tokens}"
            is_sent = any(fields_of(one, TransferFields).to == account for one in paying)
            if not is_sent:
                yield f"{text}; that payment waits while your positions or credits need dollars"
            else:
                yield f"{text}, which secures less than dollars"


def _gain(context: Context, chain: ChainId, account: bytes) -> int:
    """Return an account's open and unpaid results at a venue; 0 without its margin."""
    legs = context.legs[account] if account in context.book.margins else ()
    rows = context.engine.rows(at for at in legs if (at.kind, at.chain) == (LegKind.PERP, chain))
    return sum(leg_values(row)[1] for row in rows)


def _dollars(context: Context, chain: ChainId) -> int:
    """Return the µUSD of a pool's settlement assets, and at least the smallest transfer."""
    clearing = context.parameters.clearing
    held = available_balances(context, {}).spendable(pool_account(context.network, chain), chain)
    dollars = sum(paying_value(at) for at in held if at.rank < len(clearing.settlement_assets))
    return max(dollars, min_transfer(context, chain))
