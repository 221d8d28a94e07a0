"""Poll the watched orders of one chain, and send the requests and fills that `plan.py` chooses.

    one call: inventory, the contract's count of requests, some loans, some orders' progress
        └─ the count has changed ─▶ a second call: the progress of all orders
    due orders ─▶ plan ─▶ simulation ─▶ transaction

On duty, an open request is filled whatever the loan's reader reports, since its window is running.
"""

import math
from collections import Counter, deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from statistics import median_low

import structlog
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.port import Call, Chain
from keeper.chain.rate_limit import Priority, priority
from keeper.common.errors import RemoteFault
from keeper.common.formulas.standby import request_amount
from keeper.common.reasons import Reason
from keeper.common.schedule import ROUTINE, Backoff, Schedule
from keeper.common.units import PPM, Wei, ceil_div
from keeper.contracts import standby
from keeper.contracts.port import Call as ContractCall
from keeper.contracts.records.events import unsigned
from keeper.contracts.standby import FILL_GAS, TYPICAL_GAS, StandbyProgress
from keeper.network.runners.attempts import submit_attempt
from keeper.network.runners.standby.inventory import Inventory
from keeper.network.runners.standby.loans import WatchedLoans
from keeper.network.runners.standby.orders import KnownOrder, KnownOrders
from keeper.network.runners.standby.plan import DueOrder, plan
from keeper.transactions.executor import Executor
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.profiles import STANDBY_PROFILE
from keeper.transactions.request import Mode, SenderRole, TaskOutcome, TransactionRequest
from keeper.transactions.reservations import Reservation, TokenUse
from keeper.venues.loans.balances import Balances, ChainFunds
from keeper.venues.loans.market import LendingMarket
from keeper.venues.loans.position import find_token
from policies.lib.duties import FEE_MULTIPLE, MAX_OVERPAYMENT

log = structlog.get_logger(__name__)

POLL_S, MIN_POLL_S = 4.8, 1.0
"""The time between polls (18,000 calls a day), and after a poll that was woken."""
TIMEOUT_S, LOAD_TIMEOUT_S = 20.0, 120.0
ORDERS_PER_POLL = 50
"""Orders whose progress each poll reads in turn, for cancellations and reorgs."""
LATENCY_POLLS = 5
"""The polls whose median is the latency, so that it ignores two slow or fast ones."""
MAX_SENDING = 2 * MAX_IN_FLIGHT
FILLS = Backoff(2, 300)
"""The pauses after failed attempts. Each attempt costs ten calls."""
SETTLE_S = 30.0
"""The time that a mined fill keeps its funds reserved while the endpoint's blocks are older."""
CAP_PER_PENALTY = 3
"""A fill uses a third of its gas limit, so at this multiple of the penalty it costs the penalty."""


@dataclass(slots=True)
class FillAttempts:
    """This keeper's attempts for an order since it became due.

    Args:
        since: the instant at which it was first seen due.
        key: the idempotency key of the latest transaction.
        was_submitted: whether the executor took the latest attempt.
    """

    since: float
    key: bytes = b""
    was_submitted: bool = False
    schedule: Schedule = field(default_factory=lambda: Schedule(FILLS))

    @property
    def failure(self) -> str:
        """The cause of the latest attempt's failure, or an empty string."""
        return self.schedule.failure

    def may_start(self, due: DueOrder) -> bool:
        """Return whether the pause has ended, which a duty and its open request shorten at once."""
        longest_s = math.inf if self.was_submitted and not due.is_mine else ROUTINE.max_s
        if due.is_mine and due.deadline is not None:
            longest_s = FILLS.first_s
        return self.schedule.is_due() or self.schedule.idle_s >= longest_s


@dataclass(slots=True)
class _Sending:
    """A transaction that no reading shows yet. `block` and `until` are set once it has ended.

    `amount` is the expected payment. `row` also keeps what was reserved for the order when it was
    sent, because a reading can show the smaller budget before the transaction has ended here.
    """

    row: Reservation
    amount: int
    block: float = math.inf
    until: float = math.inf


