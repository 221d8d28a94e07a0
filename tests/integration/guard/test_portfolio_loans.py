"""The portfolio's readers against the real contracts of Aave v3 and Morpho Blue."""

import pytest

from keeper.devnet.hyperliquid.server import serve
from keeper.guard.portfolio import PortfolioOptions, fetch_portfolio
from keeper.venues.loans import market
from tests.support.protocols.lending import CACHE, ETHER, USD, lending
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.morpho_lists import morpho_lists

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def test_loans_agree_with_the_contracts(anvil_binary, monkeypatch):
    async with lending(anvil_binary) as env:
        anvil, aave, owner = env.harness.anvil, env.aave, env.harness.accounts[1]
        morpho = await deploy_morpho(env.harness, env.usdc, env.weth, 1_000_000 * USD, CACHE)
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(owner, 5 * ETHER, 4_300 * USD)
        await aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 12_000 * USD)
        common = {"chain": anvil.chain, "oracle": aave.oracle.address}
        sections = {
            "pool": {
                "kind": "aave_v3",
                "pool": aave.pool.address,
                "data": aave.data_provider.address,
                **common,
            },
            "blue": {"kind": "morpho_blue", "blue": morpho.blue.address, **common},
        }
        reads, read = [], market.read
        monkeypatch.setattr(market, "read", lambda *row: reads.append(1) or read(*row))
        with serve(lambda *_: (200, morpho_lists([bytes(32), morpho.id]))) as url:
            options = PortfolioOptions(
                list(sections), {"blue": url}, {anvil.chain: [anvil.url]}, sections=sections
            )
            portfolio = await fetch_portfolio(owner, options)
        assert portfolio.unknown == {}
        on_aave, on_morpho = portfolio.accounts
        assert float(1 / (1 - on_aave.distance)) == pytest.approx(await aave.health(owner) / ETHER)
        assert float(on_morpho.liquidation_price(on_morpho.holdings[0])) == pytest.approx(
            1_000, 1e-4
        )
        assert portfolio.to_json()["net_delta"][0]["size"] == "15"
        rates = await aave.data_provider.call("getReserveData", env.usdc.address)
        assert float(on_aave.holdings[1].yearly_rate) == pytest.approx(rates[6] / 10**27)
        assert portfolio.to_json()["carry"][0]["yearly_uusd"] < 0

        named = [f"blue/0x{morpho.id.hex()}"]
        options = PortfolioOptions(named, rpc={anvil.chain: [anvil.url]}, sections=sections)
        (lent,) = (await fetch_portfolio(env.harness.deployer, options)).accounts
        assert (lent.name, round(lent.equity)) == ("supplied", 1_000_000)

        saver = env.harness.accounts[2]
        await aave.lend(env.weth, 3 * ETHER, saver)
        await aave.pool.tx("setUserUseReserveAsCollateral", env.weth.address, False, sender=saver)
        options = PortfolioOptions(["pool"], rpc={anvil.chain: [anvil.url]}, sections=sections)
        for person, accounts, trips in ((saver, ["supplied"], 3), ("0x" + "12" * 20, [], 2)):
            reads.clear()
            portfolio = await fetch_portfolio(person, options)
            assert [account.name for account in portfolio.accounts] == accounts
            assert len(reads) == trips
            assert [row["size"] for row in portfolio.to_json()["net_delta"]] == ["3"] * len(
                accounts
            )
