"""Book and log this keeper's liquidations at third-party venues.

`ReceiptEntry` is the record's entry for a receipt. In a liquidation's last receipt, `predicted` and
`realised` are the net profit in µUSD; in the others they are 0.
"""

from keeper.common.amounts import truncated_dollars
from keeper.common.formatting import chain_name, title
from keeper.common.timing.clock import CLOCK
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.income.transactions import book_venue_receipt
from keeper.node.monitoring.alerts import Urgency
from policies.records.format import ReceiptEntry


def record_liquidation(event_log: EventLog, entry: ReceiptEntry) -> None:
    """Book a receipt, and log its liquidation unless it is a preparatory step."""
    book_venue_receipt(event_log.income, entry)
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
