"""Provide what the sources of protection orders and bridge orders share: rehearsals and races.

The orders' views are part of the call that reads their chain anyway, and so are the pools and the
cash on which their rehearsals rest. Only a rehearsal, a swap and the search for a foreign transfer
make requests of their own.
"""

import math
from abc import abstractmethod
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

import trio

from keeper.chain.concurrent import gather
from keeper.chain.reads import head_since
from keeper.common.errors import RemoteFault
from keeper.common.schedule import ROUTINE, URGENT
from keeper.common.timing.timeouts import AdaptiveTimeout
from keeper.guard.loans.liquidity import CHANGED_S
from keeper.guard.loans.quotes import CHECK_TIMED_OUT, MAX_PREPARE_S, PREPARE_S
from keeper.guard.orders.errors import OrderProblem, problem_of
from keeper.guard.orders.funding.loan_order import LoanOrder
from keeper.guard.orders.funding.service import SUPERSEDED, OrderFunding
from keeper.guard.orders.funding.transfers import RouteOrder
from keeper.guard.orders.funding.vault_cash import read_vault_cash
from keeper.guard.orders.funding.watched import OrderRehearsal, OrderView
from keeper.guard.orders.model import UNLIMITED
from keeper.guard.port import FundingSource, Phase, RescueProgress, Reserve
from keeper.guard.rescue import Rescue
from keeper.guard.sources.port import (
    ORDER_FAULTY_S,
    ORDER_IDLE_S,
    ORDER_NEAR_S,
    GuardedLoan,
    LendingReading,
    LoanSource,
    Prepared,
    SourceOffer,
    SourceServices,
)
from keeper.guard.store import OrderKey
from keeper.venues.block_reader import CachingReader

RETRIED = "a later attempt of this keeper took its place"
FAILED_PHASES = (Phase.REVERTED, Phase.FAILED)
_RACES = (
    OrderProblem.HEALTHY,
    OrderProblem.RACE,
    OrderProblem.NOTHING_TO_DO,
    OrderProblem.ABOVE_STOP,
)
_UNREHEARSED = OrderView("")
"""As an order's `rehearsed_view`, it makes a rehearsal due soon."""


