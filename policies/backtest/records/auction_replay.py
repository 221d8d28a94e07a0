"""Decide a keeper's recorded auctions again, with a tested policy's bids in place of its own.

    the tested policy's acts ─▶ its bid in each round ─┐
    the keeper's acts and the bids that it sent ───────┼─▶ AuctionRecord.outcome
    the other keepers' revealed bids ──────────────────┘

The tested policy has the keeper's delays and funds. If the keeper's bid was late, left out, lowered
or set aside, so is the tested policy's. On a keeper that is not live, it bids in every round.
Where bids are shares, a bid that is not fixed follows the bonus from its view to the award.
"""

from collections import Counter, deque
from collections.abc import Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from keeper.common.formulas.second_price import AuctionOutcome
from keeper.common.units import PPM
from policies.api import MAX_AUCTIONS, Act, MarketView, PastAuction
from policies.records.auction import AuctionBid, AuctionRecord, OwnBids
from policies.records.bid_steps import sent_bid
from policies.records.format import Decided, Entry, UncertifiedBid
from policies.records.older_auctions import LACKS_WINNING_BID

MAX_VIEWS = 64
"""Views and rounds that are remembered. A round concludes within eight views."""
ROUNDING_PPM = 100
"""A share that is computed from a view differs from the node's by less than this."""


@dataclass(frozen=True, slots=True)
class ReplayedAuction:
    """How an auction would have ended for the tested policy."""

    auction: AuctionRecord
    act: Act | None = None
    """The policy's act on the task, whether or not its bid entered the auction.

    If it entered as a share, its price and profit are those at the awarded bonus.
    """
    outcome: AuctionOutcome | None = None
    """None if no valid bid remains."""
    won: bool = False
    is_certain: bool = True
    """False if an older record lacks what would decide the auction."""
    by_fallback: bool = False
    """Whether the built-in fallback made the keeper's own bid, as its policy gave no answer."""


@dataclass(slots=True)
class _ViewActs:
    """The acts on one view."""

    number: int
    acts: dict[bytes, Act | None]
    """The tested policy's, for each task that the view offered."""
    bonuses: Mapping[bytes, int]
    recorded: dict[bytes, Act] = field(default_factory=dict)
    """The keeper's own."""
    by_fallback: bool = False

    def at_award(self, auction: AuctionRecord, act: Act) -> int:
        """Return what a bid on this view comes to in an auction, if the free bond covers it."""
        seen_bonus = self.bonuses.get(auction.task, 0)
        if not (auction.bids_are_shares and seen_bonus):
            return min(act.price, auction.max_bid)
        return sent_bid(act.price, seen_bonus, is_fixed=bool(act.fixed)).scaled_to(auction.max_bid)


