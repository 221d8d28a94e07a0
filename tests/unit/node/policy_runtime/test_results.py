"""Each task counts once, as a win or as a loss with its cause."""

from contextlib import closing

import pytest

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node.policy_runtime.results import PolicyResults
from policies.api import Act, Skip, Wide
from policies.records.auction import AuctionBid, AuctionRecord
from policies.records.format import (
    UNFUNDED_MESSAGE,
    Decided,
    ReceiptEntry,
    UncertifiedBid,
)

ME, RIVAL, TASK = b"m" * 20, b"r" * 20, b"t" * 32
LOST = AuctionRecord(b"a", TASK, 3, 0, (RIVAL,), 5)
OUTBID = AuctionRecord(b"a", TASK, 3, 0, (RIVAL,), 5, (AuctionBid(ME, 1, 1),))


def higher_bid(price=9, counted=True, **more):
    bids = AuctionBid(ME, price, 1, counted), AuctionBid(RIVAL, 8, 1)
    return AuctionRecord(b"a", TASK, 3, 0, (RIVAL,), 5, bids, max_bid=10, **more)


def decided(decision=None, fault="", desk=""):
    decisions = (decision or Act(TASK, 1, Wide(1), 1, ""),)
    return Decided(1, "mine", "mine", decisions, b"", fault, desk=desk)


def receipt(status, predicted, realised):
    return ReceiptEntry(TASK, "close", 1, b"h", status, 1, 1, predicted, realised)


@pytest.mark.parametrize(
    ("entries", "totals"),
    [
        ([decided(), decided(), LOST], {"bids": 1, "late": 1}),
        ([decided(), decided(), OUTBID], {"bids": 1, "outbid": 1}),
        ([decided(), UncertifiedBid(1, TASK, 1, "closed"), LOST], {"bids": 1, "not_certified": 1}),
        (
            [decided(), UncertifiedBid(1, TASK, 1, UNFUNDED_MESSAGE), LOST],
            {"bids": 1, "no_funds": 1},
        ),
        ([decided(), higher_bid(8)], {"bids": 1, "outbid": 1}),
        ([decided(), higher_bid()], {"bids": 1, "share_limit": 1}),
        ([decided(), higher_bid(in_cooldown=(ME,))], {"bids": 1, "missed_turn": 1}),
        ([decided(), higher_bid(counted=False)], {"bids": 1, "set_aside": 1}),
        ([decided(), higher_bid(11, counted=False)], {"bids": 1, "above_maximum": 1}),
        ([decided(Skip(TASK, ""), "exception: x"), LOST], {"policy_fault": 1}),
        ([decided(Skip(TASK, ""), "busy: x"), LOST], {"slow_machine": 1}),
        ([decided(Skip(TASK, "")), LOST], {}),
        (
            [decided(), AuctionRecord(b"a", TASK, 3, 0, (ME, RIVAL), 5), receipt(1, 9, 7)],
            {"bids": 1, "won": 1, "predicted": 9},
        ),
        ([decided(desk="aave"), receipt(0, 0, -2)], {"bids": 1, "reverted": 1}),
    ],
)
def test_a_task_is_counted_by_how_it_ended_and_is_remembered(entries, totals):
    with closing(Store(":memory:")) as store:
        results = PolicyResults(store, ME, Metrics(), lambda _: True, lambda: 7_200)
        for entry in entries:
            results.on_entry(entry)
        results.save()
        restarted = PolicyResults(store, ME, Metrics(), lambda _: True, lambda: 9_000)
    assert restarted.totals("liquidation") == totals
    assert restarted.hourly("predicted")[2] == totals.get("predicted", 0)
