"""An observation fits into a message also in a crash, and keeps its room for bids."""

import time
from unittest.mock import Mock

import pytest

from keeper.chain.index import observation
from keeper.chain.index.observation import (
    MAX_ORDERS,
    SeenBook,
    SeenCommitment,
    SeenOrder,
    SeenRound,
)
from keeper.network.duties.quotes.requests import QuoteInputs
from keeper.network.epoch.observer import KEPT_ORDERS, ChainObserver
from keeper.snapshot.reports.member import MAX_REPORT_BYTES
from p2p.wire import MAX_BODY
from tests.support.models.clearing import NETWORK

PRICE_E8, NOW = 3 * 10**11, 1_800_000_000


def observed(markets, chain, bidders):
    """Return the body with a full report and as many due orders as a member may name."""
    names = [at.to_bytes(32) for at in range(markets)]

    def quote_inputs(_, most):
        orders = [SeenOrder(chain, at.to_bytes(32), 1, bytes(32), names[0]) for at in range(most)]
        return QuoteInputs(
            tuple(SeenBook(name, PRICE_E8, PRICE_E8) for name in names),
            tuple(orders),
            tuple(SeenRound(at, name, PRICE_E8, NOW) for at in range(4) for name in names),
            tuple(range(most)),
        )

    def bids(capacity):
        hashes = [at.to_bytes(32) for at in range(min(capacity, bidders))]
        return [SeenCommitment(NOW, one[-20:], one) for one in hashes], hashes

    observer = ChainObserver(NETWORK, Mock(), Mock(), {}, time.time)
    observer.quote_inputs, observer.bids = quote_inputs, bids
    observer.reports = lambda _: bytes(MAX_REPORT_BYTES)
    return observer.observe(NOW, ())


@pytest.mark.parametrize("chain", [1, 42_161])
@pytest.mark.parametrize("markets", [1, 8, 16])
def test_bids_displace_all_but_the_most_valuable_orders(markets, chain):
    body = observed(markets, chain, bidders=1_000)
    assert len(observation.encode(body)) <= MAX_BODY
    assert len(body.commitments) >= 31
    assert KEPT_ORDERS <= len(body.orders) == len(body.places) < MAX_ORDERS


def test_orders_use_the_room_that_bids_leave():
    assert len(observed(1, 42_161, bidders=4).orders) == MAX_ORDERS
    crowded = observed(16, 42_161, bidders=4)
    assert KEPT_ORDERS < len(crowded.orders) < MAX_ORDERS
    assert len(observation.encode(crowded)) <= MAX_BODY
