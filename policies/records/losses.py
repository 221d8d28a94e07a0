"""Name the cause for which a keeper lost a task. The status, `tasks` and `explain` all use it."""

from enum import StrEnum

from policies.records.auction import AuctionRecord
from policies.records.bid_steps import BidSteps
from policies.records.format import NO_GAS_MESSAGE, UNFUNDED_MESSAGE, UncertifiedBid


class Loss(StrEnum):
    """Why a task went to another keeper, or to none. The values are metric labels."""

    OUTBID = "outbid"
    LOWERED = "lowered"
    SHARE_LIMIT = "share_limit"
    MISSED_TURN = "missed_turn"
    ABOVE_MAXIMUM = "above_maximum"
    SET_ASIDE = "set_aside"
    LATE = "late"
    NOT_CERTIFIED = "not_certified"
    NO_FUNDS = "no_funds"
    POLICY_FAULT = "policy_fault"
    SLOW_MACHINE = "slow_machine"
    REVERTED = "reverted"


LOSS_LABELS = {
    Loss.OUTBID: "Another keeper bid more",
    Loss.LOWERED: "No rival bid more, but this bid was lowered, usually to the free bond",
    Loss.SHARE_LIMIT: "It had more than its share of recent wins, and a rival's bid was close",
    Loss.MISSED_TURN: "It ranked last, because it had missed a turn",
    Loss.ABOVE_MAXIMUM: "The bid was above the task's bonus",
    Loss.SET_ASIDE: "The rules set the bid aside: too little free bond, or too many open awards",
    Loss.LATE: "Decided too late for the auction",
    Loss.NOT_CERTIFIED: "Bid not certified: this machine or its connection was too slow",
    Loss.NO_FUNDS: "Not enough free bond",
    Loss.POLICY_FAULT: "The policy had failed",
    Loss.SLOW_MACHINE: "This machine was too slow to run the policy",
    Loss.REVERTED: "The transaction reverted",
}


def loss_in(auction: AuctionRecord, keeper: bytes, steps: BidSteps | None = None) -> Loss | None:
    """Return why a keeper's bid did not win an auction, or None if it won or had no bid in it."""
    own, best = auction.bid_of(keeper), auction.bid_of(auction.winner)
    if keeper == auction.winner or (own is None and keeper not in auction.ranks):
        return None
    if own is None or best is None or not auction.id:  # an older record lacks the rules
        return Loss.OUTBID
    if own.price > auction.max_bid and not auction.desk:
        return Loss.ABOVE_MAXIMUM
    if min(own.price, auction.max_bid) <= best.price:
        asked = own.price if steps is None else steps.with_ample_bond
        return Loss.LOWERED if own.price < asked >= best.price else Loss.OUTBID
    if not own.counted:
        return Loss.SET_ASIDE
    return Loss.MISSED_TURN if keeper in auction.in_cooldown else Loss.SHARE_LIMIT


def is_tie(auction: AuctionRecord, keeper: bytes) -> bool:
    """Return whether a keeper's bid equals the winner's."""
    own, best = auction.bid_of(keeper), auction.bid_of(auction.winner)
    return own is not None and best is not None and own.price == best.price


def loss_text(loss: Loss, *, tied: bool) -> str:
    """Return the cause of one loss. The counts do not tell a tie from a higher bid."""
    return "An equal bid ranked first" if tied and loss is Loss.OUTBID else LOSS_LABELS[loss]


def loss_before(bid: UncertifiedBid) -> Loss:
    """Return why a bid did not enter its auction."""
    return Loss.NO_FUNDS if bid.cause in (UNFUNDED_MESSAGE, NO_GAS_MESSAGE) else Loss.NOT_CERTIFIED
