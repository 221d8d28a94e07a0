"""Answer the live page's searches for a wallet, an account, an auction or a transaction.

A search reads the newest snapshot and some rows of `history.py`, and asks no chain.
"""

import re
from collections.abc import Callable
from urllib.parse import parse_qs

import trio

from keeper.common.amounts import format_units
from keeper.common.formatting import chain_name, sentence
from keeper.common.json_object import Json
from keeper.common.units import symbol_text
from keeper.network.live.followed import FollowedAuction, LiquidationEffect
from keeper.network.live.history import AuctionHistory
from keeper.network.live.objects import (
    ExploredAccount,
    ExploredAuction,
    ExploredBid,
    ExploredLiquidation,
    ExploredPayment,
    SearchResult,
)
from keeper.network.status.accounts import NetworkAccounts
from keeper.network.status.snapshots import MAX_ACCOUNTS_PER_OWNER
from keeper.node.api.status import json_response
from keeper.settings.network import NetworkSpec
from keeper.snapshot.types import Snapshot
from keeper.web.server import Response
from policies.records.auction import AuctionRecord
from policies.records.bid_steps import BidSteps
from policies.records.losses import is_tie, loss_in, loss_text

PAGE_AUCTIONS = 20
SEARCH_PAUSE_S = 0.015
"""Searches take turns with this pause, so that any number of them leaves the event loop free."""
_WALLET_BYTES, _NEWEST = 20, 2**62
_ID = re.compile(r"(?:0x)?([0-9a-f]{8,64})")
_BAD_QUERY = "Give a wallet's address, or the ID of an account, an auction or a transaction."


class Explorer:
    """The route `/network/search`.

    Args:
        network: derives a wallet's accounts.
        history: the stored auctions.
        accounts: words an account's holdings.
        newest: returns the newest final snapshot, if there is one.
        missed_views: returns the number of views that this node has not followed.
    """

    def __init__(
        self,
        network: NetworkSpec,
        history: AuctionHistory,
        accounts: NetworkAccounts,
        newest: Callable[[], Snapshot | None],
        missed_views: Callable[[], int],
    ) -> None:
        self._network, self._history, self._accounts = network, history, accounts
        self._newest, self._missed_views = newest, missed_views
        self._turns = trio.Lock()

    async def route(self, query: str) -> Response:
        """Answer ?q=&before=."""
        fields = {name: values[0] for name, values in parse_qs(query).items()}
        found, before = _ID.fullmatch(fields.get("q", "").strip().lower()), fields.get("before", "")
        if found is None or not re.fullmatch("[0-9]{0,15}", before):
            return Response(json_response({"error": _BAD_QUERY}).body, 400)
        key = bytes.fromhex(found[1][: len(found[1]) // 2 * 2])
        async with self._turns:
            await trio.sleep(SEARCH_PAUSE_S)
            return json_response(self.search(key, int(before or _NEWEST)))

    def search(self, key: bytes, before: int = _NEWEST) -> Json[SearchResult]:
        """Return what is known under an ID, or under the first stored one that starts with it."""
        history = self._history
        key = key if len(key) == _WALLET_BYTES else history.complete(key)
        if len(key) == _WALLET_BYTES:
            accounts = [self._network.account(key, at) for at in range(MAX_ACCOUNTS_PER_OWNER)]
            keys = [key, *accounts]
        else:
            accounts = history.accounts_in(key, MAX_ACCOUNTS_PER_OWNER) or [key]
            keys = [key] if history.find([key], _NEWEST, 1) else accounts
        stored = history.find(keys, before, PAGE_AUCTIONS + 1)
        liquidated = {record.account for _, record, _ in stored}
        rows = (self._account(account, account in liquidated) for account in accounts)
        return SearchResult(
            id=key,
            since_ms=history.since_ms,
            missed_views=self._missed_views(),
            accounts=list(filter(None, rows)),
            auctions=[_auction(record, at) for _, record, at in stored[:PAGE_AUCTIONS]],
            older=stored[-2][0] if len(stored) > PAGE_AUCTIONS else None,
        ).json()

    def _account(self, account: bytes, has_auctions: bool) -> Json[ExploredAccount] | None:
        newest = self._newest()
        if newest is None or newest.cache is None:
            return None
        legs, margin = newest.legs.get(account, ()), newest.margins.get(account)
        if not (legs or has_auctions):
            return None
        return ExploredAccount(
            id=account,
            equity_uusd=margin.equity if margin else None,
            imr_uusd=margin.imr if margin else None,
            mmr_uusd=margin.mmr if margin else None,
            health_ppm=min(margin.health_ppm, 2**53) if margin and margin.mmr else None,
            legs=self._accounts.leg_rows(newest.book.marks, legs),
        ).json()


def bid_reason(record: AuctionRecord, keeper: bytes, steps: BidSteps | None = None) -> str:
    """Return why a keeper's bid won or lost, in the words of its terminal."""
    if (loss := loss_in(record, keeper, steps)) is None:
        return "It ranked first. A winner pays the next bid that counts, or the minimum price."
    return sentence(loss_text(loss, tied=is_tie(record, keeper)))


def _auction(record: AuctionRecord, auction: FollowedAuction) -> Json[ExploredAuction]:
    reasons = auction.own_reasons
    return ExploredAuction(
        id=record.id,
        kind=auction.kind,
        stage=auction.stage,
        at_ms=record.at_ms,
        view=record.view,
        chain=chain_name(record.chain),
        account=record.account or None,
        market=symbol_text(record.market),
        value_uusd=record.value,
        most_uusd=auction.most,
        winner=record.winner,
        price_uusd=record.price,
        executor=auction.executor,
        bids=[
            ExploredBid(
                bid.bidder, bid.price, reasons.get(bid.bidder) or bid_reason(record, bid.bidder)
            ).json()
            for bid in record.bids
        ],
        lacks=record.lacks and sentence(record.lacks),
        liquidation=_liquidation(auction, auction.effect) if auction.effect else None,
    ).json()


def _liquidation(auction: FollowedAuction, effect: LiquidationEffect) -> Json[ExploredLiquidation]:
    return ExploredLiquidation(
        at_ms=effect.at_ms,
        transaction=effect.transaction,
        size=format_units(effect.size, effect.decimals),
        price_e8=auction.mark_e8 or None,
        bonus_uusd=effect.bonus,
        payments=[
            ExploredPayment(chain_name(one.chain), one.uusd, one.transaction).json()
            for one in effect.payments
            if one.is_made
        ],
        bad_debt_uusd=effect.bad_debt,
    ).json()
