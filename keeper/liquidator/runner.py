"""Run one liquidation policy on one venue, block by block.

    polled head or pushed price -> Venue.view -> policy process -> ActDispatcher -> executor

The indexer, the venue's slow refresh, the search for sale routes and the acts run in their own trio
tasks, so none delays the next block. Shadow and dry mode do all the same work, and send nothing.

Dry mode simulates the transactions. An `IndexedVenue` keeps a local copy of all positions, its
book. In the status, "people" counts borrowers, "near" those near liquidation, and "trouble" holds
errors. In the names of log events, `desk` means the liquidator of one venue.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from itertools import islice

import structlog
import trio
from msgspec import UNSET, structs

from keeper.chain.concurrent import gather
from keeper.chain.evm.client import EvmChain
from keeper.chain.port import BlockRef, Header, Log
from keeper.chain.port import Call as Read
from keeper.chain.reads import head_age, read
from keeper.common.errors import RemoteFault, first_error
from keeper.common.json_object import Json
from keeper.common.schedule import ROUTINE, Backoff, Schedule
from keeper.common.units import Timestamp
from keeper.liquidator.block_times import BlockTimes, read_block_times
from keeper.liquidator.borrowers import BorrowerSet
from keeper.liquidator.coverage import NO_BORROWERS, Coverage
from keeper.liquidator.dispatcher import ActDispatcher
from keeper.liquidator.head_poller import HeadPoller
from keeper.liquidator.indexer import BorrowerIndexer
from keeper.liquidator.objects import LeftPositionRow, VenueBookStatus, VenueRow
from keeper.liquidator.oracle_auction import OracleAuctionBidder
from keeper.liquidator.position_store import PositionStore
from keeper.liquidator.price_pushes import PricePushes, feeds_outdated, sockets_of
from keeper.liquidator.reaction import block_s_of, timing_of
from keeper.liquidator.scoreboard import Scoreboard
from keeper.liquidator.scores import ScoreboardStore
from keeper.liquidator.services import KIND, RunnerServices
from keeper.node.policy_runtime.instance import PolicyInstance
from keeper.transactions.request import Mode, SenderRole
from keeper.venues import close_contract
from keeper.venues.block_reader import VIEW_GAS
from keeper.venues.helper_deployment import HelperContract, deploy_if_missing
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.lending.observed_liquidations import valued_liquidations
from keeper.venues.port import Venue
from keeper.venues.settings import Speed
from policies.api import MarketView
from policies.sandbox.host import PolicySpec

__all__ = ["RunnerServices", "VenueRunner"]

log = structlog.get_logger(__name__)

EAGER = Speed(poll_s=0.1, events_s=0.6, audit_s=0.0)
"""The speed of a runner that is given none."""
MAX_POLL_LAG_S = 1.0
"""For this long after a pushed price, a polled block that is older than it is not examined."""
CONFIRM_AFTER_S = 0.15
"""The time from an act on an unconfirmed view to the poll that confirms it."""
LONG_FAULT_S, CATCH_UP_S = 10, 4.0
"""After a fault of this length, the liquidator reads the events that it missed and works for this
long before it is ready again."""
MAX_UNEXAMINED_S = 20.0
"""The liquidator is not ready once it has examined no poll for this long beyond its interval."""
IDLE_S = 0.25
"""The pause of a background job that had nothing to do, and its first pause after a fault."""
LAG_SAMPLE_S = 3_600
"""How often the endpoints' lag is measured on a chain with several blocks a second."""
MAX_SKIPPED = 200
"""Entries of `skipped` and of `left` in the status. Any account can add to these lists."""


