"""Follow the guarded addresses in a running keeper, and report how they differ from their orders.

The guard's readings show every change of a guarded loan at no cost. Funds are read only after such
a change and at long intervals, and other loans are searched hourly and after a debt has ended.
"""

import math
import re
import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

import trio

from keeper.bridges.known import chain_name
from keeper.chain.rate_limit import Priority, priority
from keeper.common.condition import Condition, Remedy, State, check, ok, unknown
from keeper.common.errors import FlowkeeperError
from keeper.common.formatting import short
from keeper.common.hex_input import read_address
from keeper.common.schedule import BACKGROUND, Backoff, Schedule
from keeper.common.timing.clock import CLOCK, NEVER, Instant
from keeper.guard.background import repeat
from keeper.guard.discovery.loans import SearchCache, find_loans
from keeper.guard.history import DAY_S
from keeper.guard.protection import ProtectionState
from keeper.guard.service import Guard
from keeper.guard.setup import review
from keeper.guard.setup.context import GuardContext
from keeper.guard.setup.intent import Intent
from keeper.guard.setup.search import Chains, stored_intent
from keeper.guard.status import AccountStatus, OrderAdvice
from keeper.guard.store import GuardStore
from keeper.transactions.sessions.session import SharedSession
from keeper.venues.loans.search import unsearched

SEARCH_S = 3_420.0
"""The time between two searches for loans. It leaves three minutes of an hour for the message."""
SOON = Backoff(20, SEARCH_S, share=1 / 2)
"""For searches after a failure or after a debt's end. A new loan or Morpho's API can be late."""
UNGUARDED = Backoff(15, 180, share=1 / 20)
"""For readings of unguarded loans, by the time since the owner last acted."""
CALM_S = 12 * 3_600.0
"""The time between two readings of a protected address's funds. Otherwise it is `SEARCH_S`."""
UNSTEADY = Backoff(1, 600)
"""For readings that only a status causes, so that one which flaps stays cheap."""
DIFFERING = Backoff(15, SEARCH_S)
"""For readings that repeat one which showed a difference, because its answers may have been old."""
TOLERATED_S = 120.0
"""A search that fails for less than this still finds a new loan within the hour."""
_BUSY = (ProtectionState.RESCUING, ProtectionState.OVERDUE, ProtectionState.UNKNOWN)


class _RunningContext(GuardContext):
    """A home's present settings, with the connections and the database of its running guard."""

    def __init__(self, home: Path, guard: Guard, chains: Chains) -> None:
        super().__init__(home, lambda _: SharedSession(chains))
        self._guard = guard

    @property
    def address(self) -> bytes:
        return read_address(self._guard.venues.funding_address)

    @contextmanager
    def open_database(self) -> Iterator[GuardStore]:
        yield self._guard.store


@dataclass(slots=True)
class _Address:
    """One guarded address.

    Args:
        intent, stored: its intent, and all that `guard.db` has about it.
        has_orders: it has or had orders.
        new: its unguarded loans at the last search; None before the first.
        advice: by `--venue`, from the last review; None if `stored` has changed since.
        seen, reviewed: its loans and its statuses at the last tick, and at the last review.
        reviews, unsteady: the reviews, and how many in a row only a status has caused.
        differences: fails at each review that shows differences, with these as its cause.
    """

    intent: Intent
    stored: object = None
    has_orders: bool = False
    new: review.Loans | None = None
    advice: Mapping[str, OrderAdvice] | None = None
    seen: tuple[object, object] = (None, None)
    reviewed: tuple[object, object] = (None, None)
    reviews: Schedule = field(default_factory=lambda: Schedule(BACKGROUND))
    unsteady: int = 0
    differences: Schedule = field(default_factory=lambda: Schedule(DIFFERING))


