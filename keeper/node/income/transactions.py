"""Book the gas of every mined transaction, and the liquidations at third-party venues."""

from keeper.node.income.ledger import MAX_BATCH, IncomeLedger, NativePrice, native_cost
from keeper.transactions.ledger import TransactionLedger
from policies.api import Kind
from policies.records.format import ReceiptEntry
from policies.records.income import IncomeEntry, IncomeKind


def book_gas(income: IncomeLedger, transactions: TransactionLedger, price: NativePrice) -> None:
    """Book the fees that were paid or undone since the last call, and value all native amounts."""
    cursor, entries = income.gas_cursor(), []
    last_event, payments = transactions.payments_after(cursor, MAX_BATCH)
    for paid in payments:
        # A bridge such as CCIP takes its fee as the transaction's value.
        bridge_fee = paid.value if paid.policy == Kind.ROUTING else 0
        gas = 0 if income.find(IncomeKind.LIQUIDATIONS, paid.transaction) else paid.fee
        for kind, wei in ((IncomeKind.GAS, gas), (IncomeKind.ROUTING_BRIDGE_FEES, bridge_fee)):
            if wei:
                entries.append(native_cost(kind, paid.transaction, paid.policy, paid.chain, wei))
            else:
                income.cancel(kind, paid.transaction)
    if last_event != cursor:
        income.book_gas(entries, last_event)
    income.value(price)


def book_venue_receipt(income: IncomeLedger, receipt: ReceiptEntry) -> None:
    """Book a transaction of the liquidator. Its result is net of gas, at the venue's prices."""
    kind = IncomeKind.LIQUIDATIONS
    income.book(IncomeEntry(kind, receipt.hash, receipt.realised, Kind.LIQUIDATION, receipt.chain))
    income.cancel(IncomeKind.GAS, receipt.hash)
