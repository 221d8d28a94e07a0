"""Select the positions that must be closed in a view.

liquidatable accounts ─▶ the largest that need a task ─▶ riskiest first ─▶ each one's closes

`close_plan.py` sizes one account's closes. `task.py` defines the terms.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, field
from itertools import accumulate, islice, zip_longest

from keeper.common.legs import Leg
from keeper.contracts.records.positions import system_accounts
from keeper.margin.breaker import RestrictedAction
from keeper.margin.engine import Engine
from keeper.margin.positions import Bools
from keeper.snapshot.bounds import Queues
from keeper.snapshot.breaker_levels import stopped
from keeper.snapshot.clearing.valuation import under_notice
from keeper.snapshot.competition.tasks.close_plan import (
    ClosePlan,
    PositionClose,
    after_close,
    notional_of,
    size_within,
)
from keeper.snapshot.competition.tasks.feed_checks import (
    is_healthy_at_another_feed,
    lacks_closing_price,
    unhealthy_at_all_feeds,
)
from keeper.snapshot.competition.tasks.task import (
    MAX_LEGS,
    MAX_TASKS,
    PERP,
    AwardedRates,
    AwardedTasks,
    Market,
    RequiredClose,
    Target,
    is_closable,
    target_of,
)
from keeper.snapshot.decisions import Context


def required_closes(
    context: Context,
    engine: Engine,
    awarded: AwardedTasks,
    max_value: Callable[[Target], int | None],
    gas_doublings: Mapping[bytes, int],
    rates: AwardedRates,
    briefly_stale: AbstractSet[bytes],
) -> list[RequiredClose]:
    """Return the parts of positions that must be closed now, riskiest first.

    If more accounts are liquidatable than there can be tasks, those with the largest `mmr`
    are chosen. No keeper closes a position that pays less than its gas, so small ones would
    otherwise occupy all slots forever. The chains choose theirs in turn.

    Args:
        context: the view's inputs.
        engine: its margin engine.
        awarded: the tasks of the open awards.
        max_value: a task's maximum µUSD, since no keeper can win a task that no bond covers.
        gas_doublings: by account, the argument of `ClosePlan`.
        rates: the caps on the bonuses of hedged accounts.
        briefly_stale: the markets whose stale price still counts as fresh.
    """
    liquidatable = _liquidatable_accounts(context)
    if not liquidatable.any():  # the usual case, which needs no breaker lookups
        return []
    markets = liquidatable_markets(context, briefly_stale)
    selection = _Selection(context, engine, markets, awarded, max_value, gas_doublings, rates)
    accounts = selection.largest_accounts(liquidatable)
    accounts.sort(key=lambda account: (context.book.health_ppm(account), account))
    closes: list[RequiredClose] = []
    for account in accounts:
        closes += selection.closes_of(account)
        if len(closes) >= MAX_TASKS:
            break
    return closes[:MAX_TASKS]


def _liquidatable_accounts(context: Context) -> Bools:
    """Return the traders that are unhealthy at every feed, and are not under notice."""
    book = context.book
    system = system_accounts(context.network)
    liquidatable = book.cached(
        "liquidatable", (system,), lambda: book.columns.unhealthy & book.without(system)
    )
    if book.marks.payable:
        liquidatable = liquidatable & ~under_notice(book, context.covers, context.now_ms // 1000)
    return unhealthy_at_all_feeds(book, context.prices, liquidatable)


def liquidatable_markets(context: Context, briefly_stale: AbstractSet[bytes]) -> frozenset[Market]:
    """Return the markets with a fresh price, an Awards contract and no breaker stop."""
    markets = set[Market]()
    for spec in context.network.chains:
        venue = spec.contract("Perps")
        if venue is None or spec.contract("Awards") is None:
            continue
        for market in context.parameters.margin.market_of:
            price = context.prices.get(market)
            if price is None or (price.stale and market not in briefly_stale):
                continue
            if not stopped(context, RestrictedAction.LIQUIDATE, spec.id, market):
                markets.add((spec.id, venue, market))
    return frozenset(markets)


def with_room(context: Context, markets: AbstractSet[Market]) -> set[Market]:
    """Return the markets whose chain's queue of awards is not full. Only they get tasks."""
    queues = Queues(context, "Award", 1)
    return {market for market in markets if not queues.is_full(market[0])}


def _is_blocked_hedge(legs: Sequence[Leg], markets: AbstractSet[Market]) -> bool:
    """Return whether an account is both long and short, and cannot close one of its positions."""
    positions = [leg for leg in legs if leg.kind is PERP and leg.size]
    has_both_sides = len({leg.size > 0 for leg in positions}) > 1
    return has_both_sides and not all(is_closable(leg, markets) for leg in positions)


