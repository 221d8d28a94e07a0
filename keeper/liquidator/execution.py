"""Execute a liquidation on a third-party venue, and compute its profit.

An act's task is the id of the liquidation opportunity, and its view is the market data of the block
on which the policy decided.

If the venue can do all steps atomically, for example with a flash loan, the act is a single call: a
`Whole`. Otherwise each step is a transaction, sized by the receipt of the step before it. That is
the case for some plug-ins, and where the operator has chosen to hold collateral or a position.
An `IndexedVenue` keeps a local table of its borrowers' positions.

Each request is stored before it is sent. After a crash the same requests go to the executor again,
which recognises them, so nothing is done twice. A sale that fails stays open and is retried; seized
collateral does not count as earned before it is sold. Earnings come from the receipts' transfers
and fees, at the prices of the latest view, plus any profit that stays inside the venue.

Earnings include the gas of a reverted single call or first step. They omit the gas of a sale that
reverted and was retried, because an act keeps only the latest try of each step. The profit of such
an act is overstated by that gas.
"""

from collections.abc import Awaitable, Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any

import msgpack
import trio

from keeper.chain.concurrent import gather
from keeper.chain.evm.client import EvmChain
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call as SimulatedCall
from keeper.chain.port import Fees, Receipt, Simulation
from keeper.chain.rate_limit import Priority, priority
from keeper.common.errors import LocalError, RemoteFault
from keeper.common.hashing import keccak
from keeper.common.plan import Plan, Step, StepKind, check_plan
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import PPM, WEI_PRICE_PER_MICRO_USD, Wei, ceil_div
from keeper.contracts.port import Call
from keeper.liquidator.speed import Haste
from keeper.transactions.executor import Executor
from keeper.transactions.profiles import LIQUIDATION_PROFILE
from keeper.transactions.profit import NATIVE, Coin, profit
from keeper.transactions.request import Mode, SenderRole, Status, TaskOutcome, TransactionRequest
from keeper.venues import close_contract
from keeper.venues.lending.indexed import IndexedVenue
from keeper.venues.port import Venue, Whole, urgent_price
from keeper.venues.reverts import HEALTHY, explain_revert
from policies import api
from policies.api import Act

SINGLE_CALL_STEP = "whole"
"""The step name under which an act's single call is stored."""
CANNOT_SIMULATE = "the endpoints cannot simulate a contract that is not deployed yet"
ESTIMATED = "the profit is the policy's estimate"


@dataclass(frozen=True, slots=True)
class ActResult:
    """The result of one act. Amounts are µUSD.

    Args:
        task: the id of the liquidation opportunity.
        outcomes: the outcome of each step that was tried.
        receipts: the receipt of each step that was mined.
        predicted: the profit in the simulation of the single call, or else the policy's estimate.
        realised: the profit according to the receipts.
        unpriced: each (chain, token) that moved and has no price, so `realised` leaves it out.
        kept: whether the keeper holds the seized collateral, because the act has no sale.
        caveat: why a mode that sends nothing could not confirm `predicted`, or an empty text.
        failure: why the simulation failed, or an empty text.
        fee_wei, fee_uusd: the fee that `predicted` has paid for, if a simulation measured it.
        reserve_uusd: what live mode would reserve to skip the simulation, or 0 if it could not.
        built_at, simulated_at: the trio times at which the single call was ready, and at which
            shadow mode had simulated it; 0 if that did not happen.
    """

    task: bytes
    outcomes: tuple[TaskOutcome, ...]
    receipts: tuple[Receipt, ...]
    predicted: int
    realised: int
    unpriced: tuple[Coin, ...] = ()
    kept: bool = False
    caveat: str = ""
    failure: str = ""
    fee_wei: int = 0
    fee_uusd: int = 0
    reserve_uusd: int = 0
    built_at: float = 0.0
    simulated_at: float = 0.0

    @property
    def succeeded(self) -> bool:
        """Whether every step was mined and did not revert."""
        return bool(self.outcomes) and all(outcome.succeeded for outcome in self.outcomes)

    def lost_uusd(self, native_price: int) -> int:
        """Return the fees of failed steps, or what a successful act paid beyond its proceeds.

        A token can use more gas in the transaction than in its simulation, and so multiply the tip.
        """
        if self.succeeded:
            return max(0, -self.realised)
        fee = sum(outcome.fee for outcome in self.outcomes if not outcome.succeeded)
        return ceil_div(fee * native_price, WEI_PRICE_PER_MICRO_USD)


