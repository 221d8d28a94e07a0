"""Send the transactions of the guard's rescues, and determine their progress.

    rescue ─▶ executor ─▶ ledger ─▶ tasks.py ─┬─▶ RescueProgress
    transfer ─▶ transfers.py ─▶ arrival ──────┘

Progress is derived again at every reading (the guard's poll of a chain), so a reorg needs no
special handling. The executor sends one transaction per idempotency key, so after a crash the same
rescue is simply executed again. Only a transfer has a `crossing` and a `departure`.
"""

import math
from collections.abc import Callable, Container, Sequence
from contextlib import suppress
from dataclasses import replace

import trio

from keeper.bridges.attestation_store import AttestationStore
from keeper.bridges.services import Fetch
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Receipt
from keeper.common.chains.facts import FACTS
from keeper.common.errors import RemoteFault
from keeper.common.timing.clock import Instant
from keeper.common.units import ChainId
from keeper.guard.history import MIN_LATE_S
from keeper.guard.loans.quotes import RouteQuotes
from keeper.guard.loans.tasks import LIFETIME_S, MINED, RescueTasks, had_no_effect
from keeper.guard.loans.transfers import SLOW_POLL_S, RescueTransfers
from keeper.guard.port import Phase, RescueProgress
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.lifecycle import OUT_OF_GAS
from keeper.transactions.request import Mode, SenderRole, Status, TaskState
from keeper.transactions.reservations import Reservation, TokenUse
from keeper.venues.loans.balances import Balances, ChainFunds
from keeper.venues.reverts import explain_rescue_revert

_KINDS = {
    RescueMethod.REPAY: CallKind.REPAYMENT,
    RescueMethod.TRANSFER: CallKind.BRIDGE_SEND,
    RescueMethod.UNWIND: CallKind.UNWIND,
}
STUCK_BLOCKS = 3
REREAD_S = 2.0
"""The time that a transfer waits for an origin on which another keeper may have sent one."""
SETTLED_S, SETTLED_BLOCKS = 10, 2
"""A refund or a cancellation that has lasted for both frees the daily limit, as does a revert under
an order, whose contract has its own limit. Finality takes a quarter of an hour on most chains."""
UNSENT_S = 60
"""The time for which a prepared rescue stays reserved, unless it is sent."""


