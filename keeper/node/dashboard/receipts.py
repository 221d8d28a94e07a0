"""What receipts say of a keeper's own acts: booked once, and those at venues told.

desk ─▶ record ─▶ Received ─┬▶ earned, after its gas
                            └▶ one happening an act, with its last receipt
"""

import time

from keeper.common.units import ceil_div
from keeper.node.dashboard.event_log import DashboardEvent, EarningKind, EventLog
from keeper.node.dashboard.formatting import chain_name, dollars, title
from keeper.node.monitoring.alerts import Urgency
from keeper.node.monitoring.gas_balance import GWEI
from policies.records.format import Received


def book(diary: EventLog, entry: Received, what: EarningKind = EarningKind.LIQUIDATIONS) -> None:
    """Book what a transaction brought, and what it paid for gas."""
    paid = ceil_div(entry.gas_used * entry.gas_price, GWEI)
    diary.earn(entry.hash, what, entry.realised, entry.chain, paid)


def tell_act(diary: EventLog, entry: Received) -> None:
    """Tell a liquidation at a venue; receipts of its first steps say nothing yet."""
    if not entry.predicted and not entry.realised:
        return
    diary.tell(
        DashboardEvent(
            f"receipt {entry.hash.hex()}",
            Urgency.FINE,
            f"Your keeper liquidated a borrower on {chain_name(entry.chain)}",
            "It repaid a debt at a venue, and took collateral for it.",
            uusd=entry.realised,
            facts=(
                ("Transaction", "0x" + entry.hash.hex()),
                ("Chain", title(chain_name(entry.chain))),
                ("Expected", dollars(entry.predicted)),
            ),
        ),
        int(time.time() * 1000),
    )
