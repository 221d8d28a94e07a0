"""Book what a transfer on a Bitcoin-family chain delivers, which can be less than was decided.

Fees can lower a payer's balance after the decision, and the payment is then only that balance
(settlement/bitcoin.py). The rest stays owed, as does a transfer that no coins can pay.
"""

from dataclasses import replace

from keeper.common.units import ceil_div
from keeper.contracts.records.ledger import LossLedger, PendingTransfer
from keeper.contracts.records.vault import balance
from keeper.snapshot.bitcoin import stranded_balance
from keeper.snapshot.decision_fields import payment_of
from keeper.snapshot.decisions import Context, Decision


def with_paid_amounts(context: Context, ledger: LossLedger) -> LossLedger:
    """Return the ledger whose pending transfers settle the value of their payments."""
    if not any(spec.ledger for spec in context.network.chains):
        return ledger
    from keeper.snapshot.settlement.bitcoin import coin_payments_in  # slow import

    paid = {
        payment.leaf: payment.payout.value
        for payments in coin_payments_in(context.previous_states).values()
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


def without_ended(context: Context, ledger: LossLedger) -> LossLedger:
    """Return the ledger without the transfers that no coins can pay.

    A leaving lender loses the stranded part of its share of a pool's coins. The other lenders would
    otherwise pay that part in dollars.
    """
    ended = {decision.leaf: decision for decision in context.stranded.ended}
    if not ended:
        return ledger
    pending = list(ledger.pending)
    for at, transfer in enumerate(pending):
        if transfer.is_in_kind and transfer.leaf in ended:
            value = max(amount for _, amount in transfer.entries)
            lost = _stranded_part(context, ended[transfer.leaf], value)
            ledger = ledger.book(_settling(transfer, lost).entries)
            pending[at] = _settling(transfer, value - lost)
    return replace(ledger, pending=tuple(pending)).without(ended)


def _stranded_part(context: Context, transfer: Decision, value: int) -> int:
    """Return the same fraction of a value as is stranded of the payer's balance."""
    spec, payment = context.network.chain(transfer.chain), payment_of(transfer)
    held = balance(spec, context.tables[spec.id], payment.account, payment.token)
    return ceil_div(value * stranded_balance(context, spec, payment.account), max(1, held))


def _settling(transfer: PendingTransfer, value: int) -> PendingTransfer:
    """Return a transfer whose two opposite entries have this value."""
    entries = tuple((key, value if amount > 0 else -value) for key, amount in transfer.entries)
    return transfer if entries == transfer.entries else replace(transfer, entries=entries)
