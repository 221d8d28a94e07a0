"""Two chains in memory for the whole guard service: loans, funds, a bridge, a mempool and reorgs.

The guard, its store, its venue layer, its route checks and its alerts are the product's. The
chains, the lending market, the bridge and the executor are models. The executor's own guarantee,
that each key is sent at most once, is tested against real chains elsewhere.
"""

from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from typing import Any

import trio

from keeper.bridges.port import (
    BridgeCall,
    BridgeRead,
    Crossing,
    LaneTerms,
    LaneTiming,
    Stage,
    Transfer,
    amount_after_fees,
)
from keeper.bridges.services import ServiceAnswer
from keeper.chain.gas_estimates import GasEstimates
from keeper.chain.head_age import HeadClock
from keeper.chain.port import BlockRef, Call, Fees, Header, Level, Log, Receipt, Simulation
from keeper.chain.reads import ReadResults
from keeper.common.abi import balance_of, calldata
from keeper.common.errors import RemoteFault, StoreBlockedError
from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.common.storage.store import Store
from keeper.common.units import NO_DEBT, USD, BlockNumber, ChainId, Timestamp, Wei, symbol
from keeper.guard.dashboard.sections import GuardDashboard
from keeper.guard.loans.directory import LendingVenues
from keeper.guard.rescue import GuardedAccount, GuardSettings, Rescue, RescueMethod
from keeper.guard.service import Guard
from keeper.guard.store import GuardStore
from keeper.node.dashboard.event_log import EventLog
from keeper.node.dashboard.overview import POLL_S
from keeper.node.monitoring.alert_tracker import (
    AlertRaised,
    AlertResolved,
    AlertTracker,
    overall_status,
)
from keeper.node.monitoring.alerts import Urgency
from keeper.settings.parameters import BridgeClass
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.request import (
    Mode,
    Obstacle,
    SenderRole,
    Status,
    TaskOutcome,
    TaskState,
    TransactionRequest,
)
from keeper.transactions.reservations import Reservations
from keeper.venues.loans import repay_helper
from keeper.venues.loans.position import Position, TokenPosition
from tests.support.manual_clock import TrioClock

HOME, AWAY = ChainId(1001), ChainId(1002)
KEEPER, USDC, WETH, POOL, BRIDGE = (bytes([byte]) * 20 for byte in range(0x11, 0x16))
CROSSING = Crossing(AWAY, HOME, symbol("USDC"))
EPOCH, BLOCK_S, FINAL_BLOCKS = 1_800_000_000, 2, 6
THRESHOLD_PPM, GWEI, GAS = 830_000, 10**9, 200_000
SETTINGS = GuardSettings(1_250_000, 1_600_000, 10_000 * USD)
TERMS = LaneTerms(fee_ppm=200)
_APPROVE = calldata("approve(address,uint256)", POOL, 0)[:4]
_ALLOWANCE = calldata("allowance(address,address)", POOL, POOL)[:4]
_DECIMALS, _BALANCE = calldata("decimals()"), balance_of(KEEPER)

State = dict[Any, int]
"""One chain's storage: "funds", ("debt", owner), ("allowed", spender), ("burn", id) and so on."""


def word(value: int) -> bytes:
    return value.to_bytes(32, "big")


def number(data: bytes) -> int:
    return int.from_bytes(data, "big")


def now() -> float:
    """Return the simulation's unix time."""
    return EPOCH + trio.current_time()


@dataclass
class Block:
    header: Header
    state: State
    mined: dict[bytes, str] = field(default_factory=dict)
    """The key of each transaction, and why it reverted."""


