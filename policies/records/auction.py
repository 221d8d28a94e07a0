"""The record of one auction, which every keeper takes from the final view that awarded it.

It holds all that decided the auction, so `outcome` can decide it again with another bid.
Amounts are in µUSD. For an order or a duty, a bid and the price are rebates.
"""

from collections import deque
from collections.abc import Iterable, Mapping

import msgspec

from keeper.common.formulas.second_price import AuctionOutcome, EligibleBid, settle
from policies.api import MAX_AUCTIONS, PastAuction
from policies.records.bid_steps import BidSteps, SentBid

MAX_OWN_ROUNDS = 64
"""A round concludes within eight views, and a node can record an auction some views later."""


class AuctionRules(msgspec.Struct, frozen=True, array_like=True):
    """The governed parameters of an auction. The defaults are those of a new network.

    Args:
        ranks, recent_awards, share_ppm, rival_ppm: see `second_price.RankingRules`.
        reward_ppm: the share of a price that is paid out to the keepers that execute their awards.
    """

    ranks: int = 4
    recent_awards: int = 32
    share_ppm: int = 600_000
    rival_ppm: int = 0
    reward_ppm: int = 150_000


class AuctionBid(msgspec.Struct, frozen=True, array_like=True):
    """A revealed bid.

    Args:
        bidder: the keeper's address.
        price: the bid.
        round: the view in which its round opened.
        counted: false if the rules set it aside, for example because the bond did not cover it.
    """

    bidder: bytes
    price: int
    round: int
    counted: bool = True


class AuctionRecord(msgspec.Struct, frozen=True, tag="auction", omit_defaults=True):
    """One awarded auction.

    Args:
        id: the award's id: that of the liquidation task, of the order's award or of the duty.
        task: the id that bids and policies use: the position's or the order's. It can recur.
        view, at_ms: the view of the award, and its agreed time.
        ranks: the keepers that may execute the award, the winner first.
        price: what the winner pays.
        bids: the latest bid of each keeper, highest first.
        desk: empty for a liquidation, otherwise `format.ORDERS` or `format.DUTIES`.
        listed: the first view that listed the task.
        rounds: the rounds whose bids competed, oldest first.
        committed: the keepers whose commitments those rounds held, for any task.
        chain: where the award is executed.
        account, market: the position of a liquidation.
        value: of the position to close, the order's output or the duty's locked funds.
        reserve, max_bid: the lowest and the highest valid bid.
        tie_break: the bytes that order equal bids, if they are not `id`.
        recent: how many of the preceding awards each keeper had won.
        in_cooldown: the keepers that ranked last because they had missed a turn.
        rules: the parameters in force.
        lacks: why `bids` may be incomplete or unverified, or empty.
        mode: that of the recording keeper's policy for the desk; empty in records up to 0.4.0.
        bids_are_shares: whether the bids were sent as shares of the bonus. `bids` then holds what
            each came to at the awarded bonus, which is `max_bid`.
    """

    id: bytes
    task: bytes
    view: int
    at_ms: int
    ranks: tuple[bytes, ...]
    price: int
    bids: tuple[AuctionBid, ...] = ()
    desk: str = ""
    listed: int = 0
    rounds: tuple[int, ...] = ()
    committed: tuple[bytes, ...] = ()
    chain: int = 0
    account: bytes = b""
    market: bytes = b""
    value: int = 0
    reserve: int = 0
    max_bid: int = 0
    tie_break: bytes = b""
    recent: tuple[tuple[bytes, int], ...] = ()
    in_cooldown: tuple[bytes, ...] = ()
    rules: AuctionRules = AuctionRules()
    lacks: str = ""
    mode: str = ""
    bids_are_shares: bool = False

    @property
    def winner(self) -> bytes:
        """The keeper that won."""
        return self.ranks[0]

    def bid_of(self, keeper: bytes) -> AuctionBid | None:
        """Return a keeper's bid, or None."""
        return next((bid for bid in self.bids if bid.bidder == keeper), None)

    def shown_to(self, keeper: bytes) -> PastAuction:
        """Return the auction as a keeper's policy receives it."""
        bids = {bid.bidder: bid.price for bid in self.bids if bid.counted or bid.bidder == keeper}
        own_bid, won = bids.pop(keeper, None), self.winner == keeper
        return PastAuction(
            self.task, self.view, self.max_bid, self.price, won, own_bid, tuple(bids.items())
        )

    def outcome(
        self, bids: Iterable[AuctionBid], recent: Mapping[bytes, int] | None = None
    ) -> AuctionOutcome | None:
        """Return the ranks and the price with these bids, or None if none of them is valid.

        `recent` replaces the recorded wins. A rebate above the maximum counts as the maximum.
        """
        offers = [
            EligibleBid(bid.bidder, min(bid.price, self.max_bid), bid.bidder in self.in_cooldown)
            for bid in bids
            if bid.counted and (self.desk or bid.price <= self.max_bid)
        ]
        wins = dict(self.recent) if recent is None else recent
        return settle(self.tie_break or self.id, offers, self.reserve, wins, self.rules)


def past_auctions(
    auctions: Iterable[AuctionRecord], desk: str, keeper: bytes
) -> tuple[PastAuction, ...]:
    """Return the last auctions of a desk, for the view of a keeper's policy."""
    of_desk = [auction for auction in auctions if auction.desk == desk]
    return tuple(auction.shown_to(keeper) for auction in of_desk[-MAX_AUCTIONS:])


class OwnBids(msgspec.Struct, frozen=True, tag="own_bids", omit_defaults=True):
    """The (task, price) of the bids that this keeper committed to in a round.

    They follow from the latest decisions before this entry. A price is below the policy's if the
    node had to lower it to the task's bonus or to what the bond covers. `sent` has the details of
    the bids for liquidations, and is empty in records up to 0.6.0.
    """

    round: int
    bids: tuple[tuple[bytes, int], ...]
    sent: tuple[tuple[bytes, SentBid], ...] = ()


class OwnRounds:
    """The bids of a keeper's last rounds, which explain its bid in an auction."""

    def __init__(self) -> None:
        self._rounds = deque[OwnBids](maxlen=MAX_OWN_ROUNDS)

    def add(self, bids: OwnBids) -> None:
        """Remember the bids of a round."""
        self._rounds.appendleft(bids)

    def steps_in(self, auction: AuctionRecord, keeper: bytes) -> BidSteps | None:
        """Return the steps of the keeper's bid, or None if it had none or they are not known."""
        own = auction.bid_of(keeper)
        if own is None or not auction.bids_are_shares:
            return None
        bids = next((bids.sent for bids in self._rounds if bids.round == own.round), ())
        sent = dict(bids).get(auction.task)
        return None if sent is None else BidSteps(sent, auction.max_bid, own.price)