class SignedOrders[Current: (LoanOrder, RouteOrder)](LoanSource):
    """A source of one kind of order. `latest` has each at the last reading of its account.

    Other people's orders (`for_fee`) are rehearsed on a schedule that their owners cannot shorten.
    """

    def __init__(
        self, services: SourceServices, book: OrderFunding, latest: dict[OrderKey, Current]
    ) -> None:
        super().__init__(services)
        self.book, self._check_timeout = book, AdaptiveTimeout(MAX_PREPARE_S)
        self.latest: dict[OrderKey, Current] = latest

    @abstractmethod
    async def build(self, current: Current, draft: Rescue) -> Rescue:
        """Return a draft with its transactions, or raise `RemoteFault` or `ValueError`."""

    @abstractmethod
    async def simulate(self, current: Current) -> OrderRehearsal:
        """Rehearse an order, or raise `RemoteFault`."""

    @abstractmethod
    def is_done_by_another(self, current: Current, rescue: Rescue) -> bool:
        """Return whether the last reading shows that a failed rescue is no longer needed."""

    def is_idle(self, key: OrderKey) -> bool:
        """Return whether an order may be rehearsed now."""
        return True

    def offer(
        self, loan: GuardedLoan, current: Current, terms: FundingSource, priced: LoanOrder | None
    ) -> SourceOffer:
        """Note an order's state, and return its offer. `priced` has the price of its funds."""
        watched, view, key = current.watched, current.view, loan.account.key
        previous = self.latest.get((key, watched.digest))
        if previous and previous.view.total_left != view.total_left:
            watched.attempts = 0
        self.latest[key, watched.digest] = current
        terms, reserve = watched.with_warning(view, terms), None
        status = watched.status(view, terms, priced.asset if priced else None, loan.position)
        # An unusable order has no reserve, so that it is reported even while its funds are empty.
        terms = replace(terms, reserve="") if terms.unusable else terms
        if terms.reserve and priced is not None:
            payer = b"" if watched.is_own else watched.order.terms.owner
            reserve = Reserve(view.name, priced.value_for(view.funds), payer)
        is_new = math.isinf(watched.rehearsals.idle_s) and not self.services.for_fee
        return SourceOffer(
            terms, reserve, order=status, is_unchecked=is_new and not current.unusable
        )

    async def prepare(self, drafts: Sequence[Rescue], reading: LendingReading) -> list[Prepared]:
        """Prepare the drafts concurrently, so that a slow service costs one timeout in all."""
        return await gather([partial(self._prepare, draft) for draft in drafts])

    async def _prepare(self, draft: Rescue) -> Prepared:
        if (current := self.latest.get((draft.account, draft.order))) is None:
            return "the order was removed"
        cause = CHECK_TIMED_OUT
        try:
            with self._check_timeout.move_on_after(PREPARE_S) as timeout:
                rescue = await self.build(current, draft)
            if not timeout.cancelled_caught:
                return rescue
        except (RemoteFault, ValueError, trio.TooSlowError) as error:
            cause = str(error) or cause
        current.watched.rehearsed_view = _UNREHEARSED
        if self.services.for_fee:
            current.watched.rehearsal = OrderRehearsal(cause)
        return cause

    def follow(self, progress: dict[bytes, RescueProgress], reading: LendingReading) -> None:
        """Mark the failed rescues whose work another keeper, the owner or a retry has done."""
        own = [
            entry.rescue
            for entry in progress.values()
            if not entry.rescue.foreign and entry.phase not in FAILED_PHASES
        ]
        for key, entry in progress.items():
            rescue = entry.rescue
            if self.owns(rescue) and entry.phase in FAILED_PHASES and not rescue.returned:
                later = (one for one in own if one.began_s > rescue.began_s)
                is_retried = any(one.account == rescue.account for one in later)
                progress[key] = self._failed(entry, is_retried=is_retried)

    def _failed(self, entry: RescueProgress, *, is_retried: bool) -> RescueProgress:
        rescue, detail = entry.rescue, SUPERSEDED
        if problem_of(entry.detail) not in _RACES:
            if (current := self.latest.get((rescue.account, rescue.order))) is None:
                return entry
            if not self.is_done_by_another(current, rescue):
                current.watched.rehearsed_view = _UNREHEARSED
                return entry
            detail = f"{entry.detail or 'it had no effect'}; {RETRIED}" if is_retried else detail
        return RescueProgress(rescue, Phase.FAILED, detail=detail, superseded=True)

    async def refresh(self) -> None:
        """Rehearse the orders that are due. One whose chain fails keeps its last result."""
        due = {}
        for key, seen in self.latest.items():
            if self.is_idle(key):
                # An order's chain may have been read since its loan was.
                current = replace(seen, view=self.book.view(seen.watched))
                if current.view.is_unread:
                    continue
                if current.view.unusable or current.unusable:
                    current.watched.rehearsed_view = _UNREHEARSED
                elif current.watched.rehearsals.idle_s >= self._interval_s(current):
                    due[current.watched] = current
        if due:
            await gather([partial(self._rehearse, one) for one in due.values()])

    async def _rehearse(self, current: Current) -> None:
        watched = current.watched
        try:
            with trio.fail_after(MAX_PREPARE_S):
                result = await self._simulate_with_cash(current)
        except (RemoteFault, trio.TooSlowError) as fault:
            watched.rehearsals.fail(str(fault) or CHECK_TIMED_OUT)
            return
        except Exception as error:  # noqa: BLE001 one order's values must not stop the others
            result = OrderRehearsal(f"it cannot be simulated: {type(error).__name__}")
        watched.rehearsal, watched.rehearsed_view = result, current.view
        watched.rehearsals.finish(result.failure)
        if not self.services.for_fee:
            self.book.watch_liquidity()

    async def _simulate_with_cash(self, current: Current) -> OrderRehearsal:
        """Rehearse an order, and measure the cash of a vault that does not report it."""
        view, terms = current.view, current.watched.order.terms
        if not view.is_estimate or self.services.for_fee:
            return await self.simulate(current)
        # The cash is read first, so that a withdrawal during the simulation counts as a loss.
        chain = self.balances.chains[terms.chain]
        reader = CachingReader(chain, await head_since(chain, view.block))
        cash = await read_vault_cash(terms.funds, reader)
        result: OrderRehearsal = await self.simulate(current)
        wanted = min(view.reported, view.allowance, view.left, result.needed)
        cash = cash.for_cash(0 if result.failure else min(wanted, result.capacity), wanted)
        return replace(result, liquidity=(*result.liquidity, cash))

    def _interval_s(self, current: Current) -> float:
        """Return the age at which an order's rehearsal is repeated."""
        watched, view, before = current.watched, current.view, current.watched.rehearsed_view
        result, is_failing = watched.rehearsal or OrderRehearsal(), watched.rehearsals.failures > 0
        if self.services.for_fee:
            return ORDER_FAULTY_S if is_failing or not before.name else ORDER_IDLE_S
        varies = view.is_estimate or current.swaps or result.capacity < UNLIMITED
        is_near = self.balances.urgent and (varies or is_failing)
        is_answered = watched.rehearsals.failure == result.failure
        # A pool moves before the oracle does, so a swap that was too expensive may fit now.
        if (result.failure and view.price != before.price) or (is_failing and is_near):
            unanswered = 0 if is_answered else watched.rehearsals.failures
            return max(URGENT.max_s, ROUTINE.pause_s(unanswered))
        has_changed = bool(view.liquidity_loss) or view.has_more_liquidity
        if is_failing:
            # A simulation without an answer leaves the change in place, so it keeps its backoff.
            limit_s = CHANGED_S if has_changed and is_answered else ORDER_FAULTY_S
            return min(watched.rehearsals.retry_s, limit_s)
        # A swap's capacity is in asset units, of which the loan needs more as their price falls.
        has_moved = abs(view.price - before.price) * 10 > before.price
        has_grown = current.most_needed * 4 > result.needed * 5
        # Another keeper's rescue during a rehearsal makes the full amount fail.
        was_spent = view.total_left < before.total_left or view.held < before.held
        if was_spent and result.capacity < UNLIMITED:
            return URGENT.max_s
        if has_moved or has_grown or not before.name or view.usable > 2 * before.usable:
            return URGENT.max_s
        # The order's own withdrawal raises no warning, but the vault may now pay out less.
        has_changed |= view.is_estimate and view.total_left < before.total_left
        return CHANGED_S if has_changed else ORDER_NEAR_S if is_near else ORDER_IDLE_S
