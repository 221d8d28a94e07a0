"""Four members' real quote duties and the real rule, on a modelled chain and consensus.

Blocks take 2 s and views 1 s, on trio's virtual clock. The venue checks a quote's terms and time.
"""

from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from types import SimpleNamespace
from typing import Any, cast

import trio

from keeper.chain.index.accounts import IndexedBlock
from keeper.chain.index.observation import SeenOrder
from keeper.chain.index.table import EMPTY_TABLE
from keeper.chain.port import BlockRef, Fees, Log, Simulation
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import BlockNumber, ChainId, Wei
from keeper.contracts.quotes import LoggedDue
from keeper.contracts.records import perps
from keeper.network.duties.due_calls.ledger import CallLedger
from keeper.network.duties.due_calls.unpaid_budget import UnpaidBudget
from keeper.network.duties.head_logs import HeadLogs
from keeper.network.duties.quotes.requests import QuoteRequests
from keeper.network.duties.quotes.sender import QuoteSender
from keeper.snapshot.archive import ArchivedView
from keeper.snapshot.derive import genesis
from keeper.snapshot.seals import SealedView
from keeper.transactions.profiles import UNPRICED_WEI
from keeper.transactions.request import Status, TaskOutcome, TransactionRequest
from tests.support.models.quotes import (
    ETH_USD,
    PRICE_E8,
    SETTING,
    START,
    VENUE,
    VENUE_SPEC,
    QuoteModel,
    terms_of,
)
from tests.support.models.snapshots import CHAIN, GENESIS_MS

BLOCK_S, FILL_FEE = 2, 100_000
_VOTES = (1, 1, bytes(32), 0, bytes(32), 0, bytes(32), 1, [(bytes(32), bytes(32))])
_HEADER = genesis(SETTING).header


@dataclass
class _Block:
    ref: BlockRef
    time: int
    logs: list[Log] = field(default_factory=list)
    placed: list[tuple[bytes, int, bool]] = field(default_factory=list)
    filled: list[tuple[bytes, LoggedDue]] = field(default_factory=list)


class VenueChain:
    """The venue's chain, which also is every member's executor."""

    id = CHAIN

    def __init__(self) -> None:
        self._began = trio.current_time()
        self.quoted = defaultdict[SeenOrder, set[int]](set)
        """Every price that a view has given each order."""
        self.blocks = [_Block(BlockRef(CHAIN, BlockNumber(0), b""), START)]
        self.due: dict[bytes, LoggedDue] = {}
        self.fills: dict[bytes, tuple[int, int]] = {}
        """An account → the time from its order to its fill, and the price."""
        self.sent: list[TransactionRequest] = []
        self.base_fee = 0
        self._orders: list[tuple[bytes, int, bool]] = []
        self._mempool: list[bytes] = []
        self._mined, self._branch = trio.Event(), 0

    @property
    def now(self) -> int:
        return START + round(trio.current_time() - self._began)

    def order(self, owner: int, dollars: int, *, closes: bool = False) -> bytes:
        """Place an owner's only order in the next block, and return its account."""
        self._orders.append((owner.to_bytes(32), dollars, closes))
        return owner.to_bytes(32)

    def reorganize(self, depth: int) -> None:
        """Remove blocks. Their orders are placed again, and their fills are lost."""
        self._branch += 1
        for _ in range(min(depth, len(self.blocks) - 1)):
            block = self.blocks.pop()
            for account, due in block.filled:
                self.due[account] = due
                del self.fills[account]
            for account, _, _ in block.placed:
                del self.due[account]
            self._orders += block.placed

    async def run(self) -> None:
        while True:
            await trio.sleep(BLOCK_S)
            number = BlockNumber(len(self.blocks))
            self.blocks.append(_Block(BlockRef(CHAIN, number, bytes([self._branch])), self.now))
            for data in self._mempool:
                self._fill(data)
            for order in self._orders:
                self._place(*order)
            self._orders, self._mempool = [], []
            self._mined.set()
            self._mined = trio.Event()

    def _log(self, topic: bytes, account: bytes, data: bytes) -> None:
        block = self.blocks[-1]
        block.logs.append(Log(block.ref, 0, b"", VENUE, (topic, account), (1).to_bytes(32) + data))

    def _place(self, account: bytes, dollars: int, closes: bool) -> None:
        terms = terms_of(dollars, self.now, closes=closes)
        due = self.due[account] = LoggedDue.logged((1).to_bytes(32) + terms)
        size = due.terms.size.to_bytes(32, signed=True)
        self._log(perps.ORDERED_TOPIC, account, ETH_USD + size + closes.to_bytes(32) + bytes(32))
        self._log(perps.DUE_TOPIC, account, terms)
        self.blocks[-1].placed.append((account, dollars, closes))

    def _takes(self, data: bytes) -> bool:
        account, price_e8 = data[4:36], int.from_bytes(data[68:100])
        if (due := self.due.get(account)) is None or self.now > due.terms.expiry:
            return False
        return price_e8 in self.quoted.get(SeenOrder(CHAIN, account, 1, due.word, ETH_USD), ())

    def _fill(self, data: bytes) -> None:
        if self._takes(data):
            due = self.due.pop(account := data[4:36])
            self.fills[account] = self.now - due.terms.due_at, int.from_bytes(data[68:100])
            self._log(perps.FILLED_TOPIC, account, bytes(128))
            self.blocks[-1].filled.append((account, due))

    # --- as a client

    async def head(self) -> _Block:
        return self.blocks[-1]

    async def calls(self, *_: object) -> list[Simulation]:
        return [Simulation(True, FILL_FEE.to_bytes(32))]

    async def by_number(self, numbers: Sequence[int]) -> list[_Block]:
        return [self.blocks[number] for number in numbers]

    async def span(self, _: object, first: int, last: BlockRef, topics: object) -> Any:
        return last.number, [one for at in self.blocks[first : last.number + 1] for one in at.logs]

    async def fees(self) -> Fees:
        return Fees(Wei(self.base_fee), Wei(0))

    # --- as an executor

    def wei_per_usd(self, chain: ChainId) -> int:
        return UNPRICED_WEI

    def address(self, *_: object) -> None: ...

    async def signing_state(self, *_: object) -> None: ...

    async def submit(self, request: TransactionRequest, **options: Any) -> TaskOutcome:
        if request.to != VENUE:
            return TaskOutcome(request.key, Status.SUCCEEDED)
        if not self._takes(request.data):
            return TaskOutcome(request.key, Status.REFUSED, Reason.REVERTED)
        options["on_simulated"](Simulation(True, FILL_FEE.to_bytes(32)), None)
        self.sent.append(request)
        self._mempool.append(request.data)
        await self._mined.wait()
        return TaskOutcome(request.key, Status.SUCCEEDED, fee=150_000 * self.base_fee)


