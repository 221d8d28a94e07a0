"""SparkLend is a fork of Aave v3.0: its entry in the deployments table, and the guard on it.

npm has no package of it. Its liquidations, and what we read of it, are those of `@aave/core-v3`
1.19.3, from which it is forked (sparkdotfi/sparklend-v1-core); so these contracts stand in for it.
"""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.common.storage.store import Store
from keeper.devnet.contract_harness import Contract, ContractHarness
from keeper.devnet.protocols.uniswap import deploy_uniswap
from keeper.guard.rescue import GuardedAccount, GuardSettings, RescueMethod, RescueState
from keeper.guard.store import GuardStore
from keeper.venues.deployments import known_deployments
from tests.support.anvil import chain_of
from tests.support.guard.chains import (
    KEEPER,
    closed,
    guard_of,
    inspected,
    mine,
    order_of,
    signed_by,
    until,
)
from tests.support.liquidator.venue_runner import CHAIN, ME, Keeper
from tests.support.policies.contracts import (
    AAVE,
    CACHE,
    MAX_UINT,
    ZERO_ADDRESS,
    EvmHarness,
    deploy_aave,
    list_reserve,
)
from tests.support.protocols.lending import E8, ETHER, USD

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
OWNER = 2


@asynccontextmanager
async def spark(binary: Path) -> AsyncIterator[Keeper]:
    """Run a chain with such a pool, wstETH in an eMode with WETH, and a keeper beside it."""
    async with chain_of(binary, CHAIN) as anvil:
        harness, plain = EvmHarness(anvil), ContractHarness(anvil)
        aave = await deploy_aave(harness)
        tokens = {}
        for name, decimals, dollars in (("WETH", 18, 2_000), ("wstETH", 18, 2_400), ("USDC", 6, 1)):
            token = tokens[name] = await plain.token(name, decimals)
            feed = await plain.feed(dollars * E8)
            await list_reserve(harness, aave, token, decimals, feed, (8_000, 8_250, 10_500))
            await aave.configurator.tx("setReserveFlashLoaning", token.address, True)
            await aave.configurator.tx("setLiquidationProtocolFee", token.address, 1_000)
            tokens[name + " feed"] = feed
            many = 50_000_000 * 10**decimals // dollars
            await token.tx("mint", harness.deployer, many)
            await token.tx("approve", aave.pool.address, MAX_UINT)
            await aave.pool.tx("supply", token.address, many, harness.deployer, 0)
        setter = aave.configurator
        await setter.tx("setEModeCategory", 1, 9_000, 9_300, 10_100, ZERO_ADDRESS, "ether")
        for name in ("WETH", "wstETH"):
            await setter.tx("setAssetEModeCategory", tokens[name].address, 1)
        dex = await deploy_uniswap(plain, tokens["WETH"].address, CACHE)
        await dex.add_pool((tokens["wstETH"], tokens["WETH"]), (50_000 * ETHER, 60_000 * ETHER))
        await dex.add_pool((tokens["USDC"], tokens["WETH"]), (20_000_000 * USD, 10_000 * ETHER))
        chain = EvmChain(CHAIN, [anvil.url], DepthFinality(1), attempt_s=20)
        market: Any = SimpleNamespace(harness=plain, aave=aave, dex=dex, tokens=tokens)
        market.weth, market.usdc = tokens["WETH"], tokens["USDC"]
        try:
            yield Keeper(market, chain, bytes.fromhex(harness.accounts[ME][2:]), anvil.key(ME))
        finally:
            await chain.aclose()


