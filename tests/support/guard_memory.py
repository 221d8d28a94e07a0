"""A guard's world in memory: two chains, a debt, funds, a lane, and what was really done.

The service, its book and its rules are the product's. The executor's own promise, each key at most
once, is tested with real chains elsewhere (test_execute_crash.py).
"""

from collections.abc import Callable
from dataclasses import dataclass, field, replace
from typing import Any

import trio
import trio.testing

from keeper.bridges.port import BridgeCall, BridgeRead, Crossing, Stage, Transfer
from keeper.chain.port import BlockRef, Call, Fees, Header, Level, Log, Receipt, Simulation
from keeper.common.errors import RemoteFault
from keeper.common.hashing import keccak
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.store import Store
from keeper.common.units import BlockNumber, ChainId, Timestamp, Wei
from keeper.guard.decision import USD, FundingSource, GuardSettings, RescueMethod
from keeper.guard.funding import PreparedSource
from keeper.guard.position import Position, TokenPosition
from keeper.guard.rescue import GuardedAccount
from keeper.guard.service import Guard, GuardedVenue
from keeper.guard.store import GuardStore
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.request import Intent, Mode, Status, TaskOutcome
from keeper.transactions.request import TaskState as TaskState

HOME, AWAY = ChainId(1), ChainId(2)
OWNER, USDC, WETH = b"\x11" * 20, b"\x12" * 20, b"\x13" * 20
CROSSING = Crossing(AWAY, HOME, b"USDC".ljust(32, b"\0"))
DEBT = 10_000 * USD
LANE_BLOCKS = 3
WARD = GuardedAccount(OWNER, "aave", GuardSettings(1_250_000, 1_600_000, 10**12))


def hash_of(number: int) -> bytes:
    """Return the hash of a block."""
    return number.to_bytes(32, "big")


class Killed(BaseException):
    """The power went out."""


@dataclass
class World:
    """Two chains: debt, funds on each, transactions by key, and what is on its way."""

    funds: dict[ChainId, int]
    debt: int = DEBT
    collateral: int = 14_000 * USD
    block: int = 10
    tasks: dict[bytes, LedgerTask] = field(default_factory=dict)
    sent: list[bytes] = field(default_factory=list)
    leaves_at: dict[bytes, int] = field(default_factory=dict)
    gives_back: bool = False
    """What leaves over the lane does not arrive: it is given back, hours later."""
    away: bool = False
    """The chain of the funds answers nobody."""
    kill_at: int = -1
    steps: int = 0
    last: int = 0

    def step(self) -> None:
        """Count a moment at which the process may die."""
        self.steps += 1
        if self.steps == self.kill_at:
            raise Killed

    def do(self, intent: Intent) -> None:
        """Let a transaction happen."""
        self.sent.append(intent.data)
        self.last = self.steps
        kind, amount = intent.data[:1], int.from_bytes(intent.data[1:], "big")
        if kind == b"r":
            assert amount <= self.funds[HOME]
            self.funds[HOME] -= amount
            self.debt -= amount
        elif kind == b"b":
            assert amount <= self.funds[AWAY]
            self.funds[AWAY] -= amount
            self.leaves_at[intent.key] = self.block
        state, at = TaskState.MINED, self.block
        mined = keccak(intent.key), at, hash_of(at)
        done = TaskOutcome(intent.key, Status.SUCCEEDED, None, *mined)
        self.tasks[intent.key] = LedgerTask(intent, state, None, 0, (), done)

    def arrival(self, transaction: bytes, number: int) -> bytes:
        """Return how far funds that left by a transaction are at a block."""
        (key,) = (
            key for key, task in self.tasks.items() if task.outcome.transaction == transaction
        )
        gone = self.tasks[key].outcome.block + LANE_BLOCKS <= number
        return bytes([gone + (gone and self.gives_back)])

    def retract(self, data: bytes) -> None:
        """Put a transaction into another block, after one that outbid it."""
        (key,) = (key for key, task in self.tasks.items() if task.intent.data[:1] == data)
        task = self.tasks[key]
        moved = replace(task.outcome, transaction=b"\x77" * 32, block_hash=b"\x78" * 32)
        self.tasks[key] = replace(task, outcome=moved)

    def next_block(self) -> None:
        self.block += 1
        for key, left in list(self.leaves_at.items()):
            if self.block >= left + LANE_BLOCKS and not self.gives_back:
                amount = int.from_bytes(self.tasks[key].intent.data[1:], "big")
                self.funds[HOME] += amount
                del self.leaves_at[key]
        for key, task in self.tasks.items():
            if task.outcome.block <= self.block - 2:
                self.tasks[key] = replace(task, state=TaskState.FINAL)