class UnsoldCollateral(Exception):
    """Seized collateral is not sold yet. The act stays open and is retried in the next block."""


class FailedSale(UnsoldCollateral):
    """A sale has failed in its simulation or on the chain. Repeated failures delay its retry."""


@dataclass(frozen=True, slots=True)
class StoredCall:
    """A step's stored call; without an address it must be built again.

    Args:
        to, data: the call.
        deadline: after which it must not be mined any more, in unix seconds.
        tries: how often the step failed before.
    """

    to: bytes
    data: bytes
    deadline: int
    tries: int = 0


@dataclass(frozen=True, slots=True)
class StartedAct:
    """An act in progress.

    Args:
        act: the policy's decision.
        view: the number of the block on which the policy decided.
        fee_cap: the maximum fee of one step.
        now_s: that block's timestamp, or 0 if it is not known.
        haste: how its single call is sent. It is not stored.
    """

    act: Act
    view: int
    fee_cap: Wei
    now_s: int = 0
    haste: Haste = field(default_factory=Haste)

    def plan(self) -> Plan:
        """Return the act's plan.

        Raises:
            ValueError: its shape is wrong.
        """
        plan = api.plan_of(self.view, self.act)
        fault = check_plan(plan)
        if fault is not None:
            raise ValueError(fault)
        return plan


class ActStore:
    """Stores the acts in progress and each step's call. In table names, `desk` is a liquidator.

    `store` must hold the executor's ledger too. Its commit before a broadcast also puts these
    earlier writes on disk, so they need no fsync of their own.
    """

    def __init__(self, store: Store, venue: str) -> None:
        store.table(
            "desk_acts",
            1,
            "CREATE TABLE desk_acts (venue TEXT, task BLOB, body BLOB, PRIMARY KEY (venue, task))",
            "CREATE TABLE desk_intents (task BLOB, step TEXT, body BLOB, PRIMARY KEY (task, step))",
        )
        self._store, self._venue = store, venue
        self._encode = api.encoder().encode
        self._decode = api.decoder(Act)

    def begin(self, started: StartedAct) -> None:
        """Store an act."""
        body = msgpack.packb([self._encode(started.act), started.view, str(started.fee_cap)])
        with self._store.cached() as rows:
            rows.execute(
                "INSERT OR REPLACE INTO desk_acts VALUES (?, ?, ?)",
                (self._venue, started.act.task, body),
            )

    def open(self) -> list[StartedAct]:
        """Return the acts that were begun and not ended."""
        rows = self._store.read("SELECT body FROM desk_acts WHERE venue = ?", (self._venue,))
        acts = []
        for (body,) in rows:
            act, view, cap = msgpack.unpackb(body)
            acts.append(StartedAct(self._decode(act), view, Wei(int(cap))))
        return acts

    def stored_call(self, task: bytes, step: str) -> StoredCall | None:
        """Return a step's call, if one is stored."""
        rows = self._store.read(
            "SELECT body FROM desk_intents WHERE task = ? AND step = ?", (task, step)
        )
        return StoredCall(*msgpack.unpackb(rows[0][0])) if rows else None

    def store_call(self, task: bytes, step: str, built: StoredCall) -> None:
        """Store a step's call before it is submitted."""
        body = msgpack.packb([built.to, built.data, built.deadline, built.tries])
        with self._store.cached() as rows:
            rows.execute("INSERT OR REPLACE INTO desk_intents VALUES (?, ?, ?)", (task, step, body))

    def end(self, task: bytes) -> None:
        """Delete an act. The executor's ledger keeps its transactions."""
        with self._store.durable() as rows:
            rows.execute("DELETE FROM desk_acts WHERE task = ?", (task,))
            rows.execute("DELETE FROM desk_intents WHERE task = ?", (task,))


def request_key(task: bytes, step: str, tries: int = 0) -> bytes:
    """Return the key under which the executor knows one try of a step."""
    return keccak(task + step.encode() + (tries.to_bytes(8, "big") if tries else b""))


