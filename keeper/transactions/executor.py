"""Execute requests at most once: check the mode, simulate, store, and wait for the outcome.

submit ─▶ mode ─▶ simulation, fees and nonce at once ─▶ ledger ─▶ sender (`worker.py`)
wait   ◀───────────────────────────────────────────── task closed, or mined if that is enough
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from copy import copy
from dataclasses import replace
from typing import Self

import structlog
import trio

from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Call, Chain, Fees, Receipt, Simulation
from keeper.chain.preflight import Preflight
from keeper.chain.rate_limit import Priority, priority
from keeper.common.errors import ConfigError, RemoteFault
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.timing.clock import CLOCK
from keeper.common.units import PPM, PRICE_DECIMALS, ChainId, Wei
from keeper.transactions.broadcaster import Hints
from keeper.transactions.fees import FeeSchedule, dependent_gas
from keeper.transactions.group_commit import GroupCommit
from keeper.transactions.ledger import LedgerTask, NewTask, TransactionLedger
from keeper.transactions.modes import Account, KeySource, capabilities_for
from keeper.transactions.preparation import PreparedTransaction
from keeper.transactions.profiles import UNPRICED_WEI
from keeper.transactions.progress import SenderMetrics
from keeper.transactions.request import (
    Mode,
    Obstacle,
    SenderRole,
    Status,
    TaskOutcome,
    TransactionRequest,
)
from keeper.transactions.reservations import Reservations
from keeper.transactions.signing.signer import Sender
from keeper.transactions.worker import SenderWorker

log = structlog.get_logger(__name__)

FEE_SCHEDULES: Mapping[SenderRole, FeeSchedule] = {
    SenderRole.URGENT: FeeSchedule(tip_ppm=2 * PPM, replace_after=1),
    SenderRole.SETTLEMENT: FeeSchedule(replace_after=3),
    SenderRole.HOUSEKEEPING: FeeSchedule(replace_after=10),
}
"""Fees by role. `URGENT`, which liquidates, tips twice the median. `replace_after` is in blocks."""


class Executor:
    """Executes each request at most once.

    Args:
        ledger: stores every step before it is taken.
        chains: the chains it may act on.
        mode: whether requests are only logged, simulated, or sent.
        keys: the source of each sender's key; used in live mode, and by `for_permitted_rescues`.
        schedules: the fee schedule of each sender.
        poll_s: the shortest polling interval of a sender with open tasks.
        clock: returns unix seconds, for the ledger's history.
        native_price: the price of a chain's native token in 10**-8 dollars, or 0 if unknown.
    """

    def __init__(
        self,
        ledger: TransactionLedger,
        chains: Mapping[ChainId, Chain],
        mode: Mode,
        keys: Mapping[Account, KeySource],
        *,
        schedules: Mapping[SenderRole, FeeSchedule] = FEE_SCHEDULES,
        metrics: Metrics | None = None,
        poll_s: float = 0.5,
        clock: Callable[[], float] = CLOCK.unix,
        native_price: Callable[[ChainId], int] = lambda _: 0,
    ) -> None:
        self.mode, self._chains, self._native_price = mode, chains, native_price
        urgent = schedules.get(SenderRole.URGENT, FEE_SCHEDULES[SenderRole.URGENT])
        self.gas, self._ledger = ledger.gas, ledger
        self.reservations = Reservations()
        """Those of the settlement account, the only one whose tokens several components spend."""
        self._capabilities = capabilities_for(mode, keys)
        self._journal = GroupCommit(ledger, clock)  # the ledger's only writer
        sender_metrics = SenderMetrics(metrics or Metrics())

        def workers_for(signers: Mapping[Account, Sender]) -> dict[Account, SenderWorker]:
            return {
                (chain, role): SenderWorker(
                    chains[chain],
                    role,
                    signer,
                    schedules[role],
                    ledger,
                    self._journal,
                    sender_metrics,
                    poll_s,
                    urgent,
                )
                for (chain, role), signer in signers.items()
            }

        self._keys, self._workers_for = keys, workers_for
        self._workers = workers_for(self._capabilities.signers)
        self._for_rescues: Self | None = None
        self._permitted: set[bytes] | None = None
        self._has_permits = trio.Event()

    def limited_to(self, mode: Mode) -> Self:
        """Return this executor limited to a lower mode, with the same ledger and no keys."""
        order = list(Mode)
        if order.index(mode) >= order.index(self.mode):
            return self
        lower = copy(self)
        lower.mode, lower._capabilities, lower._workers = mode, capabilities_for(mode, {}), {}
        lower._keys = {}
        return lower

    def for_permitted_rescues(self, resumed: Iterable[bytes] = ()) -> Self:
        """Return the executor for the rescues that this keeper's guard is permitted to send.

        In shadow mode it sends from the settlement account, while this one still sends nothing. In
        the other modes it is this one. It cancels the tasks that live mode has left open, except
        those whose keys the first call gives as `resumed`.
        """
        if self.mode is not Mode.SHADOW:
            return self
        if self._for_rescues is None:
            keys = {at: key for at, key in self._keys.items() if at[1] is SenderRole.SETTLEMENT}
            live = copy(self)
            live.mode, live._capabilities = Mode.LIVE, capabilities_for(Mode.LIVE, keys)
            live._workers = self._workers_for(live._capabilities.signers)
            live._permitted = set(resumed)
            for worker in live._workers.values():
                worker.permitted = live._permitted
            self._for_rescues = live
            self._has_permits.set()
        return self._for_rescues

    def _sending(self) -> Mapping[Account, SenderWorker]:
        """Return the senders of this executor, or of the one for permitted rescues."""
        return (self._for_rescues or self)._workers

    def address(self, chain: ChainId, role: SenderRole) -> bytes | None:
        """Return the account of a sender, in live mode."""
        worker = self._workers.get((chain, role))
        return None if worker is None else worker.signer.address

    def wei_per_usd(self, chain: ChainId) -> int:
        """Return the wei that a dollar of a fee cap is worth."""
        price = self._native_price(chain)
        return int(10 ** (18 + PRICE_DECIMALS) // price) if price > 0 else UNPRICED_WEI

    def _signers(self) -> set[Sender]:
        """Return the signers; one account can sign on several chains."""
        return {worker.signer for worker in self._sending().values()}

    def signer_errors(self) -> dict[bytes, str]:
        """Return the accounts that cannot sign now, and why."""
        return {
            signer.address: signer.last_error for signer in self._signers() if signer.last_error
        }

    def obstacles(self) -> dict[bytes, Obstacle]:
        """Return the obstacle of each open task that is not on its way into a block, by its key."""
        return {
            key: obstacle
            for worker in self._sending().values()
            for key, obstacle in worker.progress.obstacles.items()
        }

    def obstacle(self, key: bytes) -> Obstacle | None:
        """Return why an open task is not on its way into a block, or None."""
        return self.obstacles().get(key)

    def mined_receipt(self, key: bytes) -> Receipt | None:
        """Return the receipt of a task that was just mined, if its sender still has it."""
        found = (worker.observer.mined_receipt(key) for worker in self._workers.values())
        return next(filter(None, found), None)

    def stalls(self) -> dict[ChainId, str]:
        """Return the chains on which a sender's transactions have long been unmined, and why."""
        return {
            chain: cause
            for (chain, _), worker in self._sending().items()
            if (cause := worker.progress.stall or worker.preparer.stall)
        }

    async def run(self) -> None:
        """Resume the open tasks, and execute new ones until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._journal.run)
            if self.mode is Mode.SHADOW:
                await self._has_permits.wait()
            for signer in self._signers():
                nursery.start_soon(signer.run)
            for worker in self._sending().values():
                nursery.start_soon(worker.run)

    def poke(self, chain: ChainId) -> None:
        """Wake the senders of a chain, so that they do not wait for their next poll."""
        for (worker_chain, _), worker in self._sending().items():
            if worker_chain == chain:
                worker.wake.set()

    # submitting ------------------------------------------------------------------------------

    async def signing_state(self, chain: ChainId, role: SenderRole) -> Preflight | None:
        """Return a sender's nonce, fees and balance, or None in a mode without keys.

        Raises:
            RemoteFault: the chain cannot be read.
        """
        worker = self._workers.get((chain, role))
        return None if worker is None else (await worker.preparer.prepare_batch(()))[0]

    async def submit(
        self,
        request: TransactionRequest,
        *,
        wait_for_finality: bool = True,
        on_simulated: Callable[[Simulation, Fees], None] | None = None,
        tip_floor: Callable[[int], int] = lambda _: 0,
        assumed: PreparedTransaction | None = None,
    ) -> TaskOutcome:
        """Execute a request once and return its outcome. Submitting it again joins the first task.

        Args:
            request: what to do.
            wait_for_finality: if False, return as soon as the transaction is mined, or has
                offered its nonce to the next task because it would revert. Both can still change.
            on_simulated: called with the first simulation and the current fees.
            tip_floor: returns the least priority fee in wei per gas, given the simulated gas.
            assumed: replaces the reads before signing, so that the broadcast is the first request.
                Without `wait_for_finality`, a refusal of its nonce as used is SUPERSEDED at once.

        Raises:
            LocalError: another request has this key, or the sender has no account.
            RemoteFault: the chain could not be read. Nothing has been stored.
        """
        return (await self._submit([request], wait_for_finality, on_simulated, tip_floor, assumed))[
            0
        ]

    async def submit_together(
        self, requests: Sequence[TransactionRequest], *, wait_for_finality: bool = True
    ) -> list[TaskOutcome]:
        """Send dependent calls, such as an approval and a repayment, at once and in nonce order.

        A later request cannot be estimated alone. Its gas limit is the estimate for the whole
        sequence plus the usual margin. If the sequence cannot be estimated, as at an endpoint
        without state overrides, each request is estimated and sent once the one before is mined. If
        a request is refused or dropped before it is signed, the later ones are not sent.

        Raises:
            ValueError: the requests have different senders.
            LocalError, RemoteFault: as in `submit`.
        """
        if len({(request.chain, request.role) for request in requests}) != 1:
            raise ValueError("requests that are sent together need the same chain and sender")
        return await self._submit(requests, wait_for_finality, None)

    async def _submit(
        self,
        requests: Sequence[TransactionRequest],
        wait_for_finality: bool,
        on_simulated: Callable[[Simulation, Fees], None] | None,
        tip_floor: Callable[[int], int] = lambda _: 0,
        assumed: PreparedTransaction | None = None,
    ) -> list[TaskOutcome]:
        if not self._capabilities.accepts:
            return [
                TaskOutcome(request.key, Status.REFUSED, Reason.MODE_OFF) for request in requests
            ]
        if not self._capabilities.simulates:
            return [self._not_sent(request, Status.RECORDED) for request in requests]
        if self._permitted is not None:
            self._permitted.update(request.key for request in requests)
        first, prepared, simulated_gas = requests[0], None, 0
        worker = self._workers.get((first.chain, first.role))
        stored = [await self._journal.task(request.key) for request in requests]
        if stored[0] is None:
            with priority(Priority.EXECUTOR):
                if worker is not None:
                    prepared = assumed or await worker.preparer.prepare(first, requests[1:])
                simulation = await self._simulation(first, prepared)
                simulated_gas = simulation.gas
                if on_simulated is not None:
                    chain = self._chains[first.chain]
                    on_simulated(
                        simulation, prepared.state.fees if prepared else await chain.fees()
                    )
            if not simulation.ok:
                return [
                    TaskOutcome(
                        request.key, Status.REFUSED, Reason.REVERTED, detail=simulation.cause
                    )
                    for request in requests
                ]
        if not self._capabilities.sends:
            return [self._not_sent(request, Status.REHEARSED) for request in requests]
        if worker is None:
            raise ConfigError(f"no account for role {first.role.value} on chain {first.chain}")
        for index, (submitted, task) in enumerate(zip(requests, stored, strict=True)):
            if task is None or task.open:
                schedule = worker.schedule_for(submitted)
                floor = max(schedule.tip_floor, tip_floor(simulated_gas))
                schedule = replace(schedule, tip_floor=Wei(floor))
                gas = dependent_gas(schedule, prepared.sequence_gas if prepared else 0)
                # Hints are not stored. `after` is the task that must be mined first.
                hints = Hints(
                    schedule, stake_uusd=submitted.stake_uusd, simulated_gas=simulated_gas
                )
                worker.hints[submitted.key] = (
                    replace(hints, after=requests[index - 1].key, gas=gas)
                    if index
                    else replace(hints, prepared=prepared, assumed_nonce=assumed is not None)
                )
        is_race = prepared is not None and first.kind is CallKind.LIQUIDATION
        await self._journal.write(
            *(replace(self._new_task(request), signed_next=is_race) for request in requests)
        )
        worker.start_new_tasks()
        return [
            await self.wait(request.key, wait_for_finality=wait_for_finality)
            for request in requests
        ]

    def _new_task(self, request: TransactionRequest) -> NewTask:
        label = self.gas.label(request.chain, request.kind, request.bridge, request.data)
        return NewTask(self._with_fee_cap_in_wei(request), label)

    def _with_fee_cap_in_wei(self, request: TransactionRequest) -> TransactionRequest:
        """Return the request with its dollar fee cap converted to the native token."""
        price = self._native_price(request.chain)
        if not request.cap_usd or price <= 0:
            return request
        return replace(request, fee_cap=Wei(request.cap_usd * 10 ** (18 + PRICE_DECIMALS) // price))

    def _not_sent(self, request: TransactionRequest, status: Status) -> TaskOutcome:
        """Log a request that this mode does not send."""
        log.info(
            "intent_not_sent",
            mode=self.mode.value,
            task=request.key.hex(),
            chain=request.chain,
            lane=request.role.value,
            why=request.why,
        )
        return TaskOutcome(request.key, status, Reason.MODE_OFF)

    def open_requests(self, chain: ChainId, role: SenderRole) -> list[TransactionRequest]:
        """Return the requests that a sender may still execute, also those of an earlier run."""
        is_sent = (chain, role) in self._workers
        return [task.request for task in self._ledger.open_tasks(chain, role)] if is_sent else []

    def policy_calls(self, chain: ChainId, policy: str, deadline: int) -> dict[bytes, bytes]:
        """Return the calldata of a policy's tasks from a deadline on, by key; none unless live."""
        return self._ledger.policy_calls(chain, policy, deadline) if self._workers else {}

    async def find_task(self, key: bytes) -> LedgerTask | None:
        """Return a task from the ledger, in any mode, or None if it was never planned."""
        return await self._journal.find_task(key)

    async def wait(self, key: bytes, *, wait_for_finality: bool = True) -> TaskOutcome:
        """Return the outcome of a task once it is closed, or mined if that is enough."""

        def ended(task: LedgerTask) -> bool:  # RECORDED means stored and not mined yet
            return not task.open or (
                not wait_for_finality and task.outcome.status is not Status.RECORDED
            )

        return (await self._journal.until(key, ended)).outcome

    async def _simulation(
        self, request: TransactionRequest, prepared: PreparedTransaction | None
    ) -> Simulation:
        """Return the prepared simulation, or simulate at the newest block."""
        if prepared is not None:
            if isinstance(prepared.simulation, RemoteFault):
                raise prepared.simulation
            return prepared.simulation
        # In dry mode, `request.code` stands in for a contract that is not deployed yet.
        call = Call(
            request.to,
            request.data,
            self.address(request.chain, request.role) or request.sender,
            request.value,
            b"" if self._capabilities.sends else request.code,
        )
        return await self._chains[request.chain].simulate(call)
