"""Derive liquidation tasks: the positions to close, which are the same for every keeper.

A task is auctioned, and the award names the keepers that may execute it.

    unhealthy account ──▶ the closes that reach the target (close_plan.py) ──▶ one task each
    subject = keccak(chain, account, venue, market)              the position's id in bids
    task    = keccak(type, network, epoch, view, subject, kind)  view: first in which it is open

A subject has at most one open task. Its id is fixed until it is executed or cancelled, or the
account recovers. Its size is recomputed in every snapshot until it is awarded.

`mmr` is an account's maintenance margin without offsets between venues. "The target" above is the
health factor that a liquidation restores. A task's price is the winner's bid. With a leg's `rate`,
its value in µUSD is size · price / divisor.
"""

from bisect import bisect_right
from collections.abc import Callable, Iterator, Mapping, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass
from functools import lru_cache
from itertools import accumulate, islice, zip_longest
from typing import Annotated

from keeper.common.bond_locks import lock_for, price_within
from keeper.common.codec import BigInt, Grouped, Inline, OmitDefault
from keeper.common.hashing import abi_hash, type_hash
from keeper.common.legs import Leg, LegKind
from keeper.common.liquidation_size import Bound, size_position
from keeper.common.units import PPM, ChainId, ceil_div
from keeper.contracts.records.positions import system_accounts
from keeper.margin.breaker import RestrictedAction
from keeper.margin.engine import AccountMargin, Engine
from keeper.settings.parameters import Parameters
from keeper.snapshot.breaker_levels import stopped
from keeper.snapshot.clearing.valuation import under_notice
from keeper.snapshot.competition.close_plan import (
    ClosePlan,
    PositionClose,
    after_close,
    notional_of,
    shortfall_basis,
    size_within,
)
from keeper.snapshot.competition.feed_checks import (
    closes_at_wrong_price,
    is_healthy_at_another_feed,
    unhealthy_at_all_feeds,
)
from keeper.snapshot.decisions import Context

LIQUIDATE = 1
"""The one kind of task so far: reduce a perp position."""
MAX_LEGS = 4
"""Maximum positions of one account that are tasks at once. The rest follow when these close."""
MAX_TASKS = 256
"""Maximum tasks that are not yet awarded: as many as eight keepers cover with 32 bids each."""
Market = tuple[ChainId, bytes, bytes]
"""(chain, venue, market)."""
Position = tuple[ChainId, bytes, bytes, bytes]
"""(chain, account, venue, market)."""
AwardedRates = Mapping[Inline[tuple[bytes, bytes]], int]
"""(account, underlying) → the lowest bonus in ppm of the awards since the account was healthy."""

_TASK = type_hash("Task(bytes32 network,uint32 epoch,uint64 view,bytes32 subject,uint8 kind)")
_SUBJECT = type_hash("Subject(uint64 chain,bytes32 account,address venue,bytes32 market)")
_PERP = LegKind.PERP  # an enum lookup is slow

_Amount = Annotated[BigInt, Grouped("amounts")]


@dataclass(frozen=True, slots=True)
class Target:
    """The object of a task or of a bid in advance: one account's position at one venue."""

    chain: ChainId
    account: bytes
    venue: bytes
    market: bytes

    @property
    def subject(self) -> bytes:
        """Return the 32 bytes that bids name it by."""
        return _subject(*self.position)

    @property
    def position(self) -> Position:
        """The fields as a tuple, which is several times faster to build and to look up."""
        return self.chain, self.account, self.venue, self.market


@lru_cache(maxsize=4 * MAX_TASKS)  # the open tasks, which every view names many times
def _subject(chain: ChainId, account: bytes, venue: bytes, market: bytes) -> bytes:
    types = ("bytes32", "uint64", "bytes32", "address", "bytes32")
    return abi_hash(types, (_SUBJECT, chain, account, venue, market))


