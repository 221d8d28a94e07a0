"""Run a venue's acts in the background, so that blocks are examined while one is pending.

An act that uses a flash loan is independent of all others. Acts that spend the keeper's own funds,
and the approvals that they need, hold the chain's lock, because all venues share one account.

An act's view is the market data of the block on which the policy decided, and `view.view` is that
block's number. In the names of metrics and log events, `desk` means the liquidator of one venue.
Only live mode sends transactions; shadow and dry mode simulate and log them.
"""

from collections import Counter
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, replace

import structlog
import trio

from keeper.chain.port import Call, Header
from keeper.common.abi import calldata
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.schedule import ROUTINE, Backoff, Schedule
from keeper.common.units import Wei
from keeper.liquidator.execution import (
    SINGLE_CALL_STEP,
    ActResult,
    ActStore,
    FailedSale,
    StartedAct,
    UnsoldCollateral,
    execute,
    fee_cap_of,
    native_price_of,
    request_key,
)
from keeper.liquidator.limits import MAX_ACTS, check_acts, max_profit
from keeper.liquidator.scoreboard import Scoreboard
from keeper.liquidator.services import NOT_SENT, RunnerServices
from keeper.liquidator.speed import Haste, Hastener
from keeper.liquidator.unsent import UnsentActs
from keeper.transactions.request import Mode, SenderRole, Status, TransactionRequest
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.port import Venue, outputs
from keeper.venues.reverts import HEALTHY
from keeper.venues.settings import Speed
from policies.api import Act, Decision, MarketView, Skip, Task, plan_of
from policies.records.format import ReceiptEntry, Sent

log = structlog.get_logger(__name__)

APPROVAL_FEE_CAP, APPROVAL_LIFETIME_S = Wei(10**17), 600
ALLOWANCE_FACTOR = 2
"""An approval is this multiple of the need, so that accruing interest causes no further one."""
OVERDUE_S = 90
"""An act that is pending for longer is reported. A liquidation's deadline is 60 s."""
SALE_RETRIES = Backoff(0, ROUTINE.max_s, share=0.25)
"""The first retries of a sale lower its price in every block. A paused token fails for hours, and
each try takes a dozen billed calls."""


@dataclass(frozen=True, slots=True)
class _Running:
    account: bytes
    since: float
    crowding_uusd: int = 0
    """Outside live mode, what its sale would lose behind the keeper's other sales."""


def _last_status(result: ActResult) -> str:
    return result.outcomes[-1].status.value if result.outcomes else "refused"


