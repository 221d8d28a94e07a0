"""Notice that a guarded loan was liquidated, also while the keeper was not running.

A liquidation lowers both the debt and the collateral. When a reading shows that, the market's logs
since the previous reading are searched. Each loan's last holdings are stored in `guard.db`, so the
previous reading may be one of an earlier run. If the logs cannot settle it, because the gap is too
long or the endpoint no longer has them, the owner is told that the loan may have been liquidated.
"""

from collections import defaultdict
from collections.abc import Collection, Hashable, Mapping
from contextlib import suppress
from dataclasses import dataclass

import msgspec

from keeper.chain.port import Chain
from keeper.common.amounts import approx_dollars
from keeper.common.errors import RemoteFault, StoreBlockedError
from keeper.common.schedule import Schedule
from keeper.common.storage.store import Store
from keeper.common.timing.clock import Clock
from keeper.common.units import BlockNumber
from keeper.guard.port import LiquidationEvent
from keeper.guard.sources.port import GuardedLoan
from keeper.guard.store import encode
from keeper.venues.loans.market import LendingMarket

SEARCH_PAGE_BLOCKS = 200
"""Blocks searched at a time, since free plans allow ten blocks per call."""
MAX_SEARCH_BLOCKS = 20_000
"""Bounds the billed requests after an outage. It is 67 minutes on Base."""
MAX_FAILURES = 12
"""A search is given up after this many failures in a row, which take over two minutes."""
REPEATS, REPEAT_S = 4, 22
"""An endpoint can answer with no logs for blocks that it has not indexed, so a search that finds
nothing is repeated. The interval counts from its start, so that it holds for every page."""
SAVE_S = 60
SHRINK_DIVISOR = 1_000
"""A fall by less than a thousandth is rounding, or interest as an older block shows it."""
_TABLE = (
    "CREATE TABLE guard_seen (key BLOB PRIMARY KEY, chain INTEGER NOT NULL, body BLOB NOT NULL)"
)


class _SeenLoan(msgspec.Struct, frozen=True):
    """A loan at one block: its debt in µUSD, and (token, units) of its debts and collaterals.

    `contracts` are those that log the liquidation of its debts. In a stored record, `after` is the
    reading up to which a search was under way.
    """

    block: int
    debt: int
    debts: tuple[tuple[bytes, int], ...]
    collaterals: tuple[tuple[bytes, int], ...]
    contracts: tuple[bytes, ...]
    after: _SeenLoan | None = None


@dataclass(slots=True)
class _Search:
    """A loan that may have been liquidated, and the blocks that are left to search."""

    key: bytes
    market: LendingMarket
    owner: bytes
    before: _SeenLoan
    after: _SeenLoan
    first: int
    starts_at: float
    repeats: int = 0
    failures: int = 0


