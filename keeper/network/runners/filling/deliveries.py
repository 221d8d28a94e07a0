"""Deliver the orders that the filler has won or chosen.

wait for the token's other deliveries ─▶ not filled yet? ─▶ approve ─▶ fill
"""

import math
from collections import Counter
from collections.abc import (
    AsyncIterator,
    Awaitable,
    Callable,
    Container,
    Iterator,
    Mapping,
    Sequence,
)
from contextlib import asynccontextmanager, suppress

import structlog
import trio

from keeper.chain.index.watcher import Watcher
from keeper.chain.port import BlockRef
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.failed_attempts import FailedAttempts
from keeper.common.metrics import Metrics
from keeper.common.pending_work import SEND_S, PendingWork
from keeper.common.reasons import Reason
from keeper.common.schedule import Schedule
from keeper.common.units import BlockNumber, ChainId
from keeper.contracts.port import Call
from keeper.contracts.records.events import address
from keeper.network.runners.attempts import submit_attempt
from keeper.network.runners.filling.early import EarlyFills
from keeper.network.runners.filling.funds import (
    FILLED_ALREADY,
    Place,
    is_filled,
    reverts_at,
)
from keeper.snapshot.competition.order_state import OrderAward
from keeper.snapshot.settlement.deliverable import Deliverable
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import ORDER_FILL_PROFILE
from keeper.transactions.request import Mode, Status, TaskOutcome
from keeper.transactions.reservations import Reservation, TokenUse
from policies.records.income import IncomeEntry

log = structlog.get_logger(__name__)

MAX_TRIES = 3
"""Attempts to deliver an order for which this keeper holds the award."""
LAG_PAUSES_S = (1, 1, 2, 4, 8, 16)
"""The pauses after which a fill is tried again if the endpoint may lack its approval."""
_VANISHED = "a reorg removed it"
_UNSENT = Status.REFUSED, Status.REHEARSED


CHECK_S = 30.0
"""The interval for looking for rivals' fills. An order stays open until such a fill is final."""
MAX_ORDERS = 16
"""The failed orders that are listed. Each costs one call in each check.

Flood: outsiders can make deliveries fail. Further orders are not listed, while the alert stands for
the earlier ones.
"""


class UndeliveredOrders:
    """The failed orders with their causes. `is_filled` reads an order's state at the head.

    The filler gives an order up within seconds, which `FailedAttempts` does not count as lasting.
    """

    def __init__(self, is_filled: Callable[[Deliverable], Awaitable[bool]]) -> None:
        self._is_filled = is_filled
        self._orders: dict[bytes, tuple[Deliverable, str]] = {}
        self._checks = Schedule()

    def finish(self, deliverable: Deliverable, failure: str) -> None:
        """Record the end of a delivery, and why it failed if it did."""
        self._orders.pop(deliverable.open.id, None)
        if failure and len(self._orders) < MAX_ORDERS:
            self._orders[deliverable.open.id] = deliverable, failure

    async def update(self, open_orders: Container[bytes]) -> None:
        """Forget the orders that are no longer open, and those that a rival has filled."""
        self._orders = {order: row for order, row in self._orders.items() if order in open_orders}
        if not self._checks.start_if_due(CHECK_S):
            return
        for order, (deliverable, _) in list(self._orders.items()):
            with suppress(RemoteFault):  # the order stays listed
                if await self._is_filled(deliverable):
                    self._orders.pop(order, None)

    def pending(self) -> Iterator[PendingWork]:
        """Yield each order with the cause of its last failure."""
        for order, (deliverable, cause) in self._orders.items():
            chain = deliverable.open.destination
            yield PendingWork("undelivered order", chain, order, SEND_S, cause, about=order)


def reservation_of(deliverable: Deliverable) -> Reservation:
    """Return the tokens that an order's delivery needs."""
    order = deliverable.order
    return Reservation(deliverable.open.id, address(order.output_token), order.output_amount)


