"""`keeper bridge` and `keeper wallet` on two local chains with the IDs of Base and Arbitrum."""

import json
import re
from contextlib import closing
from pathlib import Path

import pytest
import trio
from eth_account import Account
from typer.testing import CliRunner

from keeper.bridges import known
from keeper.bridges.port import Crossing
from keeper.cli.bridge import transfer
from keeper.cli.main import app
from keeper.common.errors import LocalError
from keeper.common.units import symbol
from keeper.devnet.chains import free_port
from keeper.devnet.contract_harness import ContractHarness
from keeper.devnet.services.cctp_attester import CctpAttester
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.guard.wiring import open_store
from keeper.settings import config
from keeper.settings.home import write_settings
from tests.support.anvil import chain_of
from tests.support.bridges.across import deploy_across, fill, spoke
from tests.support.protocols.lending import ETHER, USD

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
BASE, ARBITRUM, ATTESTER = 8453, 42161, 7
OUTSIDE = "0x" + "12" * 20


class Withheld(dict):
    """Attestations that the service records but does not serve."""

    def get(self, _transaction):
        return None


@pytest.fixture
def run(tmp_path, monkeypatch):
    """Return a function that runs a command in the default home."""
    monkeypatch.setattr(transfer, "POLL_S", 0.1)
    env = {"KEEPER_HOME": str(tmp_path / "home"), "KEEPER_PASSWORD": "secret", "COLUMNS": "400"}

    async def command(*arguments, typed=None):
        done = await trio.to_thread.run_sync(lambda: CliRunner().invoke(app, arguments, typed, env))
        if isinstance(done.exception, LocalError):
            return f"error: {done.exception}"
        assert done.exception is None or isinstance(done.exception, SystemExit), done.exception
        return json.loads(done.stdout) if "--json" in arguments else done.output

    return command


async def init(run, harnesses):
    rpc = (
        f"--rpc={name}={harness.anvil.url}"
        for name, harness in zip(("base", "arbitrum"), harnesses, strict=True)
    )
    return await run("init", "--standalone", "--quick-keys", *rpc)


async def give_gas(harness, account):
    await harness.anvil.rpc.call("anvil_setBalance", [account, hex(ETHER)])
    await harness.anvil.mine()


