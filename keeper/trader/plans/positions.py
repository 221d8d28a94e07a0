"""Plan the orders that change an account's positions."""

from collections.abc import Mapping
from dataclasses import replace

from keeper.common.amounts import (
    dollars,
    format_units,
    parse_units,
)
from keeper.common.errors import ConfigError, UnreachableError
from keeper.common.formatting import count, rate_text
from keeper.common.units import ChainId, symbol
from keeper.trader.account import closing, newest, rates
from keeper.trader.account.expected_fill import expected_fill, expected_wait_s
from keeper.trader.account.figure_text import offer_text
from keeper.trader.account.markets import Market
from keeper.trader.account.stopped_markets import stop_warning
from keeper.trader.account.triggers import (
    NO_TRIGGERS,
    TriggerPrices,
    due_triggers,
    position_triggers,
)
from keeper.trader.connection.errors import RefusedError
from keeper.trader.connection.waits import slowest_decision_s
from keeper.trader.intents.intent import TraderIntent
from keeper.trader.intents.steps import (
    TradeTerms,
    Units,
    UnwindTerms,
    planned_step,
)
from keeper.trader.intents.unwinding import Orders, planned_rounds
from keeper.trader.plans.builder import PlanBuilder
from keeper.trader.vault import settler
from keeper.trader.venue import order_credit, perps
from keeper.trader.venue.feed_checks import close_warning
from keeper.trader.venue.largest_order import largest_opening, pool_room
from keeper.trader.venue.price_limits import refuse_tight_limit
from keeper.trader.venue.trigger_review import review_trades


def worst_of(market: Market, slippage_ppm: int | None, *, buys: bool) -> int:
    """Return an order's worst price. Without `slippage_ppm` it is 0, which accepts any."""
    return 0 if slippage_ppm is None else market.worst_price(slippage_ppm, buys=buys)