@dataclass
class Chain:
    world: World
    id: ChainId

    def _header(self, number: int) -> Header:
        ref = BlockRef(self.id, BlockNumber(number), hash_of(number))
        return Header(ref, bytes(32), Timestamp(number), b"", b"", Wei(1), 0, 0)

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        self.world.step()
        return self._header(self.world.block - 2 * (level is Level.FINAL))

    async def fees(self) -> Fees:
        return Fees(Wei(1), Wei(1))

    async def receipt(self, transaction: bytes) -> Receipt | None:
        self.world.step()
        if self.world.away and self.id == AWAY:
            raise RemoteFault("endpoints", Reason.NO_QUORUM)
        known = [task.outcome for task in self.world.tasks.values()]
        for one in (each for each in known if each.transaction == transaction):
            block = BlockRef(self.id, BlockNumber(one.block), one.block_hash)
            logs = (Log(block, 0, transaction, b"", (), b""),)
            return Receipt(transaction, block, True, 1, Wei(1), logs)
        return None

    async def calls(self, calls: list[Call], at: BlockRef) -> tuple[Simulation, ...]:
        return tuple(Simulation(True, self.world.arrival(call.data, at.number)) for call in calls)


@dataclass
class Market:
    world: World
    chain: Chain

    async def healths(self, owners: list[bytes], at: BlockRef) -> list[int]:
        self.world.step()
        return [self._health() for _ in owners]

    def _health(self) -> int:
        return self.world.collateral * 850_000 // self.world.debt

    async def position(self, owner: bytes, at: BlockRef, now_s: int) -> Position:
        self.world.step()
        debt = TokenPosition(USDC, "USDC", 6, self.world.debt, 10**8)
        held = TokenPosition(WETH, "WETH", 6, self.world.collateral, 10**8, 850_000)
        return Position(owner, at, self._health(), (debt,), (held,))

    async def past(self, tokens: object, at: object) -> dict[bytes, tuple[tuple[int, int], ...]]:
        return {}

    async def coin_price(self, at: object) -> int:
        return 10**8


@dataclass
class Executor:
    world: World
    mode: Mode = Mode.LIVE

    async def look(self, key: bytes) -> LedgerTask | None:
        self.world.step()
        return self.world.tasks.get(key)

    async def submit(self, intent: Intent, *, settled: bool = True) -> TaskOutcome:
        self.world.step()
        if intent.key not in self.world.tasks:
            self.world.do(intent)
        self.world.step()
        known = self.world.tasks[intent.key]
        assert known.intent.digest == intent.digest, "the same key, another transaction"
        return known.outcome


@dataclass
class Lane:
    """A lane that takes three blocks."""

    name = "lane"

    def crossings(self) -> tuple[Crossing, ...]:
        return (CROSSING,)

    def address(self, crossing: Crossing) -> bytes:
        return b"\x21" * 20

    def sent(self, crossing: Crossing, logs: tuple[Log, ...]) -> tuple[Transfer, ...]:
        return (Transfer(logs[0].transaction, crossing, b"\x31" * 20, 1),)

    def arrival_reads(self, transfer: Transfer) -> tuple[BridgeRead, ...]:
        return (BridgeRead(HOME, Call(b"\x22" * 20, transfer.id)),)

    def stage(self, transfer: Transfer, replies: list[bytes]) -> Stage:
        return (Stage.SENT, Stage.ARRIVED, Stage.RETURNED)[replies[0][0]]


@dataclass
class Purse:
    world: World
    account = b"\x51" * 20

    async def means(self, *_: object) -> list[PreparedSource]:
        self.world.step()
        here, there = self.world.funds[HOME], self.world.funds[AWAY]

        async def repays(amount: int) -> tuple[BridgeCall, ...]:
            allow = BridgeCall(HOME, USDC, b"a" + amount.to_bytes(8, "big"))
            return allow, BridgeCall(HOME, b"\x41" * 20, b"r" + amount.to_bytes(8, "big"))

        async def brings(amount: int) -> tuple[BridgeCall, ...]:
            return (BridgeCall(AWAY, b"\x42" * 20, b"b" + amount.to_bytes(8, "big")),)

        return [
            PreparedSource(
                FundingSource(
                    RescueMethod.REPAY, "funds here", USDC, min(here, self.world.debt), 2
                ),
                repays,
            ),
            PreparedSource(
                FundingSource(
                    RescueMethod.BRING, "funds there", USDC, min(there, self.world.debt), 20, USD
                ),
                brings,
                (AWAY, USDC),
                b"\x21" * 20,
                CROSSING,
            ),
        ]


def started(
    world: World,
    store: Store,
    clock: Callable[[], float],
    mode: Mode = Mode.LIVE,
    lane: Any = None,
    known: tuple[ChainId, ...] = (HOME, AWAY),
) -> Guard:
    chains: Any = {chain: Chain(world, chain) for chain in known}
    executor: Any = Executor(world, mode)
    market: Any = Market(world, chains[HOME])
    purse: Any = Purse(world)
    lane = lane or Lane()
    return Guard(
        GuardStore(store),
        {"aave": GuardedVenue(market)},
        purse,
        (lane,),
        chains,
        executor,
        Metrics(),
        clock=clock,
    )


async def live(
    world: World, store: Store, rounds: int, mode: Mode = Mode.LIVE, **changes: Any
) -> None:
    """Run a guard for some blocks; whatever it began is carried on between them."""
    async with trio.open_nursery() as nursery:
        guard = started(world, store, lambda: 1_000_000 + world.block, mode, **changes)
        for _ in range(rounds):
            await guard.round(nursery)
            await trio.testing.wait_all_tasks_blocked()
            world.next_block()
