"""Say how long the circuit breaker needs to pay out a pool's largest lender.

Only keepers know the lenders' shares, so the row assumes one lender who owns the whole pool.
"""

from functools import partial

from keeper.chain.evm.client import EvmChain
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import count
from keeper.contracts.records.positions import pool_account
from keeper.flows.vault_limits import amount_text, read_limits
from keeper.margin.withdrawal_limits import largest_payment, schedule
from keeper.network.deploy.contract_calls import view
from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.waits import expected_waits, wait_text
from keeper.transactions.sessions.session import Session

ROW = "largest lender"


async def lender_rows(session: Session, spec: NetworkSpec) -> dict[str, str]:
    """Return the row of the pool balance whose withdrawal takes longest."""
    payouts = []
    try:
        for chain in spec.chains:
            if chain.vault and not chain.ledger:
                payouts += await session.read(chain.id, partial(_payouts, spec=spec, chain=chain))
    except FlowkeeperError as error:
        return {ROW: f"not known, because a vault cannot be read: {error}"}
    return {ROW: max(payouts)[1] if payouts else "the pools hold no tokens yet"}


async def _payouts(
    client: EvmChain, spec: NetworkSpec, chain: ChainSpec
) -> list[tuple[float, str]]:
    """Return the seconds and a description for each token that a pool has in a chain's vault."""
    pools = [pool_account(spec, venue.id) for venue in spec.chains if venue.contract("Perps")]
    waits = expected_waits(spec)[chain.id]
    payouts = list[tuple[float, str]]()
    for token in chain.tokens:
        balances = [
            await view(client.endpoints, "Vault", chain.vault, "balance_of", pool, token.address)
            for pool in pools
        ]
        if not (amount := max(balances, default=0)):
            continue
        limits = await read_limits(client, spec=spec, chain=chain, token=token, waits=waits)
        parts = schedule(limits, amount)
        text = (
            f"a lender who owns a whole pool has {amount_text(amount, token)} on chain {chain.id}"
        )
        if sum(part.amount for part in parts) < amount:
            payouts.append((float("inf"), f"{text}, which only an exit without keepers can pay"))
            continue
        seconds = parts[-1].paid_at - limits.now
        text += f", and needs {wait_text(seconds)} to withdraw it in {count(len(parts), 'part')}"
        if (largest := largest_payment(limits, waits.decision_s)) is not None:
            text += f"; one payment is at most {amount_text(largest, token)}"
        payouts.append((seconds, text))
    return payouts