class MemoryChain:
    """One chain. Setting its attributes injects faults."""

    def __init__(self, env: GuardEnv, chain: ChainId, state: State) -> None:
        self.id, self._env, self._forks = chain, env, 0
        self.blocks: list[Block] = []
        self.mempool: list[TransactionRequest] = []
        self.down = self.congested = False
        self.frozen_at: int | None = None
        """The endpoint keeps answering with this block."""
        self.lag_blocks = 0
        """The endpoint advances, but is so many blocks behind."""
        self.failing: set[bytes] = set()
        """The contracts whose views revert."""
        self.simulation = Simulation(True, word(1), GAS)
        """The result of every simulated rescue."""
        self.head_clock = HeadClock(chain)
        self.gas_price, self.native, self.requests = GWEI // 100, 10**18, 0
        for _ in range(2):
            self._append(state, {})

    @property
    def state(self) -> State:
        return self.blocks[-1].state

    def _append(self, state: State, mined: dict[bytes, str]) -> None:
        height = len(self.blocks)
        ref = BlockRef(self.id, BlockNumber(height), word(self._forks << 32 | height))
        time = Timestamp(EPOCH + BLOCK_S * (height - 1))
        self.blocks.append(Block(Header(ref, b"", time, b"", b"", Wei(1), 0, 0), state, mined))

    def mine(self) -> None:
        """Add a block with the transactions that can pay, in nonce order."""
        state, mined = dict(self.state), {}
        while self.mempool and not self.congested:
            if GAS * self.gas_price > min(self.mempool[0].fee_cap, self.native):
                break
            request = self.mempool.pop(0)
            mined[request.key] = self._env.apply(state, request)
        self._append(state, mined)

    def reorg(self, depth: int) -> list[bytes]:
        """Replace the newest blocks with empty ones; return the keys of their transactions."""
        depth = min(depth, len(self.blocks) - 2)
        common_height = len(self.blocks) - depth
        removed, self.blocks = self.blocks[common_height:], self.blocks[:common_height]
        self._forks += 1
        for _ in removed:
            self._append(dict(self.state), {})
        return [key for block in removed for key in block.mined]

    def find(self, key: bytes) -> Block | None:
        return next((block for block in reversed(self.blocks) if key in block.mined), None)

    async def request(self) -> Block:
        """Count a request, and return the block that answers it."""
        self.requests += 1
        await self._env.step()
        if self.down:
            raise RemoteFault(f"chain {self.id}", Reason.ENDPOINT_DOWN, "HTTP 503")
        return self.blocks[-1 - self.lag_blocks if self.frozen_at is None else self.frozen_at]

    async def aggregate(self, calls: Sequence[Call], *_: object) -> ReadResults:
        block = await self.request()
        results = tuple(
            Simulation(call.to not in self.failing, self._env.view(block.state, call))
            for call in calls
        )
        header = block.header
        price, native = Wei(self.gas_price), (Wei(self.native),)
        age = self.head_clock.observe(header.ref.number, header.timestamp, now(), now())
        return ReadResults(header.ref.number, header.timestamp, price, results, native, age)

    async def calls(self, calls: Sequence[Call], at: BlockRef) -> tuple[Simulation, ...]:
        return (await self.aggregate(calls)).results

    async def simulate(self, call: Call) -> Simulation:
        await self.request()
        return self.simulation

    async def head(self, level: Level = Level.UNSAFE) -> Header:
        height = (await self.request()).header.ref.number
        return self.blocks[max(height - FINAL_BLOCKS * (level is Level.FINAL), 0)].header

    async def by_number(self, numbers: Sequence[int]) -> list[Header]:
        await self.request()
        return [self.blocks[height].header for height in numbers]

    async def fees(self) -> Fees:
        await self.request()
        return Fees(Wei(self.gas_price), Wei(0))

    async def receipts(self, keys: Sequence[bytes]) -> list[Receipt | None]:
        await self.request()
        receipts: list[Receipt | None] = []
        for key in keys:
            block = self.find(key)
            if block is None:
                receipts.append(None)
                continue
            ref = block.header.ref
            log = Log(ref, 0, key, BRIDGE, (), word(block.state.get(("burn", key), 0)))
            receipts.append(Receipt(key, ref, not block.mined[key], GAS, Wei(1), (log,)))
        return receipts

    async def receipt(self, key: bytes) -> Receipt | None:
        return (await self.receipts([key]))[0]

    async def history(self, *_: object) -> list[Log]:
        ref = (await self.request()).header.ref
        return [Log(ref, 0, word(1), POOL, (), owner) for owner in self._env.liquidated]


class MemoryMarket:
    """A market in which every loan owes USDC against ether."""

    contract, dex, native_price, liquidation_topic = POOL, None, 2_000 * 10**8, b""
    routes = None

    def __init__(self, env: GuardEnv) -> None:
        self._env, self.chain = env, env.home

    async def refresh(self, owners: Sequence[bytes], now_s: int) -> bool:
        return False

    def reads(self, owners: Sequence[bytes]) -> list[Call]:
        return [Call(POOL, owner) for owner in owners]

    def positions(
        self, owners: Sequence[bytes], outputs: Sequence[bytes], _: int
    ) -> list[Position]:
        positions = []
        for owner, output in zip(owners, outputs, strict=True):
            debt, coins, price, health = (number(output[at : at + 32]) for at in range(0, 128, 32))
            debts = (TokenPosition(USDC, "USDC", 6, debt, 10**8),) if debt else ()
            collateral = (TokenPosition(WETH, "WETH", 18, coins, price, THRESHOLD_PPM),)
            positions.append(Position(owner, HOME, health, debts, collateral, protocol="Memory"))
        return positions

    def repay(self, owner: bytes, _: object, units: int, below_ppm: int | None) -> BridgeCall:
        to = POOL if below_ppm is None else repay_helper.helper_address()
        return BridgeCall(HOME, to, b"R" + word(units) + word(below_ppm or NO_DEBT) + owner)

    def liquidated(self, log: Log) -> bytes:
        return log.data


