"""Find the protection orders that owners have published on chain, and execute them for their fees.

    Published logs ─▶ candidates ─▶ ranked by the debt that they can repay ─▶ published.db ─▶ Guard

Anyone can publish anything, so the orders get a `Guard` of their own: its requests, its database
and its sending account are not those of the operator's loans, and its loans raise an alert only for
a stop loss in doubt. An order counts only for the owner's own loan at a configured venue. Its rank
is bounded by that loan's debt, which costs capital, so dust cannot displace an honest order.
"""

import math
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from functools import partial

import msgspec
import trio

from keeper.chain.port import BlockRef, Chain
from keeper.chain.rate_limit import Priority, priority
from keeper.common.chains.facts import FACTS
from keeper.common.condition import Condition, Remedy, bad, check, ok, unknown
from keeper.common.errors import RemoteFault
from keeper.common.formatting import chain_name, count, short
from keeper.common.metrics import Metrics
from keeper.common.pending_work import CHECK_ENDPOINTS
from keeper.common.schedule import Backoff, Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.clock import CLOCK, Instant
from keeper.common.units import NO_DEBT, USD, ChainId
from keeper.guard.background import RECHECK, repeat
from keeper.guard.history import DAY_S, phase_of
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.orders import reads
from keeper.guard.orders.funding.loan_order import loan_order
from keeper.guard.orders.funding.published_stops import LoanSearch, identify_loans
from keeper.guard.orders.funding.watched import OrderRehearsal, WatchedOrder
from keeper.guard.orders.model import ProtectionOrder, SignedProtectOrder, Source
from keeper.guard.orders.typed_data import contract_address, digest, dumps, loads
from keeper.guard.port import Phase
from keeper.guard.rescue import AUTO, GuardedAccount, GuardSettings
from keeper.guard.service import Guard
from keeper.guard.sources.protection_order import source_of
from keeper.guard.store import GuardStore
from keeper.settings.config import Config
from keeper.transactions.executor import Executor
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.loans.balances import Balances
from keeper.venues.loans.configured import Markets
from keeper.venues.loans.morpho_blue import MorphoMarket

SCAN_S, RANK_S = 300, 3_600
"""The time between two scans of a chain's logs, and the age at which a candidate is read again."""
_SCANS, _SEARCHES = replace(RECHECK, max_s=SCAN_S), replace(RECHECK, max_s=DAY_S)
_RANKINGS = Backoff(SCAN_S / 2, SCAN_S / 2)
"""A candidate that cannot be read keeps its rank, and the next scan reads it again."""
LOOKBACK_S = 30 * DAY_S
"""The period of the first scan. Later ones continue from the stored block. An endpoint can
answer with too few logs, so that search is repeated: soon after a start, and later once a day."""
MAX_QUERIES, MAX_RANKED, ORDERS_PER_CALL = 20, 500, 25
"""Bound one scan's billed requests. What is left waits for the next scan."""
REORG_BLOCKS = 32
MAX_PER_OWNER, CANDIDATES_PER_PLACE = 4, 5
MIN_VALUE = 10 * USD
MAX_MISSES, MAX_REFUSALS = 3, 30
"""A loan is not served after so many failed rescues within a day: those that cost gas, and those
that cost only requests, as they do behind a lagging endpoint."""
_PUBLISH_AGAIN = Remedy("Ask its owner to repeat `keeper guard add` with --stop-loss PRICE.")
_CATCH_UP = Remedy(
    "If this lasts, use an endpoint that allows more blocks in a query for logs, or stop serving:",
    "keeper guard serve --off",
)
_TABLE = "CREATE TABLE published_scan (chain INTEGER PRIMARY KEY, body BLOB NOT NULL)"


class _Scan(msgspec.Struct):
    """A chain's next block to scan, the older blocks that are left, and its candidates as JSON."""

    next: int
    old_next: int
    old_end: int
    orders: list[str] = []
    is_first_search: bool = False
    """The older blocks have never been read."""