@dataclass(frozen=True, slots=True)
class RequiredClose:
    """The part of a position to close: size, value in µUSD, and the bonus assumed for it.

    The last four fields are those of `LiquidationTask`.
    """

    target: Target
    size: int
    value: int
    bonus_ppm: int
    pool: int = 0
    is_short: bool = False
    awaits: tuple[bytes, ...] = ()
    seen_size: int = 0


@dataclass(frozen=True, slots=True)
class LiquidationTask:
    """A position that must be reduced.

    Args:
        id: 32 bytes.
        target: the position.
        view: the view in which it was first open.
        size: how much to close, 10**-decimals of the market.
        value: the same in µUSD at the agreed price.
        bonus: what closing it pays, µUSD.
        reserve: minimum price, µUSD.
        lock: bond the winner puts at stake, in the bond's smallest unit.
        age: from rule set 3 on, the views for which it was open while keepers could take awards.
        pool: for automatic deleveraging, the chain of the pool that refunds the bonus; otherwise 0.
        is_short: for automatic deleveraging, whether the position is a short.
        awaits: for the other side of a hedge, the tasks of its first side that are not final yet.
        seen_size: from contract version 5 on, the signed position from which `size` is closed.
    """

    id: bytes
    target: Target
    view: int
    size: _Amount
    value: _Amount
    bonus: _Amount
    reserve: _Amount
    lock: _Amount
    age: OmitDefault[int] = 0
    pool: OmitDefault[int] = 0
    is_short: OmitDefault[bool] = False
    awaits: OmitDefault[tuple[bytes, ...]] = ()
    seen_size: OmitDefault[BigInt] = 0

    @property
    def bonus_ppm(self) -> int:
        """Return the bonus as a share of the value."""
        return ceil_div(self.bonus * PPM, max(1, self.value))

    def left_to_close(self, position: int) -> int:
        """Return the size that its award would close of a signed position, as the venue does."""
        if not self.seen_size:
            return self.size
        closed = abs(self.seen_size) - (position if self.seen_size > 0 else -position)
        return max(0, min(self.size, self.size - closed))


AwardedTasks = Mapping[Position, LiquidationTask]


@lru_cache(maxsize=4 * MAX_TASKS)
def task_id(network: bytes, epoch: int, view: int, subject: bytes, kind: int = LIQUIDATE) -> bytes:
    """Return the id of a task."""
    types = ("bytes32", "bytes32", "uint32", "uint64", "bytes32", "uint8")
    return abi_hash(types, (_TASK, network, epoch, view, subject, kind))


def final_size(context: Context, target: Target) -> int:
    """Return the signed size of a position at the cut."""
    return sum(
        leg.size
        for leg in context.legs.get(target.account, ())
        if (leg.chain, leg.venue, leg.market) == (target.chain, target.venue, target.market)
    )


def bond_lock(value: int, price: int, parameters: Parameters) -> int:
    """Return the bond to lock for closing `value` at `price` µUSD, in the bond's smallest unit."""
    return lock_for(value, price, parameters.competition)


def covered_price(bond: int, parameters: Parameters) -> int:
    """Return the highest price, µUSD, whose own lock fits into this many of the bond's units."""
    return price_within(bond, parameters.competition)