class MemoryBridge:
    """Burns on one chain and mints on the other once a service has attested it, like CCTP."""

    name, security, verifier = "bridge", BridgeClass.MULTISIG, bytes(32)
    timing = LaneTiming(4_000, 8_000)

    def crossings(self) -> tuple[Crossing, ...]:
        return (CROSSING,)

    def address(self, crossing: Crossing) -> bytes:
        return BRIDGE

    def tokens(self, crossing: Crossing) -> tuple[bytes, bytes]:
        return USDC, USDC

    def quote_reads(self, crossing: Crossing) -> tuple[BridgeRead, ...]:
        return ()

    def quoted(self, crossing: Crossing, answers: Sequence[bytes]) -> LaneTerms:
        return TERMS

    def sends(self, crossing: Crossing, amount: int, *_: object) -> tuple[BridgeCall, ...]:
        approval = calldata("approve(address,uint256)", BRIDGE, amount)
        return BridgeCall(AWAY, USDC, approval), BridgeCall(AWAY, BRIDGE, b"B" + word(amount))

    def sent(self, crossing: Crossing, logs: Sequence[Log]) -> tuple[Transfer, ...]:
        return (
            Transfer(
                logs[0].transaction,
                crossing,
                KEEPER,
                amount_after_fees(TERMS, number(logs[0].data)),
            ),
        )

    def arrival_reads(self, transfer: Transfer) -> tuple[BridgeRead, ...]:
        return (BridgeRead(HOME, Call(BRIDGE, transfer.id)),) if transfer.payload else ()

    def stage(self, transfer: Transfer, answers: Sequence[bytes]) -> Stage:
        return Stage(number(answers[0]))

    def proof_url(self, transfer: Transfer) -> str:
        return "proof"

    def proven(self, transfer: Transfer, answer: Any) -> Transfer | None:
        return replace(transfer, payload=b"attested" + b" again" * answer.get("renewals", 0))

    def delivery_call(self, transfer: Transfer) -> BridgeCall:
        return BridgeCall(HOME, BRIDGE, b"M" + word(transfer.amount) + transfer.id)

    def renewal_url(self, transfer: Transfer, refusal: str) -> str:
        return "renew" if "expired" in refusal else ""


class MemoryExecutor:
    """A durable ledger that learns about blocks and reorgs only when `follow` is called."""

    def __init__(self, env: GuardEnv, mode: Mode) -> None:
        self._env, self.mode, self.gas = env, mode, GasEstimates()
        self.reservations = Reservations()
        self.tasks: dict[bytes, LedgerTask] = {}
        self.planned_at: dict[bytes, float] = {}
        self._changed = trio.Event()

    def for_permitted_rescues(self) -> MemoryExecutor:
        return self

    def address(self, chain: ChainId, role: SenderRole) -> None:
        """Name no account, so that a chain without the helper stays without it."""

    async def find_task(self, key: bytes) -> LedgerTask | None:
        return self.tasks.get(key)

    def obstacle(self, key: bytes) -> Obstacle | None:
        task = self.tasks.get(key)
        if task is None or task.state is not TaskState.SENT:
            return None
        chain = self._env.chains[task.request.chain]
        if GAS * chain.gas_price <= chain.native:
            return None
        return Obstacle(chain.id, Reason.NO_GAS, "the account cannot pay the fee")

    async def submit(self, request: TransactionRequest, *, wait_for_finality: bool) -> TaskOutcome:
        return (await self.submit_together([request], wait_for_finality=wait_for_finality))[0]

    async def submit_together(
        self, requests: Sequence[TransactionRequest], *, wait_for_finality: bool
    ) -> list[TaskOutcome]:
        assert self.mode is Mode.LIVE
        chain = self._env.chains[requests[0].chain]
        if requests[0].key not in self.tasks:
            await chain.request()
            if refusal := self._env.apply(dict(chain.state), requests[0]):
                return [
                    TaskOutcome(refused.key, Status.REFUSED, detail=refusal) for refused in requests
                ]
            for request in requests:
                self._set(request, TaskState.SENT, TaskOutcome(request.key, Status.DROPPED))
                self.planned_at[request.key] = now()
                chain.mempool.append(request)
        await self._env.step()
        while self.tasks[requests[-1].key].state is TaskState.SENT:
            await self._changed.wait()
        return [self.tasks[request.key].outcome for request in requests]

    def _set(self, request: TransactionRequest, state: TaskState, outcome: TaskOutcome) -> None:
        self.tasks[request.key] = LedgerTask(request, state, KEEPER, 0, (), outcome)
        self._changed.set()
        self._changed = trio.Event()

    def follow(self, chain: MemoryChain) -> None:
        """Record receipts, and broadcast again what the chain has lost."""
        open_tasks = [
            entry for entry in self.tasks.values() if entry.open and entry.request.chain == chain.id
        ]
        chain.mempool = []
        for task in open_tasks:
            request, block = task.request, chain.find(task.request.key)
            if block is None:
                chain.mempool.append(request)
                self._set(request, TaskState.SENT, TaskOutcome(request.key, Status.DROPPED))
                continue
            ref, revert = block.header.ref, block.mined[request.key]
            status = Status.REVERTED if revert else Status.SUCCEEDED
            outcome = TaskOutcome(
                request.key, status, None, request.key, ref.number, ref.hash, 0, revert
            )
            final = ref.number < len(chain.blocks) - FINAL_BLOCKS
            self._set(request, TaskState.FINAL if final else TaskState.MINED, outcome)