class AuctionReplay:
    """The auctions of one desk, which is that of liquidations, of orders or of duties."""

    def __init__(self, keeper: bytes) -> None:
        self.keeper = keeper
        self._views = deque[_ViewActs](maxlen=MAX_VIEWS)
        self._commitments: dict[int, tuple[_ViewActs | None, dict[bytes, int]]] = {}
        """For each round, the view on which the keeper bid, and the prices that it sent."""
        self._left_out: dict[int, set[bytes]] = {}
        """For each round, the tasks for which the keeper's bid did not enter it."""
        self._is_bidder = False
        self._winners = deque[tuple[bytes, bytes]]()
        """The recorded and the replayed winner of the last auctions."""
        self._past: dict[tuple[bytes, int], PastAuction] = {}

    def with_replayed_auctions(self, view: MarketView) -> MarketView:
        """Return a view whose past auctions have the tested policy's bids and results."""
        auctions = (self._past.get((past.task, past.view), past) for past in view.auctions)
        return replace(view, auctions=tuple(auctions))

    def on_acts(
        self,
        view: int,
        acts: Mapping[bytes, Act | None],
        bonuses: Mapping[bytes, int] | None = None,
    ) -> None:
        """Take the tested policy's act, or None, and the bonus of each task that a view offered."""
        self._views.append(_ViewActs(view, dict(acts), bonuses or {}))

    def on_entry(self, entry: Entry) -> None:
        """Take what the keeper itself decided and sent."""
        latest = self._views[-1] if self._views else None
        match entry:
            case Decided() if latest is not None and latest.number == entry.view:
                acts = (act for act in reversed(entry.decisions) if isinstance(act, Act))
                latest.recorded = {act.task: act for act in acts}
                latest.by_fallback = entry.source == "fallback"
            case OwnBids():
                # One commitment holds the bids of all desks, and another desk may be live alone.
                if latest is not None and any(task in latest.acts for task, _ in entry.bids):
                    self._is_bidder = True
                self._commitments[entry.round] = latest, dict(entry.bids)
                if len(self._commitments) > MAX_VIEWS:
                    del self._commitments[next(iter(self._commitments))]
            case UncertifiedBid():
                self._left_out.setdefault(entry.view, set()).add(entry.task)
                if len(self._left_out) > MAX_VIEWS:
                    del self._left_out[next(iter(self._left_out))]
            case _:
                pass

    def decide(self, auction: AuctionRecord, reserve: int = 0) -> ReplayedAuction:
        """Return how an auction would have ended. An older record needs the task's `reserve`."""
        latest = (view for view in reversed(self._views) if auction.task in view.acts)
        act = next((view.acts[auction.task] for view in latest), None)
        if auction.id:
            replayed = self._decide(auction, act)
        else:
            replayed = self._decide_older(auction, act, reserve)
        for view in self._views:  # the task's id recurs in its next auction
            if view.number < auction.view:
                view.acts.pop(auction.task, None)
        return replayed

    def _decide(self, auction: AuctionRecord, act: Act | None) -> ReplayedAuction:
        bids = [bid for bid in auction.bids if bid.bidder != self.keeper]
        own_bid = None
        for round_ in reversed(auction.rounds):  # a later bid replaces an earlier one
            if entered := self._bid_in(auction, round_):
                act, bid = entered
                bids.append(bid)
                own_bid = bid.price
                if auction.bids_are_shares and (seen := self._view_of(round_)):
                    growth = auction.max_bid - seen.bonuses.get(auction.task, auction.max_bid)
                    act = replace(act, price=bid.price, profit=act.profit + growth)
                break
        wins = Counter(dict(auction.recent))
        if not auction.desk:  # only liquidations limit a keeper's share of the awards
            wins.subtract(recorded for recorded, _ in self._winners)
            wins.update(replayed for _, replayed in self._winners)
        outcome = auction.outcome(bids, wins)
        self._winners.append((auction.winner, outcome.ranks[0] if outcome else auction.winner))
        while len(self._winners) > auction.rules.recent_awards:
            self._winners.popleft()
        live = auction.bid_of(self.keeper)
        view = self._view_of(live.round) if live else None
        won = outcome is not None and outcome.ranks[0] == self.keeper
        price = outcome.price if outcome else auction.price
        self._remember(
            replace(auction.shown_to(self.keeper), price=price, won=won, own_bid=own_bid)
        )
        by_fallback = bool(view and view.by_fallback)
        return ReplayedAuction(auction, act, outcome, won, by_fallback=by_fallback)

    def _remember(self, past: PastAuction) -> None:
        self._past[past.task, past.view] = past
        if len(self._past) > 2 * MAX_AUCTIONS:  # a view is recorded after later auctions
            del self._past[next(iter(self._past))]

    def _view_of(self, round_: int) -> _ViewActs | None:
        """Return the view on which the keeper bid in a round, or else the newest before it."""
        if round_ in self._commitments:
            return self._commitments[round_][0]
        return next((view for view in reversed(self._views) if view.number <= round_), None)

    def _bid_in(self, auction: AuctionRecord, round_: int) -> tuple[Act, AuctionBid] | None:
        """Return the tested policy's act and its bid in a round, unless it has none."""
        view = self._view_of(round_)
        if view is None or (act := view.acts.get(auction.task)) is None or act.price < 0:
            return None
        if auction.task in self._left_out.get(round_, ()):
            return None
        price, wanted = view.at_award(auction, act), view.recorded.get(auction.task)
        is_bidder = auction.mode == "live" if auction.mode else self._is_bidder
        if wanted is None or not is_bidder:
            is_late = round_ in self._commitments and self.keeper not in auction.committed
            return None if is_late else (act, AuctionBid(self.keeper, price, round_))
        live = auction.bid_of(self.keeper)
        sent = self._commitments.get(round_, (None, {}))[1].get(auction.task)
        if sent is None or live is None or live.round < round_:
            return None
        was_lowered = sent < wanted.price
        if auction.bids_are_shares:
            sent = live.price
            rounding = 1 + auction.max_bid * ROUNDING_PPM // PPM
            was_lowered = sent + rounding < view.at_award(auction, wanted)
        if (act.price, bool(act.fixed)) == (wanted.price, bool(wanted.fixed)):
            price = sent
        elif was_lowered:
            price = min(price, sent)
        return act, AuctionBid(self.keeper, price, round_, live.counted)

    def _decide_older(
        self, auction: AuctionRecord, act: Act | None, reserve: int
    ) -> ReplayedAuction:
        """Compare the latest act with the best bid of another keeper. The policy wins a tie."""
        rivals = [bid.price for bid in auction.bids if bid.bidder != self.keeper]
        price = max(reserve, max(rivals, default=auction.price))
        if act is None or act.price < price:
            return ReplayedAuction(auction, act)
        if auction.lacks == LACKS_WINNING_BID:  # the price is only the second bid
            return ReplayedAuction(auction, act, is_certain=False)
        is_certain = act.price > price or auction.winner == self.keeper
        return ReplayedAuction(
            auction, act, AuctionOutcome((self.keeper,), price), True, is_certain
        )