@dataclass(eq=False, slots=True)
class PublishedOrder:
    """A published order.

    Args:
        signed, venue: the order, and the name of its loan's market.
        debt: the µUSD that its loan owed when it was last read; 0 if the order had ended.
        value: the part of that debt that it could repay then.
        pays: it was usable then, and its fee covered the gas.
        rankings: the attempts at that reading.
        search: for a stop loss's loan, until that is stored.
    """

    signed: SignedProtectOrder[ProtectionOrder]
    venue: str
    debt: int = 0
    value: int = 0
    pays: bool = False
    rankings: Schedule = field(default_factory=lambda: Schedule(_RANKINGS))
    search: LoanSearch | None = None

    @property
    def account(self) -> GuardedAccount:
        """Its loan, with the order's own bound as the floor and no further limit."""
        order = self.signed.order
        is_sale = order.terms.funds.source == Source.COLLATERAL
        floor = 0 if is_sale or order.below_ppm >= NO_DEBT else order.below_ppm
        return GuardedAccount(order.terms.owner, self.venue, GuardSettings(floor, AUTO, NO_DEBT))


def best(candidates: Iterable[PublishedOrder], count: int) -> list[PublishedOrder]:
    """Return the orders that pay and can repay the most, with a few at most for each owner."""
    chosen, by_owner = [], Counter[bytes]()
    for one in sorted(candidates, key=lambda one: (one.pays, one.value, one.debt), reverse=True):
        by_owner[one.signed.order.terms.owner] += 1
        if by_owner[one.signed.order.terms.owner] <= MAX_PER_OWNER:
            chosen.append(one)
    return chosen[:count]


def _lookback(chain: ChainId, number: int) -> int:
    """Return the block that is `LOOKBACK_S` older than another."""
    return max(number - (FACTS[chain].blocks_in(LOOKBACK_S) if chain in FACTS else LOOKBACK_S), 0)