class ActDispatcher:
    """Starts the acts of one venue and counts their results, in µUSD since the node's start.

    Args:
        services: shared by all venues.
        report: called with a subject and an error, or with an empty text when the error is over.
        scoreboard: compares the decisions with the liquidations on chain, if the venue has one.
        speed: the venue's settings for its priority fee and for unsimulated transactions.
        on_failure: called when an act has failed, so that another can be tried at once.
        arrival_ms: see `HeadPoller.arrival_ms`. Without it, no unsent act counts as first.
    """

    def __init__(
        self,
        name: str,
        venue: Venue,
        services: RunnerServices,
        report: Callable[[str, str], None],
        scoreboard: Scoreboard | None = None,
        speed: Speed | None = None,
        on_failure: Callable[[], None] = lambda: None,
        arrival_ms: Callable[[float, float | None], int] | None = None,
    ) -> None:
        self._name, self._venue, self._services = name, venue, services
        self._report, self._scoreboard = report, scoreboard
        self._live = services.executor.mode is Mode.LIVE
        self._indexed = venue if isinstance(venue, IndexedVenue) else None
        self._on_failure, self._arrival_ms = on_failure, arrival_ms
        self.hastener = Hastener(services.store, name, speed or Speed())
        self._store = ActStore(services.store, name)
        self._unfinished = {started.act.task: started for started in self._store.open()}
        """Acts that a crash, an RPC fault or a failed sale left open."""
        self._failed_sales: dict[bytes, Schedule] = {}
        self._running: dict[bytes, _Running] = {}
        self._mined_at: dict[bytes, int] = {}
        """Account → the block in which its last act ended. Earlier views of it are outdated."""
        self._just_ended: set[bytes] = set()
        """Tasks that ended since the last dispatch. An older view still lists their used ids."""
        self.unsent = scoreboard.unsent if scoreboard else UnsentActs()
        self._allowances: dict[tuple[bytes, bytes], int] = {}
        self._capped: dict[tuple[bytes, bytes], int] = {}
        """By token and spender, an allowance that stayed too low after its approval."""
        self.ended: Counter[str] = Counter()
        self.predicted = self.realised = self.kept = 0
        """`kept` is the profit of acts whose seized collateral the keeper holds unsold."""
        self.caveat = ""
        """Why the last act's predicted profit could not be simulated, or an empty text."""
        self._acts_total = services.metrics.counter(
            "keeper_desk_acts_total",
            "Liquidations on third-party venues, by outcome.",
            ("venue", "status"),
        )
        self._gauge = services.metrics.gauge(
            "keeper_desk_realised_micro_usd",
            "Profit from liquidations since the start, according to their receipts.",
            ("venue",),
        )

    @property
    def pending_accounts(self) -> set[bytes]:
        """The accounts that an act is running on."""
        return {running.account for running in self._running.values()}

    @property
    def overdue(self) -> str:
        """An error text if acts have been pending for too long."""
        late = [r for r in self._running.values() if trio.current_time() - r.since > OVERDUE_S]
        return f"{len(late)} transactions have been pending for over {OVERDUE_S} s" if late else ""

    @property
    def obstacle(self) -> str:
        """Why a liquidation is not on its way into a block, or an empty text."""
        keys = [request_key(task, SINGLE_CALL_STEP) for task in self._running if self._live]
        first = (
            next(filter(None, map(self._services.executor.obstacle, keys)), None) if keys else None
        )
        return f"a liquidation cannot be sent: {first.detail}" if first else ""

    async def read_signing_state(self) -> None:
        """Read the nonce, the fees and the balance if an act may need them without a request.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        if self._live and self.hastener.is_due:
            executor = self._services.executor
            state = await executor.signing_state(self._venue.chain.id, SenderRole.URGENT)
            self.hastener.update(state)
            if state is not None and self._indexed is not None:
                self._indexed.gas.set_fees(state.head, state.fees)

    def dispatch(
        self, view: MarketView, decisions: Sequence[Decision], head: Header, nursery: trio.Nursery
    ) -> None:
        """Start the view's acts by falling profit, and continue unfinished ones."""
        tasks = {task.task: task for task in view.tasks}
        outdated, self._just_ended = self._just_ended, set()
        self._mined_at = {a: block for a, block in self._mined_at.items() if block > view.view}
        self._note_obstacles()
        if not tasks and not self._unfinished:
            self._report("act", "")
        reasons = {skip.task: skip.why for skip in decisions if isinstance(skip, Skip)}
        for act in decisions:
            if isinstance(act, Act):
                reasons[act.task] = ""
        for task in view.tasks:
            if reason := reasons.get(task.task, "the policy made no decision"):
                self._declined(task.account, view.view, reason)
        lock = self._services.spending_locks[self._venue.chain.id]
        can_spend = not lock.locked()
        funded = self._due_acts() if can_spend else []
        for started in funded:
            # A liquidation that may be pending blocks its account; a delayed sale does not.
            # `SINGLE_CALL_STEP` names a transaction that both liquidates and sells.
            is_single = self._store.stored_call(started.act.task, SINGLE_CALL_STEP) is not None
            account = dict(started.act.steps[0].blobs).get("account", b"") if is_single else b""
            self._running[started.act.task] = _Running(account, trio.current_time())
        for act, fault in sorted(
            check_acts(view, decisions), key=lambda checked: -checked[0].profit
        ):
            if fault:
                self._refuse(act, fault)
                if act.task in tasks:
                    self._declined(tasks[act.task].account, view.view, fault)
                continue
            if act.task in outdated:
                continue
            task = tasks[act.task]
            # `task.loan` is the largest available flash loan.
            uses_flash_loan = task.loan >= act.size or not self._live
            if not self._is_new(act, task.account) or not (uses_flash_loan or can_spend):
                continue
            self._record_decision(task.account, view.view, act.profit)
            cap = fee_cap_of(max_profit(view, act), native_price_of(self._venue))
            haste = self._haste(act, task, head, cap) if uses_flash_loan else Haste()
            started = StartedAct(act, view.view, cap, head.timestamp, haste)
            self._note_state(task.account, "this keeper's transaction is pending")
            crowding = 0 if self._live else self.unsent.begin(view, act, head.timestamp)
            self._running[act.task] = _Running(task.account, trio.current_time(), crowding)
            if uses_flash_loan:
                nursery.start_soon(self._act, started)
            else:
                funded.append(started)
        missing = self._missing_allowances() if self._live and can_spend else []
        if funded or missing:
            nursery.start_soon(self._run_funded_acts, lock, funded, missing, head)

    def _due_acts(self) -> list[StartedAct]:
        """Return the unfinished acts that may continue now."""
        paused = {task for task, retries in self._failed_sales.items() if not retries.is_due()}
        return [
            started
            for task, started in self._unfinished.items()
            if task not in self._running and task not in paused
        ]

    def _note_obstacles(self) -> None:
        if self._live and self._scoreboard is not None:
            for task, running in self._running.items():
                if found := self._services.executor.obstacle(request_key(task, SINGLE_CALL_STEP)):
                    self._scoreboard.record_obstacle(running.account, found.detail)

    def _haste(self, act: Act, task: Task, head: Header, cap: Wei) -> Haste:
        price = native_price_of(self._venue)
        venue, live = self._indexed, self._live
        haste = self.hastener.tip(act.profit, task.gas_units, price, live=live)
        # Only a new candidate is a race. A retry is simulated, so that it loses no gas again.
        if venue is None or not venue.unconfirmed:
            return haste
        if live:
            return self.hastener.prepared(act.task, haste, head, price, cap)
        return replace(haste, is_race=True)

    def _note_state(self, account: bytes, reason: str) -> None:
        if self._indexed is not None:
            self._indexed.tasks.note_state(account, reason)

    def _declined(self, account: bytes, block: int, reason: str) -> None:
        if account not in self.pending_accounts:
            self._record_decision(account, block, 0, reason)
            if self._indexed is not None and not self._indexed.unconfirmed:
                self._indexed.tasks.note_declined(account, reason)

    def _failed(
        self, started: StartedAct, reason: str, *, reverted: bool = True, simulated: bool = False
    ) -> None:
        if self._indexed is not None:
            steps = plan_of(started.view, started.act).steps
            self._indexed.tasks.note_failure(
                steps, started.view, reason, reverted=reverted, simulated=simulated
            )
            self._on_failure()

    def _is_new(self, act: Act, account: bytes) -> bool:
        busy = act.task in self._unfinished or account in self.pending_accounts
        if busy or account in self._mined_at or len(self._running) >= MAX_ACTS:
            return False
        return not self.unsent.is_done(act.task)

    def _record_decision(
        self, account: bytes, block: int, expected: int, refusal: str = ""
    ) -> None:
        if self._scoreboard is not None and account:
            self._scoreboard.record_decision(account, block, expected, refusal)

    async def _run_funded_acts(
        self,
        lock: trio.Lock,
        acts: Sequence[StartedAct],
        allowances: Sequence[tuple[bytes, bytes, int]],
        head: Header,
    ) -> None:
        async with lock, trio.open_nursery() as nursery:
            try:
                await self._approve(allowances, head)
            except RemoteFault as fault:
                self._report("allowance", str(fault))
            for started in acts:  # approvals take blocks, so a deadline starts from the head then
                nursery.start_soon(self._act, replace(started, now_s=0) if allowances else started)
            if acts:
                self._allowances.clear()

    async def _act(self, started: StartedAct) -> None:
        services, task = self._services, started.act.task
        running, succeeds = self._running[task], False
        try:
            result = await execute(
                services.executor, self._venue, started, services.keeper, self._store
            )
        except (RemoteFault, UnsoldCollateral) as fault:
            self._report("act", str(fault))
            self._note_state(running.account, str(fault))
            if isinstance(fault, FailedSale):
                self._failed_sales.setdefault(task, Schedule(SALE_RETRIES)).fail(str(fault))
            if self._live:
                self._unfinished = {stored.act.task: stored for stored in self._store.open()}
        except ValueError as fault:  # the venue cannot turn a step into a call
            self._forget(task)
            self._record_decision(running.account, started.view, 0, str(fault))
            self._refuse(started.act, str(fault))
            self.hastener.settle(task, 0)
            self._failed(started, str(fault))
        else:
            self._forget(task)
            self._report("act", next((sale.failure for sale in self._failed_sales.values()), ""))
            predicted = 0 if result.failure else result.predicted - running.crowding_uusd
            self._finish(started, replace(result, predicted=predicted))
            succeeds = _last_status(result) in NOT_SENT
        finally:
            del self._running[task]
            if self._live:
                self._venue.acted(task)  # the account's next task gets a new id
                self._just_ended.add(task)
            else:
                self.unsent.end(running.account, succeeds=succeeds)

    def _forget(self, task: bytes) -> None:
        self._unfinished.pop(task, None)
        self._failed_sales.pop(task, None)

    def _refuse(self, act: Act, fault: str) -> None:
        self.ended["refused"] += 1
        self._acts_total.labels(self._name, "refused").inc()
        log.warning("desk_act_refused", venue=self._name, task=act.task.hex(), error=fault)

    def _finish(self, started: StartedAct, result: ActResult) -> None:
        account, self.caveat = self._running[result.task].account, result.caveat
        first = result.outcomes[0] if self._live and result.outcomes else None
        if first and first.status is not Status.REFUSED and first.reason is not Reason.NONCE_TAKEN:
            self._mined_at[account] = max(first.block, started.view + 1)
        status = _last_status(result)
        self._learn(started, result, status)
        predicted = result.predicted if result.succeeded or status in NOT_SENT else 0
        self.ended[status] += 1
        self._acts_total.labels(self._name, status).inc()
        if result.receipts and result.kept:
            self.kept += result.realised
        elif result.receipts or status in NOT_SENT:
            self.predicted += predicted
            self.realised += result.realised
            self._gauge.labels(self._name).set(self.realised)
        log.info(
            "desk_act",
            venue=self._name,
            task=result.task.hex(),
            status=status,
            detail=result.outcomes[-1].detail if result.outcomes else "",
            why=started.act.why,
            predicted=result.predicted,
            realised=result.realised if result.receipts else None,
            unpriced=[token.hex() for _, token in result.unpriced],
        )
        record, last = self._services.record, len(result.receipts) - 1
        for at, (step, receipt) in enumerate(zip(started.act.steps, result.receipts, strict=False)):
            place = (result.task, step.id, int(receipt.block.chain), receipt.transaction)
            profits = (predicted, result.realised) if at == last else (0, 0)
            gas = receipt.gas_used, receipt.gas_price
            record(Sent(*place))
            record(ReceiptEntry(*place, int(receipt.succeeded), *gas, *profits))

    def _learn(self, started: StartedAct, result: ActResult, status: str) -> None:
        """Tell the venue, the scoreboard and the limit on lost gas how an act ended."""
        account, failure = self._running[result.task].account, result.failure
        if result.succeeded or status in NOT_SENT:
            if self._indexed is not None:
                self._indexed.tasks.note_success(started.plan().steps)
            if not self._live:
                self._note_state(account, "it would be liquidated, but this mode sends nothing")
        else:
            detail = result.outcomes[-1].detail if result.outcomes else ""
            reason = failure or f"its transaction ended as {status} {detail}".strip()
            reverted = status in (Status.REFUSED, Status.REVERTED)
            self._failed(started, reason, reverted=reverted, simulated=bool(failure))
        lost_uusd = result.lost_uusd(native_price_of(self._venue)) if self._live else 0
        if self._live:
            self.hastener.settle(result.task, lost_uusd, was_sent=not failure)
        if failure != HEALTHY:
            self._record_decision(account, started.view, result.predicted, failure)
        if self._scoreboard is None:
            return
        mined = (receipt.transaction for receipt in result.receipts)
        is_valued = not (result.kept or result.unpriced)
        self._scoreboard.record_mined(mined, result.realised if is_valued else result.predicted)
        wei = sum(outcome.fee for outcome in result.outcomes) if self._live else result.fee_wei
        if wei:
            self._scoreboard.record_gas(wei)
        if self._live or failure == HEALTHY:
            block = result.receipts[0].block.number if result.receipts else None
            self._scoreboard.record_race(account, block, lost_uusd)
        elif status in NOT_SENT and self._arrival_ms is not None:
            built_at = max(self._running[result.task].since, result.built_at)
            left = self.hastener.speed.lost_gas_usd * 10**6 - self._scoreboard.unsimulated_loss_uusd
            skips = 0 < result.reserve_uusd <= left
            arrival_ms = self._arrival_ms(built_at, None if skips else result.simulated_at)
            self._scoreboard.record_unsent(account, arrival_ms, result.fee_uusd, unsimulated=skips)

    # Allowances.

    def _missing_allowances(self) -> list[tuple[bytes, bytes, int]]:
        known: Mapping[tuple[bytes, bytes], int] = self._allowances
        missing = [row for row in self._venue.allowances if known.get(row[:2], 0) < row[2]]
        if not missing:
            self._report("allowance", "")
        return missing

    async def _approve(self, needed: Sequence[tuple[bytes, bytes, int]], head: Header) -> None:
        """Let the venue's contracts take the tokens that the next calls spend."""
        short = []
        for (token, spender, amount), allowed in zip(
            needed, await self._read_allowances(needed), strict=True
        ):
            if allowed >= amount:
                self._capped.pop((token, spender), None)
            elif self._capped.get((token, spender)) == allowed:
                short.append(token.hex())  # approving again would give the same result
            else:
                bound = min(ALLOWANCE_FACTOR * amount, 2**256 - 1)
                if allowed:  # USDT accepts a new allowance only after 0
                    await self._send_approval(token, spender, 0, head)
                status = await self._send_approval(token, spender, bound, head)
                (result,) = await self._read_allowances([(token, spender, amount)])
                if result < amount and status not in (Status.DROPPED, Status.SUPERSEDED):
                    self._capped[token, spender] = result
        if short:
            self._report(
                "allowance", f"the allowance of these tokens is too low: {', '.join(short)}"
            )

    async def _read_allowances(self, pairs: Sequence[tuple[bytes, bytes, int]]) -> list[int]:
        if not pairs:
            return []
        chain, owner = self._venue.chain, self._services.keeper
        reads = [
            Call(token, calldata("allowance(address,address)", owner, spender))
            for token, spender, _ in pairs
        ]
        responses = await outputs(chain, reads, (await chain.head()).ref)
        amounts = [int.from_bytes(data[:32]) for data in responses]
        self._allowances |= {pair[:2]: amount for pair, amount in zip(pairs, amounts, strict=True)}
        return amounts

    async def _send_approval(
        self, token: bytes, spender: bytes, amount: int, head: Header
    ) -> Status:
        data = calldata("approve(address,uint256)", spender, amount)
        request = TransactionRequest(
            key=keccak(token + data + head.ref.hash),
            chain=self._venue.chain.id,
            role=SenderRole.URGENT,  # the account that liquidates
            to=token,
            data=data,
            deadline=head.timestamp + APPROVAL_LIFETIME_S,
            fee_cap=APPROVAL_FEE_CAP,
            why=f"let {self._name} take a token",
        )
        outcome = await self._services.executor.submit(request, wait_for_finality=False)
        log.info("desk_allowance", venue=self._name, status=outcome.status.value)
        return outcome.status
