"""Auction orders among simulated fillers. The network's own rule ranks the bids and sets the price.

Every bid arrives in time, every bond suffices, and every winner delivers at once.
"""

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import msgspec

from policies.api import MAX_AUCTIONS, USD, Order, PastAuction
from policies.backtest.rival_policies import RunningRival
from policies.backtest.routing.funds import SimulatedFunds
from policies.records.auction import AuctionBid, AuctionRecord
from policies.records.format import ORDERS

MIN_INPUT, AUCTION_MS = 10 * USD, 60_000
"""A network auctions an order from this size, and for this long. Otherwise it has no rebate."""


@dataclass(slots=True, eq=False)
class SimulatedFiller:
    """A keeper that fills orders. `policy` is None for the tested one."""

    name: str
    address: bytes
    funds: SimulatedFunds
    policy: RunningRival | None
    auctions: tuple[PastAuction, ...] = ()


def as_offered(order: Order, waited_ms: int) -> Order:
    """Return an order as a filling policy sees it, some time after it became final."""
    spread = int(order.given_amount - order.asked_amount)
    if spread <= 0 or order.given_amount < MIN_INPUT or waited_ms > AUCTION_MS:
        return order
    return msgspec.structs.replace(order, auctioned=True, max_rebate=spread)


def award(
    order: Order,
    bids: Mapping[SimulatedFiller, int],
    fillers: Sequence[SimulatedFiller],
    view: int,
    seed: int,
) -> tuple[SimulatedFiller, int]:
    """Return an offered order's winner and rebate, and show its auction to all fillers."""
    by_address = {filler.address: filler for filler in bids}
    revealed = tuple(
        AuctionBid(filler.address, min(price, order.max_rebate), view)
        for filler, price in sorted(bids.items(), key=lambda bid: -bid[1])
    )
    auction = AuctionRecord(
        order.order + b"%d" % seed, order.order, view, at_ms=0, ranks=(), price=0, bids=revealed,
        desk=ORDERS, max_bid=order.max_rebate,
    )  # fmt: skip
    outcome = auction.outcome(revealed)
    assert outcome is not None, "an order has no reserve"
    auction = msgspec.structs.replace(auction, ranks=outcome.ranks, price=outcome.price)
    for filler in fillers if order.auctioned else ():
        filler.auctions = (*filler.auctions[1 - MAX_AUCTIONS :], auction.shown_to(filler.address))
    return by_address[auction.winner], auction.price