class PersistentStore(GuardStore):
    """Survives the restarts of a guard, as a file would."""

    def close(self) -> None:
        pass


class GuardEnv:
    """Loans of $12,000 against 10 ether at $2,000, which is a health factor of 1.383."""

    def __init__(
        self,
        here: int = 0,
        there: int = 0,
        settings: Sequence[GuardSettings] = (SETTINGS,),
        *,
        helper: bool = False,
        mode: Mode = Mode.LIVE,
    ) -> None:
        self.accounts = [
            GuardedAccount((index + 1).to_bytes(20, "big"), "market", account_settings)
            for index, account_settings in enumerate(settings)
        ]
        debts: State = {("debt", account.owner): 12_000 * USD for account in self.accounts}
        self.coins = {account.owner: 10 * 10**18 for account in self.accounts}
        self.home = MemoryChain(self, HOME, {"funds": here * USD, **debts})
        self.away = MemoryChain(self, AWAY, {"funds": there * USD})
        self.chains = {HOME: self.home, AWAY: self.away}
        self.markets: dict[str, object] = {"market": MemoryMarket(self)}
        self.price, self.helper = 2_000, helper
        self.service_status, self.disk_full, self.mints_nothing = 200, False, False
        self.expired_proofs = self.refunds = False
        self._renewals = 0
        self.ledger_blind_until, self.clock = 0.0, TrioClock(EPOCH)
        self.dashboard_clock = TrioClock(EPOCH)
        self.liquidated: list[bytes] = []
        self.executor = MemoryExecutor(self, mode)
        self._databases = Store(":memory:")
        self.store, self.events = PersistentStore(self._databases), EventLog(self._databases)
        for account in self.accounts:
            self.store.save_account(account)
        self.metrics = Metrics()
        self.alerts = AlertTracker()
        self.changes: list[AlertRaised | AlertResolved] = []
        self.messages: list[tuple[str, str]] = []
        self.steps, self.kill_at, self.downtime_s = 0, -1, 0.0
        self._process = trio.CancelScope()
        self.running = False
        self.guard: Guard
        self.dashboard: GuardDashboard

    def health(self, owner: bytes | None = None, state: State | None = None) -> int:
        owner = owner or self.accounts[0].owner
        state = state or self.home.state
        debt, coins = state["debt", owner], self.coins[owner]
        return coins * self.price * THRESHOLD_PPM * USD // 10**18 // debt if debt else NO_DEBT

    def repaid(self, owner: bytes | None = None) -> int:
        """Return what the keeper has repaid for an account, by the chain."""
        return self.home.state.get(("repaid", owner or self.accounts[0].owner), 0)

    def burns(self) -> dict[bytes, int]:
        return {key[1]: value for key, value in self.away.state.items() if key[0] == "burn"}

    def rescues(self, method: RescueMethod | None = None) -> list[Rescue]:
        return [rescue for rescue in self.store.rescues() if method in (None, rescue.method)]

    def view(self, state: State, call: Call) -> bytes:
        if call.to == POOL:
            owner = call.data
            values = state["debt", owner], self.coins[owner], self.price * 10**8
            return b"".join(map(word, (*values, self.health(owner, state))))
        if call.to == BRIDGE:
            pending = Stage.RETURNED if self.refunds else Stage.READY
            return word(Stage.ARRIVED if ("mint", call.data) in state else pending)
        if call.data[:4] == _ALLOWANCE:
            return word(state.get(("allowed", call.data[-20:]), 0))
        return word({_BALANCE: state["funds"], _DECIMALS: 6}.get(call.data, self.helper))

    def apply(self, state: State, request: TransactionRequest) -> str:
        """Execute a transaction; return why it reverts, or an empty string."""
        data, allowance = request.data, ("allowed", request.to)
        if data[:4] == _APPROVE:
            state["allowed", data[16:36]] = number(data[36:])
            return ""
        units = number(data[1:33])
        if data[:1] == b"M":
            if self.expired_proofs or self.refunds or ("mint", data[33:]) in state:
                return "expired" if self.expired_proofs else "nonce used"
            state["mint", data[33:]] = units
            state["funds"] += 0 if self.mints_nothing else units
            return ""
        owner = data[65:]
        if owner and self.health(owner, state) >= number(data[33:65]):
            return repay_helper.NOT_NEEDED
        units = min(units, state["debt", owner]) if owner else units
        if units > min(state["funds"], state.get(allowance, 0)):
            return "transfer failed"
        state["funds"] -= units
        state[allowance] -= units
        if not owner:
            state["burn", request.key] = units
            return ""
        state["debt", owner] -= units
        state["repaid", owner] = state.get(("repaid", owner), 0) + units
        return ""

    async def step(self) -> None:
        """Mark a point at which the process can be killed."""
        self.steps += 1
        if self.steps == self.kill_at:
            self.kill()
        await trio.lowlevel.checkpoint()

    def kill(self) -> None:
        self._process.cancel()

    async def _fetch(self, method: str, url: str) -> ServiceAnswer:
        await self.step()
        self.expired_proofs &= url != "renew"
        self._renewals += url == "renew"
        status = self.service_status
        return ServiceAnswer(
            {"renewals": self._renewals}, "" if status == 200 else f"HTTP {status}", status
        )

    async def _write(self, write: Callable[[], None]) -> None:
        await self.step()
        if self.disk_full:
            raise StoreBlockedError("database or disk is full")
        write()
        await self.step()

    async def _supervise(self) -> None:
        """Run the keeper, and start it again with only its databases after it was killed."""
        while True:
            self.metrics = Metrics()
            models: Any = self.chains, self.markets.get, [MemoryBridge()], self.executor
            chains, markets, bridges, executor = models
            venues = LendingVenues(
                chains,
                markets,
                bridges,
                executor,
                KEEPER,
                self.store,
                clock=self.clock,
                fetch=self._fetch,
            )
            self.guard = Guard(
                self.store,
                venues,
                executor.mode,
                self.metrics,
                clock=self.clock,
                blocking=self._write,
            )
            self.dashboard = GuardDashboard(
                self.guard,
                self.events,
                lambda title, body, _: self.messages.append((title, body)),
                self.dashboard_clock,
            )
            self.running = True
            with trio.CancelScope() as self._process:
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(self._look)
                    await self.guard.run()
            self.running = False
            await trio.sleep(self.downtime_s)

    async def _look(self) -> None:
        while True:
            self.dashboard.poll(now())
            self.changes += self.alerts.step(now(), list(self.dashboard.conditions()))
            await trio.sleep(POLL_S)

    @property
    def verdict(self) -> Urgency:
        return overall_status(self.alerts.active(now()), "").state

    def raised(self) -> dict[str, str]:
        """Return the alerts that the owner was sent and that are not resolved: text by key."""
        causes = {}
        for change in self.changes:
            causes[change.alert.key] = change.alert.cause
            if isinstance(change, AlertResolved):
                del causes[change.alert.key]
        return causes

    async def _produce(self) -> None:
        while True:
            await trio.sleep(BLOCK_S)
            for chain in self.chains.values():
                chain.mine()
                if self.running and not chain.down and now() >= self.ledger_blind_until:
                    self.executor.follow(chain)

    @asynccontextmanager
    async def run(self) -> AsyncIterator[GuardEnv]:
        """Run the chains and the keeper. The trio clock must be a mock that started at 0."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._produce)
            nursery.start_soon(self._supervise)
            await trio.sleep(0.5)
            yield self
            nursery.cancel_scope.cancel()
        self._databases.close()
