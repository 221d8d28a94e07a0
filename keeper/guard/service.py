"""Assemble and run the guard, and answer questions about its accounts.

Each venue has its own loop and trio task, so an unreachable one delays no other.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import closing

import trio

from keeper.chain.rate_limit import Priority, priority
from keeper.common.amounts import approx_dollars
from keeper.common.json_object import Json
from keeper.common.metrics import Metrics
from keeper.common.pending_work import READ_S
from keeper.common.timing.clock import CLOCK, Clock, Instant
from keeper.guard.account_record import AccountRecord, VenueFeed
from keeper.guard.hedges import Hedges
from keeper.guard.history import phase_of
from keeper.guard.journal import Blocking, RescueJournal
from keeper.guard.permits import Permission, permissions
from keeper.guard.planner import AccountPlan, PlannedAccount
from keeper.guard.port import GuardedVenue, Phase, Reserve, VenueDirectory
from keeper.guard.rescue import GuardedAccount
from keeper.guard.state import GuardState
from keeper.guard.status import AccountStatus, GuardMetrics, GuardRow, status_row
from keeper.guard.store import GuardStore
from keeper.guard.venue_loop import VenueLoop
from keeper.transactions.request import Mode

RELOAD_S = 1.0
"""How often `guard.db` is checked for accounts that a command added, changed or removed."""


class Guard:
    """Guards accounts with one keeper's funds.

    Args:
        mode: live mode sends every rescue, and shadow mode the permitted ones (`permits.py`).
        blocking: runs database writes; by default in a thread.
        background: the accounts are other people's, so they are read less often, and their
            requests wait for those of the operator's own accounts.
    """

    def __init__(
        self,
        store: GuardStore,
        venues: VenueDirectory,
        mode: Mode,
        metrics: Metrics,
        *,
        clock: Clock = CLOCK,
        blocking: Blocking = trio.to_thread.run_sync,
        background: bool = False,
    ) -> None:
        self.store, self.venues, self._background = store, venues, background
        self.mode, self.live = mode, mode is Mode.LIVE
        self.journal = RescueJournal(store, blocking, clock)
        self._hedges = Hedges(store, venues, self.status_of, clock, blocking, live=self.live)
        self.hedging, self.carry = self._hedges.monitor, self._hedges.carry
        self._state = GuardState(self.journal, self._hedges, clock, live=self.live)
        self.progress, self.liquidations = self._state.progress, self._state.liquidations
        self.advice = self._state.advice
        """By account key, how the orders differ from the intent. `setup/` fills it in."""
        self._loops: dict[GuardedVenue, VenueLoop] = {}
        self._version: tuple[int, int] | None = None
        self.owners: frozenset[bytes] = frozenset()
        """The addresses of the guarded accounts, which this keeper never liquidates."""
        self._metrics = GuardMetrics(metrics)
        self.reload()

    def close(self) -> None:
        """Close the database."""
        self.store.close()

    @property
    def accounts(self) -> list[GuardedAccount]:
        """The guarded accounts."""
        return [record.account for record in self._state.records.values()]

    @property
    def sends(self) -> bool:
        """Whether the rescues of any account are sent."""
        return any(map(self._state.sends, self._state.records.values()))

    def use_history(self, liquidation_of: Callable[[AccountStatus], str]) -> None:
        """Take each status's `liquidation` from the keeper's history, which outlasts a restart."""
        self._state.liquidation_of = liquidation_of

    def reload(self) -> None:
        """Load the changes that commands made to the accounts."""
        version = self.store.version()
        if version != self._version:
            self._version = version
            self.hedging.reload()
            self.watch(self.store.guarded_accounts())

    def watch(self, accounts: Sequence[GuardedAccount]) -> None:
        """Replace the set of guarded accounts."""
        previous, self._state.records = self._state.records, {}
        self.owners = frozenset(account.owner for account in accounts)
        for loop in self._loops.values():
            loop.records = []
        allowed = permissions(self.store, self.mode, self.venues.funding_address)
        grouped = {leg.account for group in self.hedging.groups for leg in group.legs}
        for account in accounts:
            record = previous.pop(account.key, AccountRecord(account))
            record.permission = allowed.get(account.key, Permission())
            if account.key in grouped:  # a sale would unbalance it, since no exchange gets orders
                record.permission = Permission(record.permission.signed)
            record.account, self._state.records[account.key] = account, record
            try:
                loop = self._loop_of(self.venues.for_account(account))
            except ValueError as error:
                record.feed = VenueFeed(failure=error)
            else:
                record.feed = loop.feed
                loop.records.append(record)
        for removed in previous.values():
            self._metrics.remove(removed.account)
        for rescue in self.journal.open():
            if (venue := self.venues.for_rescue(rescue)) is not None:
                self._loop_of(venue)

    def _loop_of(self, venue: GuardedVenue) -> VenueLoop:
        if venue not in self._loops:
            loop = self._loops[venue] = VenueLoop(
                venue, self.venues, self._state, self._metrics, self.mode, self.wake,
                background=self._background,
            )  # fmt: skip
            self._state.feeds.append(loop.feed)
            self._hedges.add_venue(venue)
        return self._loops[venue]

    async def run(self) -> None:
        """Guard until cancelled."""
        with closing(self), priority(Priority.LIQUIDATION if self._background else Priority.GUARD):
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.venues.run, self._wake_all)
                self._hedges.start(nursery)
                while True:
                    self.reload()
                    for loop in self._loops.values():
                        if not loop.is_running:
                            loop.is_running = True
                            nursery.start_soon(loop.run)
                            self._hedges.start_venue(loop.venue, self.journal, nursery)
                    await trio.sleep(RELOAD_S)

    def wake(self, venue: str, *, at_once: bool = False) -> None:
        """Read the accounts at a venue, because a price has changed or an action is due."""
        for loop in self._loops.values():
            if any(record.account.venue == venue for record in loop.records):
                loop.wake(at_once=at_once)

    def lasting_failure(self, venue: str) -> str:
        """Return why the rounds of the venue with a name have failed for `READ_S`, or no text."""
        for loop in self._loops.values():
            is_lasting = loop.rounds.failing_s >= READ_S
            if is_lasting and any(record.account.venue == venue for record in loop.records):
                return loop.rounds.failure
        return ""

    def _wake_all(self) -> None:
        for loop in self._loops.values():
            loop.wake(at_once=False)

    async def inspect(self) -> None:
        """Read and plan once without sending anything."""
        await self._read_all()  # shows which routes and orders need a quote
        await self.venues.refresh()
        await self.read_again()

    async def read_again(self) -> None:
        """Read and plan once more after `inspect`."""
        await self._read_all()
        self._state.plan()
        if await self._hedges.read_wallets():
            self._state.plan()

    async def _read_all(self) -> None:
        for loop in list(self._loops.values()):
            await loop.inspect()

    def try_settings(self, account: GuardedAccount) -> None:
        """Plan again with other settings for an account that was read. Nothing is stored."""
        self._state.records[account.key].account = account
        self._state.plan()

    def try_permit(self, account: GuardedAccount) -> None:
        """Plan again as if a loan that was read had been added. Nothing is stored."""
        self._state.records[account.key].permission = Permission(is_whole=self.mode is Mode.SHADOW)
        self._state.plan()

    def reserves(self) -> dict[str, Reserve]:
        """Return the usable funds, without the amounts that pending rescues will take."""
        return self._state.reserves()

    def after_fall(self, key: bytes, fall_ppm: int) -> tuple[PlannedAccount, AccountPlan]:
        """Return the plan for one account if prices moved against all accounts at once."""
        return self._state.after_fall(key, fall_ppm)

    def read_at(self, key: bytes) -> Instant:
        """Return the time whose state an account's last reading shows."""
        return self._state.records[key].read_at

    def status_of(self, key: bytes) -> AccountStatus | None:
        """Return the current status of one account, or None if it is not guarded."""
        record = self._state.records.get(key)
        return None if record is None else self._state.status(record)

    def statuses(self, *, advised: bool = True) -> list[AccountStatus]:
        """Return the current status of every account, by default with the `advice`."""
        return [self._state.status(one, advised=advised) for one in self._state.records.values()]

    def status(self) -> list[Json[GuardRow]]:
        """Return the `guards` of /status."""
        pending: dict[bytes, list[str]] = defaultdict(list)
        for rescue in self.journal.open():
            text = rescue.why
            if phase_of(rescue, self.progress) is Phase.APPLIED:
                text = (
                    f"a rescue of {approx_dollars(rescue.amount)} has finished and awaits finality"
                )
            pending[rescue.account].append(text)
        return [status_row(status, pending[status.account.key]) for status in self.statuses()]