class _Watcher:
    spec = VENUE_SPEC
    index = SimpleNamespace(newest=IndexedBlock(0, b"", START, EMPTY_TABLE))

    def __init__(self, chain: VenueChain, model: QuoteModel) -> None:
        self.chain, self._model = chain, model

    @property
    def head(self) -> BlockRef:
        return self.chain.blocks[-1].ref

    @property
    def time(self) -> int:
        return self.chain.blocks[-1].time

    priced_at = time

    @property
    def rounds(self) -> Sequence[object]:
        return (self._model.round,)


class Member:
    """A member's duties from its start, or from the start of an epoch."""

    def __init__(self, life: QuoteLife, me: int) -> None:
        chain: Any = life.chain
        watcher: Any = _Watcher(life.chain, life.model)
        self.scope = trio.CancelScope()
        self.view: SealedView | None = None
        self._logs = HeadLogs(VENUE_SPEC, watcher, 0, is_reported=False)
        self.budget = UnpaidBudget(Store(":memory:"))
        ledger = CallLedger(chain, self.budget, Metrics(), lambda key, uusd: life.fees.append(uusd))
        watchers, logs = {CHAIN: watcher}, {CHAIN: self._logs}
        self.sender = QuoteSender(SETTING, me, watchers, logs, cast(Any, self), chain, ledger)
        self.requests = QuoteRequests(SETTING, watchers, logs, self.sender, lambda: life.books)

    def view_with_votes(self, leaf: bytes, from_view: int = 0) -> SealedView | None:
        return self.view

    async def run(self) -> None:
        with self.scope:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self.sender.run)
                while True:
                    await self._logs.read(trio.current_time())
                    await trio.sleep(1)


class QuoteLife:
    """See the module. `lacks_votes(member, view)` hides a final view's votes from a member."""

    def __init__(self, nursery: trio.Nursery) -> None:
        self._nursery, self.model = nursery, QuoteModel()
        self.chain = VenueChain()
        self.books: list[tuple[bytes, int, int]] = [(ETH_USD, PRICE_E8, PRICE_E8)]
        self.fees: list[int] = []
        self.lacks_votes: Callable[[int, int], bool] = lambda member, view: False
        self.members: dict[int, Member] = {}
        for me in range(4):
            self.start(me)
        nursery.start_soon(self.chain.run)
        nursery.start_soon(self._agree)

    def start(self, me: int) -> None:
        """Start a member, or restart it without its memory."""
        self.stop(me)
        self.members[me] = Member(self, me)
        self._nursery.start_soon(self.members[me].run)

    def stop(self, me: int) -> None:
        if member := self.members.pop(me, None):
            member.scope.cancel()

    async def _agree(self) -> None:
        await trio.sleep(0.25)
        for view in range(1, 10**6):
            await trio.sleep(1)
            now, members = self.chain.now, dict(self.members)
            if len(members) < SETTING.quorum:
                continue
            inputs = (one.requests.inputs(now - GENESIS_MS // 1000) for one in members.values())
            bodies = [replace(self.model.body(()), **one._asdict()) for one in inputs]
            for order, price_e8 in self.model.view(now, bodies).items():
                self.chain.quoted[order].add(price_e8)
            header, decisions = replace(_HEADER, view=view), self.model.decisions
            archived = ArchivedView(b"", header, decisions, bytes(32), None, 0, None)
            voted = SealedView(SETTING.network.id, archived, _VOTES)
            cache = SimpleNamespace(context=self.model.context)
            snapshot: Any = SimpleNamespace(header=header, decisions=decisions, cache=cache)
            for me, member in members.items():
                member.view = None if self.lacks_votes(me, view) else voted
                member.sender.on_final(snapshot)
                member.requests.on_final(snapshot)
