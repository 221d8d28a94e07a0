"""Auction the duties for standby orders in the rounds of the liquidation auction, and judge them.

A duty makes one keeper liable, for up to a day, that every request of an order is filled within its
window. Keepers bid a rebate on the owner's highest premium.

    the lock is final, or its duty ends within an hour ─▶ task ─▶ auction ─▶ duty, bond locked

    duty ─▶ the loan's chain is final past its last window ─▶ served: the premium is owed
         ─▶ a request was not filled in time, by anyone ────▶ missed: Penalty, and a new auction
         ─▶ its keeper could not learn of it, or has no bond ▶ void

No contract knows of a duty, so rescues do not depend on this rule. settlement/standby_claims.py has
the premiums paid. See docs/explanation/standby.md.
"""

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import islice

from keeper.common.formulas.second_price import EligibleBid, settle
from keeper.common.formulas.standby import (
    DUTY_S,
    NOTICE_S,
    RENEWAL_S,
    min_penalty,
    owner_share,
    premium_for,
)
from keeper.common.hashing import keccak
from keeper.common.units import ChainId
from keeper.contracts.records.bonds import bonds
from keeper.contracts.standby import MIN_WINDOW_S, StandbyTerms
from keeper.settings.network import NetworkSpec
from keeper.settings.parameters import Parameters
from keeper.snapshot import clock
from keeper.snapshot.bitcoin import age_s
from keeper.snapshot.breaker_levels import usable_chains
from keeper.snapshot.competition.bids import MAX_PRICE
from keeper.snapshot.competition.bond import FreeBonds
from keeper.snapshot.competition.compensation import shared_penalties
from keeper.snapshot.competition.duty_state import (
    DutyAward,
    DutyOutcome,
    DutyResult,
    DutyTask,
    MissedDuty,
    Roster,
    StandbyState,
)
from keeper.snapshot.competition.rounds import RevealedBids
from keeper.snapshot.competition.state import Charge
from keeper.snapshot.decisions import Context
from keeper.snapshot.settlement.order_book import value_uusd
from keeper.snapshot.settlement.standby_book import (
    StandbyBook,
    StandbyOrder,
    StandbyStage,
    has_standby,
    standby_book,
)
from p2p.consensus.quorum import quorum

NOTICE_TICKS = 8
"""A duty starts at least this many ticks after its award, if they are longer than `NOTICE_S`."""
PLACES, MAX_EVALUATED = 8, 32
"""Tasks from each of the four sources in `_tasks`, and the orders that are evaluated for them.

Flood: each standby order locks its funds. The largest, the newest, the renewals and a rotation each
have their own places.
"""
PAGE_VIEWS = 8
"""Views after which the sources that rotate show their next orders."""
MAX_OPEN = 4_096
"""Maximum duties and unclaimed premiums together, which keeps the agreed state below 600 kB. Only
orders that have a duty get the last quarter, so that new orders cannot prevent renewals.

Flood: each duty takes locked funds and a premium. At the bound, new orders get no duty.
"""
MAX_RESULTS = 64
"""Ended duties that the state keeps for display."""


_Offer = tuple[EligibleBid, bytes]
"""A bid, and its payee."""


@dataclass(slots=True)
class _Usage:
    """`StandbyState.capacity`, `Roster.locks` and `Roster.guarded` during a view's awards."""

    capacity: int
    locked: Counter[bytes]
    guarded: Counter[bytes]


def max_penalty(network: NetworkSpec, chain: ChainId, parameters: Parameters) -> int:
    """Return a loan's chain's cap on the penalties that owners share, in the bond's unit."""
    rules = parameters.competition
    return max(rules.lock_minimum, network.chain(chain).max_penalty_uusd) * rules.bond_per_unit


def duty_lock(
    terms: StandbyTerms, unspent_uusd: int, network: NetworkSpec, parameters: Parameters
) -> int:
    """Return the bond that a duty locks and a miss costs.

    That is the signed penalty up to the chain's cap. It is never below `min_penalty`, not even
    above the cap, or a keeper without inventory would earn more than one with it.
    """
    rules = parameters.competition
    least = max(rules.lock_minimum, min_penalty(unspent_uusd)) * rules.bond_per_unit
    return max(least, min(terms.penalty, max_penalty(network, terms.loan_chain, parameters)))