@dataclass(slots=True)
class _Selection:
    """The arguments of `required_closes`, with the markets in which positions can be closed."""

    context: Context
    engine: Engine
    markets: AbstractSet[Market]
    awarded: AwardedTasks
    max_value: Callable[[Target], int | None]
    gas_doublings: Mapping[bytes, int]
    rates: AwardedRates
    _with_room: set[Market] = field(init=False)
    _with_award: set[bytes] = field(default_factory=set)
    _blocked_hedges: set[bytes] = field(default_factory=set)

    def __post_init__(self) -> None:
        self._with_room = with_room(self.context, self.markets)
        self._with_award = {position[1] for position in self.awarded}

    def largest_accounts(self, liquidatable: Bools) -> list[bytes]:
        """Return the largest accounts that need a task, as far as their tasks fit the list."""
        context = self.context
        queues = (
            islice(self._waiting(liquidatable, places), MAX_TASKS) for places in self._turns()
        )
        in_turn = (account for row in zip_longest(*queues) for account in row if account)
        largest = list(dict.fromkeys(in_turn))[:MAX_TASKS]
        # Small accounts with several positions each could otherwise fill the list first.
        counts = (
            sum(is_closable(leg, self.markets) for leg in context.legs[account])
            for account in largest
        )
        totals = list(accumulate(min(count, MAX_LEGS) for count in counts))
        del largest[bisect_right(totals, MAX_TASKS) :]
        return largest

    def _turns(self) -> list[set[Market]]:
        """Return the groups of markets that choose their accounts in turn."""
        places = self._with_room
        chains = sorted({chain for chain, _, _ in places})
        return [{place for place in places if place[0] == chain} for chain in chains]

    def _waiting(self, liquidatable: Bools, places: AbstractSet[Market]) -> Iterator[bytes]:
        """Yield the accounts that need a task in one of these markets, the largest first."""
        context = self.context
        book = context.book
        positions = book.open_positions(
            liquidatable, lambda key: (key.chain, key.venue, key.market) in places
        )
        for account in book.largest(book.owners(positions)):
            for leg in context.legs[account]:
                if (
                    leg.kind is PERP
                    and (leg.chain, account, leg.venue, leg.market) not in self.awarded
                    and is_closable(leg, places)
                    and not self._lacks_price(leg)
                ):
                    if self._needs_task(account):
                        yield account
                    break

    def _lacks_price(self, leg: Leg) -> bool:
        context = self.context
        limits = context.parameters.breakers
        return lacks_closing_price(context.network, context.prices, limits, leg)

    def _needs_task(self, account: bytes) -> bool:
        legs = self.context.legs[account]
        if _is_blocked_hedge(legs, self._with_room):
            self._blocked_hedges.add(account)
            if len(self._blocked_hedges) > MAX_TASKS:  # each needs a plan, so the smaller ones wait
                return False
        # An account looks unhealthy until its awards are final, even if they close enough.
        elif account not in self._with_award:
            return True
        return any(self.closes_of(account))

    def closes_of(self, account: bytes) -> Iterator[RequiredClose]:
        """Yield the closes that make one account healthy."""
        context = self.context
        engine = self.engine
        legs = context.legs[account]
        targets = {at: target_of(account, leg) for at, leg in enumerate(legs) if leg.kind is PERP}
        pending = {
            at: PositionClose(task.left_to_close(legs[at].size), task.bonus_ppm)
            for at, target in targets.items()
            if (task := self.awarded.get(target.position))
        }
        limits = {
            at: self.max_value(target) if is_closable(legs[at], self._with_room) else 0
            for at, target in targets.items()
            if at not in pending
            and is_closable(legs[at], self.markets)
            and not self._lacks_price(legs[at])
        }
        if not any(size_within(engine, legs[at], limit) for at, limit in limits.items()):
            return
        after_awards = [
            after_close(engine, leg, min(abs(leg.size), pending[at].size)) if at in pending else leg
            for at, leg in enumerate(legs)
        ]
        if is_healthy_at_another_feed(engine.marks, context.prices, after_awards):
            return
        markets_by_symbol = context.parameters.margin.market_of
        awarded_rates = {
            engine.marks.rate(legs[at]).underlying: self.rates[key]
            for at, target in targets.items()
            if (market := markets_by_symbol.get(target.market))
            and (key := (account, market.underlying)) in self.rates
        }
        plan = ClosePlan(
            engine,
            context.parameters.liquidation,
            legs,
            context.margins[account],
            pending,
            caps_bonus=context.network.contracts.award_names_bonus,
            gas_doublings=self.gas_doublings.get(account, 0),
            awarded_rates=awarded_rates,
        )
        for index, (size, bonus) in plan.closes(limits, MAX_LEGS).items():
            leg = legs[index]
            value = notional_of(engine, leg, size)
            yield RequiredClose(targets[index], size, value, bonus, seen_size=leg.size)
