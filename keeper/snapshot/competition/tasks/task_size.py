"""List the liquidation tasks of a view, sized for the keepers' bonds."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import replace

from keeper.common.legs import LegKind
from keeper.common.units import PPM, ChainId
from keeper.snapshot.bounds import Queues
from keeper.snapshot.competition.bond import FreeBonds
from keeper.snapshot.competition.pending_awards import pending_tasks
from keeper.snapshot.competition.state import AwardState, BrokenHedges, OpenAward
from keeper.snapshot.competition.tasks.deleveraging import Deleveraging
from keeper.snapshot.competition.tasks.selection import required_closes
from keeper.snapshot.competition.tasks.silent_feeds import last_rounds, silent_markets
from keeper.snapshot.competition.tasks.task import (
    MAX_TASKS,
    AwardedRates,
    LiquidationTask,
    Position,
    RequiredClose,
    Target,
    make_task,
)
from keeper.snapshot.competition.turns import HeldAwards
from keeper.snapshot.decisions import Context
from keeper.snapshot.older_venues.lagging_feeds import awaits_feed, lagging_markets
from keeper.snapshot.older_venues.outvoted import expected_advantage
from keeper.snapshot.reports.answers import Charges, reported_size, with_answers

HALVING_VIEWS, MAX_HALVINGS = 8, 7
"""A task's limit halves after the views of a slow round. It starts again after the last halving, so
that a task does not stay too small to pay its gas."""
MAX_HALVED_UUSD = 10_000_000 * PPM
"""Halving starts from at most this value, so that one very large bond cannot make it useless."""
SPARE_STALE_VIEWS = 2
"""Tasks outlast the stale views of f faulty leaders, and this many more for late observations."""
MAX_RATES = 1024
"""Four times the open tasks. Small accounts can stay unhealthy for ever, so the largest stay."""


def _liquidated(context: Context, awards: Sequence[OpenAward]) -> Iterator[bytes]:
    """Yield the accounts whose only position has an award that is executed, but stays open.

    They can get neither a task nor a void, and in a crash they are most of the reported accounts.
    """
    clocks = context.clocks
    newest = {award.task.target.account: award for award in awards if context.unfinalized.facts}
    for award in newest.values():
        target = award.task.target
        size = reported_size(context, target.position)
        stays_open = clocks[target.chain] < award.start and not award.void_until
        if size is not None and stays_open and not award.task.left_to_close(size):
            legs = context.legs.get(target.account, ())
            held = [
                (leg.chain, leg.market, leg.size)
                for leg in legs
                if leg.kind is LegKind.PERP and leg.size
            ]
            if held == [(target.chain, target.market, award.task.seen_size)]:
                yield target.account


def _expected_charges(context: Context, awards: Sequence[OpenAward]) -> Charges:
    """Return what owners will owe for the reported executions at an outvoted feed."""
    by_position: dict[Position, int] = {}  # two awards of one position do not add up
    for award in awards:
        if award.prices is None or award.prices.may_have_worked:
            continue
        position = award.task.target.position
        size = reported_size(context, position)
        if size is not None and not award.task.left_to_close(size):
            by_position[position] = expected_advantage(context, award.task, award.prices)
    charges = Counter[tuple[ChainId, bytes]]()
    for (chain, account, _, _), uusd in by_position.items():
        charges[chain, account] += uusd
    return charges


class TaskSizer:
    """Sizes the tasks of one view."""

    def __init__(self, context: Context, before: AwardState) -> None:
        self.context, self.before = context, before
        charges = _expected_charges(context, before.awards)
        self.judged = with_answers(context, _liquidated(context, before.awards), charges)
        """The inputs with the reported deposits and reductions, which size liquidations."""
        self.rules = context.parameters.competition
        self.last_rounds = last_rounds(context, before.last_rounds)
        self._queues = Queues(context, "Award", 1)

    def tasks(
        self,
        awards: Sequence[OpenAward],
        hedges: BrokenHedges,
        free_bonds: FreeBonds,
        held: HeldAwards,
    ) -> list[LiquidationTask]:
        """Return the open tasks of this view, riskiest first.

        An old one keeps its id, and its reserve never rises: a bid that reached it stays valid.
        """
        awarded = {award.task.target.position: award.task for award in awards}
        previous = {task.target: task for task in self.before.tasks}
        ages = bool(previous) and not self._is_saturated(held)
        gas_doublings = {  # an account's oldest task decides
            task.target.account: min(task.age // HALVING_VIEWS, MAX_HALVINGS)
            for task in sorted(self.before.tasks, key=lambda task: task.age)
        }
        context, stale = self.context, self.stale_views().keys()
        lagging = lagging_markets(context, self.before.tasks)

        def max_value(target: Target) -> int | None:
            return self._max_task_value(free_bonds, previous.get(target))

        def task_of(part: RequiredClose) -> LiquidationTask:
            old = previous.get(part.target)
            if old is not None and not set(part.awaits).issubset(old.awaits):
                old = None  # its bids confirm only the closes that it awaited
            view = self.context.view if old is None else old.view
            task = make_task(self.context, view, part)
            if old is not None:
                is_waiting = part.awaits or awaits_feed(context, task, lagging)
                age = old.age + (ages and not is_waiting)
                task = replace(task, reserve=min(task.reserve, old.reserve), age=age)
            return task

        deleveraging = Deleveraging(context, awarded, max_value, gas_doublings, stale)
        silent = silent_markets(context, self.last_rounds)
        tasks = list(map(task_of, deleveraging.closes(hedges, awards, silent)))
        # These cost an account nothing, so it is liquidated only as far as they are not enough.
        pending = pending_tasks(context, self.judged.book, awards)
        pending |= {task.target.position: task for task in tasks}
        limits = pending, max_value, gas_doublings
        closes = required_closes(self.judged, context.engine, *limits, self.before.rates, stale)
        return tasks + list(map(task_of, closes[: MAX_TASKS - len(tasks)]))

    def stale_views(self) -> dict[bytes, int]:
        """Return market → consecutive stale views, where tasks go on at the last price.

        A faulty leader can make a price stale in each of its views, by attaching too few answers.
        That neither restarts a task's auction nor resets its age.
        """
        context = self.context
        counts = {
            task.target.market: self.before.stale_views.get(task.target.market, 0) + 1
            for task in self.before.tasks
            if context.prices[task.target.market].stale
        }
        most = context.faults + SPARE_STALE_VIEWS
        return {market: count for market, count in counts.items() if count <= most}

    def awarded_rates(self, awards: Sequence[OpenAward]) -> AwardedRates:
        """Return the rates of hedged accounts' awards, until they are healthy and have no award.

        A winner could otherwise raise the next bonus by closing only half of one side.
        """
        context = self.context
        if not context.network.contracts.award_names_bonus:
            return {}
        rates, book = dict(self.before.rates), context.book
        hedged = self._with_both_sides() if awards else set[bytes]()
        for award in awards if hedged else ():
            target = award.task.target
            if target.account in hedged and not award.task.pool:
                key = target.account, context.parameters.margin.market_of[target.market].underlying
                rates[key] = min(rates.get(key, PPM), award.task.bonus_ppm)
        awarded = {award.task.target.account for award in awards} if rates else ()
        kept = sorted(
            (-mmr, (account, underlying))
            for account, underlying in rates
            if (mmr := book.mmr(account)) is not None
            and (account in awarded or book.is_unhealthy(account))
            and any(leg.size for leg in context.legs[account] if leg.kind is LegKind.PERP)
        )
        return {key: rates[key] for _, key in kept[:MAX_RATES]}

    def _with_both_sides(self) -> set[bytes]:
        """Return the accounts that have a long and a short position."""
        book = self.context.book
        legs = book.legs_where(lambda key: key.kind == LegKind.PERP)
        sizes = book.positions.size[legs]
        return set(book.select(book.owners(legs[sizes > 0]) & book.owners(legs[sizes < 0])))

    def _is_saturated(self, held: HeldAwards) -> bool:
        """Return whether tasks wait for open awards to end, so that shrinking them would not help.

        Only more than f members count, because an owner could keep its own keepers at their limit.
        """
        full = sum(map(held.is_at_limit, self.context.members))
        return full > self.context.faults or not self._queues.left

    def _max_task_value(self, free_bonds: FreeBonds, old: LiquidationTask | None) -> int | None:
        """Return the largest value of a task, µUSD; None if unlimited.

        The largest bond may be partly locked, or belong to the position's owner. The limit of a
        task without an award therefore halves, until every free bond covers it.
        """
        largest = self._covered_value(free_bonds.largest)
        halvings = old.age // HALVING_VIEWS % (MAX_HALVINGS + 1) if old else 0
        if largest is None or not halvings:
            return largest
        halved = min(largest, MAX_HALVED_UUSD) >> halvings
        smallest = self._covered_value(min(free_bonds.eligible().values(), default=0))
        return max(halved, smallest or 1)

    def _covered_value(self, bond: int) -> int | None:
        """Return the largest position value that a bond covers, µUSD; None if unlimited."""
        bond_uusd = bond // self.rules.bond_per_unit  # wei per µUSD
        if bond_uusd < self.rules.lock_minimum or not self.rules.lock_value_ppm:
            return None  # no keeper can win, or locks do not depend on the value
        return bond_uusd * PPM // self.rules.lock_value_ppm
