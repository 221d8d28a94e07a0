"""Follow a sender's signed tasks: resend, replace, cancel or close each as `lifecycle` decides."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace

import structlog

from keeper.chain.port import Call, Header
from keeper.chain.rejections import Rejection, rejection_of
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.reasons import Reason
from keeper.common.schedule import Schedule
from keeper.common.units import Wei, ppm_ceil
from keeper.transactions import admission, fees, lifecycle
from keeper.transactions.broadcaster import TaskBroadcaster
from keeper.transactions.fees import FeeOffer
from keeper.transactions.ledger import LedgerTask, NewTask, NonceLost
from keeper.transactions.nonce_gaps import NonceGaps
from keeper.transactions.progress import ROUND_BACKOFF
from keeper.transactions.request import TaskState, TransactionRequest, deadline_passed

log = structlog.get_logger(__name__)

_PLAIN_TRANSFER_GAS = 21_000
_FILLER_LIFETIME_S, _FILLER_CAP_FACTOR = 120, 4
"""A self-transfer that fills a lost nonce may cost this many times its first offer. After its
lifetime it becomes a cancellation, which pays the market fee and bypasses private relays."""
_SENDS = lifecycle.Resend | lifecycle.Replace
_OVERDUE_BLOCKS = 3
"""A transaction is overdue if this many blocks have not included it."""


class SignedTasks:
    """The signed tasks of one sender."""

    def __init__(self, broadcaster: TaskBroadcaster) -> None:
        self._broadcaster, self._progress = broadcaster, broadcaster.progress
        self._chain, self._journal = broadcaster.chain, broadcaster.journal
        self._address = broadcaster.signer.address
        self._gaps = NonceGaps()
        self.awaits_finality = False
        """Whether every open task is mined."""
        self.lookups = Schedule(ROUND_BACKOFF)
        """A lookup fails while no node shows an unmined transaction."""

    async def advance(
        self,
        pairs: Sequence[tuple[LedgerTask, lifecycle.ChainObservation]],
        head: Header,
    ) -> None:
        """Take the next step of each task."""
        pending = {
            task.attempts[-1].hash
            for task, observation in pairs
            if observation.receipt is None and observation.nonce <= (task.nonce or 0)
        }
        self._broadcaster.keep_only(pending)
        self._progress.overdue = {
            task.request.key
            for task, _ in pairs
            if task.attempts[-1].hash in pending
            and not task.released
            and head.ref.number - task.attempts[0].block >= _OVERDUE_BLOCKS
        }
        self.awaits_finality = (
            not pending and TaskState.PLANNED not in self._progress.states.values()
        )
        is_lost = any(
            task.attempts[-1].hash in pending and not (observation.known or task.released)
            for task, observation in pairs
        )
        self.lookups.finish("no node shows the transaction" if is_lost else "")
        pairs = [(task, await self._with_data_gas(task, observed)) for task, observed in pairs]
        actions = self._decide(pairs, None)
        if any(self._needs_balance(*step) for step in actions):
            with suppress(RemoteFault):  # a refusal then shows what the account cannot pay
                (balance,) = await self._chain.balances([self._address], head.ref)
                actions = self._decide(pairs, balance)
        # One commit for all: a commit for each would take longer than a block in a backlog.
        await self._broadcaster.write_changes(
            *(action.change for *_, action in actions if isinstance(action, lifecycle.RecordChange))
        )
        is_down = False
        for task, observed, action in actions:
            is_waiting = task.attempts[-1].hash in pending and not task.released
            if is_waiting and deadline_passed(task.request.deadline, observed.head, observed.time):
                self._progress.expired(task.request.key)
            schedule = self._broadcaster.hints_of(task).schedule
            reason = lifecycle.fee_obstacle(task, observed, schedule) if is_waiting else None
            if reason is None and observed.is_relayed and isinstance(action, _SENDS):
                # A relay refuses every nonce after one that it lacks.
                is_down = is_down or not await self._act(task, observed, action, head)
            elif reason is None and (last_fault := self._undelivered(action)):
                # Tasks are ordered by nonce, and none can be mined before an earlier one.
                if not is_down:
                    await self._act(task, observed, action, head)
                    is_down = self._undelivered(action) not in (None, last_fault)
            elif reason is None or isinstance(action, lifecycle.Cancel):
                await self._act(task, observed, action, head)
            else:  # no node would take it, so nothing is sent
                self._progress.too_expensive(task, reason, observed.market)
                self._progress.has_faulted = True
        if lost := self._gaps.confirmed(pairs):
            await self._fill(lost, *pairs[-1], head)

    async def _with_data_gas(
        self, task: LedgerTask, observed: lifecycle.ChainObservation
    ) -> lifecycle.ChainObservation:
        """Estimate the gas of a task's data again if a node has refused its gas limit.

        The data is sent to the sender itself, because the call may depend on an unmined one.
        """
        fault = self._broadcaster.rejections.get(task.attempts[-1].hash)
        if fault and rejection_of(fault.detail) is Rejection.GAS_TOO_LOW:
            with suppress(RemoteFault):  # the next round tries again
                call = Call(self._address, task.request.data, self._address)
                return replace(observed, data_gas=(await self._chain.simulate(call)).gas)
        return observed

    async def _fill(
        self,
        nonces: Sequence[int],
        blocked: LedgerTask,
        observed: lifecycle.ChainObservation,
        head: Header,
    ) -> None:
        """Store a self-transfer for each lost nonce. The next round sends them."""
        chain, address = self._chain.id, self._address
        log.warning("nonces_lost", chain=chain, account=address.hex(), nonces=list(nonces))
        gas = await self._cancel_gas()
        offer = fees.first_offer(self._broadcaster.schedule, observed.market)
        for nonce in nonces:
            request = TransactionRequest(
                keccak(b"lost nonce" + head.ref.hash + address + nonce.to_bytes(8)),
                chain,
                blocked.request.role,
                address,
                b"",
                head.timestamp + _FILLER_LIFETIME_S,
                Wei(_FILLER_CAP_FACTOR * fees.cost(offer, gas, observed.market)),
                why=f"use nonce {nonce} again, whose transaction the chain has lost",
            )
            signed = await self._broadcaster.sign(request, nonce, offer, gas, head.ref.number)
            await self._journal.write(NonceLost(chain, address, nonce), NewTask(request), signed)
        self.lookups.succeed()

    def _undelivered(self, action: lifecycle.Action) -> RemoteFault | None:
        """Return the fault of a resend's last broadcast, if the endpoints were down for it."""
        if not isinstance(action, lifecycle.Resend):
            return None
        fault = self._broadcaster.rejections.get(action.attempt.hash)
        if fault is None or fault.reason is not Reason.ENDPOINT_DOWN:
            return None
        # After these refusals, some node has a transaction with this nonce.
        is_taken = rejection_of(fault.detail) in (Rejection.NONCE_USED, Rejection.UNDERPRICED)
        return None if is_taken else fault

    def _decide(
        self, pairs: Sequence[tuple[LedgerTask, lifecycle.ChainObservation]], balance: int | None
    ) -> list[tuple[LedgerTask, lifecycle.ChainObservation, lifecycle.Action]]:
        """Return each task's action, with the observation on which it rests."""
        reclaimed, actions = frozenset[int](), []
        for task, observation in _with_raised_caps(pairs, balance):
            fault = self._broadcaster.rejections.get(task.attempts[-1].hash)
            hints = self._broadcaster.hints_of(task)
            current = replace(
                observation,
                blocked_cap=observation.blocked_cap if task.request.urgent else 0,
                held_nonces=observation.held_nonces | reclaimed,
                rejection=None if fault is None else rejection_of(fault.detail),
                spendable=self._spendable(task, observation, balance),
                is_relayed=self._broadcaster.has_relays and not task.attempts[-1].cancels,
            )
            action = lifecycle.decide(task, current, hints.schedule)
            if isinstance(action, lifecycle.Cancel):
                reclaimed |= {task.nonce or 0}
            if balance is not None and isinstance(action, lifecycle.Replace):
                balance -= fees.cost(action.offer, action.gas, observation.market)
                balance -= task.request.value
            elif balance is not None and observation.receipt is None:
                balance -= admission.committed([task], observation.nonce, observation.market)
            actions.append((task, current, action))
        return actions

    def _spendable(
        self, task: LedgerTask, observed: lifecycle.ChainObservation, balance: int | None
    ) -> int | None:
        """Return the part of the balance that a task may use. A cancellation may use all of it."""
        request, last = task.request, task.attempts[-1]
        has_expired = deadline_passed(request.deadline, observed.head, observed.time)
        if balance is None or last.cancels or task.released or has_expired:
            return balance
        for_gas = admission.gas_budget(
            balance - request.value, last.gas, self._broadcaster.later_gas(task)
        )
        return for_gas + request.value

    @staticmethod
    def _needs_balance(
        task: LedgerTask, observed: lifecycle.ChainObservation, action: lifecycle.Action
    ) -> bool:
        """Return whether the balance can change an action, so that it is worth its calls."""
        if isinstance(action, lifecycle.Resend):
            return not observed.accepted
        return isinstance(action, lifecycle.Replace | lifecycle.Cancel)

    async def _act(
        self,
        task: LedgerTask,
        observed: lifecycle.ChainObservation,
        action: lifecycle.Action,
        head: Header,
    ) -> bool:
        """Take an action, and return False if the broadcast of the task's own call has failed."""
        match action:
            case lifecycle.NoAction() if observed.is_relayed and observed.rejection:
                pass  # the relay's failure is still the obstacle
            case lifecycle.NoAction() | lifecycle.RecordChange():
                self._progress.obstruct(task, None)
            case lifecycle.Resend(attempt):
                is_fresh = task.state is TaskState.SIGNED
                return await self._broadcaster.send(task, attempt, is_fresh)
            case lifecycle.Replace(offer, gas):
                return await self._replace(task, offer, gas, head, cancels=False)
            case lifecycle.Cancel(wanted):
                gas = await self._cancel_gas()
                lowered = fees.within_balance(wanted, gas, observed.spendable, observed.market)
                if lowered is None:
                    self._progress.too_expensive(task, Reason.NO_GAS, observed.market)
                    self._progress.has_faulted = True
                else:
                    await self._replace(task, lowered, gas, head, cancels=True)
                    if not task.attempts[-1].cancels:  # the submitter may wait for its receipt
                        self.lookups.succeed()
        return True

    async def _cancel_gas(self) -> int:
        """Return the gas of a self-transfer; a rollup may charge its data as gas."""
        simulation = await self._chain.simulate(Call(self._address, sender=self._address))
        if not simulation.ok:
            raise RemoteFault(f"chain {self._chain.id}", Reason.REVERTED, "a plain self-transfer")
        if simulation.gas <= _PLAIN_TRANSFER_GAS:
            return _PLAIN_TRANSFER_GAS
        return ppm_ceil(simulation.gas, self._broadcaster.schedule.gas_ppm)

    async def _replace(
        self, task: LedgerTask, offer: FeeOffer, gas: int, head: Header, *, cancels: bool
    ) -> bool:
        """Sign another transaction with the task's nonce, store it, and send it."""
        assert task.nonce is not None, "only a signed task is replaced"
        last = task.attempts[-1]
        if (offer, gas, cancels) == (last.offer, last.gas, last.cancels):
            return await self._broadcaster.send(task, last, fresh=task.state is TaskState.SIGNED)
        # The ledger orders attempts by their block and fee, and this one must come last.
        block = max(head.ref.number, last.block + (offer.max_fee <= last.offer.max_fee))
        signed = await self._broadcaster.sign(
            task.request, task.nonce, offer, gas, block, cancels=cancels
        )
        await self._journal.write(signed)
        return await self._broadcaster.send(task, signed.attempt, fresh=True)


def _with_raised_caps(
    pairs: Sequence[tuple[LedgerTask, lifecycle.ChainObservation]], balance: int | None
) -> Iterator[tuple[LedgerTask, lifecycle.ChainObservation]]:
    """Add an urgent task's cap to those of the ordinary tasks that block it, for one round.

    Their submitters may not try again, so they are not cancelled. They share the addition by
    their gas limits, and it is at most the balance that no signed transaction needs.
    """
    tasks = [task for task, _ in pairs]
    blocking_gas = {
        task.request.key: task.attempts[-1].gas
        for task, observed in pairs
        if observed.blocked_cap
        and observed.nonce <= (task.nonce or 0)
        and task.attempts[-1].offer.max_fee < observed.market.base
        and not (task.request.urgent or task.released or task.attempts[-1].cancels)
    }
    for task, observed in pairs:
        if gas := blocking_gas.get(task.request.key):
            extra = observed.blocked_cap
            if balance is not None:
                free = balance - admission.committed(tasks, observed.nonce, observed.market)
                extra = min(extra, max(0, free))
            cap = Wei(task.request.fee_cap + extra * gas // sum(blocking_gas.values()))
            yield replace(task, request=replace(task.request, fee_cap=cap)), observed
        else:
            yield task, observed
