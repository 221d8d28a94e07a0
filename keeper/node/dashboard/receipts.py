"""Record the earnings of this keeper's receipts, and log its liquidations at venues.

liquidator ───▶ record ─▶ ReceiptEntry ─┬▶ earnings, net of gas
                                        └▶ one event per liquidation, at its last receipt

`ReceiptEntry` is the record's entry for a receipt. In a liquidation's last receipt, `predicted` and
`realised` are the net profit in µUSD; in the others they are 0.
"""

from keeper.common.chain_facts import GWEI
from keeper.common.clock import CLOCK
from keeper.common.formatting import chain_name, title, truncated_dollars
from keeper.common.units import ceil_div
from keeper.node.dashboard.event_log import DashboardEvent, EarningKind, EventLog
from keeper.node.monitoring.alerts import Urgency
from policies.records.format import ReceiptEntry


def record_receipt(
    event_log: EventLog, entry: ReceiptEntry, kind: EarningKind = EarningKind.LIQUIDATIONS
) -> None:
    """Record a transaction's profit and its gas cost."""
    gas_gwei = ceil_div(entry.gas_used * entry.gas_price, GWEI)
    event_log.record_earning(entry.hash, kind, entry.realised, entry.chain, gas_gwei)


def record_liquidation(event_log: EventLog, entry: ReceiptEntry) -> None:
    """Log a liquidation at a venue. Receipts of its preparatory steps are ignored."""
    if not entry.predicted and not entry.realised:
        return
    where = chain_name(entry.chain)
    # The urgency `FINE` reports a success, and `SOON` is a warning.
    if entry.status:
        urgency, text = Urgency.FINE, f"Your keeper liquidated a borrower on {where}"
        explanation = "It repaid a debt at a venue, and took collateral for it."
    else:
        urgency, text = Urgency.SOON, f"A liquidation on {where} failed"
        explanation = "Its last transaction reverted."
    event_log.add(
        DashboardEvent(
            f"receipt {entry.hash.hex()}",
            urgency,
            text,
            explanation,
            uusd=entry.realised,
            facts=(
                ("Transaction", "0x" + entry.hash.hex()),
                ("Chain", title(where)),
                ("Expected", truncated_dollars(entry.predicted)),
            ),
        ),
        CLOCK.unix_ms(),
    )
