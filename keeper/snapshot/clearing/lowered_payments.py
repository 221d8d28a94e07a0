"""Book what a transfer on a Bitcoin-family chain delivers, which can be less than was decided.

Fees can lower a payer's balance after the decision, and the payment is then only that balance
(settlement/bitcoin.py). The rest stays owed.
"""

from dataclasses import replace

from keeper.contracts.records.ledger import LossLedger, PendingTransfer
from keeper.snapshot.decision_fields import payment_of
from keeper.snapshot.decisions import Context


def with_paid_amounts(context: Context, ledger: LossLedger) -> LossLedger:
    """Return the ledger whose pending transfers settle the value of their payments."""
    if not any(spec.ledger for spec in context.network.chains):
        return ledger
    from keeper.snapshot.settlement.bitcoin import NAME, payments_of  # slow import

    paid = {
        payment.leaf: payment.payout.value
        for payments in payments_of(context.previous_states.get(NAME, b"")).values()
        for payment in payments
        if payment.payout
    }
    values = {
        decision.leaf: value * paid[decision.leaf] // payment_of(decision).amount
        for decision in (context.outstanding if paid else ())
        if decision.kind == "Transfer" and decision.leaf in paid
        for _, value in decision.holds
    }
    if not values:
        return ledger
    pending = (_settling(at, values[at.leaf]) if at.leaf in values else at for at in ledger.pending)
    return replace(ledger, pending=tuple(pending))


def _settling(transfer: PendingTransfer, value: int) -> PendingTransfer:
    """Return a transfer whose two opposite entries have this value."""
    entries = tuple((key, value if amount > 0 else -value) for key, amount in transfer.entries)
    return transfer if entries == transfer.entries else replace(transfer, entries=entries)