class LiquidationWatch:
    """Watches the guarded loans of one chain. Only `search` and `save` make requests or write."""

    def __init__(self, chain: Chain, database: Store, clock: Clock) -> None:
        self._chain, self._database, self._clock = chain, database, clock
        database.table("guard_seen", 1, _TABLE, added=True)
        rows = database.read("SELECT key, body FROM guard_seen WHERE chain = ?", (chain.id,))
        self._seen: dict[bytes, _SeenLoan] = {}
        for key, body in rows:
            with database.skipping_damage():
                self._seen[key] = database.decode(_SeenLoan, body)
        self._searches: dict[Hashable, _Search] = {}
        """By its key, each loan's newest search. One from before an outage can go on beside it."""
        self._events: list[LiquidationEvent] = []
        self._saves, self._changed = Schedule(clock=clock), False

    def observe(
        self,
        block: int,
        guarded: Collection[bytes],
        loans: Mapping[bytes, GuardedLoan],
    ) -> list[LiquidationEvent]:
        """Take a reading of those `guarded` loans that could be read; return new liquidations."""
        self._seen = {key: seen for key, seen in self._seen.items() if key in guarded}
        for key, loan in loans.items():
            market, position = loan.market, loan.position
            if position.is_reloading and key in self._seen:  # a search must begin before the change
                continue
            now = _SeenLoan(
                block, position.debt,
                tuple((part.token, part.amount) for part in position.debts),
                tuple((part.token, part.amount) for part in position.collaterals),
                tuple(part.contract or market.contract for part in position.debts),
            )  # fmt: skip
            before, self._seen[key], self._changed = self._seen.get(key), now, True
            if before and before.after:  # that search needs none of the blocks of the outage
                resumed = _Search(
                    key,
                    market,
                    position.owner,
                    before,
                    before.after,
                    before.block,
                    self._clock.now(),
                )
                self._suspect(resumed)
                before = before.after
            if before is None:
                self._saves.doubt()
            elif _shrank(before.debts, now.debts) and _shrank(before.collaterals, now.collaterals):
                search = _Search(
                    key, market, position.owner, before, now, before.block, self._clock.now()
                )
                self._suspect(search)
        events, self._events = self._events, []
        return events

    def _suspect(self, search: _Search) -> None:
        earlier = self._searches.pop(search.key, None)
        if earlier and search.before.block - earlier.after.block > MAX_SEARCH_BLOCKS // 2:
            # Nothing shrank in the outage between the two, so its blocks need no search.
            self._searches[search.key, earlier.after.block] = earlier
        elif earlier:
            search.before, search.first = earlier.before, earlier.first
        if search.after.block - search.first > MAX_SEARCH_BLOCKS:
            self._report_unsettled(search)
        elif search.after.block >= search.first:
            self._searches[search.key] = search
            self._saves.doubt()

    async def search(self) -> None:
        """Search one page of logs, for all loans whose search has reached that page.

        Raises:
            RemoteFault: the chain cannot be read; the next call tries again.
        """
        now = self._clock.now()
        due = {key: one for key, one in self._searches.items() if one.starts_at <= now}
        if not due:
            return
        first, end = max((one.first, one.after.block) for one in due.values())
        page = {
            key: one for key, one in due.items() if (one.first, one.after.block) == (first, end)
        }
        last = min(end, first + SEARCH_PAGE_BLOCKS)
        try:
            found = await self._liquidations(page.values(), first, last)
        except RemoteFault:
            for key, search in page.items():
                search.failures += 1
                if search.failures >= MAX_FAILURES and self._searches.get(key) is search:
                    self._report_unsettled(self._searches.pop(key))
            raise
        for key, search in page.items():
            if self._searches.get(key) is not search:  # a reading has extended it meanwhile
                continue
            if search.failures:  # the repeats count from the endpoint's recovery
                search.failures, search.starts_at = 0, now
            if name := found.get((search.market, search.owner)):
                debt = approx_dollars(search.before.debt)
                detail = f"its debt was {debt} before transaction {name}"
                self._events.append(LiquidationEvent(search.key, name, detail))
                del self._searches[key]
            elif last < end:
                search.first = last + 1
            elif search.repeats < REPEATS:
                search.first = max(search.before.block, end - MAX_SEARCH_BLOCKS)
                search.starts_at = max(search.starts_at + REPEAT_S, now)
                search.repeats += 1
            else:
                del self._searches[key]
                self._saves.doubt()

    async def _liquidations(
        self, searches: Collection[_Search], first: int, last: int
    ) -> dict[tuple[LendingMarket, bytes], str]:
        """Return the transactions that liquidated a borrower, by market and borrower."""
        (end,) = await self._chain.by_number([last])
        contracts: dict[LendingMarket, set[bytes]] = defaultdict(set)
        for search in searches:
            contracts[search.market].update(search.before.contracts)
        return {
            (market, market.liquidated(event)): f"0x{event.transaction.hex()}"
            for market, addresses in contracts.items()
            for event in await self._chain.history(
                sorted(addresses), BlockNumber(first), end.ref, [market.liquidation_topic]
            )
        }

    def _report_unsettled(self, search: _Search) -> None:
        before, after = search.before, search.after
        detail = (
            f"between blocks {before.block} and {after.block}, its collateral fell, and its debt"
            f" went from {approx_dollars(before.debt)} to {approx_dollars(after.debt)}. Unless you"
            " repaid and withdrew yourself, that was a liquidation; a block explorer shows it"
        )
        name = f"after {before.block}"
        self._events.append(LiquidationEvent(search.key, name, detail, certain=False))

    def save(self) -> None:
        """Store the holdings once a minute. A loan keeps its earlier ones during its search."""
        if self._events or any(one.key != key for key, one in self._searches.items()):
            return  # the stored search must not be replaced before it has ended
        if not self._changed or not self._saves.start_if_due(SAVE_S):
            return
        self._changed = False
        holdings = self._seen | {
            search.key: msgspec.structs.replace(search.before, after=search.after)
            for search in self._searches.values()
        }
        rows = [(key, self._chain.id, encode(seen)) for key, seen in holdings.items()]
        with suppress(StoreBlockedError), self._database.cached() as connection:
            connection.execute("DELETE FROM guard_seen WHERE chain = ?", (self._chain.id,))
            connection.executemany("INSERT OR REPLACE INTO guard_seen VALUES (?, ?, ?)", rows)


def _shrank(before: tuple[tuple[bytes, int], ...], now: tuple[tuple[bytes, int], ...]) -> bool:
    amounts = dict(now)
    return any(amounts.get(token, 0) < units - units // SHRINK_DIVISOR for token, units in before)
