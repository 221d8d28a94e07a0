"""Describe a rescue's transactions to the executor, and look up what became of them.

A rescue's `sends` are its transactions, of which the last moves the money, and `key(index)` is the
idempotency key of one of them or of a later delivery. A task is the executor's record of one key.
"""

from collections.abc import Callable, Container, Iterable

from keeper.bridges.port import BridgeCall
from keeper.chain.gas_estimates import CallKind
from keeper.chain.port import Chain
from keeper.common.timing.clock import NEVER
from keeper.common.units import ChainId, Wei
from keeper.guard.permits import is_permitted, loan_key
from keeper.guard.rescue import Rescue
from keeper.guard.stored_time import StoredTime
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.request import Mode, SenderRole, TaskState, TransactionRequest
from keeper.venues.helper_deployment import HelperContract, deploy_if_missing
from keeper.venues.loans.balances import Balances

LIFETIME_S = 300
"""A transaction that is not mined within this time is cancelled, and the guard decides again."""
MINED = (TaskState.MINED, TaskState.FINAL)


class RescueTasks:
    """The executor's tasks for rescues. `role` is the account that sends them.

    `permits` returns those with which the guard sends in shadow mode.
    """

    def __init__(
        self,
        executor: Executor,
        balances: Balances,
        role: SenderRole,
        permits: Callable[[], Container[bytes]],
    ) -> None:
        self._executor, self._balances, self._role = executor, balances, role
        self._clock = balances.clock
        self._permits = permits
        self._began: dict[bytes, StoredTime] = {}

    def executor_for(self, rescue: Rescue) -> Executor:
        """Return the executor that gets a rescue's transactions."""
        if is_permitted(self._permits(), rescue):
            return self._executor.for_permitted_rescues()
        return self._executor

    def may_deploy_for(self, account: bytes) -> bool:
        """Return whether the guard may spend gas on the contracts that an account needs."""
        return self._executor.mode is Mode.LIVE or loan_key(account) in self._permits()

    def request(
        self, rescue: Rescue, index: int, call: BridgeCall, kind: CallKind | None
    ) -> TransactionRequest:
        """Return the request for one of a rescue's transactions."""
        return TransactionRequest(
            key=rescue.key(index), chain=call.chain, role=self._role, to=call.to,
            data=call.data, deadline=rescue.deadline, fee_cap=Wei(rescue.fee_cap), value=call.value,
            why=rescue.why, kind=kind, bridge=rescue.bridge if rescue.crossing else b"",
            urgent=True,
        )  # fmt: skip

    async def deploy(self, helper: HelperContract, chain: Chain, reserve_wei: int) -> None:
        """Deploy a contract that rescues need, as `deploy_if_missing` does."""
        executor = self._executor.for_permitted_rescues()
        await deploy_if_missing(helper, chain, executor, self._role, reserve_wei)

    def deadline(self, chain: ChainId) -> int:
        """Return the deadline of a new transaction, by the chain's own clock."""
        funds = self._balances.funds[chain]
        age = self._clock.age_s(funds.read_at) if funds.read_at > NEVER else 0
        return funds.timestamp + int(age) + LIFETIME_S

    async def ledger_entry(self, rescue: Rescue) -> LedgerTask | None:
        """Return the ledger's entry for the transaction that moves the money."""
        # The ledger may have dropped the entry of a transfer whose departure is final.
        if rescue.departure or rescue.foreign:
            return None
        return await self._executor.find_task(rescue.key(len(rescue.sends) - 1))

    def obstacle(self, rescue: Rescue, indexes: Iterable[int]) -> str:
        """Return why one of a rescue's transactions is not on its way into a block, if so."""
        obstacles = (self._executor.obstacle(rescue.key(index)) for index in indexes)
        return next((obstacle.detail for obstacle in obstacles if obstacle), "")

    def age_s(self, rescue: Rescue) -> float:
        """Return the time that has certainly passed since a rescue began."""
        began = self._began.setdefault(rescue.id, StoredTime(rescue.began_s, self._clock))
        return began.certain_age_s

    def forget(self, rescue: Rescue) -> None:
        """Drop what is known about a rescue that has ended."""
        self._began.pop(rescue.id, None)


def had_no_effect(entry: LedgerTask) -> bool:
    """Return whether a transaction reverted, was dropped, or released its nonce to another one."""
    return (
        entry.state in MINED or not entry.open or entry.released
    ) and not entry.outcome.succeeded