class IntentWatch:
    """Gives a guard its advice, and reports unguarded loans and orders that differ."""

    def __init__(self, home: Path, guard: Guard, chains: Chains) -> None:
        self._home, self._guard, self._chains = home, guard, chains
        self._addresses: dict[bytes, _Address] = {}
        self._latest: dict[bytes, list[AccountStatus]] = {}
        self._version: object = None
        self._repaid_at: dict[bytes, Instant] = {}
        self._searches, self._cache, self._reloads = Schedule(SOON), SearchCache(), Schedule()
        self._sections: object = None
        self._rereads, self._acted_at = Schedule(), NEVER

    async def run(self, *, searches: bool = True) -> None:
        """Watch until cancelled. Only with `searches` does it make requests, after the guard's."""
        with priority(Priority.LIQUIDATION):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(repeat, "repaid loans", self._follow)
                if searches:
                    nursery.start_soon(repeat, "search for loans", self._search)
                    nursery.start_soon(repeat, "review of orders", self._review_all)

    def _context(self) -> GuardContext:
        return _RunningContext(self._home, self._guard, self._chains)

    def _load(self) -> None:
        """Take the changes of commands. They void the advice."""
        store = self._guard.store
        if (version := store.version()) == self._version:
            return
        self._guard.reload()
        accounts, signed = self._guard.accounts, store.signed_orders()
        addresses = {}
        for owner in self._guard.owners:
            intent = stored_intent(store, owner)
            address = addresses[owner] = self._addresses.get(owner, _Address(intent))
            own = [(one, signed.get(one.key)) for one in accounts if one.owner == owner]
            ended = store.ended_orders(owner) | store.ended_orders(intent.payer)
            address.has_orders = bool(ended) or any(orders for _, orders in own)
            if (stored := (intent, own, ended)) != address.stored:
                if address.new:
                    address.new = review.unguarded(self._context(), intent, address.new)
                address.intent, address.stored, address.advice = intent, stored, None
                address.reviews.doubt()
        self._addresses, self._version, self._acted_at = addresses, version, CLOCK.now()

    def _statuses(self) -> dict[bytes, list[AccountStatus]]:
        """Return the statuses of each address, without this watch's advice."""
        statuses = defaultdict(list)
        for status in self._guard.statuses(advised=False):
            if status.account.owner in self._addresses:
                statuses[status.account.owner].append(status)
        return statuses

    async def _follow(self) -> None:
        """Pass on the advice, and note the repaid loans. It makes no request."""
        self._load()
        self._latest, repaid = self._statuses(), {}
        self._guard.advice.clear()
        for owner, statuses in self._latest.items():
            address = self._addresses[owner]
            self._guard.advice |= review.by_account(
                address.intent, statuses, address.advice or {}, address.new or {}
            )
            for status in filter(review.is_repaid, statuses):
                key = status.account.key
                repaid[key] = self._repaid_at.get(key, CLOCK.now())
        if repaid != self._repaid_at:
            self._repaid_at, self._acted_at = repaid, CLOCK.now()

    async def _search(self) -> None:
        # An exchange account's address may be only a name.
        owners = [who for who, some in self._latest.items() if any(map(review.position_of, some))]
        ended_s = CLOCK.age_s(max(self._repaid_at.values(), default=NEVER))
        is_soon = self._searches.idle_s >= SOON.pause_s(1, ended_s)
        addresses = {owner: self._addresses[owner] for owner in owners}
        every_s = 0 if any(one.new is None for one in addresses.values()) else SEARCH_S
        if not owners or not (is_soon or self._searches.is_due(every_s)):
            await self._read_unguarded()
            return
        try:
            context = self._context()
        except FlowkeeperError as error:
            self._searches.fail(str(error))
            return
        known = {(who, venue) for who, one in addresses.items() for venue in one.intent.loans}
        venues = context.settings.venues
        if (
            self._reloads.start_if_due(DAY_S)
            or venues != self._sections
            or self._searches.failures == 1
        ):
            self._cache, self._sections = SearchCache(), venues
        found = await find_loans(context.session, venues, owners, known, self._cache)
        for owner, address in addresses.items():
            unread = {
                name: loan
                for name, loan in (address.new or {}).items()
                if {name, name.partition("/")[0], chain_name(loan.chain)} & found.failures.keys()
            }
            new = review.unguarded(context, address.intent, unread | found.of(owner))
            if new.keys() - (address.new or {}).keys():
                self._acted_at = CLOCK.now()
            address.new = new
        self._searches.finish("; ".join(unsearched(found.failures).values()))

    async def _read_unguarded(self) -> None:
        """Keep the unguarded loans current, so that the alert ends with its loan."""
        if not self._rereads.start_if_due(UNGUARDED.pause_s(1, CLOCK.age_s(self._acted_at))):
            return
        for address in list(self._addresses.values()):
            if before := address.new:
                read = self._cache.read_again
                loans = {name: await read(name, loan) for name, loan in before.items()}
                if address.new is before:
                    address.new = {name: one for name, one in loans.items() if not one.is_repaid}

    async def _review_all(self) -> None:
        for owner in list(self._latest):
            address, statuses = self._addresses.get(owner), self._latest.get(owner)
            if address and statuses and _start_review(address, statuses):
                stored, seen = address.stored, address.seen
                if not address.has_orders:
                    _take_review(address, {}, seen)
                    continue
                try:
                    advice = await review.review_orders(
                        self._context(), statuses, address.new or {}
                    )
                except FlowkeeperError as error:
                    address.reviews.fail(f"the orders of {short(owner)} were not compared: {error}")
                    continue
                address.reviews.succeed()
                if address.stored is stored:
                    _take_review(address, advice, seen)

    def conditions(self) -> Iterator[Condition]:
        """Report the unguarded loans, the differences of protected accounts, and failed reads."""
        # An alert from before a restart ends only after a new reading.
        is_searched = math.isfinite(self._searches.idle_s) or not self._guard.owners
        yield (ok if is_searched else unknown)("unguarded")
        yield (ok if self._version else unknown)("orders")
        reads = [self._searches, *(address.reviews for address in self._addresses.values())]
        cause = next((one.failure for one in reads if one.failing_s >= TOLERATED_S), "")
        if cause or (is_searched and not any(one.failure for one in reads)):
            yield check("unsearched", "", cause, Remedy("Check the endpoints:", "keeper doctor"))
        else:
            yield unknown("unsearched")
        for owner, statuses in self._latest.items():
            if address := self._addresses.get(owner):
                yield from _unguarded_conditions(address, statuses)
                yield from _order_conditions(address, statuses)


