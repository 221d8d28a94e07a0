"""The guard at Morpho Blue, unmodified: a part of a debt is repaid, then all of another."""

from pathlib import Path

import pytest
import trio

from keeper.common.storage.store import Store
from keeper.guard.rescue import GuardedAccount, GuardSettings, RescueMethod, RescueState
from keeper.guard.store import GuardStore
from keeper.venues.loans.market import read_position
from keeper.venues.loans.morpho_blue import MorphoMarket
from keeper.venues.morpho_blue.section import MorphoSpec
from keeper.venues.swaps import uniswap_v3
from tests.support.guard.chains import KEEPER, closed, guard_of, mine, until
from tests.support.protocols.lending import CACHE, ETHER, USD, lending
from tests.support.protocols.morpho import deploy_morpho

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
PART, WHOLE = 1_600_000, 10**18
"""Target health factors; the second can be reached only without debt."""


async def test_debts_are_repaid_in_part_and_whole(anvil_binary: Path, tmp_path: Path) -> None:
    async with lending(anvil_binary) as env, trio.open_nursery() as nursery:
        anvil, accounts = env.harness.anvil, env.harness.accounts
        morpho = await deploy_morpho(env.harness, env.usdc, env.weth, 20_000_000 * USD, CACHE)
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(accounts[1], 10 * ETHER, 12_000 * USD)
        await morpho.borrow(accounts[2], ETHER // 2, 600 * USD)
        await env.usdc.tx("mint", accounts[KEEPER], 5_000 * USD)
        book = GuardStore(store := Store(tmp_path / "keeper.db"))
        name = f"blue/0x{morpho.id.hex()}"
        first, small = (
            GuardedAccount(
                bytes.fromhex(address[2:]), name, GuardSettings(1_250_000, target, 10**12)
            )
            for address, target in zip(accounts[1:3], (PART, WHOLE), strict=True)
        )
        dex = uniswap_v3.Dex(anvil.chain, env.dex.router02.raw, env.dex.quoter.raw)
        spec = MorphoSpec(morpho.blue.raw, env.aave.oracle.raw, env.weth.raw, b"", dex)
        book.save_account(first)
        guard, executor, chains = guard_of(
            env, {}, (), book, store, market=lambda chain: MorphoMarket(chain, spec, morpho.id)
        )
        market = MorphoMarket(chains[anvil.chain], spec, morpho.id)
        position = await read_position(market, first.owner)
        assert position.health_ppm // 1_000 == 1_433
        assert [token.symbol for token in (*position.debts, *position.collaterals)] == [
            "USDC",
            "WETH",
        ]
        assert position.collaterals[0].value == 20_000 * USD
        assert position.collaterals[0].threshold_ppm == 860_000
        nursery.start_soon(mine, anvil)
        nursery.start_soon(executor.run)
        nursery.start_soon(guard.run)
        await morpho.price(ETHER, 1_700 * USD)  # 1.218
        (done,) = await until(book, 1)
        assert (done.method, done.state) == (RescueMethod.REPAY, RescueState.DONE), done
        health = (await read_position(market, first.owner)).health_ppm
        assert 1_590_000 < health < 1_610_000
        book.save_account(small)
        done = (await until(book, 2))[1]
        assert (done.method, done.state) == (RescueMethod.REPAY, RescueState.DONE), done
        assert (await morpho.blue.call("position", morpho.id, accounts[2]))[1] == 0, (
            "no share is left"
        )
        nursery.cancel_scope.cancel()
    await closed(chains)
