"""The tutorial "Your first liquidation", command by command, on unmodified Aave v3."""

import json
import re

import pytest
import trio

from keeper.devnet.cluster import KeeperProcess
from keeper.devnet.contract_harness import MAX_UINT
from tests.support.anvil import anvil_binary
from tests.support.liquidator.new_user import PASSWORD, ROOT, newcomer
from tests.support.protocols.lending import ETHER, USD
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
__all__ = ["anvil_binary"]
PAGE = (ROOT / "docs/tutorials/first-liquidation.md").read_text(encoding="utf-8")


async def test_the_tutorial_leads_to_a_paid_liquidation(anvil_binary, tmp_path, monkeypatch):
    commands = "".join(re.findall(r"```sh\n(.*?)```", PAGE, re.DOTALL)).splitlines()
    init, add, run, status, report, export, go_live, withdraw = commands
    assert run == "keeper run --home ~/keeper"
    monkeypatch.setenv("KEEPER_PASSWORD", PASSWORD)
    async with newcomer(anvil_binary, tmp_path) as user:
        market, anvil = user.made, user.made.harness.anvil
        keeper = KeeperProcess(0, tmp_path / "keeper", user.port, 0)

        async def until(holds):
            with fail_after(60):
                while not holds(((await keeper.status() or {}).get("desks") or [{}])[0]):
                    await anvil.mine()
                    await trio.sleep(0.1)

        address = re.findall(
            "0x[0-9a-fA-F]{40}", await user.types(user.init(init) + " --quick-keys")
        )[0]
        assert re.search(
            r"about \d+\s+RPC\s+calls", await user.types(f"{add} --set poll_s=0.1 --set events_s=1")
        )
        try:
            await keeper.start()
            await until(lambda venue: venue.get("acts") == {"recorded": 1})
            assert "1 borrower known" in await user.types(status)
            await market.usdc.tx("mint", market.harness.deployer, 10**6 * USD)
            await market.usdc.tx("approve", market.aave.pool.address, MAX_UINT)
            await anvil.rpc.call("evm_increaseTime", [2])  # the rival is slow
            await anvil.mine(2)
            pair, first = (market.weth.address, market.usdc.address), market.harness.accounts[2]
            await market.aave.pool.tx("liquidationCall", *pair, first, 7_000 * USD, False)
            await until(lambda venue: venue["scoreboard"]["liquidations"])
            assert "this keeper: 1 earlier" in " ".join((await user.types(report)).split())
            await user.types(export)
            assert "File exists" in await user.types(export, fails=True)
            await keeper.stop()

            second = market.harness.accounts[3]
            await market.aave.borrow(second, market.weth, 10 * ETHER, market.usdc, 15_000 * USD)
            with (tmp_path / "borrowers.csv").open("a") as file:
                file.write(f"{second}\n{market.harness.accounts[4]}\n")
            imported = json.loads(await user.types(export.replace("export", "import") + " --json"))
            assert (imported["listed"], imported["with_debt"], imported["without_debt"]) == (
                3,
                2,
                1,
            )

            (tmp_path / "tokens.csv").write_text(market.weth.address)
            wrong_list = "keeper venue import base ~/tokens.csv --home ~/keeper --complete-to 1"
            assert "no listed position has debt" in await user.types(wrong_list, fails=True)

            # The user goes live without gas and without the helper contract.
            await user.types(go_live)
            assert 'liquidation = "closer"' in (keeper.home / "keeper.toml").read_text()
            await keeper.start()
            await until(lambda venue: f"for gas to {address.lower()}" in venue.get("trouble", ""))
            with fail_after(60):
                while "gas" not in dict((await keeper.status())["health"]["reasons"]):
                    await anvil.mine()
                    await trio.sleep(0.1)

            await anvil.rpc.call("anvil_setBalance", [address, hex(ETHER)])
            await until(lambda venue: venue.get("notes") == "")
            await market.fall(1_790)
            await until(lambda venue: venue.get("acts", {}).get("succeeded"))
        finally:
            await keeper.stop()
        profit, wallet = await market.usdc.call("balanceOf", address), market.harness.accounts[5]
        assert profit > 250 * USD
        await user.types(withdraw.replace("0xYOUR_WALLET", wallet) + " --unused-receiver --yes")
        assert await market.usdc.call("balanceOf", wallet) == profit
