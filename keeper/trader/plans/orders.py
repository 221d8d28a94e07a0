"""Plan one order or one reversal at one venue, for the page and for `Client.order`."""

from collections.abc import Sequence
from contextlib import suppress

from keeper.common.amounts import dollars, format_units
from keeper.common.errors import ConfigError, FlowkeeperError
from keeper.common.formatting import chain_name
from keeper.trader.account.closing import close_risk
from keeper.trader.account.expected_fill import expected_fill
from keeper.trader.account.markets import Market
from keeper.trader.account.pending import read_position
from keeper.trader.account.triggers import NO_TRIGGERS, TriggerPrices, refuse_reached
from keeper.trader.connection.errors import RefusedError, refusal
from keeper.trader.intents.intent import TraderIntent
from keeper.trader.plans.positions import PositionPlanner, worst_of
from keeper.trader.venue.price_limits import refuse_tight_limit
from keeper.trader.venue.trigger_review import TriggerReview, review_trades


class TradePlanner(PositionPlanner):
    """Builds the intent of one order. A size is signed to open, and positive to close."""

    def add_order(
        self,
        market: Market,
        size: int,
        worst_e8: int,
        *,
        close: bool,
        triggers: TriggerPrices = NO_TRIGGERS,
        force: bool = False,
    ) -> TriggerReview:
        """Check an order and add its steps. Return its effect on the account's triggers.

        An opening sets `triggers`, and `force` is that of their review.
        """
        if any(not price for _, price in triggers) or (close and triggers != NO_TRIGGERS):
            raise ConfigError(
                "only an opening takes a stop loss or a take profit, and it removes none",
                remedy="change those of a position with `keeper trade account triggers`",
            )
        change = size
        if close:
            held = read_position(self.connection, market).largest
            if size > abs(held):
                raise refusal("perps: size exceeds position", market.chain.id)
            change = -size if held > 0 else size
        if self.check:
            self._check_price(market, change, worst_e8, triggers, close=close)
        review = TriggerReview()
        if self.check and close:
            review = self._review_close(market, change)
        elif self.check or triggers.sets_any:
            review = self._review([(market, change)], triggers, force=force)
        if close:
            self._add_close(market, change, worst_e8)
        else:
            keeps = review.keeps_triggers
            self._add_trade(
                market, change, worst_e8, close=False, triggers=triggers, keeps_triggers=keeps
            )
        return review

    def trade(
        self,
        market: Market,
        size: int,
        worst_e8: int,
        *,
        close: bool,
        triggers: TriggerPrices = NO_TRIGGERS,
        force: bool = False,
    ) -> TraderIntent:
        """Plan the order of `add_order`, with its cost and duration."""
        if close:
            self._warn_of_close(market, is_limited=bool(worst_e8))
        else:
            self._check_opening(market, size, keeps_stop=not triggers.stop_e8)
            self._warn_of_credit(market, size)
        self.add_order(market, size, worst_e8, close=close, triggers=triggers, force=force)
        goal = f"{market.describe(size, close)} on {chain_name(market.chain.id)}"
        return self._finish("trade", _with(goal, triggers))

    def reverse(
        self,
        market: Market,
        held: int,
        size: int,
        slippages: tuple[int | None, int | None],
        *,
        triggers: TriggerPrices = NO_TRIGGERS,
        force: bool = False,
    ) -> TraderIntent:
        """Plan to close the signed size `held`, and then to open a positive size on the other side.

        `slippages` are the limits of the two orders. A venue opens only once the close is filled.
        """
        buys = held < 0
        opened = size if buys else -size
        close_e8, open_e8 = (worst_of(market, slippage, buys=buys) for slippage in slippages)
        self._check_opening(market, opened, keeps_stop=False)
        self._review([(market, -held), (market, opened)], triggers, force=force)
        self._warn_of_close(market, is_limited=bool(close_e8))
        self._add_close(market, -held, close_e8)
        self._warn_of_credit(market, opened, closed=abs(held))
        self._add_trade(
            market, opened, open_e8, close=False, triggers=triggers, slippage_ppm=slippages[1]
        )
        self.notes.append("the orders are filled in turn, each at its own price")
        goal = (
            f"reverse to a {'long' if buys else 'short'} of {format_units(size, market.decimals)}"
            f" {market.name} on {chain_name(market.chain.id)}"
        )
        return self._finish("trade", _with(goal, triggers))

    def _add_close(self, market: Market, change: int, worst_e8: int) -> None:
        """Add a close. A venue accepts only the filled size, so the rest follows pending orders."""
        at_once = min(abs(change), abs(read_position(self.connection, market).filled))
        for size, follows in ((at_once, False), (abs(change) - at_once, True)):
            if size:
                part = size if change > 0 else -size
                self._add_trade(market, part, worst_e8, close=True, follows_orders=follows)

    def _check_price(
        self, market: Market, change: int, worst_e8: int, triggers: TriggerPrices, *, close: bool
    ) -> None:
        """Refuse a limit or a trigger that the price of an order now would pass."""
        refuse_tight_limit(market, worst_e8, buys=change > 0)
        fill = expected_fill(self.connection, market, change)
        if fill.source == "none" and close:  # an opening's preview says so
            self.warn(fill.note)
        if fill.source != "exchanges":
            return
        refuse_reached(triggers, market.chain.id, change, fill.price_e8)
        if worst_e8 and (fill.price_e8 - worst_e8) * change > 0:
            raise RefusedError(
                f"the expected price of {dollars(fill.price_e8 // 100)} is beyond the limit of"
                f" {dollars(worst_e8 // 100)}, so the order would be cancelled and pay its fee",
                where=f"chain {market.chain.id}",
                remedy="give a --worst or a maximum slippage that accepts this price",
            )

    def _review_close(self, market: Market, change: int) -> TriggerReview:
        try:
            risk = close_risk(self.statement.after_openings(), [(market, abs(change))])
            self.warn(risk.text)
            return self._review([(market, change)], NO_TRIGGERS, force=False)
        except FlowkeeperError as error:  # another chain's outage must not prevent a close
            self.warn(f"the health after this close is unknown: {error}")
            return TriggerReview()

    def _review(
        self, trades: Sequence[tuple[Market, int]], triggers: TriggerPrices, *, force: bool
    ) -> TriggerReview:
        """Add the notes on pending trades, and on the triggers once these are filled."""
        statement = None
        with suppress(FlowkeeperError):  # the review reads again, and reports a failure
            self.add_pending(self.statement.state)
            statement = self.statement.after_openings()
        review = review_trades(self.connection, trades, triggers, force=force, statement=statement)
        self.add_review(review)
        return review


def _with(goal: str, triggers: TriggerPrices) -> str:
    return f"{goal}, with {triggers}" if triggers.sets_any else goal