class VenueRunner:
    """One policy on one venue.

    Args:
        name, venue, first_block: from the venue's section.
        policy: decides on each view.
        services: shared by all venues.
        oracle_bidder: bids for the right to liquidate directly after an oracle's price update.
        speed: the intervals, and an act's spending on speed.
        missing_choice: the setting without which this venue stays in shadow mode, if any.
    """

    def __init__(
        self,
        name: str,
        venue: Venue,
        first_block: int,
        policy: PolicySpec,
        services: RunnerServices,
        oracle_bidder: OracleAuctionBidder | None = None,
        speed: Speed = EAGER,
        missing_choice: str = "",
    ) -> None:
        self._withheld = self._choice_note = ""
        if missing_choice and services.executor.mode is Mode.LIVE:
            self._withheld = f"it sends nothing: {missing_choice}, and restart the keeper"
            services = replace(services, executor=services.executor.limited_to(Mode.SHADOW))
        elif missing_choice:
            self._choice_note = f"live mode would send nothing: {missing_choice}"
        self.name, self.venue, self.oracle_bidder = name, venue, oracle_bidder
        self._services, self._speed = services, speed
        venue.shadow = services.executor.mode is not Mode.LIVE
        self._indexed = venue if isinstance(venue, IndexedVenue) else None
        self.policy = PolicyInstance(
            KIND, name, policy, services.home, services.store, services.record, services.metrics
        )
        self.borrowers = BorrowerSet(services.store, name, first_block)
        # The scoreboard compares the liquidations on the chain with this keeper's decisions.
        self.scoreboard = None
        if self._indexed is not None:
            scores = ScoreboardStore(services.store, name)
            self.scoreboard = Scoreboard(self._indexed, self.borrowers, scores)
        positions = PositionStore(services.store, name)
        self.coverage = Coverage(services.store, name)
        self.indexer = BorrowerIndexer(
            venue, self.borrowers, positions, self.coverage, speed.audit_s, self._score
        )
        self._heads = HeadPoller(venue.chain, speed.poll_s, block_s_of(venue.chain))
        self.acts = ActDispatcher(
            name,
            venue,
            services,
            self._report,
            self.scoreboard,
            speed,
            self._heads.wake,
            self._heads.arrival_ms,
        )
        sockets = sockets_of(venue.chain) if self._indexed else []
        self.pushes = PricePushes(venue.chain.id, sockets, self._heads.wake) if sockets else None
        self.near = self.tasks = 0
        self._errors: dict[str, str] = {}
        self._examined: tuple[BlockRef, int] | None = None
        self._examining = trio.Lock()
        self._polled_at = self._examined_at = trio.current_time()
        self.is_catching_up = False
        self._pushed = -1, 0.0
        """The block of the last pushed price, and when it arrived."""

    @property
    def is_starting(self) -> bool:
        """Whether it has neither examined a block nor reported an error yet."""
        return self._examined is None and not self._errors

    @property
    def ended(self) -> Counter[str]:
        """How the acts ended."""
        return self.acts.ended

    @property
    def predicted(self) -> int:
        """The µUSD that the acts were expected to earn."""
        return self.acts.predicted

    @property
    def realised(self) -> int:
        """The µUSD that their receipts show."""
        return self.acts.realised

    async def run(self) -> None:
        """Work until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self.policy.run)
            await self.indexer.load()
            nursery.start_soon(self._repeat, "scan", self._scan, IDLE_S)
            nursery.start_soon(self._repeat, "positions", self.indexer.read_backlog, IDLE_S)
            nursery.start_soon(self._repeat, "events", self.indexer.follow, self._speed.events_s)
            if self._indexed is not None:
                self._indexed.search_in_background()
                nursery.start_soon(self._repeat, "terms", self._maintain, IDLE_S)
                nursery.start_soon(self._repeat, "lag", self._heads.sample_lag, LAG_SAMPLE_S)
                nursery.start_soon(self._repeat, "routes", self._search_routes, 0)
                nursery.start_soon(self._repeat, "rescan", self.indexer.rescan, 1)
                nursery.start_soon(self._repeat, "helper", self._deploy_helper, IDLE_S)
            nursery.start_soon(self._repeat, "recovery", self._recover, 1)
            nursery.start_soon(self._repeat, "signing", self.acts.read_signing_state, IDLE_S)
            if self._indexed is not None and self.pushes is not None:
                nursery.start_soon(self._subscribe, self._indexed, self.pushes)
                nursery.start_soon(self._repeat, "push", lambda: self._next_push(nursery), 0)
            elif self._indexed is not None:
                nursery.start_soon(self._follow_feeds, self._indexed)
            if self.oracle_bidder is not None:
                nursery.start_soon(self.oracle_bidder.run)
            await self._repeat("block", lambda: self._next_block(nursery), 0, self._speed.poll_s)

    async def _repeat(
        self,
        subject: str,
        work: Callable[[], Awaitable[None]],
        pause_s: float,
        max_retry_s: float = ROUTINE.max_s,
    ) -> None:
        """Repeat a job. A fault is shown in the status, and retried after a growing pause."""
        schedule = Schedule(Backoff(IDLE_S, max_retry_s))
        while True:
            try:
                await work()
            except* (RemoteFault, ValueError) as faults:
                schedule.fail(str(first_error(faults)))
            else:
                schedule.finish()
            self._report(subject, schedule.failure)
            await trio.sleep(schedule.wait_s(pause_s))

    def _report(self, subject: str, error: str) -> None:
        if not error:
            self._errors.pop(subject, None)
        elif error != self._errors.get(subject):
            log.warning("desk_waits", venue=self.name, error=error)
            self._errors[subject] = error

    async def _scan(self) -> None:
        if self.indexer.head is not None:
            if not self.indexer.started:
                await self.indexer.start()
                await self.indexer.follow()
            await self.indexer.scan_history()

    async def _maintain(self) -> None:
        if self._indexed is not None and self._examined and self.indexer.head is not None:
            await self._indexed.maintain(self.indexer.head)

    async def _deploy_helper(self) -> None:
        venue, services = self._indexed, self._services
        if venue is None or venue.shadow or not (self._examined and venue.needs_helper):
            return
        creation = close_contract.deploy(venue.chain.id).data
        helper = HelperContract(close_contract.NAME, creation, close_contract.helper_read())
        async with services.spending_locks[venue.chain.id]:  # the chain's venues share the helper
            await deploy_if_missing(helper, venue.chain, services.executor, SenderRole.URGENT)
        self._heads.wake()
        await trio.sleep(self._speed.poll_s)  # the next view finds it

    def _head(self) -> Header:
        assert self.indexer.head is not None, "a block has been examined"
        return self.indexer.head

    async def _search_routes(self) -> None:
        assert self._indexed is not None
        await self._indexed.search_routes(self._head)
        if self._indexed.tasks.keys:
            self._heads.wake()

    async def _score(self, logs: Sequence[Log]) -> None:
        if self.scoreboard is not None and self._indexed is not None:
            liquidations = await valued_liquidations(self._indexed, logs)
            self.scoreboard.sees_every_price = self.pushes is not None and self.pushes.is_working
            unsent = [one for one in liquidations if self.scoreboard.has_decided(one.key)]
            blocks = sorted({one.log.block.number for one in unsent}) if self.venue.shadow else []
            times = await gather([partial(read_block_times, self.venue.chain, n) for n in blocks])
            by_block: dict[int, BlockTimes] = dict(zip(blocks, times, strict=True))
            self.scoreboard.observe(liquidations, self.acts.pending_accounts, by_block)

    # Polled blocks.

    async def _next_block(self, nursery: trio.Nursery) -> None:
        indexed = self._indexed
        latest: dict[int, dict[Read, bytes]] = {}

        async def read_prices() -> None:
            """Read the prices beside the head. They are used if both are of the same block.

            That is rare while an endpoint's nodes are at different heights.
            """
            chain = self.venue.chain
            is_uneven = isinstance(chain, EvmChain) and chain.endpoints.repeats
            if indexed is not None and self._examined and not is_uneven:
                reads = indexed.price_reads()
                with suppress(RemoteFault):  # the view then reads them, and reports the fault
                    reading = await read(indexed.chain, reads, gas=VIEW_GAS)
                    outputs = (result.output if result.ok else b"" for result in reading.results)
                    latest[reading.number] = dict(zip(reads, outputs, strict=True))

        head = await self._heads.poll(read_prices)
        async with self._examining:
            if head != self.indexer.head:
                self._polled_at = trio.current_time()
            self.indexer.on_head(head)
            pushed_block, pushed_at = self._pushed
            # Frequent pushes must not keep the polls of a lagging endpoint out for ever.
            since = min(pushed_at, self._examined_at + self._heads.interval_s)
            if head.ref.number < pushed_block and trio.current_time() < since + MAX_POLL_LAG_S:
                return
            if indexed is not None and head.ref.number in latest:
                indexed.give_prices(head, latest[head.ref.number])
            pending = self.acts.pending_accounts
            await self.examine(head, nursery)
            if self._must_confirm_now(pending, nursery):
                await self.examine(head, nursery)
        self._examined_at = trio.current_time()
        if indexed is not None and self.pushes is not None:
            self.pushes.on_poll(indexed.price_outputs[1])

    async def examine(self, head: Header, nursery: trio.Nursery) -> None:
        """Decide on a block, unless nothing has changed since it was last examined."""
        venue, indexed = self.venue, self._indexed
        version = (
            len(self.borrowers) if indexed is None else indexed.book.version + indexed.revision
        )
        if (head.ref, version) == self._examined and not (indexed and indexed.unconfirmed):
            return
        guarded = self._services.guarded()  # addresses that must not be liquidated
        if indexed is not None:
            indexed.guarded = guarded
            view = await venue.view((), head)
            self.near = indexed.scores.near_count
        else:
            users = [user for user in self.borrowers.next_batch() if user[-20:] not in guarded]
            view = await venue.view(users, head)
            self.borrowers.record_near(users, venue.near)
            self.near = len(venue.near)
        self.tasks = len(view.tasks)
        await self._decide(view, head, nursery)
        self._examined = head.ref, version

    async def _decide(self, view: MarketView, head: Header, nursery: trio.Nursery) -> None:
        if self.scoreboard is not None:
            self.scoreboard.record_block(head, (task.account for task in view.tasks))
        remaining = self.acts.unsent.view_after(view, head.timestamp)
        decisions = (await self.policy.decide(remaining)).decisions
        self.acts.dispatch(structs.replace(view, tasks=remaining.tasks), decisions, head, nursery)

    def _must_confirm_now(self, pending_before: set[bytes], nursery: trio.Nursery) -> bool:
        """Return whether a view from the book alone must be examined again with reads at once.

        If it has started an act, a later poll does that, and delays no broadcast.
        """

        async def poll_later() -> None:
            await trio.sleep(CONFIRM_AFTER_S)
            self._heads.wake()

        if self._indexed is None or not self._indexed.unconfirmed:
            return False
        if has_acted := bool(self.acts.pending_accounts - pending_before):
            nursery.start_soon(poll_later)
        return not has_acted

    # Pushed prices.

    async def _first_examined(self) -> None:
        while self._examined is None:  # noqa: ASYNC110 only at the start
            await trio.sleep(IDLE_S)

    async def _subscribe(self, venue: IndexedVenue, pushes: PricePushes) -> None:
        await self._first_examined()
        await pushes.run(venue, self._head)

    async def _follow_feeds(self, venue: IndexedVenue) -> None:
        """Keep a venue's feeds current, which a subscription does where there is one."""

        async def look_up() -> None:
            await venue.find_feeds(self._head())
            self._report("feeds", "")
            await feeds_outdated(venue)

        await self._first_examined()
        await self._repeat("feeds", look_up, 0)

    async def _next_push(self, nursery: trio.Nursery) -> None:
        venue, pushes = self._indexed, self.pushes
        assert venue is not None
        assert pushes is not None
        block = await pushes.wait()
        self._services.on_price(self.name)
        async with self._examining:
            answers, polled = pushes.answers_after(venue.price_outputs[0]), self._head()
            if not answers or block.number <= polled.ref.number:
                return
            # A log names its block. The rest of that header is estimated from the last poll.
            elapsed_s = int(trio.current_time() - self._polled_at)
            head = replace(polled, ref=block, timestamp=Timestamp(polled.timestamp + elapsed_s))
            self._pushed = (block.number, trio.current_time())
            venue.guarded = self._services.guarded()
            pending = self.acts.pending_accounts
            if view := await venue.pushed_view(head, answers):
                await self._decide(view, head, nursery)
            if self._must_confirm_now(pending, nursery):
                self._heads.wake()

    # The status.

    async def _recover(self) -> None:
        """Wait for the end of a fault. After a long one, catch up at once."""
        began = trio.current_time()
        while any(self._problems()):
            await trio.sleep(1)
            self.is_catching_up |= trio.current_time() - began >= LONG_FAULT_S
        if self.is_catching_up:
            self._heads.wake()
            await trio.sleep(CATCH_UP_S / 4)
            await self.indexer.follow()
            self._heads.wake()
            await trio.sleep(CATCH_UP_S)
            self.is_catching_up = any(self._problems())

    def _problems(self) -> list[str]:
        """Return why the keeper could miss a liquidation now."""
        errors, indexer = dict(self._errors), self.indexer
        if "scan" in errors and indexer.started:
            errors["scan"] = (
                f"the scan for borrowers has stopped: {errors['scan']}; if the endpoint lacks old"
                " logs, run once with one that has them, or use `keeper venue import`"
            )
            if self.coverage.is_complete and self._indexed and self._indexed.knows_all_markets:
                del errors["scan"]
        errors.pop("rescan", None)  # the coverage reports the gap
        errors.pop("lag", None)  # the polls report the same fault
        errors.pop("recovery", None)  # the events report their own fault
        if self.oracle_bidder is None:
            errors.pop("feeds", None)  # the status then says that the auctioned share is unknown
        problems = [*errors.values(), self.acts.overdue, self.acts.obstacle, self.venue.refused]
        problems.append(self._withheld)
        problems += self.coverage.problem(scan_ended=indexer.is_settled), indexer.backlog_problem
        problems.append(NO_BORROWERS if indexer.found_nothing else "")
        problems.append(self._indexed.sale_problem() if self._indexed else "")
        idle_s = trio.current_time() - self._examined_at
        if idle_s > self._heads.interval_s + MAX_UNEXAMINED_S and "block" not in errors:
            problems.append(f"no block was examined for {idle_s:.0f} s")
        problems.append(head_age(chain := self.venue.chain).stale)
        if isinstance(chain, EvmChain) and chain.endpoints.are_unusably_slow:
            problems.append("every endpoint's rate limit allows too few calls for a liquidation")
        if self.oracle_bidder is not None:
            problems += [f"auction: {error}" for error in self.oracle_bidder.problems]
        return problems

    def status(self) -> Json[VenueRow]:
        """Return this venue's row of /status. Amounts are µUSD since the node's start."""
        pushes = self.pushes
        # `lacks` is the setup that live mode still needs.
        notes = [self._choice_note, self.venue.lacks, self.acts.caveat if self.tasks else ""]
        row = VenueRow(
            venue=self.name,
            chain=self.venue.chain.id,
            policy=self.policy.host.spec.name,
            borrowers=len(self.borrowers),
            scanned=self.borrowers.scanned,
            scan_ppm=self.indexer.progress_ppm,
            near=self.near,
            tasks=self.tasks,
            acts=dict(self.ended),
            predicted_uusd=self.predicted,
            realised_uusd=self.realised,
            kept_uusd=self.acts.kept,
            policy_faults=dict(self.policy.host.faults),
            policy_fault=self.policy.host.last_fault,
            auction=UNSET if self.oracle_bidder is None else self.oracle_bidder.status(),
            notes="; ".join(filter(None, [*notes, pushes.note if pushes else ""])),
            error="; ".join(dict.fromkeys(filter(None, self._problems())))
            or ("it is catching up after an error" if self.is_catching_up else ""),
        ).json()
        if self._indexed is not None and self.scoreboard is not None:
            skipped, (left, left_count) = self._indexed.skipped(), self._indexed.left(MAX_SKIPPED)
            can_push = pushes is not None and pushes.subscribed and not pushes.problem
            timing = timing_of(self.venue.chain, self._heads, can_push=can_push)
            row |= VenueBookStatus(
                with_debt=self._indexed.scores.debtor_count,
                unread=self.indexer.backlog,
                repaired=self.indexer.repaired,
                skipped=dict(islice(skipped.items(), MAX_SKIPPED)),
                skipped_count=len(skipped),
                left=[
                    LeftPositionRow(
                        borrower="0x" + position.key[-20:].hex(),
                        market="0x" + position.key[:-20].hex() if position.key[:-20] else None,
                        health_ppm=position.health_ppm,
                        bonus_uusd=position.bonus_uusd,
                        reason=position.reason,
                    ).json()
                    for position in left
                ],
                left_count=left_count,
                coverage_ppm=self.coverage.ppm,
                uncovered_uusd=self.coverage.missing_uusd,
                all_markets=self._indexed.knows_all_markets,
                auctioned_ppm=self._indexed.auctioned_ppm,
                reaction_ms=timing.reaction_ms(self._speed),
                auctioned_reaction_ms=timing.reaction_ms(self._speed, auctioned=True),
                pushed_prices=pushes.received if pushes and pushes.subscribed else None,
                lost_gas_uusd=self.acts.hastener.lost_uusd,
                scoreboard=self.scoreboard.summary,
            ).json()
        return row
