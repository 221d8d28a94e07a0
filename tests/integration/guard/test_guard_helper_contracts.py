"""A live guard deploys its helper contracts, and no rescue depends on that."""

from contextlib import asynccontextmanager
from dataclasses import dataclass
from pathlib import Path

import pytest
import trio
from msgspec.structs import replace

from keeper.devnet.chains import free_port
from keeper.guard.loans import helper_contracts
from keeper.guard.orders.typed_data import contract_address
from keeper.guard.setup.context import GuardContext
from keeper.settings import config, keys
from keeper.settings.editing import change_settings
from keeper.settings.sections import Http
from keeper.standalone.node import StandaloneNode
from keeper.venues.close_contract import CREATE2_DEPLOYER
from keeper.venues.loans import repay_helper
from tests.integration.guard.guard_home import OWNER, create_home, keeper
from tests.support.protocols.lending import ETHER, USD, Lending, lending
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
PROXY, HELPER = "0x" + CREATE2_DEPLOYER.hex(), "0x" + repay_helper.helper_address().hex()


@dataclass
class Scene:
    """A loan of $12,000 against 10 ether, whose guard has gas and $20,000."""

    market: Lending
    home: Path
    owner: str
    account: str

    async def rpc(self, method, *params):
        return await self.market.harness.anvil.rpc.call(method, list(params))

    async def add(self, *options):
        await trio.to_thread.run_sync(
            keeper, self.home, "add", self.owner, "--venue=aave", *options
        )

    async def has_code(self, address):
        return await self.rpc("eth_getCode", address, "latest") != "0x"

    async def sent(self, block="latest"):
        return int(await self.rpc("eth_getTransactionCount", self.account, block), 16)

    async def is_rescued(self):
        return await self.market.aave.health(self.owner) > 1.4 * ETHER

    async def until(self, holds, *, mines=True):
        with fail_after(60):
            while not await holds():
                if mines:
                    await self.market.harness.anvil.mine()
                await trio.sleep(0.1)

    @asynccontextmanager
    async def running(self):
        settings = replace(config.load(self.home), http=Http(free_port()))
        node = StandaloneNode(settings, keys.load(settings.keys, "guard"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(node.run)
            yield node
            nursery.cancel_scope.cancel()


@pytest.fixture
async def scene(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setenv("KEEPER_PASSWORD", "guard")
    async with lending(anvil_binary) as market:
        owner, home = market.harness.accounts[OWNER], create_home(market, tmp_path / "home")
        await market.aave.borrow(owner, market.weth, 10 * ETHER, market.usdc, 12_000 * USD)
        file = home / "keeper.toml"
        file.write_text(file.read_text().partition("[venues.wrong]")[0] + "liquidate = false\n")
        change_settings(home, {"node": {"mode": "live"}})
        account = "0x" + GuardContext(home).address.hex()
        await market.harness.anvil.rpc.call("anvil_setBalance", [account, hex(ETHER)])
        await market.usdc.tx("mint", account, 20_000 * USD)
        yield Scene(market, home, owner, account)


async def test_a_repayment_goes_through_the_helper_that_the_guard_has_deployed(scene):
    await scene.add()
    async with scene.running():
        await scene.until(lambda: scene.has_code(HELPER))
        await scene.market.fall(1_580)
        await scene.until(scene.is_rescued)
    assert await scene.rpc("eth_getLogs", {"fromBlock": "0x0", "address": HELPER})
    assert await scene.sent() == 3, "the deployment, an approval and the repayment"


async def test_protect_is_deployed_for_the_guards_other_tokens(scene):
    await scene.market.weth.tx("mint", scene.account, ETHER)
    await scene.add("--keeper-funds=weth")
    async with scene.running():
        await scene.until(lambda: scene.has_code("0x" + contract_address().hex()))


async def test_a_rescue_does_not_wait_for_a_deployment_that_is_not_mined(scene):
    await scene.add()
    await scene.rpc("evm_setAutomine", False)

    async def has_pending(count):
        return await scene.sent("pending") == count

    async with scene.running():
        await scene.until(lambda: has_pending(1), mines=False)
        (pending,) = (await scene.rpc("txpool_content"))["pending"].values()
        raw = await scene.rpc("eth_getRawTransactionByHash", pending["0"]["hash"])
        await scene.rpc("anvil_dropTransaction", pending["0"]["hash"])
        feed = scene.market.feed
        fall = {"from": scene.market.harness.deployer, "to": feed.address}
        await scene.rpc(
            "eth_sendTransaction", fall | {"data": feed.data("set_answer", 1_580 * 10**8)}
        )
        await scene.market.harness.anvil.mine()
        await scene.rpc("eth_sendRawTransaction", raw)
        await scene.until(lambda: has_pending(3), mines=False)
        assert not await scene.has_code(HELPER)
        await scene.market.harness.anvil.mine()
        assert await scene.is_rescued()


async def test_a_lasting_failure_is_reported_and_the_guard_repays_directly(scene, monkeypatch):
    monkeypatch.setattr(helper_contracts, "LASTING_S", 0.1)
    await scene.rpc("anvil_setCode", PROXY, "0x")
    await scene.add()
    async with scene.running() as node:

        async def is_reported():
            return "lacks the deterministic deployment proxy" in str(node.guard.statuses())

        await scene.until(is_reported)
        await scene.market.fall(1_580)
        await scene.until(scene.is_rescued)
    assert await scene.sent() == 2, "an approval and the repayment"