class LoanChain:
    """One keeper's standby work on one chain.

    Args:
        chain, contract: the chain, and its `Standby`.
        orders, inventory, executor: the keeper's.
        on_sent: receives each transaction's order, its amount or None for a request, and its
            outcome.
    """

    def __init__(
        self,
        chain: Chain,
        contract: bytes,
        orders: KnownOrders,
        inventory: Inventory,
        executor: Executor,
        on_sent: Callable[[KnownOrder, int | None, TaskOutcome], None],
    ) -> None:
        self.chain, self.contract, self._known, self.inventory = chain, contract, orders, inventory
        self._executor, self._on_sent = executor, on_sent
        self.orders: dict[bytes, KnownOrder] = {}
        self.loans = WatchedLoans()
        self.progress: dict[bytes, StandbyProgress] = {}
        """By order, with the one that was read longest ago first."""
        self.due: dict[bytes, DueOrder] = {}
        self.attempts: dict[bytes, FillAttempts] = {}
        self.load_errors: dict[LendingMarket, str] = {}
        self.polls = Schedule(Backoff(ROUTINE.first_s, ROUTINE.first_s))
        """A poll succeeds only if it reads a current block."""
        self.fills_for_others: Callable[[], bool] = bool
        self.turn_of: Callable[[bytes], int | None] = lambda _: None
        self.before_fill: Callable[[KnownOrder], None] = lambda _: None
        self.return_ppm: Callable[[], int] = int
        """Returns the cost of moving a repayment back from another chain."""
        self._sending: dict[bytes, _Sending] = {}
        self._duty_count = 0
        self._latencies = deque[float](maxlen=LATENCY_POLLS)
        self._request_count: bytes | None = None
        self._wake, self._orders_changed = trio.Event(), trio.Event()
        self._restore()

    @property
    def _balances(self) -> Balances:
        return self.inventory.balances

    @property
    def funds(self) -> ChainFunds:
        """The last reading of the chain."""
        return self.inventory.funds

    @property
    def latency_s(self) -> float:
        """The recent time of a round trip: a poll's, or a quorum's if that is longer."""
        return median_low(self._latencies or [self._quorum_latency_s()])

    def _quorum_latency_s(self) -> float:
        """Return the latency of the sender's reads. A poll needs only the fastest endpoint."""
        return self.chain.endpoints.quorum_latency_s if isinstance(self.chain, EvmChain) else 0.0

    def watch(self, orders: Sequence[KnownOrder]) -> None:
        """Replace the watched orders."""
        has_new = any(one.id not in self.orders for one in orders)
        self.orders = {one.id: one for one in orders}
        me = self._known.me
        self._duty_count = sum(any(duty.keeper == me for duty in one.duties) for one in orders)
        self.progress = {key: one for key, one in self.progress.items() if key in self.orders}
        self.loans.watch(dict.fromkeys(loan for one in orders if (loan := one.loan)).keys())
        if has_new:
            self._wake.set()
            self._orders_changed.set()

    def is_sending(self, order: bytes) -> bool:
        """Return whether an order has a transaction that no reading shows yet."""
        return order in self._sending

    def reservations(self) -> list[Reservation]:
        """Return the rows of the fills that no reading shows yet."""
        return [sending.row for sending in self._sending.values()]

    def _restore(self) -> dict[bytes, bytes]:
        """Reserve the fills that an earlier run has left open; return their keys by order."""
        self._sending, keys = {}, {}
        for request in self._executor.open_requests(self.chain.id, SenderRole.SETTLEMENT):
            if request.to == self.contract and (fill := standby.decode_fill(request.data)):
                terms, limit = fill
                order = terms.id(self._known.network.id)
                self._sending[order] = _Sending(Reservation(order, terms.debt_token, limit), limit)
                keys[order] = request.key
        return keys

    async def _resume(self, order: bytes, key: bytes) -> None:
        self._end(order, await self._executor.wait(key, wait_for_finality=False))

    def _end(self, order: bytes, outcome: TaskOutcome | None) -> None:
        """Record a transaction's outcome. Its row stays until a reading shows its block."""
        sending, is_paid = self._sending[order], outcome is not None and outcome.succeeded
        sending.amount = self._filled(outcome, sending.amount) if outcome and is_paid else 0
        sending.block = outcome.block if outcome else 0
        sending.until = trio.current_time() + SETTLE_S

    def _release(self, order: bytes) -> None:
        sending = self._sending.pop(order)
        if sending.amount:
            row, table = replace(sending.row, amount=sending.amount), self._executor.reservations
            table.record_payment(TokenUse.STANDBY_FILL, self.chain.id, row, int(sending.block))

    def unspent(self, order: KnownOrder) -> int:
        """Return the part of an order's budget that can still be filled."""
        progress = self.progress.get(order.id, StandbyProgress(filled=order.filled))
        return 0 if progress.cancelled_at else order.terms.budget - progress.filled

    def fee_cap_usd(self, order: KnownOrder) -> int:
        """Return the most that a fill's gas limit may cost. On duty, it grows with the penalty."""
        own = (duty.penalty for duty in order.duties if duty.keeper == self._known.me)
        return STANDBY_PROFILE.cap_usd + CAP_PER_PENALTY * max(own, default=0) // PPM

    def health_ppm(self, order: KnownOrder) -> int:
        """Return the health factor of an order's loan, or 0 if it is unknown."""
        return (order.loan and self.loans.health_ppm(order.loan)) or 0

    def debts(self, order: KnownOrder) -> tuple[int, int]:
        """Return the loan's debt in the order's token, and all its debts in units of that token."""
        position = self.loans.positions.get(order.loan) if order.loan else None
        debt = position and find_token(position.debts, order.token.address)
        return (debt.amount, debt.units(position.debt)) if position and debt else (0, 0)

    async def run(self) -> None:
        """Poll and send until cancelled."""
        async with trio.open_nursery() as nursery:
            for order, key in self._restore().items():
                nursery.start_soon(self._resume, order, key)
            nursery.start_soon(self._load_markets)
            while True:
                began, self._wake = trio.current_time(), trio.Event()
                is_read = True
                if self.orders or self._sending:
                    is_read = await self.poll(nursery)
                else:
                    self.due, self.attempts = {}, {}
                    self._latencies.clear()
                is_idle = not (self.orders or self._sending)
                pause_s = self.polls.retry_s if not is_read else math.inf if is_idle else POLL_S
                with trio.move_on_at(began + pause_s):
                    await self._wake.wait()
                    await trio.sleep_until(began + MIN_POLL_S)

    async def _load_markets(self) -> None:
        """Keep the readers' caches current, beside the polls, so that no fill waits for them."""
        while True:
            self._orders_changed = trio.Event()
            for market, borrowers in self.loans.borrowers().items():
                try:
                    with trio.fail_after(LOAD_TIMEOUT_S):
                        await market.refresh(borrowers, int(trio.current_time()))
                except (RemoteFault, ValueError, trio.TooSlowError) as error:
                    self.load_errors[market] = str(error) or "the chain does not answer"
                    continue
                self.load_errors.pop(market, None)
                if self.loans.on_loaded(market, borrowers):
                    self._wake.set()
            await trio.sleep(MIN_POLL_S)
            with trio.move_on_after(POLL_S if self.orders else math.inf):
                await self._orders_changed.wait()

    async def poll(self, nursery: trio.Nursery) -> bool:
        """Read the chain, and start the transactions that are due. Return whether it answered."""
        try:
            with trio.fail_after(TIMEOUT_S), priority(Priority.LIQUIDATION):
                count, has_read_all = await self._read()
                if count != self._request_count and not has_read_all:
                    self._act(nursery)  # a falling loan need not wait for the second call
                    count, _ = await self._read_progress(list(self.orders), ())
        except (RemoteFault, trio.TooSlowError) as fault:
            error = str(fault) or f"no answer within {TIMEOUT_S:.0f} s"
            if not self.polls.failures:
                log.warning("standby_not_read", chain=self.chain.id, error=error)
            self.polls.fail(error)
            return False
        self._request_count = count
        self.polls.finish(self.funds.age.stale)
        self._act(nursery)
        return True

    def _act(self, nursery: trio.Nursery) -> None:
        now, funds = trio.current_time(), self.funds
        self._find_due(now)
        ready = [
            one
            for key, one in self.due.items()
            if key not in self._sending and self.attempts[key].may_start(one)
        ]
        if not ready:
            return
        table, spendable = self._executor.reservations, Counter(self.inventory.spendable())
        required, own = table.reserved(self.chain.id, funds.number), table.by_subject(self.chain.id)
        ready = [replace(one, reserved=own[one.order]) for one in ready]
        for sending in self._sending.values():
            spendable[sending.row.token] -= sending.amount
            required[sending.row.token] -= sending.amount
        for key, limit in plan(ready, spendable, required, funds.timestamp).items():
            one = self.due[key]
            if not (one.is_mine or self._has_spare_gas(is_request=not limit)):
                continue
            # Other orders leave half of the sender's places to this keeper's duties.
            if len(self._sending) < (MAX_SENDING if one.is_mine else MAX_IN_FLIGHT // 2):
                amount = one.fillable(limit) if one.is_mine else limit
                row = Reservation(key, one.token, max(amount, own[key]))
                self._sending[key] = _Sending(row, amount)
                nursery.start_soon(self._send, self.orders[key], one, limit, self.attempts[key])

    def _has_spare_gas(self, *, is_request: bool = False) -> bool:
        """Return whether a further transaction leaves the gas that the duties need in a crash.

        A request need only leave it at the current fee. Members bid until their gas is committed,
        so otherwise none might request.
        """
        need = self.inventory.gas(self._duty_count + len(self._sending) + 1)
        return not (self._duty_count and (need.is_short_now if is_request else need.is_short))

    async def _read(self) -> tuple[bytes, bool]:
        """Make a poll's first call. Return the count of requests, and if it read every order."""
        now = trio.current_time()
        ended = {key: one for key, one in self._sending.items() if one.until < math.inf}
        for key in ended.keys() & self.orders.keys():
            if loan := self.orders[key].loan:
                self.loans.forget(loan)
        turn = [*self.progress][:ORDERS_PER_POLL]
        unread = (key for key in self.orders if key not in self.progress)
        is_open = (key for key, one in self.due.items() if one.deadline is not None)
        ids = list(dict.fromkeys([*turn, *unread, *is_open, *self._sending]))
        reads = self.loans.reads()
        count, outputs = await self._read_progress(ids, reads.calls)
        self._latencies.append(max(trio.current_time() - now, self._quorum_latency_s()))
        if not self.loans.update(reads, outputs, self.funds.timestamp):
            self._wake.set()
        for market, _, _ in reads.markets:
            if market.native_price:
                self._balances.native_prices[self.chain.id] = market.native_price
        for key, one in ended.items():
            if self.funds.number >= one.block or now >= one.until:
                self._release(key)
        return count, self.orders.keys() <= set(ids)

    async def _read_progress(
        self, ids: Sequence[bytes], more: Sequence[Call]
    ) -> tuple[bytes, list[bytes]]:
        """Read some orders. Return the count of requests at that block, and the other outputs."""
        views = [standby.requests_data(), *map(standby.progress_data, ids)]
        calls = [*(Call(self.contract, data) for data in views), *more]
        _, (count, *outputs) = await self._balances.read(self.chain.id, calls)
        if not count or not all(outputs[: len(ids)]):
            raise RemoteFault(f"chain {self.chain.id}", Reason.MALFORMED, "Standby has no answer")
        for key, output in zip(ids, outputs, strict=False):
            self.progress.pop(key, None)
            if key in self.orders:
                self.progress[key] = StandbyProgress.decode(output)
        return count, outputs[len(ids) :]

    def _find_due(self, now: float) -> None:
        found = (self._due_order(order, now) for order in self.orders.values())
        self.due = {one.order: one for one in found if one is not None}
        self.attempts = {key: self.attempts.get(key) or FillAttempts(now) for key in self.due}

    def _due_order(self, order: KnownOrder, now: float) -> DueOrder | None:
        terms, time, progress = order.terms, self.funds.timestamp, self.progress.get(order.id)
        if progress is None or progress.is_final(terms, time):
            return None
        amount, health = progress.open_amount(time), self.health_ppm(order)
        deadline = progress.requested_at + terms.window if amount else None
        if not amount:
            if not 0 < health < terms.below_ppm or time >= terms.until:
                return None
            debt, whole_debt = self.debts(order)
            amount = request_amount(
                debt, whole_debt, health, terms.target_ppm, minimum=terms.minimum,
                unspent=self.unspent(order),
            )  # fmt: skip
            if not amount and not (debt and progress.held):
                return None
        duty = order.duty_at(time if deadline is None else progress.requested_at)
        if duty is not None and time < duty.start:
            duty = None  # its owner could cancel before it has cost a premium
        attempts = self.attempts.get(order.id)
        return DueOrder(
            order.id,
            order.token.address,
            amount,
            terms.minimum,
            deadline,
            health,
            age_s=0.0 if attempts is None else now - attempts.since,
            is_mine=duty is not None and duty.keeper == self._known.me,
            # A request also repays with the tokens that the contract holds, so members send it.
            has_duty=duty is not None or bool(progress.held),
            break_even=self._break_even(order, amount),
            turn=self.turn_of(order.id),
        )

    def _break_even(self, order: KnownOrder, amount: int) -> int | None:
        if amount > MAX_OVERPAYMENT * self.debts(order)[0]:
            return None
        is_remote = order.terms.funding_chain != self.chain.id
        return_ppm, fee_ppm = is_remote * self.return_ppm(), order.terms.fee_ppm
        has_margin = fee_ppm >= max(FEE_MULTIPLE * return_ppm, 1)
        will_pay = order.is_trusted and has_margin and self._known.is_agreed(order)
        if not (will_pay and self.fills_for_others() and self._has_spare_gas()):
            return None
        unit = 10**order.token.decimals
        gas_uusd = self._balances.gas_cost(self.chain.id, TYPICAL_GAS)
        fee = ceil_div(gas_uusd * unit, max(self._known.uusd(order.token, unit), 1))
        return ceil_div(fee * PPM, fee_ppm - return_ppm)

    async def _send(
        self, order: KnownOrder, due: DueOrder, limit: int, attempts: FillAttempts
    ) -> None:
        """Fill up to a limit, or without one only request."""
        outcome = None
        if limit:
            self.before_fill(order)
        try:
            outcome = await submit_attempt(
                self._executor,
                b"standby" + order.id,
                partial(self._transaction, order, due, limit, attempts),
            )
            failure = "" if outcome.succeeded else outcome.detail or outcome.status.value
        except RemoteFault as fault:
            failure = str(fault)
        expected = self._sending[order.id].amount
        self._end(order.id, outcome)
        attempts.schedule.finish(failure)
        attempts.was_submitted = outcome is not None
        if self._executor.mode is Mode.LIVE:
            self._wake.set()
        if outcome is not None:
            filled = self._filled(outcome, expected) if limit else None
            self._on_sent(order, filled, outcome)

    def _filled(self, outcome: TaskOutcome, expected: int) -> int:
        """Return the amount that a fill gave, or the expected one without its receipt."""
        receipt = self._executor.mined_receipt(outcome.key) if outcome.succeeded else None
        if receipt is None:
            return expected
        logs = (one for one in receipt.logs if one.address == self.contract)
        return sum(unsigned(one.data, 1) for one in logs if one.topics[0] == standby.FILLED_TOPIC)

    def _transaction(
        self, order: KnownOrder, due: DueOrder, limit: int, attempts: FillAttempts, key: bytes
    ) -> TransactionRequest:
        terms, attempts.key = order.terms, key
        payee = self._balances.account
        data = standby.fill_data(terms, limit, payee) if limit else standby.request_data(terms)
        request = STANDBY_PROFILE.request(
            key,
            ContractCall(self.chain.id, self.contract, data),
            self.funds.timestamp + STANDBY_PROFILE.lifetime_s,
            f"{'fill' if limit else 'request'} standby order {order.id.hex()[:16]}",
        )
        is_urgent = due.is_mine or self._duty_count > 0  # a duty's fill waits for earlier nonces
        # The executor's price may be an assumed one, and the readiness uses the lending market's.
        fee_cap = Wei(self._balances.to_wei(self.chain.id, PPM * self.fee_cap_usd(order)))
        min_gas = FILL_GAS if limit else 0
        return replace(request, fee_cap=fee_cap, cap_usd=0, urgent=is_urgent, min_gas=min_gas)
