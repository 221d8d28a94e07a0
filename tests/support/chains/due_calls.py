"""Run a member's `DueCallSender` against a stub chain, on trio's virtual clock."""

from dataclasses import astuple, dataclass, field, replace
from types import SimpleNamespace
from typing import Any

import trio

from keeper.chain.index.accounts import IndexedBlock
from keeper.chain.index.observation import SeenPrice, SeenRound
from keeper.chain.index.table import EMPTY_TABLE, IndexedLog
from keeper.chain.port import BlockRef, Fees, Simulation
from keeper.common.metrics import Metrics
from keeper.common.pending_work import PendingWork
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, Wei
from keeper.network.duties.due_calls.payouts import DecidedFlows
from keeper.network.duties.due_calls.sender import DueCallSender
from keeper.network.duties.due_calls.unpaid_budget import UnpaidBudget
from keeper.network.objects import TriggerRow
from keeper.snapshot.types import EpochSetting, Snapshot
from keeper.transactions.profiles import UNPRICED_WEI
from keeper.transactions.request import Mode, Status, TaskOutcome, TransactionRequest


@dataclass
class StubChain:
    """A chain without Multicall3, with an executor. Each log is a block, and calls succeed."""

    logs: list[IndexedLog] = field(default_factory=list)
    final: int = 0
    time: int = 1_700_000_000
    branch: bytes = b""
    """Stands for the hash of every block."""
    mines: bool = True
    result: int | None = 0
    revert: str = ""
    refusal: str = ""
    """Why the executor sends nothing."""
    pending: list[PendingWork] = field(default_factory=list)
    """The member's pending work at the end of its last run."""
    sent: list[tuple[float, TransactionRequest]] = field(default_factory=list)
    prices: tuple[SeenPrice, ...] = ()
    base_fee: int = 0
    has_gas: bool = True
    duties: list[TriggerRow] = field(default_factory=list)
    """The state of the member's duty to fire triggers at the end of its last run."""
    budget: UnpaidBudget = field(default_factory=lambda: UnpaidBudget(Store(":memory:")))
    id = ChainId(0)
    mode = Mode.LIVE

    @property
    def newest(self) -> IndexedBlock:
        return IndexedBlock(self.final, b"", self.time, EMPTY_TABLE.apply(self.logs[: self.final]))

    @property
    def ref(self) -> BlockRef:
        return BlockRef(self.id, BlockNumber(len(self.logs)), self.branch)

    def answer(self, data: bytes) -> int | None:
        """Return a call's result, or None if it reverts."""
        return self.result

    async def head(self) -> Any:
        return self

    async def by_number(self, numbers: Any) -> Any:
        return [self]

    async def span(self, addresses: Any, first: int, last: BlockRef, topics: Any) -> Any:
        logs = self.logs[max(0, first - 1) : last.number]
        return last.number, [o for o in logs if o.address in addresses and o.topics[0] in topics]

    async def calls(self, calls: Any, at: BlockRef) -> list[Simulation]:
        answers = (self.answer(call.data) for call in calls)
        return [
            Simulation(one is not None, (one or 0).to_bytes(32), reason=self.revert * (one is None))
            for one in answers
        ]

    async def fees(self) -> Fees:
        return Fees(Wei(self.base_fee), Wei(0))

    def wei_per_usd(self, chain: ChainId) -> int:
        return UNPRICED_WEI

    def address(self, *_: object) -> None: ...

    async def signing_state(self, *_: object) -> None: ...

    async def submit_together(self, requests: Any, **_: object) -> list[TaskOutcome]:
        self.sent += [(trio.current_time(), request) for request in requests]
        if self.refusal:
            return [TaskOutcome(one.key, Status.REFUSED, detail=self.refusal) for one in requests]
        if not self.mines:
            await trio.sleep_forever()
        return [TaskOutcome(request.key, Status.SUCCEEDED) for request in requests]


class StubWatcher(SimpleNamespace):
    is_priced = True
    hurried_until = 0.0

    @property
    def advanced(self) -> trio.Event:
        return trio.Event()

    def hurry(self, until: float) -> None:
        self.hurried_until = until

    @property
    def head(self) -> Any:
        return self.chain.ref

    @property
    def priced_at(self) -> Any:
        return self.chain.time if self.chain.prices else 0

    @property
    def prices(self) -> Any:
        return self.chain.prices

    @property
    def rounds(self) -> tuple[SeenRound, ...]:
        chain = self.chain
        return tuple(SeenRound(chain.id, *astuple(price)) for price in chain.prices)

    @property
    def time(self) -> Any:
        return self.chain.time


async def run_member(
    setting: EpochSetting,
    chain: Any,
    seconds: float,
    snapshot: Snapshot | None = None,
    me: int = 0,
    size: int = 4,
) -> list[TransactionRequest]:
    """Return what a member sends within some seconds. `chain` stands for all of the chains."""
    watcher: Any = StubWatcher(chain=chain, index=chain)
    watchers, began = {spec.id: watcher for spec in setting.network.chains}, len(chain.sent)
    setting = replace(setting, members=setting.members[:size])
    sender = DueCallSender(
        setting,
        watchers,
        chain,
        me,
        DecidedFlows(),
        Metrics(),
        chain.budget,
        can_pay=lambda _: chain.has_gas,
    )
    if snapshot is not None:
        sender.on_final(snapshot)
    with trio.move_on_after(seconds):
        await sender.run()
    chain.pending = list(sender.pending())
    chain.duties = sender.triggers()
    return [request for _, request in chain.sent[began:]]
