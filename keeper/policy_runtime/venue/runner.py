"""Run one liquidation policy on one venue, block by block.

    new head -> Venue.view -> policy process -> ActDispatcher -> executor

The indexer, the venue's slow refresh and the acts run in their own trio tasks, so none delays
the next block. The executor's mode decides how far an act goes: shadow and dry mode send nothing.

A view here is one block's market data, and an act is the policy's decision to liquidate. Dry mode
simulates the transactions. An `IndexedVenue` keeps a local copy of all positions, its book.
In the status, "people" counts borrowers, "near" those near liquidation, and "trouble" holds errors.
In the names of log events, `desk` means the liquidator of one venue.
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from itertools import islice
from typing import Any

import structlog
import trio

from keeper.chain.port import BlockRef, Header, Log
from keeper.common.errors import RemoteFault
from keeper.policy_runtime.instance import PolicyInstance
from keeper.policy_runtime.venue.borrowers import BorrowerSet
from keeper.policy_runtime.venue.dispatcher import NOT_SENT, ActDispatcher
from keeper.policy_runtime.venue.head_poller import HeadPoller
from keeper.policy_runtime.venue.indexer import BorrowerIndexer
from keeper.policy_runtime.venue.oracle_auction import OracleAuctionBidder
from keeper.policy_runtime.venue.position_store import PositionStore
from keeper.policy_runtime.venue.scoreboard import Scoreboard, ScoreboardStore
from keeper.policy_runtime.venue.services import RunnerServices
from keeper.transactions.request import Mode
from keeper.venues.indexed import IndexedVenue
from keeper.venues.port import Venue
from policies.sandbox.host import PolicySpec

__all__ = ["KIND", "NOT_SENT", "RunnerServices", "VenueRunner"]

log = structlog.get_logger(__name__)

KIND = "liquidation"
EVENT_POLLS = 6
"""Events are read once in this many poll intervals: every 12 s by default."""
IDLE_S, MAX_RETRY_S = 0.25, 30.0
"""The pause of a background job that had nothing to do, and its longest pause after faults."""
MAX_SKIPPED = 200
"""Entries of `skipped` in the status. Any account can create markets, so the list needs a bound."""


class VenueRunner:
    """One policy on one venue.

    Args:
        name, venue, first_block: from the venue's section.
        policy: decides on each view that has tasks.
        services: shared by all venues.
        oracle_bidder: bids for the right to liquidate directly after an oracle's price update.
        poll_s: the minimum time between two examined blocks.
    """

    def __init__(
        self,
        name: str,
        venue: Venue,
        first_block: int,
        policy: PolicySpec,
        services: RunnerServices,
        oracle_bidder: OracleAuctionBidder | None = None,
        poll_s: float = 0.1,
    ) -> None:
        self.name, self.venue, self.oracle_bidder = name, venue, oracle_bidder
        self._services, self._poll_s = services, poll_s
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
        self.indexer = BorrowerIndexer(venue, self.borrowers, positions, self._score)
        self.acts = ActDispatcher(name, venue, services, self._report, self.scoreboard)
        self.near = self.tasks = 0
        self._heads = HeadPoller(venue.chain, poll_s)
        self._errors: dict[str, str] = {}
        self._examined: tuple[BlockRef, int] | None = None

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
            nursery.start_soon(
                self._repeat, "events", self.indexer.follow, EVENT_POLLS * self._poll_s
            )
            nursery.start_soon(self._repeat, "terms", self._maintain, IDLE_S)
            if self.oracle_bidder is not None:
                nursery.start_soon(self.oracle_bidder.run)
            await self._repeat("block", lambda: self._next_block(nursery), 0, self._poll_s)

    async def _repeat(
        self,
        subject: str,
        work: Callable[[], Awaitable[None]],
        pause_s: float,
        max_retry_s: float = MAX_RETRY_S,
    ) -> None:
        """Repeat a job. A fault is shown in the status, and retried after a growing pause."""
        retry_s = IDLE_S
        while True:
            try:
                await work()
            except (RemoteFault, ValueError) as fault:
                self._report(subject, str(fault))
                await trio.sleep(retry_s)
                retry_s = min(2 * retry_s, max_retry_s)
            else:
                self._report(subject, "")
                retry_s = IDLE_S
                await trio.sleep(pause_s)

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

    def _score(self, logs: Sequence[Log]) -> None:
        if self.scoreboard is not None:
            self.scoreboard.observe(logs, self.acts.pending_accounts)

    async def _next_block(self, nursery: trio.Nursery) -> None:
        head = await self._heads.poll()
        self.indexer.on_head(head)
        await self.examine(head, nursery)
        # `unconfirmed`: the view came from the book alone, so examine it again with chain reads.
        if self._indexed is not None and self._indexed.unconfirmed:
            await self.examine(head, nursery)

    async def examine(self, head: Header, nursery: trio.Nursery) -> None:
        """Decide on a block, unless neither it nor the borrowers have changed."""
        venue, indexed = self.venue, self._indexed
        state = head.ref, len(self.borrowers) if indexed is None else indexed.book.version
        if state == self._examined and not (indexed and indexed.unconfirmed):
            return
        guarded = self._services.guarded()  # addresses that must not be liquidated
        if indexed is not None:
            indexed.guarded = guarded
            view = await venue.view((), head)
            self.near = indexed.near_count
        else:
            users = [user for user in self.borrowers.next_batch() if user[-20:] not in guarded]
            view = await venue.view(users, head)
            self.borrowers.record_near(users, venue.near)
            self.near = len(venue.near)
        self.tasks = len(view.tasks)
        if self.scoreboard is not None:
            self.scoreboard.record_block(head, (task.account for task in view.tasks))
        decisions = (await self.policy.decide(view)).decisions if view.tasks else ()
        self.acts.dispatch(view, decisions, head, nursery)
        self._examined = state

    def status(self) -> dict[str, Any]:
        """Return this venue's row of /status. Amounts are µUSD since the node's start."""
        errors = [*self._errors.values(), self.acts.overdue, self.venue.refused]
        if self.oracle_bidder is not None:
            errors += [f"auction: {error}" for error in self.oracle_bidder.last_error.values()]
        row = {
            "venue": self.name,
            "chain": self.venue.chain.id,
            "policy": self.policy.host.spec.name,
            "people": len(self.borrowers),
            "scanned": self.borrowers.scanned,
            "scan_ppm": self.indexer.progress_ppm,
            "near": self.near,
            "tasks": self.tasks,
            "acts": dict(self.ended),
            "predicted_uusd": self.predicted,
            "realised_uusd": self.realised,
            "kept_uusd": self.acts.kept,  # the profit of acts whose collateral is not sold yet
            "policy_faults": dict(self.policy.host.faults),
            "policy_fault": self.policy.host.last_fault,
            **({} if self.oracle_bidder is None else {"auction": self.oracle_bidder.status()}),
            "notes": "; ".join(
                # `lacks` is the setup that live mode still needs.
                filter(None, [self.venue.lacks, self.acts.caveat if self.tasks else ""])
            ),
            "trouble": "; ".join(dict.fromkeys(filter(None, errors))),
        }
        if self._indexed is not None and self.scoreboard is not None:
            skipped = self._indexed.skipped()
            row |= {
                "with_debt": self._indexed.debtor_count,
                "unread": self.indexer.backlog,
                "repaired": self.indexer.repaired,  # positions that a re-read found to be wrong
                "skipped": dict(islice(skipped.items(), MAX_SKIPPED)),
                "skipped_count": len(skipped),
                "scoreboard": self.scoreboard.summary,
            }
        return row