def fee_cap_of(value: int, native_price: int) -> Wei:
    """Return a step's fee cap in wei, given the act's µUSD before gas."""
    return Wei(value * WEI_PRICE_PER_MICRO_USD // native_price) if native_price > 0 else Wei(0)


async def execute(
    executor: Executor, venue: Venue, started: StartedAct, keeper: bytes, acts: ActStore
) -> ActResult:
    """Execute an act and return its profit. The first step that fails ends it.

    Raises:
        RemoteFault: the chain cannot be read; the act stays open.
        UnsoldCollateral: the seized collateral is not sold yet; the act stays open.
        ValueError: the plan, or a step of it, is not one of this venue's, or an earlier act used
            the task's id; the act has ended.
    """
    execution = _ActExecution(executor, venue, started, keeper, acts)
    try:
        plan = started.plan()
        if acts.stored_call(plan.task, SINGLE_CALL_STEP) is not None:  # continue after a crash
            return await execution.as_single_call(plan, None)
        if acts.stored_call(plan.task, plan.steps[0].id) is None:
            single_call = await single_call_of(venue, plan.steps, keeper, started.haste.tip_wei)
            if single_call is not None:
                return await execution.as_single_call(plan, single_call)
        return await execution.in_steps(plan)
    except ValueError:
        acts.end(started.act.task)
        raise


@dataclass(frozen=True, slots=True)
class _ActExecution:
    """One act and the inputs of its execution."""

    executor: Executor
    venue: Venue
    started: StartedAct
    keeper: bytes
    acts: ActStore

    @property
    def _live(self) -> bool:
        return self.executor.mode is Mode.LIVE

    async def as_single_call(self, plan: Plan, single_call: Whole | None) -> ActResult:
        """Send all steps as one call: a new one, or with None the one that is stored."""
        built_at = trio.current_time()
        if self._live:
            self.acts.begin(self.started)
        # `code` is the helper contract's code, for simulating it before it is deployed.
        code = b"" if single_call is None else single_call.code
        simulations = list[tuple[Simulation, Fees]]()
        try:
            outcome = await self._submit(
                plan,
                SINGLE_CALL_STEP,
                lambda _: single_call.call if single_call else None,
                code,
                lambda *simulation: simulations.append(simulation),
            )
        except RemoteFault as fault:
            if not code:
                raise
            raise RemoteFault(
                fault.culprit, fault.reason, f"{CANNOT_SIMULATE} ({fault.detail})"
            ) from fault
        tip = self.started.haste.tip_wei * native_price_of(self.venue) // WEI_PRICE_PER_MICRO_USD
        result = ActResult(
            plan.task, (outcome,), (), self.started.act.profit - tip, 0, built_at=built_at
        )
        if single_call is not None and outcome.status is Status.RECORDED:
            # Shadow mode only records the request, so the call is simulated here.
            try:
                simulation = await self._simulate(single_call)
                result = replace(result, simulated_at=trio.current_time())
                simulations.append((simulation, await self.venue.chain.fees()))
            except RemoteFault as fault:
                result = replace(
                    result, caveat=f"{CANNOT_SIMULATE}: {ESTIMATED} ({fault})" if code else ""
                )
        if single_call is not None and simulations:
            result = self._with_simulation(result, plan, single_call, *simulations[0])
        mined = outcome.status in (Status.SUCCEEDED, Status.REVERTED)  # a revert costs gas too
        receipts = [await self._receipt(outcome)] if mined else []
        if self._live:
            self.acts.end(plan.task)
        if isinstance(self.venue, IndexedVenue) and outcome.succeeded:
            self.venue.gas.learn(receipts[0].execution_gas)
        return self._with_earnings(result, receipts, keeps_collateral=False)

    async def _simulate(self, single_call: Whole) -> Simulation:
        call = single_call.call
        return await self.venue.chain.simulate(
            SimulatedCall(call.to, call.data, self.keeper, code=single_call.code)
        )

    def _with_simulation(
        self, result: ActResult, plan: Plan, single_call: Whole, simulation: Simulation, fees: Fees
    ) -> ActResult:
        """Replace the policy's estimate with the profit that the simulation shows."""
        if simulation.ok and not simulation.output:  # the endpoint ignored the state override
            return replace(
                result, caveat=f"{CANNOT_SIMULATE}: {ESTIMATED}" if single_call.code else ""
            )
        if not simulation.ok:
            failure = explain_revert(simulation)
            failure = failure if failure == HEALTHY else f"the simulated call fails: {failure}"
            refused = replace(result.outcomes[0], status=Status.REFUSED, detail=failure)
            return replace(result, outcomes=(refused,), predicted=0, failure=failure)
        # `used` subtracts the gas refund.
        gas = single_call.used(simulation.gas)
        if isinstance(self.venue, IndexedVenue):
            self.venue.gas.learn(gas)
        haste, native_price = self.started.haste, native_price_of(self.venue)
        price = max(urgent_price(fees), fees.base + haste.tip_per_gas(simulation.gas))
        fee_wei = gas * price + fees.rollup_fee(gas)
        fee = fee_wei * native_price // WEI_PRICE_PER_MICRO_USD
        can_skip = haste.is_race and not close_contract.uses_sandbox(single_call.call.data)
        if can_skip and (wei := haste.highest_fee(fees)) <= self.started.fee_cap:
            result = replace(result, reserve_uusd=wei * native_price // WEI_PRICE_PER_MICRO_USD + 1)
        predicted = single_call.gained(simulation.output) - fee
        return replace(result, predicted=predicted, fee_wei=fee_wei, fee_uusd=fee)

    async def in_steps(self, plan: Plan) -> ActResult:
        """Send each step as its own transaction, and stop at the first that fails."""
        if self._live and self.acts.stored_call(plan.task, plan.steps[0].id) is None:
            self.acts.begin(self.started)
        outcomes: list[TaskOutcome] = []
        receipts: list[Receipt] = []
        for step in plan.steps:

            def call(tries: int, step: Step = step) -> Call:
                try:
                    return call_venue(lambda: self.venue.call(step, receipts, tries))
                except ValueError as fault:
                    if not receipts:
                        raise
                    raise UnsoldCollateral(
                        f"{_task_label(plan)} could not sell the seized collateral: {fault}"
                    ) from fault

            outcomes.append(await self._submit(plan, step.id, call))
            if not outcomes[-1].succeeded:
                if receipts:
                    self._schedule_retry(plan, step, outcomes[-1])
                elif outcomes[-1].status is Status.REVERTED:  # a revert costs gas too
                    receipts.append(await self._receipt(outcomes[-1]))
                break
            receipts.append(await self._receipt(outcomes[-1]))
        if self._live:
            self.acts.end(plan.task)
        keeps_collateral = all(step.kind is StepKind.LIQUIDATE for step in plan.steps)
        result = ActResult(plan.task, tuple(outcomes), (), self.started.act.profit, 0)
        return self._with_earnings(result, receipts, keeps_collateral=keeps_collateral)

    async def _submit(
        self,
        plan: Plan,
        name: str,
        call: Callable[[int], Call | None],
        code: bytes = b"",
        on_simulated: Callable[[Simulation, Fees], None] | None = None,
    ) -> TaskOutcome:
        """Submit a step's stored call, which is built and stored first if there is none.

        The method returns once the transaction is mined, without waiting for finality.
        """
        stored = self.acts.stored_call(plan.task, name)
        tries = 0 if stored is None else stored.tries
        if stored is None or not stored.to:
            built = call_venue(lambda: call(tries))
            assert built is not None, "a call is passed unless one is stored"
            now_s = self.started.now_s if name == SINGLE_CALL_STEP else 0
            now_s = now_s or (await self.venue.chain.head()).timestamp
            stored = StoredCall(built.to, built.data, now_s + LIQUIDATION_PROFILE.lifetime_s, tries)
            if self._live:
                self.acts.store_call(plan.task, name, stored)
        request = TransactionRequest(
            key=request_key(plan.task, name, tries),
            chain=self.venue.chain.id,
            role=SenderRole.URGENT,  # the account that liquidates
            to=stored.to,
            data=stored.data,
            deadline=stored.deadline,
            fee_cap=self.started.fee_cap,
            why=self.started.act.why,
            sender=self.keeper,
            code=code,
            kind=CallKind.LIQUIDATION,
        )
        haste = self.started.haste if name == SINGLE_CALL_STEP else Haste()
        if close_contract.uses_sandbox(stored.data):  # the gas of arbitrary calls cannot be assumed
            haste = replace(haste, assumed=None)
        if haste.needs_call and on_simulated is not None:
            haste = await self._after_call(haste, stored, on_simulated)
        try:
            return await self.executor.submit(
                request,
                wait_for_finality=False,
                on_simulated=on_simulated,
                tip_floor=haste.tip_per_gas,
                assumed=haste.assumed,
            )
        except LocalError as error:
            earlier = await self.executor.find_task(request.key)
            if earlier is None or earlier.request.digest == request.digest:
                raise
            # The executor never accepts this call. If it stayed stored, each restart would fail.
            raise ValueError(
                f"an earlier liquidation used the id of {_task_label(plan)}"
            ) from error

    async def _after_call(
        self, haste: Haste, stored: StoredCall, on_simulated: Callable[[Simulation, Fees], None]
    ) -> Haste:
        """Run a call within its assumed gas. If it fails, the executor estimates it as usual.

        The nonce is read beside the call, because a command may have used the one that is ready.
        """
        chain, assumed = self.venue.chain, haste.assumed
        if assumed and isinstance(assumed.simulation, Simulation) and isinstance(chain, EvmChain):
            sender = self.executor.address(chain.id, SenderRole.URGENT) or self.keeper
            call, state = SimulatedCall(stored.to, stored.data, sender), assumed.state
            reads: list[Callable[[], Awaitable[Any]]] = [
                partial(chain.call_within, call, state.head.ref, assumed.simulation.gas),
                partial(chain.nonce, sender, state.head.ref),
            ]
            with suppress(RemoteFault), priority(Priority.EXECUTOR):
                result, nonce = await gather(reads)
                if result.ok and result.output:
                    gas = haste.gas_units * PPM // (PPM - close_contract.GAS_REFUND_PPM)
                    on_simulated(replace(result, gas=gas), state.fees)
                    state = replace(state, nonce=max(state.nonce, nonce))
                    return replace(haste, assumed=replace(assumed, state=state))
        return replace(haste, assumed=None)

    def _schedule_retry(self, plan: Plan, step: Step, outcome: TaskOutcome) -> None:
        """Mark a failed sale to be built again.

        Raises:
            FailedSale: always.
        """
        stored = self.acts.stored_call(plan.task, step.id)
        tries = 1 if stored is None else stored.tries + 1
        self.acts.store_call(plan.task, step.id, StoredCall(b"", b"", 0, tries))
        raise FailedSale(
            f"the collateral of {_task_label(plan)} is unsold after {tries} tries:"
            f" {outcome.detail or outcome.status.value}; the next try accepts a lower price"
        )

    async def _receipt(self, outcome: TaskOutcome) -> Receipt:
        receipt = await self.venue.chain.receipt(outcome.transaction)
        if receipt is None:  # the endpoint lags, or a reorg; the act continues in the next block
            chain = f"chain {self.venue.chain.id}"
            raise RemoteFault(chain, Reason.MISSING_BLOCK, "no receipt yet")
        return receipt

    def _with_earnings(
        self, result: ActResult, receipts: Sequence[Receipt], *, keeps_collateral: bool
    ) -> ActResult:
        earned = profit(receipts, self.keeper, self.venue.coins)
        moved = [units for (_, token), units in earned.net if token != NATIVE]
        return replace(
            result,
            receipts=tuple(receipts),
            realised=earned.usd_e6 + self.venue.credited(receipts),
            unpriced=earned.unpriced,
            kept=keeps_collateral and min(moved, default=0) < 0 < max(moved, default=0),
        )


async def single_call_of(
    venue: Venue, steps: Sequence[Step], sender: bytes, tip: int = 0
) -> Whole | None:
    """Return an act as one call from `sender`, or None if its steps are sent separately.

    `tip` is the wei paid to the block builder.

    Raises:
        ValueError: the steps do not belong to this venue, or its sale route failed.
    """
    if not isinstance(venue, IndexedVenue):
        return call_venue(lambda: venue.whole(steps))
    swaps = await venue.sale_swaps(steps, sender)
    return call_venue(lambda: venue.whole(steps, tip, swaps))


def _task_label(plan: Plan) -> str:
    return f"task {plan.task.hex()[:8]}"


def call_venue[T](work: Callable[[], T]) -> T:
    """Call a venue with a policy's steps, which may be malformed.

    Raises:
        ValueError: the steps do not belong to this venue.
    """
    try:
        return work()
    except (LookupError, TypeError) as error:
        raise ValueError(f"{type(error).__name__} {error}") from error


def native_price_of(venue: Venue) -> int:
    """Return the price of the venue's native token in 10**-8 USD, as of its last view."""
    return venue.coins[venue.chain.id, NATIVE].price_e8
