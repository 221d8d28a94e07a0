"""A venue runner with policies, on unmodified Aave v3 and Uniswap v3."""

from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import ChainId
from keeper.devnet.protocols.uniswap import Uniswap, deploy_uniswap
from keeper.liquidator.runner import RunnerServices, VenueRunner
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.venues.settings import open_venue, venues_of
from policies.records.format import Entry
from policies.sandbox.host import PolicySpec
from tests.support.anvil import CACHE, chain_of
from tests.support.policies.contracts import (
    MAX_UINT,
    Aave,
    Contract,
    EvmHarness,
    deploy_aave,
    list_reserve,
)
from tests.support.timeouts import fail_after

CHAIN = ChainId(31777)
USD = 10**6
ETHER = 10**18


@dataclass
class Lending:
    """Aave with Uniswap beside it: ETH against dollars."""

    aave: Aave
    dex: Uniswap
    weth: Contract
    usdc: Contract
    feed: Contract

    def section(self) -> dict[str, Any]:
        """Return the section of keeper.toml."""
        return {
            "kind": "aave_v3",
            "chain": self.weth.chain.anvil.chain,
            "pool": self.aave.pool.address,
            "data": self.aave.data_provider.address,
            "oracle": self.aave.oracle.address,
            "tokens": {"WETH": self.weth.address, "USDC": self.usdc.address},
            "coin": "WETH",
            "router": self.dex.router.address,
            "quoter": self.dex.quoter.address,
            "sales": ["WETH USDC 500"],
        }


async def borrow(deployment: Lending, person: str, debt: int) -> None:
    """Supply 10 WETH and borrow dollars on it."""
    pool, weth = deployment.aave.pool, deployment.weth
    await weth.tx("mint", 10 * ETHER, sender=person)
    await weth.tx("approve", pool.address, MAX_UINT, sender=person)
    await pool.tx("supply", weth.address, 10 * ETHER, person, 0, sender=person)
    await pool.tx("borrow", deployment.usdc.address, debt * USD, 2, 0, person, sender=person)


async def lending(harness: EvmHarness) -> Lending:
    """Deploy Aave with a lender, and Uniswap with a pool at 1,750 dollars; ETH is at 2,000."""
    weth, usdc = await harness.token("WETH", 18), await harness.token("USDC", 6)
    aave = await deploy_aave(harness)
    feed = await harness.feed(2000 * 10**8)
    await list_reserve(harness, aave, weth, 18, feed, (8000, 8250, 10500))
    await list_reserve(harness, aave, usdc, 6, await harness.feed(10**8), (7500, 8000, 10400))
    await aave.configurator.tx("setReserveFlashLoaning", usdc.address, True)
    dex = await deploy_uniswap(harness, weth.address, CACHE / "npm")
    lender = harness.accounts[1]
    await usdc.tx("mint", 50_000_000 * USD, sender=lender)
    await usdc.tx("approve", aave.pool.address, MAX_UINT, sender=lender)
    await aave.pool.tx("supply", usdc.address, 50_000_000 * USD, lender, 0, sender=lender)
    await dex.add_pool((weth, usdc), (20_000 * ETHER, 20_000 * 1_750 * USD))
    return Lending(aave, dex, weth, usdc, feed)


async def fund(deployment: Lending, keeper: str) -> None:
    """Give a keeper dollars to repay with."""
    harness = deployment.usdc.chain
    await deployment.usdc.tx("mint", 100_000 * USD)
    await deployment.usdc.tx("transfer", keeper, 100_000 * USD, sender=harness.deployer)


@dataclass
class Bench:
    """An in-process venue runner on one chain, for one keeper."""

    harness: EvmHarness
    chain: EvmChain
    key: bytes
    keeper: str
    entries: list[Entry]

    @asynccontextmanager
    async def runner(
        self, section: dict[str, Any], mode: Mode, store: Store, **config: Any
    ) -> AsyncIterator[VenueRunner]:
        """Run a venue runner for the venue of a config section."""
        (spec,) = venues_of({"one": section}, "keeper.toml")
        raw = bytes.fromhex(self.keeper[2:])
        keys = {(CHAIN, SenderRole.URGENT): lambda: self.key}
        executor = Executor(TransactionLedger(store), {CHAIN: self.chain}, mode, keys, poll_s=0.02)
        home = config.pop("home", Path("/nowhere"))
        tools = RunnerServices(
            home, store, executor, raw, self.entries.append, Metrics(), {CHAIN: trio.Lock()}
        )
        venue = await open_venue(spec, self.chain, raw)
        target = config.pop("target", "policies.liquidation:Liquidation")
        policy = PolicySpec("liquidation", target, config, budget_ms=5_000)
        runner = VenueRunner("one", venue, 0, policy, tools)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(executor.run)
            nursery.start_soon(runner.run)
            yield runner
            nursery.cancel_scope.cancel()

    async def sent(self) -> int:
        """Return how many transactions the keeper's account has sent."""
        count = await self.harness.anvil.rpc.call(
            "eth_getTransactionCount", [self.keeper, "latest"]
        )
        return int(count, 16)

    async def blocks_until(self, condition: Callable[[], bool]) -> None:
        """Mine blocks until the condition holds."""
        with fail_after(60):
            while not condition():
                await self.harness.anvil.mine()
                await trio.sleep(0.05)


@asynccontextmanager
async def bench_of(binary: Path, **changes: tuple[str, ...]) -> AsyncIterator[Bench]:
    async with chain_of(binary, CHAIN, **changes) as anvil:
        chain = EvmChain(CHAIN, [anvil.url], DepthFinality(1), attempt_s=10)
        harness = EvmHarness(anvil)
        try:
            yield Bench(harness, chain, anvil.key(3), harness.accounts[3], [])
        finally:
            await chain.aclose()