def bond_covers(task: DutyTask | None, *, locked: int, free: int, guarded: int, bond: int) -> bool:
    """Return whether a keeper's bond allows it a further duty, or a renewal if `task` is None.

    Half of the free bond stays free for liquidations. A keeper guards no more than its bond's
    value, or it could use up the cap with the shares of a false vault.

    Args:
        task: the further duty.
        locked: the bond that the keeper's duties lock, in the bond's unit.
        free: its free bond, in that unit.
        guarded: the value of its orders' locks, in µUSD.
        bond: the value of its whole bond, in µUSD.
    """
    lock, value = (task.lock, task.value) if task else (0, 0)
    return locked + 2 * lock <= free and guarded + value <= bond


class DutyStep:
    """The duties of one view: call `judge`, then `auction`.

    Args:
        context: the view's inputs.
        before: the parent's state.
        missed: charges a keeper in full, because the penalty compensates an owner.
    """

    def __init__(
        self, context: Context, before: StandbyState, missed: Callable[[Charge], None]
    ) -> None:
        self.context, self.state, self.roster = context, before, before.roster
        self._missed = missed
        self._listed_since = {task.order: task.view for task in before.tasks}
        self._rules, self._now = context.parameters.competition, context.now_ms // 1000
        self._notice_s = max(NOTICE_S, NOTICE_TICKS * context.network.tick_ms // 1000)

    @cached_property
    def _book(self) -> StandbyBook:
        return standby_book(self.context)

    @cached_property
    def _min_windows(self) -> dict[ChainId, int]:
        """The time of three blocks on each chain that has not broken finality."""
        return {at: clock.min_turn(self.context, at) for at in usable_chains(self.context)}

    @cached_property
    def _bonds(self) -> dict[bytes, int]:
        hub, tables = self.context.network.chain(self.context.network.hub), self.context.tables
        records = bonds(hub, tables[hub.id]) if hub.id in tables else {}
        return {keeper: bond.amount for keeper, bond in records.items()}

    # --- duties that are under way

    def judge(self) -> None:
        """End the duties that the cut decides, and forget the premiums that it shows as claimed."""
        if self.roster.duties:
            self._record_halts()
        outcomes = {
            duty: outcome for duty in self.roster.duties if (outcome := self._outcome(duty))
        }
        for missed in [duty for duty, outcome in outcomes.items() if outcome is DutyOutcome.MISSED]:
            # The lock is spent, and a new duty must start now and not after a waiting renewal.
            outcomes |= {
                later: DutyOutcome.VOID
                for later in self.roster.of(missed.order)
                if later.start > missed.start
                and (later.keeper == missed.keeper or later.start > self._now)
            }
        premiums = {
            (order_id, payee): total
            for (order_id, payee), total in self.roster.premiums.items()
            if (order := self._book.get(order_id)) and total > order.claimed(payee)[1]
        }
        self._charge_together(outcomes)
        for duty, outcome in outcomes.items():
            result = DutyResult(duty.order, duty.keeper, duty.start, duty.end, outcome)
            order = self._book.get(duty.order)
            if order and outcome is DutyOutcome.SERVED:
                self._record(_with_premium(duty, order, result, premiums))
            elif not order or outcome is not DutyOutcome.MISSED:  # a miss is recorded when charged
                self._record(result)
        if outcomes or len(premiums) < len(self.roster.premiums):
            duties = tuple(duty for duty in self.roster.duties if duty not in outcomes)
            self.roster = Roster(duties, premiums)

    def _record_halts(self) -> None:
        """Record the time since the parent's cut if a chain stalled, up to now if it is stale."""
        context, halts = self.context, dict(self.state.halts)
        for chain, block in context.cut.items():
            first, last = context.previous_cut.get(chain, block).timestamp, block.timestamp
            if age_s(context, chain) > context.parameters.breakers.state_soft_age_s:
                last = self._now
            elif not clock.stalled(context, chain, first, last, MIN_WINDOW_S):
                continue
            if chain in halts and halts[chain][1] >= first:
                first, last = halts[chain][0], max(last, halts[chain][1])
            halts[chain] = first, last
        self.state = replace(self.state, halts=halts)

    def _outcome(self, duty: DutyAward) -> DutyOutcome | None:
        """Return how a duty ends in this view, or None if it goes on."""
        order, waited = self._book.get(duty.order), self.state.last_view_s - duty.awarded
        unannounced = 2 * waited < self._notice_s < self._now - duty.awarded  # consensus stalled
        if order is None or unannounced:
            return DutyOutcome.VOID
        if duty.chain not in self._min_windows:
            return None
        if self._missed_request(duty, order):
            return DutyOutcome.MISSED
        cancelled_at = order.progress.cancelled_at
        if self._bonds.get(duty.keeper, 0) < duty.lock or 0 < cancelled_at <= duty.start:
            return DutyOutcome.VOID
        is_over = self.context.cut[duty.chain].timestamp >= duty.end + order.terms.window
        return DutyOutcome.SERVED if cancelled_at or is_over else None

    def _missed_request(self, duty: DutyAward, order: StandbyOrder) -> int:
        """Return the time of a duty's unexcused request that this cut first shows late, or 0."""
        progress, window = order.progress, order.terms.window
        if not progress.requested_at:
            return 0
        block = self.context.cut[duty.chain]
        judged_until = self.context.previous_cut.get(duty.chain, block).timestamp
        first, last = self.state.halts.get(duty.chain, (0, 0))
        for at in (progress.missed_at, progress.last_miss(order.terms, block.timestamp)):
            is_excused = first < at + window and at < last
            if duty.start <= at < duty.end and judged_until <= at + window and not is_excused:
                return at
        return 0

    def _miss(self, duty: DutyAward, order: StandbyOrder) -> MissedDuty:
        at = self._missed_request(duty, order)
        return MissedDuty(duty, at, at + order.terms.window, order.terms.owner)

    def _charge_together(self, outcomes: Mapping[DutyAward, DutyOutcome]) -> None:
        """Add this view's misses to the waiting ones, and charge those that need not wait."""
        context, misses = self.context, dict.fromkeys(self.state.misses)
        for duty, outcome in outcomes.items():
            if outcome is DutyOutcome.MISSED and (order := self._book.get(duty.order)):
                misses[self._miss(duty, order)] = None
        for chain in sorted({miss.duty.chain for miss in misses}):
            cap = max_penalty(context.network, chain, context.parameters)
            of_chain = [miss for miss in misses if miss.duty.chain == chain]
            for miss, shared in shared_penalties(of_chain, cap, self._judged_before(chain)):
                self._charge(miss.duty, shared or miss.duty.lock, miss.owner if shared else None)
                del misses[miss]
        self.state = replace(self.state, misses=tuple(misses))

    def _judged_before(self, chain: ChainId) -> int:
        """Return the time of a chain's oldest request that can still be missed, or of its cut.

        A halted chain delays a penalty by a day at most, so its keeper cannot unbond meanwhile.
        """
        now = self.context.cut[chain].timestamp
        orders = (self._book.get(duty.order) for duty in self.roster.duties if duty.chain == chain)
        running = (
            order.progress.requested_at
            for order in filter(None, orders)
            if order.progress.unfilled and now <= order.progress.requested_at + order.terms.window
        )
        return max(min(running, default=now), self._now - DUTY_S)

    def _charge(self, duty: DutyAward, shared: int, owner: bytes | None) -> None:
        """Charge a lock in two parts, because `Bonds.vy` gives a beneficiary half of a charge."""
        self._missed(Charge(duty.id, duty.keeper, shared, owner or bytes(20)))
        if rest := duty.lock - shared:
            self._missed(Charge(keccak(duty.id), duty.keeper, rest, bytes(20)))
        compensation = owner_share(shared // self._rules.bond_per_unit) if owner else 0
        result = DutyResult(duty.order, duty.keeper, duty.start, duty.end, DutyOutcome.MISSED)
        self._record(replace(result, penalty=duty.penalty, compensation=compensation))

    def _record(self, result: DutyResult) -> None:
        self.state = replace(self.state, results=(*self.state.results, result)[-MAX_RESULTS:])

    def locks(self) -> Counter[bytes]:
        """Return each keeper's bond that its duties and its waiting penalties lock."""
        locks = Counter(self.roster.locks)
        for miss in self.state.misses:
            locks[miss.duty.keeper] += miss.duty.lock
        return locks

    # --- tasks and new duties

    def auction(
        self, bids: RevealedBids, free_bonds: FreeBonds, cooling_down: Collection[bytes]
    ) -> None:
        """Award the tasks that the revealed vectors bid for, and list the next ones.

        Args:
            bids: those of the rounds that conclude in this view.
            free_bonds: the free bonds after this view's other awards.
            cooling_down: keepers that rank last because they missed a turn.
        """
        if not has_standby(self.context):
            return
        stakes = sorted(self._bonds.get(member, 0) for member in self.context.members)
        cap = sum(stakes[: quorum(len(stakes))]) // self._rules.bond_per_unit
        roster, won = self.roster, list[DutyAward]()
        usage = _Usage(cap - roster.value, Counter(roster.locks), Counter(roster.guarded))
        cooling_down = {*cooling_down, *(miss.duty.keeper for miss in self.state.misses)}
        taken = len(roster.duties) + len(roster.premiums) + len(self.state.misses)
        for listed in self.state.tasks:
            if not (offers := _offers(listed, bids, cooling_down)):
                continue
            order = self._book.get(listed.order)
            places = MAX_OPEN if roster.of(listed.order) else MAX_OPEN * 3 // 4
            has_place = taken + len(won) < places
            if (
                order is None
                or not has_place
                or (task := self._task(order, usage.capacity)) is None
            ):
                continue
            if duty := self._award(order, task, offers, free_bonds, usage):
                won.append(duty)
        if won:
            self.roster = Roster((*roster.duties, *won), roster.premiums)
        self.state = replace(
            self.state,
            tasks=self._tasks(usage.capacity),
            encoded_roster=self.roster.encoded,
            capacity=max(0, usage.capacity),
            last_view_s=self._now if self.roster.duties else 0,
        )

    def _award(
        self,
        order: StandbyOrder,
        task: DutyTask,
        offers: Mapping[bytes, _Offer],
        free_bonds: FreeBonds,
        usage: _Usage,
    ) -> DutyAward | None:
        """Return the duty of the best eligible bidder, and count it in `free_bonds` and `usage`."""
        holders = {duty.keeper for duty in self.roster.of(order.id)}

        def is_eligible(keeper: bytes) -> bool:
            return bond_covers(
                None if keeper in holders else task,
                locked=usage.locked[keeper],
                free=free_bonds.free.get(keeper, -1),
                guarded=usage.guarded[keeper],
                bond=self._bonds.get(keeper, 0) // self._rules.bond_per_unit,
            )

        bids = [
            replace(bid, price=min(bid.price, task.premium))
            for keeper, (bid, _) in offers.items()
            if is_eligible(keeper)
        ]
        auction_id = order.id + self.context.view.to_bytes(8, "big")
        if (outcome := settle(auction_id, bids, reserve=0, recent=(), rules=self._rules)) is None:
            return None
        keeper, rebate = outcome.ranks[0], outcome.price
        if not holders:
            usage.capacity -= task.value
        if keeper not in holders:
            free_bonds.free[keeper] -= task.lock
            usage.locked[keeper] += task.lock
            usage.guarded[keeper] += task.value
        highest = premium_for(order.terms.premium, task.end - task.start)
        return DutyAward(
            order=task.order,
            chain=task.chain,
            keeper=keeper,
            payee=offers[keeper][1],
            awarded=self._now,
            start=task.start,
            end=task.end,
            rebate=rebate,
            premium=highest * (task.premium - rebate) // task.premium if rebate else highest,
            penalty=task.penalty,
            lock=task.lock,
            value=task.value,
        )

    def _task(self, order: StandbyOrder, capacity: int) -> DutyTask | None:
        """Return the task of an order that needs a duty and can get one, or None."""
        terms, context, duties = order.terms, self.context, self.roster.of(order.id)
        if not self._min_windows.keys() >= {terms.funding_chain, terms.loan_chain}:
            return None
        covered_until = duties[-1].end if duties else 0
        # If the loan's chain is ahead of the view's clock, its past must not be auctioned again.
        now = max(self._now, context.cut[terms.loan_chain].timestamp)
        start = max(now + self._notice_s, covered_until, order.lock.at)
        end, value = min(start + DUTY_S, terms.until), self._value(order, order.lock.value)
        unspent = terms.budget - order.progress.filled
        if (
            order.ended
            or covered_until > self._now + RENEWAL_S
            or start >= end
            or unspent < terms.minimum
            or terms.window < self._min_windows[terms.loan_chain]
            or (0 if duties else value) > capacity
        ):
            return None
        premium = min(self._value(order, premium_for(terms.premium, end - start)), MAX_PRICE - 1)
        lock = duty_lock(terms, self._value(order, unspent), context.network, context.parameters)
        penalty = lock // self._rules.bond_per_unit
        view = self._listed_since.get(order.id, context.view)
        return DutyTask(order.id, terms.loan_chain, start, end, premium, penalty, lock, value, view)

    def _value(self, order: StandbyOrder, amount: int) -> int:
        return value_uusd(order.asset, amount, self.context.prices)

    def _tasks(self, capacity: int) -> tuple[DutyTask, ...]:
        """Return renewals, the largest and the newest orders, and a rotating page of all.

        Orders that get no bid therefore hide no other for long, however many there are.
        """
        if not self._book:
            return ()
        book, covered, page = self._book, self.roster.by_order, self.context.view // PAGE_VIEWS
        renewals = [at for at, duties in covered.items() if duties[-1].end <= self._now + RENEWAL_S]
        largest = (order.id for order in book.largest(StandbyStage.LIVE, self.context.prices))
        newest = (order_id for _, order_id in reversed(book.live))
        rotating = (book.live[at][1] for at in _rotated(len(book.live), page))
        tasks: dict[bytes, DutyTask] = {}

        def add(order_ids: Iterable[bytes]) -> None:
            orders = filter(None, map(book.get, islice(order_ids, MAX_EVALUATED)))
            for task in islice(filter(None, (self._task(at, capacity) for at in orders)), PLACES):
                tasks[task.order] = task

        add(renewals[at] for at in _rotated(len(renewals), page))
        for source in (largest, newest, rotating):
            add(at for at in source if at not in covered and at not in tasks)
        return tuple(tasks.values())


def _offers(
    task: DutyTask, bids: RevealedBids, cooling_down: Collection[bytes]
) -> dict[bytes, _Offer]:
    """Return each bidder's latest offer."""
    return {
        vector.bidder: (EligibleBid(vector.bidder, price, vector.bidder in cooling_down), payee)
        for vector, price in bids.for_task(task.order, task.view)
        if (payee := vector.payee) and any(payee)
    }


def _rotated(count: int, page: int) -> Iterator[int]:
    """Yield the indices of a list once, beginning with those of a page."""
    first = page * PLACES % 2 ** count.bit_length()  # a page must not jump when the list grows
    return ((first + offset) % count for offset in range(count))


def _with_premium(
    duty: DutyAward,
    order: StandbyOrder,
    result: DutyResult,
    premiums: dict[tuple[bytes, bytes], int],
) -> DutyResult:
    """Add a served duty's premium to `premiums`. A cancellation ends it early, pro rata."""
    end = min(duty.end, order.progress.cancelled_at or duty.end)
    if premium := duty.premium * (end - duty.start) // (duty.end - duty.start):
        key = duty.order, duty.payee
        premiums[key] = premiums.get(key, order.claimed(duty.payee)[1]) + premium
    return replace(result, end=end, premium=premium)
