"""Make the live page's rows of auctions.

An open auction comes from the newest final view, which holds commitments and no amounts. Bids come
only from the record of an award, so the page cannot show a bid before its reveal.
"""

from collections.abc import Iterator
from itertools import islice

from keeper.common.formatting import chain_name
from keeper.common.json_object import Json
from keeper.common.units import symbol_text
from keeper.network.live.followed import FollowedAuction
from keeper.network.live.objects import (
    AuctionStage,
    AuctionSubject,
    LiveAuction,
    LiveBid,
)
from keeper.network.live.scoreboard import StoredScoreboard
from keeper.snapshot.competition.state import AwardState

MAX_ROWS = 6
"""The open, the running and the ended auctions that are sent: one screen of each. A crash opens
hundreds at once.
"""


def open_rows(state: AwardState) -> list[Json[LiveAuction]]:
    """Return the first auctions that take bids, with the keepers that have committed."""

    def row(
        kind: AuctionSubject, subject: bytes, view: int, value: int, most: int, chain: int | None
    ) -> LiveAuction:
        rounds = (one for one in state.revealing if one.view >= view)
        return LiveAuction(
            id=_row_id(kind, subject, view),
            kind=kind,
            stage=AuctionStage.OPEN,
            market="",
            value_uusd=value,
            most_uusd=most,
            opened_view=view,
            commits=sorted({bidder for one in rounds for bidder, _ in one.frozen}),
            bids=[],
            award_view=None,
            winner=None,
            price_uusd=None,
            chain=_name(chain),
            executed_view=None,
            executor=None,
            payment_chain="",
            paid_view=None,
        )

    def rows() -> Iterator[LiveAuction]:
        for task in state.tasks:
            target, kind = task.target, AuctionSubject.LIQUIDATION
            opened = row(kind, target.subject, task.view, task.value, task.bonus, target.chain)
            opened.market, opened.account = symbol_text(target.market), target.account
            yield opened
        for order in state.orders.tasks:
            yield row(
                AuctionSubject.ORDER, order.order, order.view, order.value, order.spread, None
            )
        for duty in state.standby.tasks:
            yield row(
                AuctionSubject.DUTY, duty.order, duty.view, duty.value, duty.premium, duty.chain
            )

    return [one.json() for one in islice(rows(), MAX_ROWS)]


def awarded_rows(state: StoredScoreboard) -> list[Json[LiveAuction]]:
    """Return the latest awards that are running and the latest that ended, the newest first."""
    running = [one.id for one in state.auctions if one.is_running]
    ended = [one.id for one in state.auctions if not one.is_running]
    chosen = {*running[-MAX_ROWS:], *ended[-MAX_ROWS:]}
    return [_awarded_row(one) for one in reversed(state.auctions) if one.id in chosen]


def _awarded_row(auction: FollowedAuction) -> Json[LiveAuction]:
    return LiveAuction(
        id=_row_id(auction.kind, auction.subject, auction.opened_view or auction.award_view),
        kind=auction.kind,
        stage=auction.stage,
        market=symbol_text(auction.market),
        value_uusd=auction.value,
        most_uusd=auction.most,
        opened_view=auction.opened_view,
        commits=list(auction.commits),
        bids=[LiveBid(*bid).json() for bid in auction.bids],
        award_view=auction.award_view,
        winner=auction.winner,
        price_uusd=auction.price,
        chain=_name(auction.chain),
        executed_view=auction.executed_view,
        executor=auction.executor,
        payment_chain=_name(auction.payment_chain),
        paid_view=auction.paid_view,
        award=auction.id,
        account=auction.account or None,
        closed_nothing=auction.effect is not None and not auction.effect.size,
    ).json()


def _row_id(kind: AuctionSubject, subject: bytes, view: int) -> str:
    return f"{kind} {subject.hex()} {view}"


def _name(chain: int | None) -> str:
    return "" if chain is None else chain_name(chain)