def required_closes(
    context: Context,
    engine: Engine,
    windows: Mapping[tuple[ChainId, bytes], int],
    awarded: AwardedTasks,
    max_value: Callable[[Target], int | None],
    gas_doublings: Mapping[bytes, int],
    rates: AwardedRates,
    briefly_stale: AbstractSet[bytes],
) -> list[RequiredClose]:
    """Return the parts of positions that must be closed now, riskiest first.

    If more accounts are liquidatable than there can be tasks, those with the largest `mmr`
    are chosen. No keeper closes a position that pays less than its gas, so small ones would
    otherwise occupy all slots forever. From rule set 4 on, the chains choose theirs in turn.

    Args:
        context: the view's inputs.
        engine: its margin engine.
        windows: µUSD that may still be closed per (chain, market); no entry means no limit.
        awarded: the tasks of the open awards, which use no further capacity.
        max_value: a task's maximum µUSD, since no keeper can win a task that no bond covers.
        gas_doublings: by account, the argument of `ClosePlan`.
        rates: the caps on the bonuses of hedged accounts.
        briefly_stale: the markets whose stale price still counts as fresh.
    """
    book = context.book
    system = system_accounts(context.network)
    liquidatable = book.cached(
        "liquidatable", (system,), lambda: book.columns.unhealthy & book.without(system)
    )
    if book.marks.payable:
        liquidatable = liquidatable & ~under_notice(book, context.covers, context.now_ms // 1000)
    liquidatable = unhealthy_at_all_feeds(book, context.prices, liquidatable)
    if not liquidatable.any():  # the usual case, which needs no breaker lookups
        return []
    markets = liquidatable_markets(context, briefly_stale)
    with_capacity = {place for place in markets if windows.get((place[0], place[2]), 1) > 0}
    with_award = (
        {position[1] for position in awarded} if context.rules.tasks_for_largest_accounts else ()
    )

    blocked_hedges = set[bytes]()

    def needs_task(account: bytes) -> bool:
        legs = context.legs[account]
        if context.rules.skips_blocked_hedges and _is_blocked_hedge(legs, with_capacity):
            blocked_hedges.add(account)
            if len(blocked_hedges) > MAX_TASKS:  # each needs a plan, so the smaller ones wait
                return False
        # An account looks unhealthy until its awards are final, even if they close enough.
        elif account not in with_award:
            return True
        inputs = (context, engine, account, markets, dict(windows), awarded, max_value)
        return any(_account_closes(*inputs, gas_doublings.get(account, 0), rates))

    def waiting(places: AbstractSet[Market]) -> Iterator[bytes]:
        """Yield the accounts that need a task in one of these markets, the largest first."""
        positions = book.open_positions(
            liquidatable, lambda key: (key.chain, key.venue, key.market) in places
        )
        for account in book.largest(book.owners(positions)):
            for leg in context.legs[account]:
                if (
                    leg.kind is _PERP
                    and (leg.chain, account, leg.venue, leg.market) not in awarded
                    and _is_closable(leg, places)
                    and not closes_at_wrong_price(context.prices, context.parameters.breakers, leg)
                ):
                    if needs_task(account):
                        yield account
                    break

    groups = [with_capacity]
    if context.rules.shares_tasks_among_chains:
        chains = sorted({chain for chain, _, _ in with_capacity})
        groups = [{place for place in with_capacity if place[0] == chain} for chain in chains]
    in_turn = zip_longest(*(islice(waiting(places), MAX_TASKS) for places in groups))
    largest = list(dict.fromkeys(at for row in in_turn for at in row if at))[:MAX_TASKS]
    if context.rules.tasks_for_largest_accounts:
        # Small accounts with several positions each could otherwise fill the list first.
        counts = (sum(_is_closable(leg, markets) for leg in context.legs[at]) for at in largest)
        totals = list(accumulate(min(count, MAX_LEGS) for count in counts))
        del largest[bisect_right(totals, MAX_TASKS) :]
    largest.sort(key=lambda account: (book.health_ppm(account), account))
    capacity_left = dict(windows)
    closes: list[RequiredClose] = []
    for account in largest:
        inputs = (context, engine, account, markets, capacity_left, awarded, max_value)
        if context.rules.plans_closes:
            closes += _account_closes(*inputs, gas_doublings.get(account, 0), rates)
        else:
            closes += _unplanned_closes(*inputs)
        if len(closes) >= MAX_TASKS:
            break
    return closes[:MAX_TASKS]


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


def _is_closable(leg: Leg, markets: AbstractSet[Market]) -> bool:
    is_position = leg.kind is _PERP and leg.size != 0
    return is_position and (leg.chain, leg.venue, leg.market) in markets


def _is_blocked_hedge(legs: Sequence[Leg], markets: AbstractSet[Market]) -> bool:
    """Return whether an account is both long and short, and cannot close one of its positions."""
    positions = [leg for leg in legs if leg.kind is _PERP and leg.size]
    has_both_sides = len({leg.size > 0 for leg in positions}) > 1
    return has_both_sides and not all(_is_closable(leg, markets) for leg in positions)


def _target(account: bytes, leg: Leg) -> Target:
    return Target(leg.chain, account, leg.venue, leg.market)


def _account_closes(
    context: Context,
    engine: Engine,
    account: bytes,
    markets: AbstractSet[Market],
    capacity_left: dict[tuple[ChainId, bytes], int],
    awarded: AwardedTasks,
    max_value: Callable[[Target], int | None],
    gas_doublings: int,
    rates: AwardedRates,
) -> Iterator[RequiredClose]:
    """Yield the closes that make one account healthy, and deduct them from `capacity_left`."""
    legs = context.legs[account]
    targets = {at: _target(account, leg) for at, leg in enumerate(legs) if leg.kind is _PERP}
    pending = {
        at: PositionClose(task.left_to_close(legs[at].size), task.bonus_ppm)
        for at, target in targets.items()
        if (task := awarded.get(target.position))
    }
    limits = {
        at: capacity_of(target, capacity_left, max_value)
        for at, target in targets.items()
        if at not in pending
        and _is_closable(legs[at], markets)
        and not closes_at_wrong_price(context.prices, context.parameters.breakers, legs[at])
    }
    if not any(size_within(engine, legs[at], limit) for at, limit in limits.items()):
        return  # in a fall, the first accounts use up the capacity, and the others need no plan
    after_awards = [
        after_close(engine, leg, min(abs(leg.size), pending[at].size)) if at in pending else leg
        for at, leg in enumerate(legs)
    ]
    if is_healthy_at_another_feed(engine.marks, context.prices, after_awards):
        return
    markets_by_symbol = context.parameters.margin.market_of
    awarded_rates = {
        engine.marks.rate(legs[at]).underlying: rates[key]
        for at, target in targets.items()
        if (market := markets_by_symbol.get(target.market))
        and (key := (account, market.underlying)) in rates
    }
    plan = ClosePlan(
        engine,
        context.parameters.liquidation,
        legs,
        context.margins[account],
        pending,
        caps_bonus=context.network.contracts.award_names_bonus,
        within_equity=context.rules.caps_bonus_at_equity,
        gas_doublings=gas_doublings,
        awarded_rates=awarded_rates,
    )
    for index, (size, bonus) in plan.closes(limits, MAX_LEGS).items():
        leg = legs[index]
        value = notional_of(engine, leg, size)
        if (leg.chain, leg.market) in capacity_left:
            capacity_left[leg.chain, leg.market] -= value
        yield RequiredClose(targets[index], size, value, bonus, seen_size=leg.size)


def capacity_of(
    target: Target,
    capacity_left: Mapping[tuple[ChainId, bytes], int],
    max_value: Callable[[Target], int | None],
) -> int | None:
    """Return the largest value of a position's task, µUSD; None if unlimited."""
    limits = capacity_left.get((target.chain, target.market)), max_value(target)
    return min((limit for limit in limits if limit is not None), default=None)


def _unplanned_closes(
    context: Context,
    engine: Engine,
    account: bytes,
    markets: AbstractSet[Market],
    capacity_left: dict[tuple[ChainId, bytes], int],
    awarded: AwardedTasks,
    max_value: Callable[[Target], int | None],
) -> Iterator[RequiredClose]:
    """Like `_account_closes`, but judge each leg as a whole, which closes too much of a hedge."""
    legs = list(context.legs[account])
    closable_legs = [index for index, leg in enumerate(legs) if _is_closable(leg, markets)]
    for _ in range(MAX_LEGS):
        margin = engine.margin(engine.rows(legs))
        best = None if margin.healthy else _best_leg(engine, legs, closable_legs, margin)
        if best is None:
            return
        index, freed = best
        leg, target = legs[index], _target(account, legs[index])
        if task := awarded.get(target.position):
            size = min(abs(leg.size), task.size)
        else:
            place = (leg.chain, leg.market)
            capacity = capacity_of(target, capacity_left, max_value)
            value, size, bonus = _size(context, engine, leg, freed, margin, capacity)
            if size == 0:
                return
            if place in capacity_left:
                capacity_left[place] -= value
            yield RequiredClose(target, size, value, bonus, seen_size=leg.size)
        closable_legs.remove(index)
        legs[index] = after_close(engine, leg, size)


def _best_leg(
    engine: Engine, legs: Sequence[Leg], closable_legs: Sequence[int], margin: AccountMargin
) -> tuple[int, int] | None:
    """Return which leg frees most requirement when it is closed, and how much, or None."""
    best: tuple[int, Leg, int] | None = None
    for index in closable_legs:
        leg = legs[index]
        without = [*legs[:index], after_close(engine, leg, abs(leg.size)), *legs[index + 1 :]]
        after = engine.margin(engine.rows(without))
        freed = max(0, shortfall_basis(margin, leg)[1] - shortfall_basis(after, leg)[1])
        if best is None or (freed, leg.key) > (best[0], best[1].key):
            best = (freed, leg, index)
    return None if best is None else (best[2], best[0])


def _size(
    context: Context,
    engine: Engine,
    leg: Leg,
    freed: int,
    margin: AccountMargin,
    capacity: int | None,
) -> tuple[int, int, int]:
    """Return µUSD and size to close of a leg, and the bonus that this was computed for, ppm."""
    rate, notional = engine.marks.rate(leg), notional_of(engine, leg)
    if notional == 0:
        return 0, abs(leg.size), 0
    equity, requirement = shortfall_basis(margin, leg)
    close = size_position(
        notional,
        equity,
        requirement,
        freed * PPM // notional,
        context.parameters.liquidation,
        capacity,
    )
    if close.value == 0:
        return 0, 0, 0
    # SMALL means that the remainder would be dust, and WHOLE that the target needs all of it.
    if close.value >= notional or close.bound in (Bound.SMALL, Bound.WHOLE):
        return notional, abs(leg.size), close.bonus_ppm
    size = min(abs(leg.size), ceil_div(close.value * rate.divisor, rate.price))
    return close.value, size, close.bonus_ppm


def make_task(context: Context, view: int, part: RequiredClose) -> LiquidationTask:
    """Return the task of closing a part of a position, with its reserve and lock.

    From contract version 2 on, the award names the bonus. Older contracts pay
    the venue's own bonus, of which only the minimum is certain. The reserve price is a share of the
    minimum bonus, so that bids placed in advance reach it after any price fall.
    """
    target, value = part.target, part.value
    min_bonus = value * context.parameters.liquidation.bonus_ppm // PPM
    includes_bonus = context.network.contracts.award_names_bonus
    bonus = value * part.bonus_ppm // PPM if includes_bonus else min_bonus
    if context.rules.plans_closes:  # the bonus for a hedge can be below the usual minimum
        min_bonus = min(min_bonus, bonus)
    reserve = ceil_div(min_bonus * context.parameters.competition.reserve_ppm, PPM)
    names_position = context.network.contracts_on(target.chain).award_names_position
    return LiquidationTask(
        id=task_id(context.network.id, context.epoch, view, target.subject),
        target=target,
        view=view,
        size=part.size,
        value=value,
        bonus=bonus,
        reserve=reserve,
        lock=bond_lock(value, reserve, context.parameters),
        pool=part.pool,
        is_short=part.is_short,
        awaits=part.awaits,
        seen_size=part.seen_size if names_position else 0,
    )
