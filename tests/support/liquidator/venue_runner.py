"""Current lending venues with a keeper: a view, the policy's decisions, and a venue runner."""

from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import trio
from msgspec.structs import replace

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.port import Call as Read
from keeper.chain.port import Fees
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.liquidator.runner import EAGER, RunnerServices, VenueRunner
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.venues import close_contract
from keeper.venues.port import Venue
from keeper.venues.settings import Speed, open_venue, venues_of
from policies.api import Act, Decision, MarketView, plan_of
from policies.liquidation import Liquidation, LiquidationConfig
from policies.records.format import Entry
from policies.sandbox.host import PolicySpec
from tests.support.protocols.lending import Lending, lending
from tests.support.timeouts import fail_after

CHAIN = ChainId(31_790)
ME = 6
"""The index of the keeper's account on the local chain."""


@dataclass
class Keeper:
    """A keeper's account on a lending market, without a node around it."""

    made: Lending
    chain: EvmChain
    address: bytes
    key: bytes
    entries: list[Entry] = field(default_factory=list)
    guarded: set[bytes] = field(default_factory=set)

    def section(self, **changes: Any) -> dict[str, Any]:
        """Return the section of keeper.toml; None leaves a key out."""
        market = self.made
        row = {
            "kind": "aave_v3",
            "chain": CHAIN,
            "pool": market.aave.pool.address,
            "data": market.aave.data_provider.address,
            "oracle": market.aave.oracle.address,
            "coin": "WETH",
            "router": market.dex.router02.address,
            "quoter": market.dex.quoter.address,
            "sales": "all",
        }
        return {name: value for name, value in {**row, **changes}.items() if value is not None}

    async def helper(self) -> None:
        """Create `Close` before the keeper would."""
        call = close_contract.deploy(CHAIN)
        await self.made.harness.send("0x" + call.to.hex(), "0x" + call.data.hex())

    async def venue(self, **changes: Any) -> Venue:
        (spec,) = venues_of({"one": self.section(**changes)}, "keeper.toml")
        return await open_venue(spec, self.chain, self.address)

    async def decided(
        self, venue: Venue, users: Sequence[str], **config: Any
    ) -> tuple[MarketView, dict[str, Decision]]:
        """Return a view of users and the built-in policy's decision on each of them alone."""
        view = await venue.view(
            [bytes.fromhex(user[2:]) for user in users], await self.chain.head()
        )
        policy = Liquidation(LiquidationConfig(**config))
        decisions = [policy.decide(replace(view, tasks=(task,)), b"")[0][0] for task in view.tasks]
        accounts = {task.task: task.account[12:].hex() for task in view.tasks}
        by_user = {accounts[decision.task]: decision for decision in decisions}
        return view, {
            user: by_user[user[2:].lower()] for user in users if user[2:].lower() in by_user
        }

    async def tried(self, venue: Venue, view: MarketView, act: Act) -> str:
        """Return how an act's one call would end at the newest block: "ok", or why not."""
        atomic = venue.whole(plan_of(view.view, act).steps)
        assert atomic is not None
        ran = await self.chain.simulate(Read(atomic.call.to, atomic.call.data, self.address))
        return "ok" if ran.ok else ran.reason

    @asynccontextmanager
    async def runner(
        self,
        section: dict[str, Any],
        mode: Mode = Mode.LIVE,
        store: Store | None = None,
        speed: Speed = EAGER,
        **config: Any,
    ) -> AsyncIterator[VenueRunner]:
        store = store or Store(":memory:")
        (spec,) = venues_of({"one": section}, "keeper.toml")
        keys = {(CHAIN, SenderRole.URGENT): lambda: self.key}
        executor = Executor(TransactionLedger(store), {CHAIN: self.chain}, mode, keys, poll_s=0.02)
        turns: dict[int, trio.Lock] = {CHAIN: trio.Lock()}
        record = self.entries.append
        home = Path("/nowhere")
        tools = RunnerServices(
            home, store, executor, self.address, record, Metrics(), turns, lambda: self.guarded
        )
        venue = await open_venue(spec, self.chain, self.address)
        policy = PolicySpec("x", "policies.liquidation:Liquidation", config, budget_ms=5_000)
        runner = VenueRunner("one", venue, 0, policy, tools, None, speed, spec.missing_choice)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(executor.run)
            nursery.start_soon(runner.run)
            yield runner
            nursery.cancel_scope.cancel()

    def steady(self, gwei: int) -> Callable[[], Awaitable[None]]:
        """Return a function that mines blocks at a constant base fee.

        An empty block lowers the next fee until it is set again, so a lock delays fee queries
        meanwhile.
        """
        ask, rpc, turn = self.chain.fees, self.made.harness.anvil.rpc, trio.Lock()

        async def fees() -> Fees:
            async with turn:
                return await ask()

        async def mine() -> None:
            async with turn:
                await rpc.call("anvil_mine", ["0x1"])
                await rpc.call("anvil_setNextBlockBaseFeePerGas", [hex(gwei * 10**9)])

        self.chain.fees = fees  # type: ignore[method-assign]
        return mine

    async def mine_until(
        self, condition: Callable[[], bool], mine: Callable[[], Awaitable[None]] | None = None
    ) -> None:
        with fail_after(60):
            while not condition():
                await (mine or self.made.harness.anvil.mine)()
                await trio.sleep(0.05)


@asynccontextmanager
async def keeper_at(binary: Path, **changes: Any) -> AsyncIterator[Keeper]:
    """Run a chain with a lending market and a keeper on it."""
    async with lending(binary, CHAIN, **changes) as market:
        anvil = market.harness.anvil
        chain = EvmChain(CHAIN, [anvil.url], DepthFinality(1), attempt_s=20)
        try:
            address = bytes.fromhex(market.harness.accounts[ME][2:])
            yield Keeper(market, chain, address, anvil.key(ME))
        finally:
            await chain.aclose()
