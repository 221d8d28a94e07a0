"""The limit of a pre-liquidation that the owner has authorized is the loan's threshold."""

from contextlib import asynccontextmanager

import pytest

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.devnet.hyperliquid.server import serve
from keeper.guard.setup.context import GuardContext
from keeper.transactions.sessions.session import open_session
from keeper.venues import morpho_api
from keeper.venues.deployments import section_of
from keeper.venues.loans import morpho_pre_liquidations
from keeper.venues.loans.configured import Markets
from keeper.venues.loans.market import read_position
from tests.integration.guard.borrower_home import (
    ONLY_THE_KEEPER_IS_MISSING,
    OWNER,
    borrower,
    stored,
    while_mining,
)
from tests.integration.guard.loaned_chains import prepared
from tests.integration.liquidator.morpho_markets import PRE_LIQUIDATION
from tests.support.chains.base_arbitrum_chains import BASE
from tests.support.guard.order_setup import keeper, send_as
from tests.support.guard.order_terms import raw
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.morpho_lists import morpho_lists
from tests.support.protocols.stand_in_tokens import compiled

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
SECTION = section_of("morpho_blue@base")
CONTRACT = SECTION["pre_liquidations"]
"""The stand-in is its own factory."""


@asynccontextmanager
async def loan(anvil_binary, tmp_path, monkeypatch):
    """Yield a loan of $10,000 against 10 ether, in a market of 86 % with a contract for 70 %."""
    monkeypatch.setattr(morpho_pre_liquidations, "SOURCE_TIMEOUT_S", 60)
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness = stage.harnesses[BASE]
        morpho = await deploy_morpho(
            harness, stage.usdc[BASE], stage.weth, 10**12, CACHE, at=SECTION["blue"]
        )
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(owner := harness.accounts[OWNER], 10 * ETHER, 10_000 * USD)
        source = PRE_LIQUIDATION.replace("return 8 * 10**17,", "return 7 * 10**17,")
        made = await harness.deploy(*compiled(source), SECTION["blue"], morpho.id, morpho.market)
        await harness.copy_to(made, CONTRACT, 12)
        yield stage, morpho, owner


async def test_orders_and_rescues_follow_the_limit(anvil_binary, tmp_path, monkeypatch):
    async with loan(anvil_binary, tmp_path, monkeypatch) as (stage, morpho, owner):
        home, lists = tmp_path / "home", morpho_lists([morpho.id], pre_liquidations=[CONTRACT])
        add = ("guard", "add", owner, "--key", tmp_path / "key")
        with serve(lambda *_: (200, lists)) as url:
            monkeypatch.setattr(morpho_api, "MORPHO_API", url)
            assert "pre-liquidation" not in await while_mining(stage, keeper, *add)
            (earlier,) = stored(home)

            await morpho.blue.tx("setAuthorization", CONTRACT, True, sender=owner)
            report = await while_mining(stage, keeper, "guard", "explain", owner)
            assert "with pre-liquidation at 70 %" in report
            assert "WETH at $1,428.57" in report
            assert not ONLY_THE_KEEPER_IS_MISSING.search(report), "the order acts too late"
            assert ONLY_THE_KEEPER_IS_MISSING.search(await while_mining(stage, keeper, *add))
            (order,) = stored(home)
            assert order.below_ppm == pytest.approx(earlier.below_ppm * 86 / 70, abs=2)

            await morpho.price(ETHER, 1_550 * USD)  # 1.085, and 1.333 by Morpho's own limit
            async with open_session(GuardContext(home).settings.endpoints) as session:
                context = GuardContext(home, lambda _: session)
                (call,) = (await context.inspect(prepared)).sends
                sender, rpc = "0x" + context.address.hex(), stage.harnesses[BASE].anvil.rpc
                await rpc.call("anvil_impersonateAccount", [sender])
                sent = {"to": "0x" + call.to.hex(), "data": "0x" + call.data.hex(), "value": "0x0"}
                await send_as(stage, sender, BASE, sent)
                await stage.harnesses[BASE].anvil.mine()
                (account,) = await context.inspect(_accounts)
                position = await context.position(account)
                others = Markets(context.settings, session.chains(), for_others=True)
                by_market = await read_position(others.get(account.venue), raw(owner))
        assert position.health_ppm == pytest.approx(1_500_000, rel=0.001)
        assert by_market.health_ppm == pytest.approx(1_500_000 * 86 / 70, rel=0.001)


async def _accounts(guard):
    return guard.accounts


async def test_without_the_api_events_show_the_contract_or_the_loan_is_degraded(
    anvil_binary, tmp_path, monkeypatch
):
    async def refused(*_):
        raise RemoteFault("the endpoint", Reason.ENDPOINT_DOWN, "the range is too wide")

    async with loan(anvil_binary, tmp_path, monkeypatch) as (stage, morpho, owner):
        await morpho.blue.tx("setAuthorization", CONTRACT, True, sender=owner)
        venue = f"--venue=morpho_blue@base/0x{morpho.id.hex()}"
        report = await while_mining(stage, keeper, "guard", "add", owner, venue)
        assert "with pre-liquidation at 70 %" in report
        monkeypatch.setattr(morpho_pre_liquidations, "all_logs_about", refused)
        report = await while_mining(stage, keeper, "guard", "explain", owner)
        assert "its pre-liquidations are unknown" in report