def _take_review(
    address: _Address, advice: Mapping[str, OrderAdvice], seen: tuple[object, object]
) -> None:
    """Record a review. Differences other than the last ones, apart from amounts, are new."""
    address.advice, address.reviewed = advice, seen
    causes = re.sub(r"[\d,.]", "", "".join(one.cause for one in advice.values()))
    if causes != address.differences.failure:
        address.differences.succeed()
    address.differences.finish(causes)


def _start_review(address: _Address, statuses: Sequence[AccountStatus]) -> bool:
    """Return whether an address's funds must be read now, and record that."""
    loans = [*filter(None, map(review.position_of, statuses)), *(address.new or {}).values()]
    sizes = [
        (part.token, _size(part.amount)) for one in loans for part in (*one.debts, *one.collaterals)
    ]
    before, address.seen = address.seen, (sizes, list(map(_outline, statuses)))
    states, reviews = {status.protection.state for status in statuses}, address.reviews
    if before != address.seen or ProtectionState.RESCUING in states or states.issubset(_BUSY):
        return False
    is_calm = states == {ProtectionState.PROTECTED} and not address.new
    every_s, unsteady = CALM_S if is_calm else SEARCH_S, 0
    if address.advice is None or sizes != address.reviewed[0]:
        every_s = 0
    elif address.seen != address.reviewed:
        unsteady = 0 if reviews.idle_s > 2 * UNSTEADY.max_s else address.unsteady + 1
        every_s = UNSTEADY.pause_s(unsteady)
    if address.differences.failure:
        every_s = min(every_s, address.differences.retry_s)
    if is_due := reviews.start_if_due(every_s):
        address.unsteady = unsteady
    return is_due


def _size(amount: int, steps: int = 100) -> int:
    """Return a number that changes when an amount does so by about 1 / `steps`."""
    return int(steps * math.log1p(amount))


def _outline(status: AccountStatus) -> object:
    """Return the parts of a status that the advice depends on."""
    state = status.protection.basic.state
    steps = 0 if state is ProtectionState.PROTECTED else 5
    orders = [(not one.unusable, not one.warning, _size(one.held, steps)) for one in status.orders]
    concerns = {concern.kind for concern in status.protection.concerns}
    return state, status.protection.shortage, orders, concerns


def _unguarded_conditions(
    address: _Address, statuses: Sequence[AccountStatus]
) -> Iterator[Condition]:
    """Yield an address's unguarded loans. A safe one is tolerated beside venues that were named."""
    owner = address.intent.owner
    for name, loan in (address.new or {}).items():
        exclusion = f"keeper guard remove 0x{owner.hex()} --venue {shlex.quote(name)}"
        steps = (
            review.guard_remedy(owner, name, address.advice or {}),
            Remedy("Or exclude it:", exclusion),
        )
        is_meant = address.intent.all_loans or any(map(review.is_repaid, statuses))
        tolerated = not is_meant and loan.health_ppm >= loan.rule.level(0)
        cause = review.unguarded_text(loan)
        yield Condition(
            "unguarded",
            short(owner),
            State.BAD,
            cause,
            steps,
            name,
            tolerated,
            venue_name=loan.place,
        )


def _order_conditions(address: _Address, statuses: Sequence[AccountStatus]) -> Iterator[Condition]:
    """Yield the differences that no other alert of an account names."""
    subject = short(address.intent.owner)
    found = review.by_account(address.intent, statuses, address.advice or {}, address.new or {})
    for status in statuses:
        advice, venue = found.get(status.account.key, OrderAdvice()), status.account.venue
        is_alone = (
            status.protection.basic.state is ProtectionState.PROTECTED and not advice.degrades
        )
        if advice.cause and advice.remedy and is_alone:
            cause = f"for {subject} at {status.venue_name}, {advice.cause}"
            yield Condition(
                "orders",
                subject,
                State.BAD,
                cause,
                (advice.remedy,),
                venue,
                venue_name=status.venue_name,
            )
        elif advice.cause or address.advice is None:
            yield Condition("orders", subject, State.UNKNOWN, venue=venue)