class RescueTracker:
    """Executes and follows the rescues on EVM chains. `role` is the account that sends them."""

    def __init__(
        self,
        executor: Executor,
        balances: Balances,
        routes: RouteQuotes,
        fetch: Fetch,
        role: SenderRole = SenderRole.SETTLEMENT,
        attestations: AttestationStore | None = None,
        permits: Callable[[], Container[bytes]] = frozenset,
    ) -> None:
        self._executor, self._balances, self._clock = executor, balances, balances.clock
        self.tasks = tasks = RescueTasks(executor, balances, role, permits)
        self.transfers = RescueTransfers(executor, tasks, balances, routes, fetch, attestations)
        self._refusals: dict[bytes, str] = {}
        self._send_errors: dict[bytes, str] = {}
        self._reverted_at: dict[bytes, Instant] = {}
        self._approvals: dict[tuple[str, bytes], bytes] = {}
        """By reserve and spender, the `Rescue.approval` that is in force."""
        self._exhausted: dict[tuple[ChainId, str], int] = {}
        """By chain and source id, the highest gas limit that a transaction has used up."""
        self._reserved: dict[bytes, tuple[ChainId, Reservation, float]] = {}
        """The rescues that no reading shows as paid, each with the end of its reservation."""
        balances.reservations.register(TokenUse.RESCUE, self._reservations)

    def reserve(self, rescue: Rescue, seconds: float = UNSENT_S) -> None:
        """Keep the account's other users from the keeper's own funds that a rescue takes."""
        is_own = rescue.token and rescue.sends and not rescue.order
        if is_own and self.tasks.executor_for(rescue).mode is Mode.LIVE:
            row = Reservation(rescue.id, rescue.token, rescue.units or rescue.amount + rescue.fee)
            now = self._clock.now()
            self._reserved = {key: one for key, one in self._reserved.items() if now < one[2]}
            self._reserved[rescue.id] = rescue.sends[-1].chain, row, now + seconds

    def _reservations(self, chain: ChainId) -> list[Reservation]:
        rows, now = self._reserved.values(), self._clock.now()
        return [row for at, row, until in rows if at == chain and now < until]

    def _update_reservation(self, progress: RescueProgress, entry: LedgerTask | None) -> None:
        if not progress.debited and progress.phase not in (Phase.FAILED, Phase.REVERTED):
            self.reserve(progress.rescue, math.inf)
        elif (held := self._reserved.pop(progress.rescue.id, None)) and progress.debited and entry:
            chain, row, _ = held
            table = self._balances.reservations
            table.record_payment(TokenUse.RESCUE, chain, row, entry.outcome.block)

    async def repayment_receipt(self, rescue: Rescue) -> Receipt | None:
        """Return the receipt of the transaction that applied a rescue, or raise `RemoteFault`."""
        if rescue.crossing is None:
            entry = await self.tasks.ledger_entry(rescue)
            chain = self._balances.chains[rescue.sends[-1].chain]
            return await chain.receipt(entry.outcome.transaction) if entry else None
        return await self.transfers.delivery_receipt(rescue)

    async def execute(self, rescue: Rescue) -> None:
        """Send a rescue; for a transfer, go on until the guard closes it and cancels this call.

        Raises:
            RemoteFault: nothing was sent, because the chain cannot be reached.
        """
        self.reserve(rescue)
        if rescue.sends and rescue.approval in (b"", rescue.id):
            self._approvals[_spender(rescue)] = rescue.approval
        is_sent = rescue.departure or rescue.foreign
        is_new = not is_sent and await self.tasks.ledger_entry(rescue) is None
        state = self.transfers.state_of(rescue) if rescue.crossing is not None else None
        if is_new and self.tasks.executor_for(rescue).mode is Mode.LIVE:
            if state is not None:
                state.sent_by_this_process = self.tasks.age_s(rescue) < SLOW_POLL_S
            try:
                await self._send(rescue)
            except RemoteFault as fault:
                self._send_errors[rescue.id] = str(fault)
                raise
        if state is not None:
            await self.transfers.follow(rescue, state)

    async def _send(self, rescue: Rescue) -> None:
        if rescue.sends[-1].chain not in self._balances.chains:
            raise ValueError(f"keeper.toml has no endpoint of chain {rescue.sends[-1].chain}")
        # An order's gas depends on its vault and its route, so it updates no estimate.
        last, kind = len(rescue.sends) - 1, None if rescue.order else _KINDS[rescue.method]
        requests = [
            self.tasks.request(rescue, index, call, kind if index == last else None)
            for index, call in enumerate(rescue.sends)
        ]
        if exhausted := self._exhausted.get((rescue.chain, rescue.source)):
            need = self._balances.gas_need(rescue.chain, 2 * exhausted, rescue.sends[-1].value)
            requests[-1] = replace(requests[-1], min_gas=need.affordable(rescue.fee_cap))
        executor = self.tasks.executor_for(rescue)
        outcomes = await executor.submit_together(requests, wait_for_finality=False)
        if rescue.number and not outcomes[-1].succeeded:
            await self.read_origin(rescue.chain)
        refused = [outcome for outcome in outcomes if outcome.status is Status.REFUSED]
        if refused:
            self._refusals[rescue.id] = (
                explain_rescue_revert(refused[0].detail) or "the simulation failed"
            )

    async def read_origin(self, chain: ChainId) -> None:
        """Read a chain now, because another keeper may have used a bridge order there."""
        # After a fault, the orders on that chain are unusable, with the cause.
        with trio.move_on_after(REREAD_S), suppress(RemoteFault):
            await self._balances.read(chain)

    def progress(
        self, rescue: Rescue, entry: LedgerTask | None, funds: ChainFunds, arrival: Sequence[bytes]
    ) -> RescueProgress:
        """Return a rescue's progress. APPLIED and REVERTED become DONE and FAILED at finality.

        APPLIED means that the reading shows the rescue's effect, and REVERTED that it had none.
        An `entry` is `open` while its state can still change.

        Args:
            rescue: an open one.
            entry: its transaction in the ledger.
            funds: the balances on the position's chain, at the block `funds.number`.
            arrival: the outputs of `transfers.arrival_reads` in that reading.
        """
        chain = rescue.chain
        origin = funds if rescue.crossing is None else self._balances.funds.get(chain, ChainFunds())
        if rescue.departure or rescue.foreign:
            self.transfers.state_of(rescue).departure = rescue.departure
            progress = self.transfers.progress(rescue, funds, arrival, debited=True)
        elif entry is None:
            refusal = self._refusals.get(rescue.id)
            if refusal is None and origin.timestamp > rescue.deadline + LIFETIME_S:
                refusal = "it was not sent before its deadline"
            error = self._send_errors.get(rescue.id, "")
            rescue = rescue.changed(refused=True) if refusal else rescue
            progress = RescueProgress(
                rescue, Phase.FAILED if refusal else Phase.SENDING, detail=refusal or error,
                blocked=bool(error) or self._is_stuck(rescue),
            )  # fmt: skip
        elif had_no_effect(entry) and self._awaits_reading(rescue, entry, origin):
            self._balances.poll_faster()
            progress = RescueProgress(rescue, Phase.SENDING, blocked=self._is_stuck(rescue))
        elif had_no_effect(entry):
            cause = explain_rescue_revert(entry.outcome.detail)
            cause = cause or f"the transaction was {entry.outcome.status.value}"
            if cause == OUT_OF_GAS:
                key = chain, rescue.source
                self._exhausted[key] = max(self._exhausted.get(key, 0), entry.attempts[-1].gas)
            progress = RescueProgress(
                rescue, Phase.REVERTED if entry.open else Phase.FAILED, detail=cause
            )
        elif entry.state not in MINED:
            obstacle = self.tasks.obstacle(rescue, range(len(rescue.sends)))
            waits = f"its transaction is not {'signed' if entry.nonce is None else 'mined'} yet"
            blocked = bool(obstacle) or self._is_stuck(rescue)
            progress = RescueProgress(
                rescue, Phase.SENDING, detail=obstacle or waits, blocked=blocked
            )
        elif rescue.crossing is not None:
            debited = entry.outcome.block <= origin.number
            if not debited:
                self._balances.poll_faster()
            elif entry.state is TaskState.FINAL:
                rescue = rescue.changed(departure=entry.outcome.transaction)
            progress = self.transfers.progress(rescue, funds, arrival, debited=debited)
        elif entry.outcome.block > funds.number:
            progress = RescueProgress(rescue, Phase.SENDING)
        else:
            phase = Phase.DONE if entry.state is TaskState.FINAL else Phase.APPLIED
            progress = RescueProgress(rescue, phase, True, "0x" + entry.outcome.transaction.hex())
        self._update_reservation(progress, entry)
        if progress.phase in (Phase.DONE, Phase.FAILED):
            self.forget(rescue)
        if progress.phase is Phase.REVERTED:
            if entry and entry.outcome.status is Status.REVERTED and not rescue.order:
                in_force = self._approvals.get(_spender(rescue))
                return replace(progress, retryable=bool(in_force) and in_force == rescue.approval)
            return replace(progress, settled=self._has_settled(rescue))
        self._reverted_at.pop(rescue.id, None)
        return progress

    def _awaits_reading(self, rescue: Rescue, entry: LedgerTask, origin: ChainFunds) -> bool:
        """Return whether an order's revert waits for a reading of its block.

        Only that shows whether another keeper has used the order first. A transfer waits for a
        short time only, because it keeps the guard from using funds on other chains.
        """
        is_late = rescue.method is RescueMethod.TRANSFER and self._is_stuck(rescue)
        return bool(rescue.order) and entry.outcome.block > origin.number and not is_late

    def drop_approval(self, approval: bytes) -> None:
        """Note that an approval is not in force, so that no retry counts on it."""
        self._approvals = {key: one for key, one in self._approvals.items() if one != approval}

    def forget(self, rescue: Rescue) -> None:
        """Drop what is known about a rescue that has ended."""
        self.tasks.forget(rescue)
        self.transfers.forget(rescue)
        for known in (self._refusals, self._send_errors, self._reverted_at, self._reserved):
            known.pop(rescue.id, None)

    def _has_settled(self, rescue: Rescue) -> bool:
        """Note that a rescue is REVERTED, and return whether it has been so for long enough."""
        now, crossing = self._clock.now(), rescue.crossing
        chains = (crossing.origin, crossing.destination) if crossing else (rescue.sends[-1].chain,)
        block_s = max((FACTS[chain].block_s for chain in chains if chain in FACTS), default=0)
        since = self._reverted_at.setdefault(rescue.id, now)
        return now - since >= max(SETTLED_S, SETTLED_BLOCKS * block_s)

    def _is_stuck(self, rescue: Rescue) -> bool:
        """Return whether a rescue's transactions should have been mined by now."""
        facts = FACTS.get(rescue.sends[-1].chain)
        allowed_s = max(MIN_LATE_S, STUCK_BLOCKS * facts.block_s if facts else 0)
        return self.tasks.age_s(rescue) > allowed_s


def _spender(rescue: Rescue) -> tuple[str, bytes]:
    return rescue.reserve, rescue.sends[-1].to