class Deliveries:
    """One keeper's deliveries in one epoch, and their results for the orders that are open."""

    def __init__(
        self,
        executor: Executor,
        watchers: Mapping[ChainId, Watcher],
        account: bytes,
        metrics: Metrics,
    ) -> None:
        self._executor = executor
        self._watchers = watchers
        self._account = account
        self._awards: Mapping[bytes, OrderAward] = {}
        self._busy: set[Place] = set()
        self._queue_changed = trio.Event()
        self._errors = FailedAttempts("delivery of an order")
        self.in_progress: dict[bytes, Deliverable] = {}
        self.delivered: set[bytes] = set()
        """A delivered order stays open until its fill is final."""
        self._failures = Counter[bytes]()
        self.undelivered = UndeliveredOrders(self._is_filled)
        self.on_income: Callable[[IncomeEntry], object] = lambda _: None
        """Receives the income of each mined delivery."""
        self.on_lost_race: Callable[[], None] = lambda: None
        """Is called when another filler has delivered an early order first."""
        self.on_failure: Callable[[bytes, str], None] = lambda *_: None
        """Receives an order, and why its delivery has failed."""
        self._attempts = metrics.counter(
            "keeper_orders_delivered_total", "Orders this keeper tried to deliver.", ("status",)
        )

    def pending(self) -> Iterator[PendingWork]:
        """Yield the undelivered orders, and the chains on which deliveries fail."""
        yield from self.undelivered.pending()
        yield from self._errors.pending()

    def set_awards(self, awards: Mapping[bytes, OrderAward]) -> None:
        """Replace the awards whose turn this keeper has, by order."""
        self._awards = awards
        self._wake()

    def owed(self) -> list[bytes]:
        """Return the awarded orders that this keeper still has to deliver."""
        return [
            order
            for order in self._awards
            if order not in self.delivered and self._failures[order] < MAX_TRIES
        ]

    def attempted(self) -> set[bytes]:
        """Return the orders with a delivery that has succeeded or failed."""
        return {*self.delivered, *self._failures}

    def keep_only(self, orders: Container[bytes]) -> None:
        """Forget the results of all other orders."""
        self.delivered = {order for order in self.delivered if order in orders}
        self._failures = Counter(
            {order: count for order, count in self._failures.items() if order in orders}
        )

    def start(
        self,
        nursery: trio.Nursery,
        deliverable: Deliverable,
        income: IncomeEntry,
        early: EarlyFills | None,
    ) -> None:
        """Begin a delivery. `early` is given only for an order that is not final."""
        self.in_progress[deliverable.open.id] = deliverable
        nursery.start_soon(self._deliver, deliverable, income, early)

    def _next_delivery(self, place: Place) -> bytes:
        """Return the award whose window ends first, or else the order that has waited longest."""
        ends = {order: award.until for order, award in self._awards.items()}
        waiting = (
            order
            for order, one in self.in_progress.items()
            if (one.open.destination, one.output_asset) == place
        )
        return min(waiting, key=lambda order: ends.get(order, math.inf))

    @asynccontextmanager
    async def _in_sequence(self, deliverable: Deliverable) -> AsyncIterator[None]:
        """Run the deliveries of one token one at a time, because each sets the allowance."""
        place = deliverable.open.destination, deliverable.output_asset
        while place in self._busy or self._next_delivery(place) != deliverable.open.id:
            await self._queue_changed.wait()
        self._busy.add(place)
        try:
            yield
        finally:
            self._busy.remove(place)

    def _wake(self) -> None:
        self._queue_changed.set()
        self._queue_changed = trio.Event()

    async def _is_filled(self, deliverable: Deliverable) -> bool:
        chain = self._watchers[deliverable.open.destination].chain
        return await is_filled(chain, self._account, deliverable)

    async def _deliver(
        self, deliverable: Deliverable, income: IncomeEntry, early: EarlyFills | None
    ) -> None:
        """Approve and fill, unless the chain has a fill that is not final yet."""
        order, chain = deliverable.open.id, deliverable.open.destination
        deadline = self._watchers[chain].time + ORDER_FILL_PROFILE.lifetime_s
        approve, _ = deliverable.calls(self._account)
        try:
            async with self._in_sequence(deliverable):
                if await self._is_filled(deliverable):
                    outcome = TaskOutcome(order, Status.REFUSED, detail=f"it is {FILLED_ALREADY}")
                else:
                    outcome = await self._approve(deliverable, approve, deadline)
                if early and await early.has_vanished(deliverable.open):
                    outcome = TaskOutcome(order, Status.REFUSED, detail=_VANISHED)
                if outcome.succeeded:
                    pauses_s = () if early else LAG_PAUSES_S  # an early order can vanish meanwhile
                    outcome = await self._fill(deliverable, outcome, deadline, pauses_s)
        except RemoteFault as fault:
            log.warning("order_not_delivered", order=order.hex(), error=str(fault))
            self._attempts.labels("fault").inc()
            self._errors.finish(chain, str(fault))
            self.on_failure(order, str(fault))
            if early:  # the executor raises only before it has stored the fill
                early.release(order, offer_again=True)
            return  # the next view may try again
        finally:
            del self.in_progress[order]
            self._wake()
        is_needless = outcome.detail.endswith((FILLED_ALREADY, _VANISHED))
        is_live = self._executor.mode is Mode.LIVE
        failure = outcome.failure if is_live and not is_needless else ""
        self._errors.finish(chain, failure)
        self.undelivered.finish(deliverable, failure)
        if outcome.succeeded:
            self.delivered.add(order)
            table, row = self._executor.reservations, reservation_of(deliverable)
            table.record_payment(TokenUse.ORDER_FILL, chain, row, outcome.block)
            self.on_income(income)
        else:
            self._failures[order] += 1
            self.on_failure(order, outcome.failure)
            if early and outcome.status in _UNSENT:
                early.release(order)
        self._attempts.labels(outcome.status.value).inc()
        await self._report(deliverable, outcome, early)

    async def _report(
        self, deliverable: Deliverable, outcome: TaskOutcome, early: EarlyFills | None
    ) -> None:
        """Log a delivery's outcome. An order stays open until a rival's fill is final."""
        order = deliverable.open.id
        has_rival = outcome.detail.endswith(FILLED_ALREADY)
        if early and outcome.status is Status.REVERTED:
            with suppress(RemoteFault):
                has_rival = await self._is_filled(deliverable)
        if has_rival and early:
            early.on_lost_race(order)
            self.on_lost_race()
            log.info("race_lost", order=order.hex(), status=outcome.status.value)
            return
        is_first_for_award = order in self._awards and self._failures[order] == 1
        write = log.debug if has_rival and not is_first_for_award else log.info
        write(
            "order_delivery", order=order.hex(), status=outcome.status.value, detail=outcome.detail
        )

    async def _approve(self, deliverable: Deliverable, approve: Call, deadline: int) -> TaskOutcome:
        """Set the allowance. USDT first needs a reset if a failed fill has left one."""
        outcome = await self._submit(deliverable, approve, deadline)
        if (outcome.status, outcome.reason) != (Status.REFUSED, Reason.REVERTED):
            return outcome
        reset = calldata("approve(address,uint256)", deliverable.settler, 0)
        outcome = await self._submit(deliverable, Call(approve.chain, approve.to, reset), deadline)
        return await self._submit(deliverable, approve, deadline) if outcome.succeeded else outcome

    async def _fill(
        self,
        deliverable: Deliverable,
        approval: TaskOutcome,
        deadline: int,
        pauses_s: Sequence[int],
    ) -> TaskOutcome:
        """Send the fill. A revert counts at once only if the approval's own block confirms it."""
        _, fill = deliverable.calls(self._account)
        chain = self._watchers[fill.chain].chain
        approved = BlockRef(fill.chain, BlockNumber(approval.block), approval.block_hash)
        for pause_s in pauses_s:
            outcome = await self._submit(deliverable, fill, deadline)
            if (
                (outcome.status, outcome.reason) != (Status.REFUSED, Reason.REVERTED)
                or outcome.detail.endswith(FILLED_ALREADY)
                or await reverts_at(chain, self._account, deliverable, approved)
            ):
                return outcome
            await trio.sleep(pause_s)
        return await self._submit(deliverable, fill, deadline)

    async def _submit(self, deliverable: Deliverable, call: Call, deadline: int) -> TaskOutcome:
        order = deliverable.open.id
        why = f"deliver order {order.hex()[:16]}"
        award = self._awards.get(order)
        profile = ORDER_FILL_PROFILE.earning(0 if award is None else award.task.spread)
        return await submit_attempt(
            self._executor,
            b"deliver" + order + call.data,
            lambda key: profile.request(key, call, deadline, why),
        )
