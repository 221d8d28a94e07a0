"""The dashboard of a standalone keeper without alerts."""

from pathlib import Path
from typing import Any

import pytest

from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.liquidator.dashboard import venue_summary
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.receipts import record_liquidation
from keeper.node.monitoring.gas_balance import GasBalanceMonitor
from keeper.settings.config import Config
from keeper.settings.sections import Http, NodeSection
from keeper.standalone.dashboard import StandaloneDashboard
from keeper.transactions.ledger import TransactionLedger
from policies.records.format import ReceiptEntry

READ = {"head": 7, "final": 5, "trouble": ""}
DESK = {"venue": "here", "trouble": "", "notes": "", "predicted_uusd": 154_790_000}


@pytest.mark.parametrize(
    ("desk", "said"),
    [
        ({"acts": {"refused": 2}}, ""),
        ({"acts": {"succeeded": 1}}, ""),
        (
            {"acts": {"recorded": 1, "refused": 2}, "notes": "create the helper first"},
            " In shadow mode it liquidates nothing: 1 liquidation would have earned $154.79."
            " Here: create the helper first.",
        ),
        (
            {"acts": {}, "auction": {"updates": 41, "bids": {"told": 2}, "realised_uusd": 0}},
            " Here: 41 auctioned price updates seen, bids: 2 would have been sent.",
        ),
    ],
)
def test_unsent_liquidations_report_their_predicted_profit(desk: dict[str, Any], said: str) -> None:
    store = Store(":memory:")
    modes = {"liquidation": "shadow"}
    config = Config(home=Path(), node=NodeSection("live"), http=Http(1), chains={}, modes=modes)
    owner = StandaloneDashboard(
        config, bytes(20), [ChainId(1)], dict, GasBalanceMonitor({}, {}),
        lambda: [{**DESK, **desk}],
        EventLog(store), TransactionLedger(store),
    )  # fmt: skip
    assert owner.name().endswith(", live mode, liquidation in shadow mode")
    assert owner.status_sentence() == "It follows 1 chain and works on 1 venue." + said


def test_liquidation_earnings_are_recorded_and_shown() -> None:
    store = Store(":memory:")
    config = Config(home=Path(), node=NodeSection("live"), http=Http(1), chains={})
    event_log = EventLog(store)
    owner = StandaloneDashboard(
        config, bytes(20), [ChainId(8453)], lambda _: {**READ}, GasBalanceMonitor({}, {}), list,
        event_log, TransactionLedger(store),
    )  # fmt: skip
    gas = (1, 200_000, 10**9)
    for entry in (
        ReceiptEntry(b"t", "liquidate", 8453, b"\1" * 32, *gas, 0, 0),
        ReceiptEntry(b"t", "swap", 8453, b"\2" * 32, *gas, 90_000_000, 85_000_000),
    ):
        owner.on_record_entry(entry)
        owner.on_record_entry(entry)  # as after a restart
    money = owner.sections(0.0)["money"]
    assert money["say"] == "Earned $85.00 after costs since this keeper was set up."
    (rows,) = event_log.newest(9)
    assert (rows["text"], rows["uusd"]) == ("Your keeper liquidated a borrower on Base", 85_000_000)


def test_a_reverted_liquidation_is_logged_as_a_failure() -> None:
    event_log = EventLog(Store(":memory:"))
    reverted = ReceiptEntry(
        b"t", "liquidate", 8453, b"\1" * 32, status=0, gas_used=200_000, gas_price=10**9,
        predicted=90_000_000, realised=-600_000,
    )  # fmt: skip
    record_liquidation(event_log, reverted)
    (row,) = event_log.newest(9)
    assert (row["text"], row["state"], row["uusd"]) == (
        "A liquidation on Base failed", "soon", -600_000,
    )  # fmt: skip


def test_a_venue_is_summarized_in_one_line() -> None:
    bids = {"sent": 3, "won": 1, "lost": 2}
    desk = {
        **DESK, "people": 1_200, "near": 14, "acts": {"succeeded": 2}, "realised_uusd": 150_000_000,
        "kept_uusd": 0, "auction": {"updates": 9, "bids": bids, "realised_uusd": 12_000_000},
    }  # fmt: skip
    assert venue_summary(desk) == (
        "1,200 borrowers known, 14 near liquidation; 2 succeeded; $150.00 earned of $154.79"
        " expected; 9 auctioned price updates seen, bids: 1 won, 2 lost, $12.00 earned from bids"
    )
    assert venue_summary({"venue": "there", "trouble": "no pool"}) == "not opened yet: no pool"