async def test_usdc_is_bridged_withdrawn_and_its_key_exported(
    anvil_binary: Path, tmp_path: Path, run
) -> None:
    async with (
        chain_of(anvil_binary, BASE) as base,
        chain_of(anvil_binary, ARBITRUM) as arbitrum,
        trio.open_nursery() as nursery,
    ):
        harnesses, port = (ContractHarness(base), ContractHarness(arbitrum)), free_port()
        assert "CCTP for USDC" in await init(run, harnesses)
        add = ("bridge", "add", "--service", f"http://127.0.0.1:{port}")
        assert "not CCTP v2 contracts" in await run(*add)

        # The stand-in is one contract, at the public address of the messenger.
        messenger, usdc, places = known.table()["cctp"]["messenger"], {}, {}
        for harness, remote in zip(harnesses, (3, 6), strict=True):
            chain = harness.anvil.chain
            token = "0x" + known.tokens(chain)["USDC"].hex()
            usdc[chain] = await harness.copy_to(await harness.token("USDC", 6), token)
            domain = known.cctp_domain(chain)
            cctp = await harness.deploy_own("DevCctp", domain, token, harness.accounts[ATTESTER])
            places[domain] = await harness.copy_to(cctp, messenger)
            await places[domain].tx(
                "addRemoteTokenMessenger", remote, bytes(12) + places[domain].raw
            )
        path = tmp_path / "home/keeper.toml"
        write_settings(
            path, path.read_text().replace(known.table()["cctp"]["transmitter"], messenger)
        )
        assert "Wrote [bridges.usdc_cctp]" in await run(*add)
        await run("bridge", "add", "--fee-ppm", "500")
        row = config.load(path.parent).bridges["usdc_cctp"]
        assert (row["fee_ppm"], row["service"]) == (500, add[-1])

        circle = CctpAttester(base.key(ATTESTER), places, status=403)
        await nursery.start(circle.run, port)
        guard = (await run("wallet", "balances", "--json"))[0]["address"]
        await usdc[ARBITRUM].tx("mint", guard, 1_000 * USD)
        assert "on arbitrum (42161), as gas for withdrawing" in await run("wallet", "balances")
        assert "sent no transaction" in await run("wallet", "withdraw", OUTSIDE, "--yes")
        withdraw = ("wallet", "withdraw", OUTSIDE, "--unused-receiver")
        assert "lacks" in (await run(*withdraw, "--yes", "--json"))[0]["error"]
        await give_gas(harnesses[1], guard)
        test = ("bridge", "test", "--from", "arbitrum", "--to", "8453", "--yes")
        assert "HTTP 403" in await run(*test)
        circle.status = 200
        assert "on base (8453) to deliver" in await run(*test)
        await give_gas(harnesses[0], guard)
        assert [row["usable"] for row in await run("bridge", "list", "--json")] == [True, True]
        assert "has 1000 USDC there, not 2000" in await run(*test, "--amount", "2,000")
        assert await usdc[ARBITRUM].call("balanceOf", guard) == 1_000 * USD

        circle.attested = Withheld(circle.attested)
        assert "has not arrived after 1 s" in await run(*test, "--timeout", "1")
        circle.attested = dict(circle.attested)
        assert (await run(*test, "--json"))["amount"] == "1"
        assert await usdc[ARBITRUM].call("balanceOf", guard) == 999 * USD, "it was sent once"
        assert await usdc[BASE].call("balanceOf", guard) == USD - 100

        assert "exactly one balance" in await run(*withdraw, "--token", "usdc", "--amount", "1")
        assert "is a token" in await run("wallet", "withdraw", usdc[BASE].address, "--yes")
        safe = "0x" + "5a" * 20
        await harnesses[0].anvil.rpc.call("anvil_setCode", [safe, "0x00"])
        assert "does not exist on" in await run("wallet", "withdraw", safe, "--yes")
        assert await usdc[BASE].call("balanceOf", safe) == 0
        assert "Aborted" in await run(*withdraw, typed="n\n")
        await run(
            *withdraw, "--token", "usdc", "--chain", "arbitrum", "--amount", "0.5", typed="y\n"
        )
        assert await usdc[ARBITRUM].call("balanceOf", OUTSIDE) == USD // 2

        # The guard was stopped, and its account removed, before it delivered a transfer.
        crossing = Crossing(ARBITRUM, BASE, symbol("USDC"))
        sent = Rescue(
            bytes(32),
            bytes(32),
            RescueMethod.TRANSFER,
            2_229 * USD,
            0,
            "",
            0,
            30,
            crossing=crossing,
        )
        with closing(open_store(config.load(path.parent))) as store:
            store.save([sent])
            warning = "$2,229 is still in a bridge to base (8453)"
            assert warning in await run("wallet", "balances")
            listed = await run(*withdraw, typed="n\n")
            assert warning in listed
            assert re.findall(r"guard  (\w+) .*  native", listed) == ["arbitrum"]
            listed = await run(*withdraw, "--token", "native", typed="n\n")
            assert re.findall(r"guard  (\w+) .*  native", listed) == ["base", "arbitrum"]
            store.save([sent.changed(delivered=True)])
        assert [row["error"] for row in await run(*withdraw, "--yes", "--json")] == [""] * 4
        assert await usdc[ARBITRUM].call("balanceOf", OUTSIDE) == 999 * USD
        for row in await run("wallet", "balances", "--json"):
            assert (row["tokens"], row["native_wei"] < ETHER // 1_000) == ([], True)
        nursery.cancel_scope.cancel()

    keystore = tmp_path / "guard.json"
    assert guard in await run("wallet", "export", str(keystore), typed="other\nother\n")
    stored = json.loads(keystore.read_text())
    assert (stored["version"], keystore.stat().st_mode & 0o777) == (3, 0o600)
    assert Account.from_key(Account.decrypt(stored, "other")).address == guard
    assert "the file exists" in await run("wallet", "export", str(keystore))


async def test_weth_arrives_over_across_as_weth(anvil_binary: Path, tmp_path: Path, run) -> None:
    async with chain_of(anvil_binary, BASE) as base, chain_of(anvil_binary, ARBITRUM) as arbitrum:
        here, there = ContractHarness(base), ContractHarness(arbitrum)
        await init(run, (here, there))
        pools, handler = (
            (await spoke(here), await spoke(there)),
            await deploy_across(here, "MulticallHandler"),
        )
        wrapped, token = await pools[0].call("wrappedNativeToken"), await there.token("WETH", 18)
        weth = await here.copy_to(
            await here.token("WETH", 18), wrapped
        )  # a WETH that can be minted
        path = tmp_path / "home/keeper.toml"
        path.write_text(
            path.read_text().partition("[bridges.usdc_cctp]")[0]
            + f"""
[bridges.weth]
kind = "across"
asset = "WETH"
fee_ppm = 1000
p95_s = 30
chains.{ARBITRUM} = {{ pool = "{pools[1].address}", token = "{token.address}" }}
[bridges.weth.chains.{BASE}]
pool = "{pools[0].address}"
token = "{wrapped}"
"""
        )
        guard = (await run("wallet", "balances", "--json"))[0]["address"]
        await token.tx("mint", guard, ETHER)
        await give_gas(there, guard)
        test = ("bridge", "test", "--from", "arbitrum", "--to", "base", "--yes")
        assert "as the native token" in await run(*test)
        path.write_text(path.read_text() + f'handler = "{handler.address}"\n')
        async with trio.open_nursery() as nursery:
            nursery.start_soon(fill, there, pools[1], pools[0], weth, here.accounts[5])
            assert "The transfer arrived" in await run(*test)
        assert await weth.call("balanceOf", guard) == 999 * 10**12