class PublishedOrderService:
    """Serves the published orders on a keeper's chains.

    Args:
        config, chains, executor: the keeper's.
        sender: the liquidator's account, which pays the gas and earns the fees.
        own: returns the addresses of the operator's own guarded accounts, which are left out.
    """

    def __init__(
        self,
        config: Config,
        chains: Mapping[ChainId, Chain],
        executor: Executor,
        sender: bytes,
        own: Callable[[], Collection[bytes]],
    ) -> None:
        self._config, self._chains, self._executor = config, chains, executor
        self._sender, self._own, self._venues = sender, own, Markets(config, chains).listed()
        self._store = store = GuardStore(Store(config.home / "published.db"))
        store.database.table("published_scan", 1, _TABLE, added=True)
        markets = Markets(config, chains, for_others=True).get
        lending = LendingVenues(chains, markets, (), executor, sender, store, for_fee=True)
        self.guard = Guard(store, lending, executor.mode, Metrics(), background=True)
        self._scans: dict[ChainId, _Scan] = {}
        self._candidates: dict[ChainId, dict[bytes, PublishedOrder]] = defaultdict(dict)
        self._schedules: dict[ChainId, Schedule] = defaultdict(lambda: Schedule(_SCANS))
        self._loan_searches: dict[ChainId, Schedule] = defaultdict(lambda: Schedule(_SCANS))
        self._doubted: set[bytes] = set()
        """The digests of the served stop losses in doubt."""
        self._are_loans_read = False
        self._repeat_at: dict[ChainId, Instant] = {}
        self._unread_blocks: dict[ChainId, int] = {}
        self._known = set(store.known_loans())
        self._started_at = CLOCK.now()
        self._served: set[PublishedOrder] | None = None
        for chain, body in store.database.read("SELECT chain, body FROM published_scan"):
            found = []
            with store.database.skipping_damage():  # the chain's logs are then read again
                scan = msgspec.json.decode(body, type=_Scan)
                found, self._scans[chain] = list(map(loads, scan.orders)), scan
            for signed in found:
                if isinstance(signed.order, ProtectionOrder):
                    self._consider(SignedProtectOrder(signed.order, signed.signature))
        for orders in store.signed_orders().values():  # they stay served until they are read
            for signed in orders:
                if one := self._candidates[signed.order.terms.chain].get(digest(signed.order)):
                    one.debt, one.value, one.pays = MIN_VALUE, MIN_VALUE, True

    async def run(self) -> None:
        """Scan and serve until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.guard.run)
            with priority(Priority.HISTORY):
                for chain in {chain for chain, _, _ in self._venues}:
                    nursery.start_soon(repeat, "published orders", partial(self.update, chain))

    def conditions(self) -> Iterator[Condition]:
        """Report for each chain whether orders and loans are read, and stop losses identified."""
        for chain in sorted({chain for chain, _, _ in self._venues}):
            scans, unread = self._schedules[chain], self._unread_blocks.get(chain)
            search = f"the search for published orders on {chain_name(chain)}"
            cause = f"{search} is {unread:,} blocks behind" if unread else ""
            if scans.age_s > 2 * SCAN_S and (scans.failure or unread is not None):
                cause = f"{search} fails: {scans.failure or 'it takes too long'}"
            if unread_loans := self._unread_loans(chain):
                yield bad("published", str(chain), unread_loans, CHECK_ENDPOINTS)
            elif cause or unread is not None:
                yield check("published", str(chain), cause, _CATCH_UP)
            else:
                yield unknown("published", str(chain), f"{search} has not finished")
            yield self._stop_condition(chain)

    def _unread_loans(self, chain: ChainId) -> str:
        """Return why a market's served loans have been unreadable for long, or no text."""
        for venue in (name for (at, _, _), name in self._venues.items() if at == chain):
            if failure := self.guard.lasting_failure(venue):
                return f"the keeper cannot serve the loans on {chain_name(chain)}: {failure}"
        return ""

    def _stop_condition(self, chain: ChainId) -> Condition:
        stops = [one for key, one in self._candidates[chain].items() if key in self._doubted]
        if not stops:
            return (ok if self._are_loans_read else unknown)("published_stop", str(chain))
        if any(one.rankings.age_s == math.inf and not one.rankings.failures for one in stops):
            return unknown("published_stop", str(chain))  # no debt has been read since the start
        largest = max(stops, key=lambda one: one.debt)
        if (largest.account.key, digest(largest.signed.order)) in self._known:
            why = "its loan was mostly repaid or may be another one"
        else:
            why = (largest.search and largest.search.failure) or "its publication was not found"
        cause = (
            f"the published stop loss of {short(largest.account.owner)} on {chain_name(chain)}"
            f" sells only as a last resort, because {why}"
        )
        if len(stops) > 1:
            cause += f"; {count(len(stops) - 1, 'smaller one is', 'smaller ones are')} in doubt too"
        steps = (_PUBLISH_AGAIN, _CATCH_UP) if largest.search else (_PUBLISH_AGAIN,)
        condition = bad("published_stop", str(chain), cause, *steps)
        return replace(condition, uusd=sum(one.debt for one in stops))

    async def update(self, chain: ChainId) -> None:
        """Scan a chain if that is due, and hand the best orders to the guard.

        Raises:
            RemoteFault: the chain cannot be read; the next scan is soon, and continues.
        """
        scans = self._schedules[chain]
        if CLOCK.now() >= self._repeat_at.get(chain, math.inf):
            scan = self._scans[chain]
            scan.old_next, scan.old_end = _lookback(chain, scan.next), scan.next
            del self._repeat_at[chain]
            scans.doubt()
        if scans.start_if_due(SCAN_S):
            try:
                await self._rank(chain)
                await self._scan(chain)
            except RemoteFault as fault:
                scans.fail(str(fault))
                self._serve()
                raise
            scans.succeed()
            if self._scans[chain].old_next >= self._scans[chain].old_end:
                pause_s = _SEARCHES.pause_s(1, CLOCK.age_s(self._started_at))
                self._repeat_at.setdefault(chain, Instant(CLOCK.now() + pause_s))
        await self._identify_loans(chain)
        self._serve()

    def _consider(
        self, signed: SignedProtectOrder[ProtectionOrder], block: BlockRef | None = None
    ) -> None:
        terms, loan = signed.order.terms, signed.order.loan
        venue = self._venues.get((terms.chain, loan.venue, loan.market))
        is_foreign = terms.owner != self._sender and terms.funds.source != Source.NATIVE
        if venue and is_foreign and terms.owner == loan.borrower and terms.allows(self._sender):
            key = digest(signed.order)
            candidate = self._candidates[terms.chain].setdefault(key, PublishedOrder(signed, venue))
            is_new = signed.order.stop_price and (candidate.account.key, key) not in self._known
            if not (is_new and block):
                return
            found = candidate.search.published if candidate.search else None
            if found is None or (block != found and block.number <= found.number + REORG_BLOCKS):
                candidate.search = LoanSearch(signed.order, block, next_block=block.number)
                self._loan_searches[terms.chain].succeed()  # it waits for no backoff of another

    async def _scan(self, chain: ChainId) -> None:
        """Read the new logs first, and then old ones, within the bounds of one scan."""
        client, ranked = self._chains[chain], 0
        head = (await client.head()).ref
        first = _Scan(head.number, _lookback(chain, head.number), head.number, [], True)
        scan = self._scans.setdefault(chain, first)
        is_current = False
        for _ in range(MAX_QUERIES):
            if ranked >= MAX_RANKED or (is_current and scan.old_next >= scan.old_end):
                break
            start = scan.old_next if is_current else min(scan.next, head.number)
            end, logs = await client.span([contract_address()], start, head, [reads.PUBLISHED])
            for log in logs:
                if signed := reads.published(chain, log):
                    self._consider(signed, log.block)
            ranked += await self._rank(chain)
            if is_current:
                scan.old_next = end + 1
            else:
                is_current = end >= head.number
                scan.next = max(end - REORG_BLOCKS, 0) if is_current else end + 1
        scan.is_first_search &= scan.old_next < scan.old_end
        unread = (scan.old_end - scan.old_next) * scan.is_first_search
        self._unread_blocks[chain] = unread + (0 if is_current else head.number + 1 - scan.next)
        listed = {key for candidates in self._candidates.values() for key in candidates}
        for key in [key for key in self._known if key[1] not in listed]:
            self._store.save_known_loan(key, None)
            self._known.remove(key)
        scan.orders = [dumps(one.signed) for one in self._candidates[chain].values()]
        with self._store.database.cached() as connection:
            row = chain, msgspec.json.encode(scan)
            connection.execute("INSERT OR REPLACE INTO published_scan VALUES (?, ?)", row)

    async def _rank(self, chain: ChainId) -> int:
        """Read the candidates that are due, keep the best, and return how many were read."""
        candidates, by_venue = self._candidates[chain], defaultdict(list)
        for one in candidates.values():
            if one.rankings.is_due(RANK_S):
                by_venue[one.venue].append(one)
        try:
            for due in by_venue.values():
                for start in range(0, len(due), ORDERS_PER_CALL):
                    await self._read(chain, due[start : start + ORDERS_PER_CALL])
        finally:
            places = CANDIDATES_PER_PLACE * self._config.guard.max_published
            now_s = CLOCK.unix()
            live = (one for one in candidates.values() if one.signed.order.terms.until > now_s)
            self._candidates[chain] = {digest(one.signed.order): one for one in best(live, places)}
        return sum(map(len, by_venue.values()))

    async def _read(self, chain: ChainId, candidates: Sequence[PublishedOrder]) -> None:
        """Value some orders of one market. It is opened anew, so that it caches nothing of them."""
        market = Markets(self._config, self._chains, for_others=True).get(candidates[0].venue)
        balances = Balances(self._chains, self._sender, CLOCK, self._executor.gas)
        orders = [WatchedOrder(one.signed, self._sender, OrderRehearsal()) for one in candidates]
        owners = [one.order.terms.owner for one in orders]
        balances.watch(chain, list(dict.fromkeys(call for one in orders for call in one.calls)))
        await market.refresh(owners, CLOCK.unix_s())
        funds, outputs = await balances.read(chain, market.reads(owners))
        positions = market.positions(owners, outputs, funds.timestamp)
        balances.native_prices[chain] = market.native_price
        for one, watched, position in zip(candidates, orders, positions, strict=True):
            failure = position if isinstance(position, str) else ""
            if not isinstance(position, str):
                view = watched.view(funds)
                loan = loan_order(watched, view, one.account, market, position)
                source = source_of(loan, balances, 0, for_fee=True)
                usable = 0 if loan.unusable else loan.value_for(view.usable)
                one.debt = position.debt if view.total_left else 0
                one.value, one.pays = min(usable, one.debt), not source.unusable
            one.rankings.finish(failure)

    async def _identify_loans(self, chain: ChainId) -> None:
        """Search for the loans of the stop losses that have none, and store the results."""
        if not self._loan_searches[chain].is_due():
            return
        by_venue: dict[str, dict[LoanSearch, PublishedOrder]] = defaultdict(dict)
        for one in self._candidates[chain].values():
            if one.search and one.debt >= MIN_VALUE:
                by_venue[one.venue][one.search] = one
        failure = ""
        for venue, stops in by_venue.items():
            market = Markets(self._config, self._chains, for_others=True).get(venue)
            assert isinstance(market, AaveMarket | MorphoMarket)
            await identify_loans(market, list(stops))
            for search, stop in stops.items():
                if search.loan is None:
                    failure = search.failure
                    continue
                key = stop.account.key, digest(search.order)
                self._store.save_known_loan(key, search.loan)
                self._known.add(key)
                stop.search = None
                self._served = None  # the guard loads its orders again
        self._loan_searches[chain].finish(failure)

    def _serve(self) -> None:
        """Store the best orders of each chain as the guard's accounts, if they have changed.

        Unusable orders get the places that are left, so that the guard sees when they are usable.
        """
        guard, since_s = self.guard, CLOCK.unix() - DAY_S
        misses = Counter(
            (rescue.account, rescue.refused)
            for rescue in guard.journal.timeline()
            if rescue.sends
            and rescue.began_s > since_s
            and phase_of(rescue, guard.progress) in (Phase.REVERTED, Phase.FAILED)
        )
        statuses = guard.statuses()
        sources = [one for status in statuses if status.planned for one in status.planned.sources]
        failing = {order.digest for status in statuses for order in status.orders if order.unusable}
        self._doubted = {source.order for source in sources if source.doubt}
        chosen: list[PublishedOrder] = []
        for candidates in self._candidates.values():
            for key in failing & candidates.keys():
                candidates[key].pays = False
            eligible = (
                one
                for one in candidates.values()
                if one.debt >= MIN_VALUE
                and misses[one.account.key, False] < MAX_MISSES
                and misses[one.account.key, True] < MAX_REFUSALS
                and one.signed.order.terms.owner not in self._own()
            )
            chosen += best(eligible, self._config.guard.max_published)
        read = {status.account.key for status in statuses if status.planned}
        self._are_loans_read = all(one.account.key in read for one in chosen) and not any(
            source.is_unchecked for source in sources
        )
        if set(chosen) != self._served:
            self._store.replace_accounts([(one.account, one.signed) for one in chosen])
            self._served = set(chosen)
