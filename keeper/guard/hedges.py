"""Connect the hedged groups and the exchanges' background work to the guard (a `JointPlanner`)."""

from collections.abc import Callable, Mapping
from contextlib import suppress

import trio

from keeper.common.errors import RemoteFault
from keeper.common.schedule import Backoff, Schedule
from keeper.common.timing.clock import Clock
from keeper.guard.account_record import AccountRecord
from keeper.guard.history import DAY_S
from keeper.guard.journal import Blocking, RescueJournal
from keeper.guard.margin.carry import CarryMonitor
from keeper.guard.margin.directory import lending_of
from keeper.guard.margin.hedging import HedgeMonitor
from keeper.guard.margin.matching import HedgeInputs
from keeper.guard.margin.rule import RECENT_S
from keeper.guard.margin.store import MarginStore
from keeper.guard.margin.venue import UNREPORTED, MarginVenue
from keeper.guard.margin.wallets import WalletWatch
from keeper.guard.planner import AccountPlan, PlannedAccount
from keeper.guard.port import GuardedVenue, VenueDirectory, VenueReading
from keeper.guard.protection import STALE_S, AccountProtection
from keeper.guard.rescue import RescueState
from keeper.guard.status import AccountStatus
from keeper.guard.store import GuardStore

CHECK_S = 5
LOOK_UPS = Backoff(CHECK_S, 600, share=0.1)
"""An action is looked up again after a tenth of the time for which it has been unknown."""


class Hedges:
    """Runs the planner, and adds the actions that keep the legs of each group matched."""

    def __init__(
        self,
        store: GuardStore,
        venues: VenueDirectory,
        status_of: Callable[[bytes], AccountStatus | None],
        clock: Clock,
        blocking: Blocking,
        *,
        live: bool,
    ) -> None:
        self._clock, self._live = clock, live
        self.monitor = HedgeMonitor(MarginStore(store.database), blocking)
        self.carry = CarryMonitor(self.monitor, venues, status_of, clock.unix, blocking)
        lending = lending_of(venues)
        chains = lending.balances.chains if lending else {}
        self._wallets = WalletWatch(self.monitor.store, chains, clock.unix)

    def add_venue(self, venue: GuardedVenue) -> None:
        """Let an exchange read the order books of the groups that may soon trade."""
        if isinstance(venue, MarginVenue):
            venue.market_watch.wanted = lambda: self.monitor.trading

    def start(self, nursery: trio.Nursery) -> None:
        """Start to sample the groups' carry and to read their owners' wallets."""
        self.monitor.running = True
        nursery.start_soon(self.carry.run)
        nursery.start_soon(self._wallets.run)

    def start_venue(
        self, venue: GuardedVenue, journal: RescueJournal, nursery: trio.Nursery
    ) -> None:
        """Start an exchange's work that must delay no reading."""
        if isinstance(venue, MarginVenue):
            nursery.start_soon(venue.run_in_background)
            nursery.start_soon(venue.market_watch.run)
            nursery.start_soon(resolve_outcomes, venue, journal)

    async def read_wallets(self) -> bool:
        """Read the owners' wallets if a group has an open delta, and return whether one has."""
        if is_open := any(status.open_since_s is not None for status in self.monitor.statuses):
            await self._wallets.refresh()
        return is_open

    def observe(self, reading: VenueReading) -> None:
        """Note the liquidations of loans, which explain a loss of their collateral."""
        self.monitor.note_liquidations(reading.liquidations, self._clock.unix_s())

    def plan(
        self,
        inputs: Mapping[bytes, PlannedAccount],
        reserves: Mapping[str, int],
        records: Mapping[bytes, AccountRecord],
        journal: RescueJournal,
    ) -> tuple[dict[bytes, PlannedAccount], dict[bytes, AccountPlan]]:
        """Return the planner's inputs and the decisions for all accounts."""
        return self.monitor.plan(inputs, reserves, self._hedge_inputs(records, journal))

    def _hedge_inputs(
        self, records: Mapping[bytes, AccountRecord], journal: RescueJournal
    ) -> HedgeInputs:
        now_s, oldest = self._clock.unix_s(), self._clock.now() - STALE_S
        readings = {key: record.reading for key, record in records.items() if record.reading}
        fresh = {key for key in readings if records[key].read_at >= oldest}
        rescues = journal.rescues.values()
        if not (groups := self.monitor.groups):
            self._wallets.watch((), {}, {})
            return HedgeInputs(now_s, readings, fresh, rescues)
        accounts = {key: record.account for key, record in records.items()}
        owners = {key: account.owner for key, account in accounts.items()}
        states = {key: reading.state for key, reading in readings.items()}
        self._wallets.watch(groups, owners, states)
        holders = {
            key: f"{account.venue.partition('/')[0]} {account.owner.hex()}"
            for key, account in accounts.items()
        }
        unread = [account.venue for key, account in accounts.items() if key not in fresh]
        return HedgeInputs(
            now_s, readings, fresh, rescues, holders=holders, wallets=self._wallets.coins,
            unread=unread + self._wallets.unread, recent=journal.begun_within(RECENT_S),
        )  # fmt: skip

    async def save(self) -> None:
        """Write the groups that have changed."""
        await self.monitor.save()

    def review(self, key: bytes, protection: AccountProtection) -> AccountProtection:
        """Lower an account's protection if its group has an open delta or cannot be reduced."""
        now_s = self._clock.unix_s()
        return self.monitor.apply_pair_status(key, protection, now_s, live=self._live)

    def has_dependents(self, key: bytes) -> bool:
        """Return whether an account is in a group, whose legs are reduced only together."""
        return bool(self.monitor.groups_of(key))


async def resolve_outcomes(venue: MarginVenue, journal: RescueJournal) -> None:
    """Look up the last day's unconfirmed actions until cancelled, so limits count what moved."""
    look_ups: dict[bytes, Schedule] = {}
    while True:
        await trio.sleep(CHECK_S)
        unknown = [
            rescue
            for rescue in journal.rescues.values()
            if rescue.venue == venue.name
            and (
                rescue.missing
                if rescue.state is RescueState.FAILED
                else rescue.result == UNREPORTED
            )
            and venue.clock() - rescue.began_s < DAY_S
        ]
        look_ups = {one.id: look_ups.get(one.id) or Schedule(LOOK_UPS) for one in unknown}
        for rescue in (one for one in unknown if look_ups[one.id].is_due()):
            look_ups[rescue.id].fail("its outcome is unknown")
            with suppress(RemoteFault):
                if resolved := await venue.resolve(rescue):
                    await journal.save([resolved], int(venue.clock()))
