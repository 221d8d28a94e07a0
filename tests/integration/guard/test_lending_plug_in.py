"""The plug-in of docs/examples/venus guards a loan on Venus's contracts, in a whole keeper."""

import json
from importlib import import_module

import pytest
import trio
from eth_utils.address import to_checksum_address
from msgspec.structs import replace
from typer.testing import CliRunner

from keeper.chain.evm import codec
from keeper.cli.main import app
from keeper.devnet.chains import free_port
from keeper.devnet.contract_harness import ContractHarness
from keeper.settings import config, keys
from keeper.settings import home as home_folder
from keeper.settings.sections import Http
from keeper.standalone.node import StandaloneNode
from keeper.transactions.request import SenderRole
from keeper.transactions.signing.accounts import sender_for
from keeper.venues.loans import repay_helper
from p2p.frost.keyfile import TEST_KDF_COST
from tests.support.anvil import chain_of
from tests.support.protocols.lending import CACHE, ETHER, USD, fetched
from tests.support.protocols.venus import artifacts, deploy_venus, installed_example
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


@pytest.fixture
def _installed(tmp_path):
    with installed_example(tmp_path / "site"):
        yield


@pytest.mark.usefixtures("_installed")
async def test_a_plug_in_serves_the_guard_the_portfolio_and_the_wallet(anvil_binary, tmp_path):
    with fetched():
        compiled = artifacts(CACHE)
    async with chain_of(anvil_binary) as anvil:
        harness, home = ContractHarness(anvil), tmp_path / "home"
        venus, owner = await deploy_venus(harness, compiled), harness.accounts[1]
        weth, usdc = await harness.token("WETH", 18), await harness.token("USDC", 6)
        v_weth, v_usdc = await venus.list_market(weth, 2_000), await venus.list_market(usdc, 1)
        await venus.supply(harness.deployer, usdc, 1_000_000 * USD)
        await venus.supply(owner, weth, 10 * ETHER)
        await v_usdc.tx("borrow", 12_000 * USD, sender=owner)
        helper = repay_helper.deploy_call(anvil.chain)  # it is of no use here, and must not disturb
        await harness.send("0x" + helper.to.hex(), "0x" + helper.data.hex())
        home_folder.create(
            home, None, {anvil.chain: (anvil.url,)}, "guard",
            mode="live", p2p_port=None, http_port=free_port(), work=TEST_KDF_COST,
        )  # fmt: skip
        path = home / "keeper.toml"
        path.write_text(
            f'{path.read_text()}\n[venues.venus]\nkind = "venus"\nchain = {anvil.chain}\n'
            f'comptroller = "{venus.comptroller.address}"\nnative_market = "{v_weth.address}"\n'
            "liquidate = false\n"
        )

        async def keeper(line):
            arguments = [*line.split(), "--home", str(home), "--json"]
            done = await trio.to_thread.run_sync(
                lambda: CliRunner().invoke(app, arguments, env={"KEEPER_PASSWORD": "guard"})
            )
            assert done.exit_code == 0, (done.output, done.exception)
            return json.loads(done.stdout)

        async def health():
            """By the comptroller's own calculation."""
            _, surplus, shortfall = await venus.comptroller.call("getAccountLiquidity", owner)
            debt = await v_usdc.call("borrowBalanceStored", owner) * ETHER // USD
            return 1 + (surplus - shortfall) / debt

        (loan,) = (await keeper(f"portfolio {owner} --venue venus"))["accounts"]
        assert loan["positions"][0]["liquidation_price"] == "1500"  # 12,000 / (10 · 80 %)
        assert 1e6 / (1e6 - loan["distance_ppm"]) == pytest.approx(await health())
        await keeper(f"guard add {owner}")
        settings = replace(config.load(home), http=Http(free_port()))
        own_keys = keys.load(settings.keys, "guard")
        wallet = to_checksum_address(sender_for(own_keys, SenderRole.SETTLEMENT).address)
        await anvil.rpc.call("anvil_setBalance", [wallet, hex(ETHER)])
        await usdc.tx("mint", wallet, 20_000 * USD)
        assert usdc.address.lower() in json.dumps(await keeper("wallet balances")).lower()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(StandaloneNode(settings, own_keys).run)
            await venus.price(weth, 1_600)
            with fail_after(60):
                while await health() < 1.49:
                    await anvil.mine()
                    await trio.sleep(0.2)
            nursery.cancel_scope.cancel()
        assert await health() == pytest.approx(1.5, abs=0.01)
        assert await usdc.call("balanceOf", wallet) == pytest.approx(16_533 * USD, rel=0.01)
        assert await usdc.call("allowance", wallet, v_usdc.address) == 0

        await venus.price(weth, 1_000)
        await usdc.tx("mint", harness.deployer, 100 * USD)
        receipt = await v_usdc.tx("liquidateBorrow", owner, 100 * USD, v_weth.address)
        raw = await anvil.rpc.call(
            "eth_getTransactionReceipt", [receipt["transactionHash"].to_0x_hex()]
        )
        market = import_module("flowkeeper_venus").VenusMarket
        logs = codec.logs(anvil.chain, raw["logs"])
        (event,) = (log for log in logs if log.topics[0] == market.liquidation_topic)
        assert (event.address, market.liquidated(None, event)) == (
            v_usdc.raw,
            bytes.fromhex(owner[2:]),
        )