async def loop(keeper: Keeper) -> str:
    """Let somebody borrow ether on staked ether, in their eMode, at a health of 1.02."""
    market: Any = keeper.made
    pool, held, borrower = market.aave.pool, market.tokens["wstETH"], market.harness.accounts[OWNER]
    await held.tx("mint", borrower, 100 * ETHER)
    await held.tx("approve", pool.address, MAX_UINT, sender=borrower)
    await pool.tx("supply", held.address, 100 * ETHER, borrower, 0, sender=borrower)
    await pool.tx("setUserEMode", 1, sender=borrower)
    owed = 10_794 * ETHER // 100
    await pool.tx("borrow", market.tokens["WETH"].address, owed, 2, 0, borrower, sender=borrower)
    return str(borrower)


async def fall(keeper: Keeper, percent: int) -> None:
    """Let staked ether lose against ether."""
    market: Any = keeper.made
    price = 2_400 * (100 - percent) // 100
    await market.tokens["wstETH feed"].tx("set_answer", price * E8)
    await market.dex.move(market.tokens["wstETH"], market.tokens["WETH"], (2_000, price))


async def share_of(keeper: Keeper, token: Any) -> Contract:
    """Return the aToken of a reserve."""
    market: Any = keeper.made
    where = (await market.aave.pool.call("getReserveData", token.address))[8]
    path = "artifacts/contracts/protocol/tokenization/AToken.sol/AToken.json"
    return EvmHarness(market.harness.anvil).at(AAVE, path, where)


async def test_the_guard_repays_and_unwinds_on_spark(anvil_binary: Path, tmp_path: Path) -> None:
    async with spark(anvil_binary) as keeper, trio.open_nursery() as nursery:
        market: Any = keeper.made
        staked, ether, harness = market.tokens["wstETH"], market.tokens["WETH"], market.harness
        borrower = await loop(keeper)
        market.aave.a_token = partial(share_of, keeper)
        await ether.tx("mint", harness.accounts[KEEPER], ETHER)
        book = GuardStore(store := Store(tmp_path / "keeper.db"))
        guarded = GuardedAccount(
            bytes.fromhex(borrower[2:]), "aave", GuardSettings(1_005_000, 1_030_000, 10**12)
        )
        book.save_account(guarded)
        unwind = await harness.deploy_own("UnwindV2", market.aave.pool.address)
        wanted = {"collateral": staked.raw, "debt": ether.raw}
        order = order_of(market, OWNER, **wanted)
        book.save_order(guarded, await signed_by(market, OWNER, order, unwind, staked))
        guard, executor, chains = guard_of(market, {}, (), book, store)
        found = (await inspected(guard)).state
        assert found.collaterals[0].threshold_ppm == 930_000, "that of its eMode"
        assert found.penalty_ppm == 10_000
        nursery.start_soon(mine, harness.anvil)
        nursery.start_soon(executor.run)
        nursery.start_soon(guard.run)
        await fall(keeper, 3)
        first, second = (await until(book, 2))[:2]
        assert (first.method, first.state) == (RescueMethod.REPAY, RescueState.DONE), first
        assert (second.method, second.state) == (RescueMethod.UNWIND, RescueState.DONE), second
        assert (await market.aave.pool.call("getUserAccountData", borrower))[5] > 1.025 * ETHER
        nursery.cancel_scope.cancel()
    await closed(chains)


async def test_spark_is_liquidated_by_the_rules_of_aave_v3_0(anvil_binary: Path) -> None:
    async with spark(anvil_binary) as keeper:
        market: Any = keeper.made
        await keeper.helper()
        borrower = await loop(keeper)
        await fall(keeper, 4)
        row = keeper.section(tokens={"WETH": market.tokens["WETH"].address}, first_block=0)
        assert row.keys() | {"morpho"} == known_deployments()["aave_v3@spark"].keys() | {"kind"}
        async with keeper.runner(row) as runner:
            await keeper.mine_until(lambda: bool(runner.ended))
            assert runner.ended == {"succeeded": 1}, runner.status()
            assert runner.predicted > 100 * USD
            assert abs(runner.realised - runner.predicted) * 100 <= runner.predicted, (
                runner.status()
            )
        assert (await market.aave.pool.call("getUserAccountData", borrower))[5] > ETHER
