"""Record what becomes of each auction: in the explorer's history, and as a dashboard event.

A liquidation's event comes from the venue's final `Executed` log, on every keeper alike. A
transaction that succeeds can still close nothing, if the owner has closed the position first.
"""

from collections.abc import Callable, Sequence

from keeper.common.amounts import dollars, format_units
from keeper.common.formatting import chain_name, keeper_name, short, title
from keeper.common.units import symbol_text
from keeper.network.live.explorer import bid_reason
from keeper.network.live.followed import FollowedAuction, LiquidationEffect
from keeper.network.live.history import AuctionHistory
from keeper.node.dashboard.event_log import DashboardEvent, EventLog
from keeper.node.income.sentences import liquidation_text
from keeper.node.monitoring.alerts import Urgency
from policies.records.auction import AuctionRecord, OwnRounds


class AuctionOutcomes:
    """Receives the scoreboard's changes.

    Args:
        me: this keeper's address.
        history, event_log: store them.
        own_rounds: this keeper's last bids, with the steps that changed them.
        block_time: returns the unix seconds of a chain's block, or 0 if they are not known.
    """

    def __init__(
        self,
        me: bytes,
        history: AuctionHistory,
        event_log: EventLog,
        own_rounds: OwnRounds,
        block_time: Callable[[int, int], int],
    ) -> None:
        self._me, self._history, self._event_log = me, history, event_log
        self._own_rounds, self._block_time = own_rounds, block_time

    def on_view(
        self, now_ms: int, records: Sequence[AuctionRecord], changed: Sequence[FollowedAuction]
    ) -> None:
        """Take a final view's new auctions, and all whose stage has changed."""
        new = {record.id: record for record in records}
        for auction in changed:
            if (record := new.get(auction.id)) and record.bid_of(self._me):
                auction.own_reasons = {self._me: self._own_reason(record)}
            if (effect := auction.effect) is None:
                continue
            for payment in effect.payments:
                payment.transaction = self._history.transaction_of(payment.leaf)[0]
            if not effect.at_ms:
                effect.transaction, block = self._history.transaction_of(auction.id)
                at_s = 0 if block is None else self._block_time(auction.chain, block)
                effect.at_ms = 1000 * at_s or auction.award_ms or now_ms
                self._event_log.add(self._event(auction, effect), now_ms)
        self._history.save(now_ms, records, changed)

    def _own_reason(self, record: AuctionRecord) -> str:
        steps = self._own_rounds.steps_in(record, self._me)
        changes = f" {steps.describe(dollars)}" if steps and steps.changes(dollars) else ""
        return bid_reason(record, self._me, steps) + changes

    def _event(self, auction: FollowedAuction, effect: LiquidationEffect) -> DashboardEvent:
        is_own, name = auction.executor == self._me, short(auction.account)
        keeper = "Your keeper" if is_own else keeper_name(auction.executor or b"")
        earned = effect.bonus - effect.price_paid
        why = [liquidation_text(earned, effect.price_paid)] if is_own or not effect.size else []
        text = f"{keeper} closed nothing of {name}"
        if effect.size:
            text = f"{keeper} liquidated {name}"
            size = f"{format_units(effect.size, effect.decimals)} {symbol_text(auction.market)}"
            price = f" at {dollars(auction.mark_e8 // 100)}" if auction.mark_e8 else ""
            why.append(f"It closed {size}{price}, for a bonus of {dollars(effect.bonus)}.")
        if effect.bad_debt:
            why.append(f"The account's loss exceeds its collateral by {dollars(effect.bad_debt)}.")
        sent = (("Transaction", "0x" + effect.transaction.hex()),) if effect.transaction else ()
        return DashboardEvent(
            f"execution {auction.id.hex()}",
            Urgency.FINE if is_own and effect.size else Urgency.INFO,
            text,
            " ".join(why),
            uusd=earned if is_own and effect.size else None,
            account="0x" + auction.account.hex(),
            facts=(*sent, ("Chain", title(chain_name(auction.chain)))),
        )
