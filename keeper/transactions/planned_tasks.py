"""Start a sender's planned tasks: simulate them, assign their nonces, store and send them."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from itertools import count, zip_longest

import trio

from keeper.chain.port import Header, Simulation
from keeper.chain.preflight import Preflight
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.transactions import admission, fees, lifecycle
from keeper.transactions.broadcaster import Hints, TaskBroadcaster
from keeper.transactions.fees import FeeOffer
from keeper.transactions.ledger import LedgerTask, SignedTransaction, TransactionLedger
from keeper.transactions.preparation import PreparedTransaction, Preparer
from keeper.transactions.request import Status, TaskState, deadline_passed

_MAX_SIMULATION_AGE_S = 2.0
"""An older simulation is repeated before signing."""
_PRICED_OUT_S = 10.0
"""The time between two preflights of unaffordable tasks, unless the base fee falls or a task
changes its state. They show a new balance."""
_FOREIGN_WAIT_BLOCKS, _FOREIGN_WAIT_S = 2, 2
"""The least time that signing waits for a command's pending transaction of the same account.
Using the nonce after it instead would leave a gap for good if that transaction were dropped."""


class PlannedTasks:
    """The unsigned tasks of one sender."""

    def __init__(
        self, broadcaster: TaskBroadcaster, preparer: Preparer, ledger: TransactionLedger
    ) -> None:
        self._broadcaster, self._progress = broadcaster, broadcaster.progress
        self._chain, self._journal = broadcaster.chain, broadcaster.journal
        self._address = broadcaster.signer.address
        self._preparer, self._ledger = preparer, ledger
        self._foreign = -1, 0, 0
        """A pending nonce above ours, and the number and time of the block that first showed it."""
        self._priced_out: tuple[dict[bytes, TaskState], int, float] | None = None
        """The open tasks if all unsigned ones were too expensive, the base fee then, and the time
        of their next preflight."""
        self._priced_out_gas: dict[bytes, tuple[int, int]] = {}
        """Unsigned task → its gas limit and the base fee when it was last too expensive."""

    def take_prepared(self, tasks: Sequence[LedgerTask]) -> dict[bytes, PreparedTransaction]:
        """Return the submitters' simulations that are still fresh, and use them up."""
        fresh = {}
        for task in tasks:
            key, hints = task.request.key, self._broadcaster.hints_of(task)
            if hints.prepared is not None:
                self._broadcaster.hints[key] = replace(hints, prepared=None)
                if (
                    not task.attempts
                    and trio.current_time() - hints.prepared.at < _MAX_SIMULATION_AGE_S
                ):
                    fresh[key] = hints.prepared
        return fresh

    async def simulate_and_start(self, tasks: Sequence[LedgerTask], head: Header) -> bool:
        """Simulate and start waiting tasks; return whether every simulation was read."""
        if self._is_still_priced_out(tasks, head):
            return False
        unsigned = self._in_signing_order(tasks)
        if all([await self._awaits_predecessor(task, head) for task in unsigned]):
            return True
        planned = [task for task in unsigned if await self._can_simulate(task)]
        planned.sort(key=lambda task: self._simulation_rank(task, head.base_fee))
        chosen = [task.request for task in planned[: _capacity(tasks)]]
        state, prepared = await self._preparer.prepare_batch(chosen)
        is_new = any(request.key not in self._priced_out_gas for request in chosen)
        await self.start(tasks, state, prepared)
        if is_new and len(chosen) < len(planned):
            self._priced_out = None  # a task that was left out may be affordable
        faults = [result for result in state.simulations if isinstance(result, RemoteFault)]
        for fault in faults[1:]:
            self._progress.metrics.faults.labels(fault.reason.value).inc()
        if faults:
            self._progress.fault(faults[0])
        return not faults

    def queued_cap(self, tasks: Sequence[LedgerTask], base_fee: int) -> int:
        """Return the largest cap of the tasks that wait for a place and can pay the base fee.

        Such a task is not simulated again. It counts if it is urgent and states its `min_gas`, or
        if it has a stake.
        """
        caps = [0]
        for task in () if _capacity(tasks) else (task for task in tasks if not task.attempts):
            request, hints = task.request, self._broadcaster.hints_of(task)
            gas = request.min_gas * request.urgent
            if hints.stake_uusd is not None:
                gas = request.min_gas or hints.simulated_gas
            if 0 < gas * base_fee <= request.fee_cap:
                caps.append(request.fee_cap)
        return max(caps)

    def _in_signing_order(self, tasks: Sequence[LedgerTask]) -> list[LedgerTask]:
        """Return the tasks without a nonce: urgent ones, then the largest stakes and the others.

        Flood: outsiders cause the tasks with a stake. The smallest wait, and they alternate with
        the other tasks, so that neither kind can take every nonce. A restart loses the stakes, so
        tasks from before it come last until they are submitted again.
        """
        hints = self._broadcaster.hints
        first, staked, others, earlier = (list[LedgerTask]() for _ in range(4))
        for task in (task for task in tasks if not task.attempts):
            if self._goes_first(task):
                first.append(task)
            elif task.request.key not in hints:
                earlier.append(task)
            elif hints[task.request.key].stake_uusd is not None:
                staked.append(task)
            else:
                others.append(task)
        staked.sort(key=lambda task: -(hints[task.request.key].stake_uusd or 0))
        earlier.sort(key=lambda task: not task.request.urgent)
        in_turn = [task for turn in zip_longest(staked, others) for task in turn if task]
        return first + in_turn + earlier

    def _goes_first(self, task: LedgerTask) -> bool:
        """Return whether a task is urgent, and is known to have no stake."""
        hints = self._broadcaster.hints.get(task.request.key)
        return task.request.urgent and hints is not None and hints.stake_uusd is None

    def _simulation_rank(self, task: LedgerTask, base_fee: int) -> tuple[bool, bool, bool, int]:
        """Return a sort key that puts tasks above their cap last, and otherwise urgent ones first.

        Tasks that were too expensive at no higher base fee follow the others, and the one that may
        pay most per gas is the first of them.
        """
        request = task.request
        gas, priced_out_at = self._priced_out_gas.get(request.key, (0, 0))
        is_over_cap = (gas or request.min_gas) * base_fee > request.fee_cap
        is_doubtful = gas > 0 and (is_over_cap or base_fee >= priced_out_at)
        cap_per_gas = request.fee_cap // gas if is_doubtful else 0
        return is_over_cap, not self._goes_first(task), is_doubtful, -cap_per_gas

    def _is_still_priced_out(self, tasks: Sequence[LedgerTask], head: Header) -> bool:
        """Return whether the head alone shows that another preflight is not worth its calls yet."""
        if self._priced_out is None:
            return False
        states, base_fee, retry_at = self._priced_out
        unsigned = [task.request for task in tasks if not task.attempts]
        return (
            {task.request.key: task.state for task in tasks} == states
            and 10 * head.base_fee > 9 * base_fee
            and trio.current_time() < retry_at
            and not any(
                deadline_passed(request.deadline, head.ref.number, head.timestamp)
                for request in unsigned
            )
        )

    async def _awaits_predecessor(self, task: LedgerTask, head: Header) -> bool:
        """Return whether a task can only wait until the one before it is in the head's chain."""
        hints = self._broadcaster.hints_of(task)
        is_late = deadline_passed(task.request.deadline, head.ref.number, head.timestamp)
        if hints.gas or is_late or not hints.after:
            return False
        before = await self._journal.task(hints.after)
        return before is not None and (
            before.outcome.status is Status.RECORDED or before.outcome.block > head.ref.number
        )

    async def _can_simulate(self, task: LedgerTask) -> bool:
        """Return whether a task needs a simulation, and its predecessor, if any, has succeeded."""
        hints = self._broadcaster.hints_of(task)
        if not hints.after:
            return True
        before = None if hints.gas else await self._journal.task(hints.after)
        return before is not None and before.outcome.succeeded

    async def start(
        self,
        tasks: Sequence[LedgerTask],
        state: Preflight,
        prepared: Mapping[bytes, PreparedTransaction],
    ) -> None:
        """Give nonces to the planned tasks that can be sent now, in order, and send them."""
        head, market = state.head, fees.cautious_fees(state.fees, state.head.base_fee)
        released = {task.nonce or 0: task.attempts[-1].offer for task in tasks if task.released}
        first = max(state.nonce, self._ledger.next_nonce(self._chain.id, self._address))
        held_nonces = {task.nonce for task in tasks if not task.released}
        nonces = _nonces(
            sorted(n for n in released.keys() - held_nonces if n >= state.nonce), first
        )
        next_own_nonce = max([first, *(nonce + 1 for nonce in released)])
        capacity = 0 if self._foreign_pending(state, next_own_nonce) else _capacity(tasks)
        signed: dict[bytes, SignedTransaction] = {}
        nonce, is_priced_out = next(nonces), False
        spendable = state.balance
        if spendable is not None:
            spendable -= admission.committed(tasks, state.nonce, market)
        unsigned = self._in_signing_order(tasks)
        for key in self._priced_out_gas.keys() - {task.request.key for task in unsigned}:
            del self._priced_out_gas[key]
        for task in unsigned:
            request, hints = task.request, self._broadcaster.hints_of(task)
            preflight = prepared.get(request.key)
            simulation = await self._simulation(hints, preflight, signed)
            offer: FeeOffer | Reason | None = None
            gas = 0
            if simulation is not None and simulation.ok:
                gas = admission.gas_limit(simulation, hints.gas, hints.schedule, state)
                later_gas = self._broadcaster.later_gas(task)
                if not later_gas:  # the margin leaves the other tasks their share of the balance
                    share = spendable and spendable // (len(unsigned) - len(signed))
                    gas = admission.urgent_gas_limit(request, gas, hints.schedule, state, share)
                offer = admission.offer(
                    request, hints.schedule, market, gas, released.get(nonce), spendable, later_gas
                )
            if refusal := admission.closing_change(request, simulation, offer, preflight, head):
                await self._broadcaster.write_changes(refusal)
            elif isinstance(offer, Reason):
                self._progress.too_expensive(task, offer, market)
                is_priced_out = True
                self._priced_out_gas[request.key] = gas, head.base_fee
            elif offer is not None and len(signed) < capacity:
                signed[request.key] = await self._broadcaster.sign(
                    request, nonce, offer, gas, head.ref.number
                )
                nonce = next(nonces)
                if spendable is not None:
                    spendable -= fees.cost(offer, gas, market.for_call(request.data))
                    spendable -= request.value
            elif preflight is not None and isinstance(preflight.simulation, RemoteFault):
                self._progress.obstruct(task, Reason.ENDPOINT_DOWN, str(preflight.simulation))
            elif offer is not None:
                self._progress.obstruct(task, None)
        self._priced_out = None
        if is_priced_out and not signed:
            states = {task.request.key: task.state for task in tasks}
            base_fee = max(head.base_fee, market.base)
            self._priced_out = states, base_fee, trio.current_time() + _PRICED_OUT_S
        if not signed:
            return
        await self._journal.write(*signed.values())
        burst = [
            (at, signed[at.request.key].attempt) for at in unsigned if at.request.key in signed
        ]
        await self._broadcaster.send_burst(burst)

    def _foreign_pending(self, state: Preflight, own_nonce: int) -> bool:
        """Return whether to wait for a transaction that another program sent from this account."""
        if state.pending_nonce <= own_nonce:
            return False
        number, timestamp = state.head.ref.number, state.head.timestamp
        if self._foreign[0] != own_nonce:
            self._foreign = own_nonce, number, timestamp
        _, seen_in, seen_at = self._foreign
        return number < seen_in + _FOREIGN_WAIT_BLOCKS or timestamp < seen_at + _FOREIGN_WAIT_S

    async def _simulation(
        self,
        hints: Hints,
        prepared: PreparedTransaction | None,
        signed: Mapping[bytes, SignedTransaction],
    ) -> Simulation | None:
        """Return a task's simulation or its assumed result, or None if neither is known yet."""
        if hints.after and hints.after not in signed:
            before = await self._journal.task(hints.after)
            if before is not None and not before.outcome.succeeded:
                if before.outcome.status is not Status.RECORDED:  # RECORDED: not mined yet
                    return Simulation(
                        ok=False, output=b"", reason="the transaction that it depends on has failed"
                    )
                if not before.attempts:
                    return None
            elif before and prepared and prepared.state.head.ref.number < before.outcome.block:
                return None  # it was simulated on a node that lags, where it must fail
        if hints.gas:
            return Simulation(ok=True, output=b"")
        simulation = prepared and prepared.simulation
        return simulation if isinstance(simulation, Simulation) else None


def _capacity(tasks: Sequence[LedgerTask]) -> int:
    """Return how many more transactions may be in flight."""
    pending = (TaskState.SIGNED, TaskState.SENT)
    in_flight = sum(task.state in pending and not task.released for task in tasks)
    return max(0, lifecycle.MAX_IN_FLIGHT - in_flight)


def _nonces(released: Sequence[int], first_unused: int) -> Iterator[int]:
    yield from (nonce for nonce in released if nonce < first_unused)
    yield from count(first_unused)
