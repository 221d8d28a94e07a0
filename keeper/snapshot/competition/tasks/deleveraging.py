"""Choose the positions to close before a pool runs out (automatic deleveraging).

    cover below 1 ─▶ tasks for the largest gains on each market's larger side ─▶ cover 1.5
    a silent feed ─▶ tasks for all positions in its market (silent_feeds.py)
                       └─ awarded, and one side of a hedge ─▶ a task for the other side

A pool's markets share one queue by gain per dollar (deleveraging_shares.py).

These tasks are auctioned and executed like liquidations, and the pool refunds their bonuses
(clearing/deleveraging_refunds.py). Open awards count as executed.

The agreed state does not show whether the first side of a hedge is closed yet. The task for the
other side is therefore awarded only if f + 1 members bid for it, and a member bids only after it
has seen that close (network/runners/auction/deleveraging_checks.py).
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import replace
from functools import cached_property
from itertools import islice

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts.records.awards import executions
from keeper.margin.columns import LEG_NOTIONAL
from keeper.margin.cover import (
    TARGET_PPM,
    deleveraging_queue,
    gain_ratios_bps,
    move_ppm,
)
from keeper.snapshot import clock
from keeper.snapshot.bounds import Queues
from keeper.snapshot.clearing.pools.pool_value import holdings_at, requirement_of
from keeper.snapshot.competition.state import AwardState, BrokenHedge, BrokenHedges, OpenAward
from keeper.snapshot.competition.tasks.close_plan import after_close, least_bonus, notional_of
from keeper.snapshot.competition.tasks.deleveraging_shares import (
    Excess,
    RankedPosition,
    share_excesses,
)
from keeper.snapshot.competition.tasks.selection import liquidatable_markets
from keeper.snapshot.competition.tasks.task import (
    AwardedTasks,
    LiquidationTask,
    Market,
    Position,
    RequiredClose,
    Target,
)
from keeper.snapshot.decisions import Context
from keeper.snapshot.older_venues.lagging_feeds import needs_feed_check

MAX_TASKS = 64
"""For the pools, and as many for hedges. Half of the places for tasks stay with liquidations.

Flood: a task needs a pool that cannot cover its positions, or a broken hedge. The smallest hedges
wait.
"""
BONUS_PPM = 500
"""The pool pays about a trading fee for a close. The auction returns the excess to insurance."""
HEDGE_HEALTH_PPM = 1_250_000
"""A position at an insolvent pool hedges nothing. If the account's health without it is below this,
the other side is closed even if no keeper can close that position."""
HEDGE_S = 86_400
"""A broken hedge whose other side no keeper could close for this long is left to its owner."""
MAX_HEDGES = 1_024
"""The broken hedges, each of which a view reads.