class PositionPlanner(PlanBuilder):
    """Builds an intent that trades."""

    def hold(self, name: str, size: str, slippage_ppm: int) -> TraderIntent:
        """Plan the trades after which the account holds a net size, all on one side."""
        markets = self._markets(name)
        decimals, name = markets[0].decimals, markets[0].name
        digits = size.strip().removeprefix("-")
        target = 0 if digits and not digits.strip("0.") else parse_units(digits, decimals, "SIZE")
        target = -target if size.strip().startswith("-") else target
        inputs = self.statement
        state, closes = inputs.state, []
        is_opening = any(trade.is_unsent for trade in state.pending)
        if is_opening or any(venue.pending_orders for venue in state.venues):
            raise RefusedError(
                "the account has pending orders",
                remedy="wait for their fills or run `keeper trade account fill`, and try again",
            )
        size_by_chain = {
            position.chain: position.size for position in state.positions if position.market == name
        }
        retained = sum(
            abs(chain_size) for chain_size in size_by_chain.values() if chain_size * target > 0
        )
        for market in sorted(markets, key=lambda market: market.fee_ppm):
            position = size_by_chain.get(market.chain.id, 0)
            closed = abs(position)
            if position * target > 0:
                closed = min(closed, max(0, retained - abs(target)))
                retained -= closed
            if closed:
                closes.append((market, closed))
        self.add_pending(state)
        risk = closing.close_risk(inputs, closes)
        if risk.text and self.check and (rounds := planned_rounds(risk.reading, closes)):
            self._add_unwinding(closes, size_by_chain, slippage_ppm, rounds)
        elif risk.is_confirmed and self.check:
            raise RefusedError(risk.text, remedy="deposit collateral and wait until it is final")
        else:
            self.warn(risk.text)
            for market, closed in closes:
                buys = size_by_chain[market.chain.id] < 0
                worst_e8 = worst_of(market, slippage_ppm, buys=buys)
                self._warn_of_close(market, is_limited=True)
                self._add_trade(market, closed if buys else -closed, worst_e8, close=True)
        trades = [
            (market, closed if size_by_chain[market.chain.id] < 0 else -closed)
            for market, closed in closes
        ]
        if retained >= abs(target):
            self.add_review(review_trades(self.connection, trades, statement=inputs))
        else:
            more = target - retained if target > 0 else target + retained
            market = self._cheapest(markets, more)
            if self.check and not self.steps:
                limit = order_credit.credit_needed(self.connection, market, more)
                order_credit.check_collateral(self.connection, market.chain, limit)
            review = review_trades(self.connection, [*trades, (market, more)], statement=inputs)
            worst_e8 = worst_of(market, slippage_ppm, buys=more > 0)
            self._warn_of_credit(market, more)
            self._add_trade(
                market, more, worst_e8, close=False, keeps_triggers=review.keeps_triggers
            )
            self.add_review(review)
        return self._finish("hold", f"hold {format_units(target, decimals)} {name}")

    def _add_unwinding(
        self, closes: Orders, held: Mapping[ChainId, int], slippage_ppm: int, rounds: int
    ) -> None:
        """Add the closes of a hedge as one step of several rounds."""
        sizes = {}
        parts = []
        for market, closed in closes:
            size = held[market.chain.id]
            worst = market.worst_price(slippage_ppm, buys=size < 0)
            refuse_tight_limit(market, worst, buys=size < 0)
            sizes[str(market.chain.id)] = (
                Units(size),
                Units(size - closed if size > 0 else size + closed),
            )
            parts.append(f"{market.describe(closed, close=True)} on chain {market.chain.id}")
            self.fees_uusd += market.fees(closed) + (rounds - 1) * (market.fill_fee or 0)
        first = closes[0][0]
        terms = UnwindTerms(
            market=first.name, sizes=sizes, slippage_ppm=slippage_ppm, rounds=rounds
        )
        text = f"{' and '.join(parts)}, in {count(rounds, 'round')} at the present price"
        self.steps.append(step := planned_step("unwind", first.chain.id, text, terms))
        waits = max(1, rounds - 1) * slowest_decision_s(self.connection)
        step.expected_s = waits + rounds * expected_wait_s(self.connection, first.chain, first.name)
        self.warn(
            "closing this hedge at once could make keepers liquidate one side, so each round waits"
            " until they see the account's earlier trades. Keep the command running"
        )

    def _markets(self, name: str) -> list[Market]:
        markets, errors = [], []
        for chain in self.connection.venues:
            try:
                markets.append(perps.read_market(self.connection, chain, name))
            except ConfigError as error:
                errors.append(error)
        if not markets:
            raise errors[0] if errors else ConfigError("the network has no venue")
        return markets

    def _add_trade(
        self,
        market: Market,
        change: int,
        worst_e8: int,
        *,
        close: bool,
        triggers: TriggerPrices = NO_TRIGGERS,
        keeps_triggers: bool = False,
        follows_orders: bool = False,
        slippage_ppm: int | None = None,
    ) -> None:
        """Add an order for a signed change. The other arguments are those of `TradeTerms`."""
        refuse_tight_limit(market, worst_e8, buys=change > 0)
        limit = f"no worse than {dollars(worst_e8 // 100)}" if worst_e8 else "with no price limit"
        if slippage_ppm is not None:
            limit = f"at most {rate_text(slippage_ppm)} worse than when it is sent"
        fill = expected_fill(self.connection, market, change)
        price = f" at about {dollars(fill.price_e8 // 100)}" if fill.source == "exchanges" else ""
        text = f"{market.describe(change, close)} on chain {market.chain.id}{price}, {limit}"
        text += f", with {triggers}" if triggers.sets_any else ""
        text += ", once the pending orders are filled" if follows_orders else ""
        terms = TradeTerms(
            market=market.name,
            size=Units(abs(change) if close else change),
            close=close,
            worst_e8=worst_e8,
            stop_e8=triggers.stop_e8,
            take_e8=triggers.take_e8,
            keeps_triggers=keeps_triggers or None,
            follows_orders=follows_orders or None,
            slippage_ppm=slippage_ppm,
        )
        self.steps.append(planned_step("trade", market.chain.id, text, terms))
        self.fees_uusd += replace(market, price_e8=fill.price_e8).fees(change)

    def _warn_of_close(self, market: Market, *, is_limited: bool) -> None:
        """Name a feed that would give a close a bad price, or a late one."""
        if warning := close_warning(self.connection, market.chain, market.name, market.price_e8):
            if not is_limited:
                raise RefusedError(warning, remedy="wait, or accept it with a maximum slippage")
            self.warn(f"FEEDS DISAGREE: {warning}")
        self.warn(stop_warning(self.connection, market.chain, market.name))

    def _warn_of_credit(self, market: Market, size: int, closed: int = 0) -> None:
        """Name what an opening's credit waits for. An earlier step closes the size `closed`."""
        if not self.check:
            return
        if credit := order_credit.credit_for(self.connection, self.statement, market, size, closed):
            self.warn(credit.warning)
            self.warn(credit.delay)

    def _cheapest(self, markets: list[Market], size: int) -> Market:
        """Return the usable venue with the lowest sum of fees, gas, price and a day's holding."""
        costs, side = [], 1 if size > 0 else -1
        best_price = min(side * market.price_e8 for market in markets)
        pools = rates.read_pools(self.connection.spec.id, self.api)
        for market in markets:
            try:
                self._check_opening(market, size)
                quote = rates.quote_order(self.connection, market, size, pools)
                cost = settler.gas_cost(self.connection, market.chain, "trade", self.prices)
            except (RefusedError, UnreachableError) as error:
                self.notes.append(f"chain {market.chain.id} is not usable: {error.what}")
                continue
            cost += quote.fees_uusd + quote.daily_uusd
            cost += (side * market.price_e8 - best_price) * abs(size) // 10 ** (market.decimals + 2)
            costs.append((cost, market.chain.id, market))
            self.notes.append(
                f"chain {market.chain.id} costs {dollars(cost)} with gas and the first day; {quote}"
            )
        if not costs:
            raise RefusedError(f"no venue can open the position: {'; '.join(self.notes)}")
        return min(costs, key=lambda entry: entry[:2])[2]

    def _check_opening(self, market: Market, size: int, *, keeps_stop: bool = True) -> None:
        connection, chain, name = self.connection, market.chain, symbol(market.name)
        if not connection.gas_balance(chain.id):
            raise RefusedError("the wallet has no native token to pay for gas")
        newest.read_venue(connection, chain, "funding_index", name)  # reverts on a stale price
        room = pool_room(connection, market, 1 if size > 0 else -1)
        if room is not None and abs(size) > room:
            most = largest_opening(connection, self.statement, market, 1 if size > 0 else -1)
            _, triggers = position_triggers(connection, chain, market.name)
            if keeps_stop and due_triggers(triggers, market.price_e8):
                most = 0  # no addition is accepted meanwhile
            raise RefusedError(
                "its liquidity pool cannot cover the position",
                remedy=f"order at most {offer_text(most, market.decimals)}" if most else "",
            )
