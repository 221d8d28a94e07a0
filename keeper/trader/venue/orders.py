"""Review and send one order without an intent, as `Client.order` does."""

from contextlib import nullcontext
from dataclasses import dataclass, replace
from functools import partial

from keeper.common.amounts import dollars
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.units import symbol
from keeper.trader.account.closing import close_risk
from keeper.trader.account.expected_fill import expected_fill
from keeper.trader.account.markets import Market
from keeper.trader.account.newest import pending_orders, read_venue
from keeper.trader.account.statement import Statement, read_statement
from keeper.trader.account.triggers import NO_TRIGGERS, TriggerPrices, refuse_reached
from keeper.trader.account.unsent import announced
from keeper.trader.connection.errors import RefusedError, refusal
from keeper.trader.connection.session import Connection
from keeper.trader.venue import perps
from keeper.trader.venue.credit import release_after_close
from keeper.trader.venue.holdings import credit_warnings, flow_warnings, holding_text, pending_notes
from keeper.trader.venue.order_outcomes import follow_order
from keeper.trader.venue.price_limits import refuse_tight_limit
from keeper.trader.venue.trigger_review import TriggerReview, review_trades


@dataclass(frozen=True, slots=True)
class DirectOrder:
    """An order with the arguments of `perps.place_order`. `force` is that of `review_trades`."""

    connection: Connection
    market: Market
    size: int
    close: bool
    triggers: TriggerPrices
    force: bool

    def __post_init__(self) -> None:
        is_removal = any(not price for _, price in self.triggers)
        if is_removal or (self.close and self.triggers != NO_TRIGGERS):
            raise ConfigError(
                "only an opening takes a stop loss or a take profit, and it removes none",
                remedy="change those of a position with `keeper trade account triggers`",
            )

    def review(self, statement: Statement | None = None) -> TriggerReview:
        """Return the order's effect on the account's triggers."""
        change = self.size
        if self.close:
            held = self._held()
            change = min(self.size, abs(held)) * (-1 if held > 0 else 1)
        trades = [(self.market, change)]
        return review_trades(
            self.connection, trades, self.triggers, force=self.force, statement=statement
        )

    def check_price(self, worst_e8: int) -> None:
        """Compare the limit and the triggers with the price that the order would get now.

        Raises:
            RefusedError: the venue would refuse or cancel the order, or a new trigger is reached.
        """
        market = self.market
        if not market.is_quoted or (self.close and not (held := self._held())):
            return
        change = self.size * (-1 if self.close and held > 0 else 1)
        refuse_tight_limit(market, worst_e8, buys=change > 0)
        fill = expected_fill(self.connection, market, change)
        if fill.is_unquoted and self.close:  # an opening's preview says so
            self.connection.progress(f"warning: {fill.note}")
        if fill.source != "exchanges":
            return
        refuse_reached(self.triggers, market.chain.id, change, fill.price_e8)
        if worst_e8 and (fill.price_e8 - worst_e8) * change > 0:
            raise RefusedError(
                f"the expected price of {dollars(fill.price_e8 // 100)} is beyond the limit of"
                f" {dollars(worst_e8 // 100)}, so the order would be cancelled and pay its fee",
                where=f"chain {market.chain.id}",
                remedy="give a --worst that accepts this price",
            )

    def send(
        self, worst_e8: int, *, check: bool, wait: bool, statement: Statement | None = None
    ) -> perps.Trade:
        """Report the warnings, place the order, and with `wait` see it filled.

        An opening is reviewed by the `statement`, if the caller has just read one.
        """
        connection = self.connection
        review = TriggerReview()
        if check or self.triggers.sets_any:
            review = self._close_review() if self.close else self.review(statement)
        for line in review.lines():
            connection.progress(line)
        keeps = review.keeps_triggers
        size = self._size_to_close(worst_e8) if self.close and self.market.is_quoted else self.size
        place = partial(
            perps.place_order, connection, self.market, size,
            close=self.close, worst_e8=worst_e8, check=check, renew=wait, triggers=self.triggers,
            keeps_triggers=keeps,
        )  # fmt: skip
        opening = self.market.chain.id, self.market.name, self.size
        with nullcontext() if self.close else announced(connection, *opening) as note_sending:
            trade = place(note_sending=note_sending)
        if wait:
            trade, warning = follow_order(
                connection, trade, place, self.triggers, keeps_triggers=keeps
            )
            if warning:
                connection.progress(f"warning: {warning}")
            if held := holding_text(connection, self.market.chain, self.market.name):
                connection.progress(held)
            if self.close:
                release_after_close(connection, self.market.chain)
        return trade

    def _size_to_close(self, worst_e8: int) -> int:
        """Check the close, wait for the pending orders, and return how much they have left."""
        connection, chain = self.connection, self.market.chain
        held = self._held()
        if self.size > abs(held):
            raise refusal("perps: size exceeds position", chain.id)
        refuse_tight_limit(self.market, worst_e8, buys=held < 0)
        if not pending_orders(connection, chain):
            return self.size
        if not (size := perps.size_after_orders(connection, self.market, self.size)):
            error = refusal("perps: the position changed", chain.id)
            error.what = "the order was not sent: the earlier orders left nothing to close"
            raise error
        return size

    def _held(self) -> int:
        position = "position", self.connection.account, symbol(self.market.name)
        ((held, _, _),) = read_venue(self.connection, self.market.chain, *position)
        return int(held)

    def _close_review(self) -> TriggerReview:
        try:
            statement = read_statement(self.connection)
            risk = close_risk(statement.after_openings(), [(self.market, self.size)]).text
            review = self.review(statement)
        except FlowkeeperError as error:  # another chain's outage must not prevent a close
            return TriggerReview(cautions=[f"the health after this close is unknown: {error}"])
        pending = statement.state.pending
        openings = *flow_warnings(pending), *credit_warnings(statement.state)
        return replace(
            review,
            cautions=[*filter(None, [risk]), *openings, *review.cautions],
            notes=[*pending_notes(pending), *review.notes],
        )