Flood: each account with $100 can hold a hedge. The smallest are dropped.
"""


class Deleveraging:
    """Plans one view's closes. Call `closes` once.

    Args:
        context: the view's inputs.
        awarded: the tasks of the open awards.
        max_value: a task's maximum µUSD.
        doublings: by account, how often its bonus is doubled because no keeper has bid.
        briefly_stale: the markets whose stale price still counts as fresh.
    """

    def __init__(
        self,
        context: Context,
        awarded: AwardedTasks,
        max_value: Callable[[Target], int | None],
        doublings: Mapping[bytes, int],
        briefly_stale: AbstractSet[bytes],
    ) -> None:
        self._context, self._engine, self._stale = context, context.engine, briefly_stale
        self._max_value, self._doublings = max_value, doublings
        self._awarded, self._queues = awarded, Queues(context, "Award", 1)

    @cached_property
    def _markets(self) -> AbstractSet[Market]:
        """The markets in which positions can be closed at a price that the feeds agree on."""
        context = self._context
        return {
            (chain, venue, market)
            for chain, venue, market in liquidatable_markets(context, self._stale)
            for price in (context.prices[market],)
            if (
                not price.in_doubt
                if context.network.contracts_on(chain).award_names_price
                else all(gap.chain != chain for gap in price.gaps)
            )
        }

    @cached_property
    def _closing(self) -> dict[Position, int]:
        """The sizes of the open awards, and of the closes planned for the pools so far."""
        return {position: task.size for position, task in self._awarded.items()}

    def closes(
        self, hedges: BrokenHedges, awards: Sequence[OpenAward], silent: Iterable[Market] = ()
    ) -> list[RequiredClose]:
        """Return the closes at silent feeds, for the pools, and then for broken hedges.

        `awards` are the open ones.
        """
        context, hedges = self._context, dict(hedges)
        excesses = [excess for chain in context.covers for excess in self._excesses(chain)]
        at_silent_feeds = list(islice(self._whole_markets(silent), MAX_TASKS // 2))
        if not (excesses or hedges or at_silent_feeds):
            return []
        closes, certain = at_silent_feeds, dict(self._closing)
        self._closing.update({close.target.position: close.size for close in closes})
        for close in self._for_pools(dict(excesses)):
            target = close.target
            self._closing[target.position] = close.size
            if (target.chain, target.venue, target.market) in self._markets:
                closes.append(close)
            if not context.pool_pays(target.chain) and self._becomes_weak(target.account):
                certain[target.position] = close.size
                _record(context, hedges, close)
        first_sides = defaultdict[tuple[bytes, bytes], list[OpenAward]](list)
        for award in awards:
            if award.task.pool == (target := award.task.target).chain:
                first_sides[target.account, target.market].append(award)
        others = (
            close
            for (account, symbol), hedge in _largest_first(
                context, _still_broken(context, hedges, certain)
            )
            for close in self._other_side(account, symbol, hedge, first_sides[account, symbol])
        )
        return closes[:MAX_TASKS] + list(islice(others, MAX_TASKS))

    def _whole_markets(self, markets: Iterable[Market]) -> Iterator[RequiredClose]:
        """Yield the closes of all positions that are worth a task, each market's largest first."""
        context, book = self._context, self._context.book
        for chain, venue, symbol in markets:
            if (chain, venue, symbol) not in self._markets or context.is_disputed(symbol):
                continue
            if self._queues.is_full(chain):
                continue
            key, values = (LegKind.PERP, chain, venue, symbol), book.columns.legs[LEG_NOTIONAL]
            legs = book.open_positions(book.without(()), key.__eq__)
            for account in book.largest(book.owners(legs[values[legs] >= self._min_value(chain)])):
                position = chain, account, venue, symbol
                leg = None if position in self._closing else _leg(context, *position)
                if leg and (close := self._close(account, leg, abs(leg.size), chain)):
                    yield close

    def _for_pools(self, excesses: Mapping[Market, Excess]) -> Iterator[RequiredClose]:
        """Yield the closes that remove the excesses.

        A market in which nothing can be closed now keeps its own excess, so it delays no other.
        """
        most = max(1, MAX_TASKS // max(1, len(excesses)))
        shared = defaultdict[ChainId, dict[Market, Excess]](dict)
        for market, excess in excesses.items():
            if market in self._markets and not self._queues.is_full(market[0]):
                shared[market[0]][market] = excess
            else:
                yield from islice(self._reduce(market, excess), most)
        for chain, markets in shared.items():
            queues = {market: self._queue(market, excess) for market, excess in markets.items()}
            limits = self._min_value(chain), most * len(markets)
            yield from share_excesses(markets, queues, self._close_value, *limits)

    def _excesses(self, chain: ChainId) -> Iterator[tuple[Market, Excess]]:
        """Yield each market's excess if all of a pool's markets shrink in the same proportion."""
        context, cover = self._context, self._context.covers[chain]
        venue = context.network.chain(chain).contract("Perps")
        if venue is None or cover.value >= cover.requirement:
            return
        pool = holdings_at(context)[chain]
        # Closing at a disputed price would make a wrong gain final.
        disputed = set(filter(context.is_disputed, pool.exposures))
        value = cover.value + sum(max(0, pool.gains[market]) for market in disputed)
        nets = {market: net for market, net in pool.exposures.items() if market not in disputed}
        for position, size in self._closing.items():
            if position[0] == chain and position[3] in nets and (leg := _leg(context, *position)):
                closed = notional_of(self._engine, leg, min(size, abs(leg.size)))
                nets[leg.market] -= closed if leg.size > 0 else -closed
        requirement = requirement_of(context, chain, nets)
        if not requirement or value >= requirement:
            return
        for market, net in sorted(nets.items()):
            kept = abs(net) * max(0, value) * PPM // (requirement * TARGET_PPM)
            if abs(net) >= (smallest := self._min_value(chain)):
                excess = max(smallest, abs(net) - kept) if kept >= smallest else abs(net)
                move = move_ppm(context.parameters.margin, context.network.chain(chain), market)
                yield (chain, venue, market), Excess(excess, net, move)

    def _queue(self, market: Market, excess: Excess) -> Iterator[RankedPosition]:
        """Yield the positions on a market's larger side that can get a task, in their order."""
        context, book, (chain, venue, symbol) = self._context, self._context.book, market
        key, values = (LegKind.PERP, *market), book.columns.legs[LEG_NOTIONAL]
        queue = deleveraging_queue(book, key, is_long=excess.net > 0)
        queue = queue[values[queue] >= self._min_value(chain)]
        for index, gain_bps in zip(queue, gain_ratios_bps(book, queue), strict=True):
            account = book.accounts[book.positions.owner[index]]
            position = chain, account, venue, symbol
            if position not in self._closing and (leg := _leg(context, *position)):
                yield RankedPosition(int(gain_bps), market, account, leg, int(values[index]))

    def _reduce(self, market: Market, excess: Excess) -> Iterator[RequiredClose]:
        """Yield closes in the order of the market's queue until they add up to the excess."""
        left = excess.value
        for candidate in self._queue(market, excess):
            if (close := self._close_value(candidate, left)) is None:
                return
            yield close
            if (left := left - close.value) < self._min_value(market[0]):
                return

    def _close_value(self, candidate: RankedPosition, value: int) -> RequiredClose | None:
        account, leg = candidate.account, candidate.leg
        # A position has one award at a time, so a partial close would delay its liquidation.
        is_unhealthy = self._context.book.is_unhealthy(account)
        size = abs(leg.size) if is_unhealthy else self._size_for(leg, value)
        return self._close(account, leg, size, leg.chain)

    def _becomes_weak(self, account: bytes) -> bool:
        rows = self._engine.rows(_after(self._context, account, self._closing))
        return self._engine.margin(rows).health_ppm < HEDGE_HEALTH_PPM

    def _other_side(
        self, account: bytes, market: bytes, hedge: BrokenHedge, first_sides: Sequence[OpenAward]
    ) -> Iterator[RequiredClose]:
        """Yield the closes that remove the exposure which deleveraging has given an account."""
        context, left = self._context, abs(hedge.size)
        if not context.pool_pays(hedge.pool) and self._becomes_weak(account):
            first_sides = ()
        if any(clock.now_on(context, at.task.target.chain) > at.last for at in first_sides):
            return  # a final block will tell
        for leg in _positions(context.legs[account], market):
            size = min(left, abs(leg.size))
            if (
                leg.size * hedge.size < 0
                and leg.chain != hedge.pool
                and notional_of(self._engine, leg, size) >= self._min_value(leg.chain)
                and (leg.chain, leg.venue, market) in self._markets
                and (leg.chain, account, leg.venue, market) not in self._closing
                and (close := self._close(account, leg, size, hedge.pool))
            ):
                left -= close.size
                yield replace(close, awaits=tuple(award.task.id for award in first_sides))

    def _close(self, account: bytes, leg: Leg, size: int, pool: ChainId) -> RequiredClose | None:
        """Return the close of as much of a size as the limits allow, or None if they allow none."""
        target = Target(leg.chain, account, leg.venue, leg.market)
        capacity = 0 if self._queues.is_full(leg.chain) else self._max_value(target)
        if capacity is not None:
            rate = self._engine.marks.rate(leg)
            size = min(size, capacity * rate.divisor // rate.price)
        if size <= 0:
            return None
        value = notional_of(self._engine, leg, size)
        rules, doublings = self._context.parameters.liquidation, self._doublings.get(account, 0)
        for_gas = ceil_div((least_bonus(self._engine, leg.chain) << doublings) * PPM, value)
        bonus = max(min(BONUS_PPM << doublings, rules.bonus_ppm), for_gas)
        bonus = min(bonus, rules.bonus_max_ppm)
        return RequiredClose(
            target, size, value, bonus, pool, is_short=leg.size < 0, seen_size=leg.size
        )

    def _size_for(self, leg: Leg, value: int) -> int:
        rate = self._engine.marks.rate(leg)
        return min(abs(leg.size), ceil_div(value * rate.divisor, rate.price))

    def _min_value(self, chain: ChainId) -> int:
        """Return the value below which the highest bonus does not pay for a task's gas."""
        highest = max(1, self._context.parameters.liquidation.bonus_max_ppm)
        return ceil_div(least_bonus(self._engine, chain) * PPM, highest)


def needs_members(context: Context, task: LiquidationTask) -> bool:
    """Return whether a task is awarded only if f + 1 members bid for it."""
    return bool(task.awaits) or needs_feed_check(context, task)


def without_failed_closes(
    context: Context, before: AwardState, still_open: Sequence[OpenAward]
) -> BrokenHedges:
    """Return the broken hedges without the unexecuted parts of the awards that end in this view."""
    closes = {award.task.id: award.task for award in before.awards if award.task.pool}
    for award in still_open if closes else ():
        closes.pop(award.task.id, None)
    if not closes:
        return before.hedges
    hedges, chains = dict(before.hedges), context.chains_at_cut()
    executed = (at for spec, records in chains for at in executions(spec, records))
    closed = {(at.chain, at.task, at.account): at.size for at in executed}
    for task in closes.values():
        target, key = task.target, (task.target.account, task.target.market)
        if not (missing := task.size - closed.get((target.chain, task.id, target.account), 0)):
            continue
        old = hedges.pop(key, None)
        size = (old.size if old else 0) + (missing if task.is_short else -missing)
        if task.pool != target.chain:  # the other side has yet to follow
            hedges[key] = BrokenHedge(ChainId(task.pool), size, context.now_ms // 1000 + HEDGE_S)
        elif old is not None and size * old.size > 0:
            hedges[key] = replace(old, size=size)
    return hedges


def broken_hedges(
    context: Context, before: BrokenHedges, won: Iterable[OpenAward], awards: Iterable[OpenAward]
) -> BrokenHedges:
    """Return the broken hedges after this view's awards `won`. `awards` are all open ones."""
    hedges = {key: at for key, at in before.items() if context.now_ms // 1000 < at.until}
    for award in won:
        if award.task.pool:
            _record(context, hedges, award.task)
    if not hedges:
        return {}
    closing = {award.task.target.position: award.task.size for award in awards}
    return dict(_largest_first(context, _still_broken(context, hedges, closing))[:MAX_HEDGES])


def _record(
    context: Context,
    hedges: dict[tuple[bytes, bytes], BrokenHedge],
    close: LiquidationTask | RequiredClose,
) -> None:
    """Add a close to its account's broken hedge. Closes of opposite sides cancel each other."""
    target, key = close.target, (close.target.account, close.target.market)
    old, size = hedges.pop(key, None), -close.size if close.is_short else close.size
    total = size + (old.size if old else 0)
    if old is not None and total * size < 0:
        hedges[key] = replace(old, size=total)
    elif close.pool == target.chain:
        hedges[key] = BrokenHedge(target.chain, total, context.now_ms // 1000 + HEDGE_S)


def _still_broken(
    context: Context, hedges: BrokenHedges, closing: Mapping[Position, int]
) -> BrokenHedges:
    """Return the hedges, each limited to its account's opposite exposure after some closes."""
    broken = {}
    for (account, market), hedge in hedges.items():
        legs = _after(context, account, closing) if account in context.margins else []
        net = sum(leg.size for leg in _positions(legs, market))
        if net * hedge.size < 0:
            broken[account, market] = replace(hedge, size=min(hedge.size, -net, key=abs))
    return broken


def _after(context: Context, account: bytes, closing: Mapping[Position, int]) -> list[Leg]:
    engine, legs = context.engine, []
    for leg in context.legs[account]:
        size = min(abs(leg.size), closing.get((leg.chain, account, leg.venue, leg.market), 0))
        legs.append(after_close(engine, engine.with_funding(leg), size) if size else leg)
    return legs


def _largest_first(
    context: Context, hedges: BrokenHedges
) -> list[tuple[tuple[bytes, bytes], BrokenHedge]]:
    return sorted(hedges.items(), key=lambda row: (-(context.book.mmr(row[0][0]) or 0), row[0]))


def _positions(legs: Sequence[Leg], market: bytes) -> list[Leg]:
    return [leg for leg in legs if leg.kind is LegKind.PERP and leg.market == market]


def _leg(
    context: Context, chain: ChainId, account: bytes, venue: bytes, market: bytes
) -> Leg | None:
    key = chain, venue, market, LegKind.PERP
    return next((leg for leg in context.legs.get(account, ()) if leg.key == key), None)
