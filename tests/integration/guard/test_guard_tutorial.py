"""Run docs/tutorials/guard-a-position.md command by command, behind free RPC plans."""

import json
import re
import shlex
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from string import Template

import pytest
import trio

from keeper.chain.gas_estimates import GasEstimates
from keeper.common.chains.facts import FACTS
from keeper.common.hashing import type_hash
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import KeeperProcess
from keeper.devnet.contract_harness import automining
from keeper.devnet.flaky_rpc.profile import load
from keeper.devnet.flaky_rpc.provider import Provider, serve
from keeper.guard.orders.calls import contract_address
from keeper.guard.setup.context import GuardContext
from keeper.node.doctor.accounts import grade_gas
from keeper.settings import config
from keeper.web.client import request
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE, staged
from tests.support.guard.order_setup import browser_wallet, keeper, printed_json, with_page
from tests.support.pages.browser import chromium
from tests.support.protocols.lending import ETHER, USD
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
ROOT = Path(__file__).parents[3]
PAGE, README = (
    (ROOT / name).read_text(encoding="utf-8")
    for name in ("docs/tutorials/guard-a-position.md", "README.md")
)
OWNER, TRANSFER = 1, type_hash("Transfer(address,address,uint256)")


def commands(text, language):
    blocks = re.findall(rf"```{language}\n(keeper .*?)```", text, re.DOTALL)
    return [line.partition("  #")[0].strip() for block in blocks for line in block.splitlines()]


def test_three_commands_and_2000_words_lead_from_the_readme_to_a_protected_loan():
    assert "(docs/tutorials/guard-a-position.md)" in README
    assert commands(PAGE, "sh")[2] == "keeper run"
    assert len(README.split()) + len(PAGE.split()) <= 2_000


async def until(condition):
    with fail_after(60):
        while not await condition():  # noqa: ASYNC110 polls another process
            await trio.sleep(0.2)


@pytest.mark.fresh_processes
async def test_the_tutorial_guards_a_loan_with_funds_from_another_chain(
    anvil_binary: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    home, port, inbox, lines = tmp_path / "home", free_port(), [], commands(PAGE, "sh")
    for name, value in (("KEEPER_HOME", home), ("KEEPER_PASSWORD", "secret"), ("COLUMNS", 400)):
        monkeypatch.setenv(name, str(value))

    async def receive(stream):
        data = b""
        while not (data.endswith(b"}") or (data.startswith(b"GET") and b"\r\n\r\n" in data)):
            data += await stream.receive_some()
        inbox.append(data.decode())
        await stream.send_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")

    async with staged(anvil_binary) as stage, AsyncExitStack() as stack:
        base, usdc = stage.harnesses[BASE], stage.usdc
        borrower, wallet = base.accounts[OWNER], browser_wallet(stage, OWNER)
        async with automining(base.anvil):
            await stage.aave.borrow(borrower, stage.weth, 10 * ETHER, usdc[BASE], 12_000 * USD)
            await usdc[BASE].tx("transfer", base.deployer, 12_000 * USD, sender=borrower)
        await usdc[ARBITRUM].tx("mint", borrower, 8_000 * USD)
        values = {"BORROWER": borrower}
        for name, chain, plan in (("BASE", BASE, "alchemy"), ("ARBITRUM", ARBITRUM, "infura")):
            provider = Provider(load(f"{plan}-free").scaled(600), stage.harnesses[chain].anvil.rpc)
            values[f"{name}_RPC"] = await stack.enter_async_context(serve(provider))
        nursery = await stack.enter_async_context(trio.open_nursery())
        browser = stack.enter_context(chromium(tmp_path))

        async def step(expected, *more, run=keeper):
            line = lines.pop(0)
            assert line.startswith(f"keeper {expected}")
            output = await run(*shlex.split(Template(line).substitute(values))[1:], *more)
            assert "error: " not in output
            return output

        def confirm_all(url):
            browser.look(1_100)
            wallet.open(browser, url)
            shown.append(browser.text("main"))
            browser.picture(tmp_path / f"wallet-{len(shown)}.png")
            wallet.answer_until(browser, "Done.")

        shown, in_browser = [], partial(with_page, confirm_all)
        await step("init", "--quick-keys", "--http-port", port)
        stage.localize(home)
        assert "unprotected: no keeper is running" in await step("guard add", run=in_browser)
        for text in ("12,000 USDC against 10 WETH", "USDC on Arbitrum", "at most $16.80"):
            assert text in shown[0]
        assert config.load(home).venues["base"]["liquidate"] is False
        for token in usdc.values():
            assert await token.call("allowance", borrower, contract_address()) == 12_000 * USD
        assert (await keeper("guard", "rehearse", borrower)).count("works") == 1
        for row in printed_json(await keeper("wallet", "balances", "--json")):
            if row["gas_for"]:
                facts, wei = FACTS[row["chain"]], row["gas_recommended_wei"]
                assert row["gas_missing_wei"] < wei / 10, "the page asked for the advised gas"
                price, units = facts.calm_fee + facts.calm_tip, GasEstimates().largest(row["chain"])
                assert not grade_gas(row["chain"], "", bytes(20), wei, price, True, units).remedy

        hook = free_port()
        await nursery.start(partial(trio.serve_tcp, receive, hook, host="127.0.0.1"))
        (notify,) = re.findall(r"```toml\n(.*?)```", PAGE, re.DOTALL)
        notify = notify.replace("tgram://TOKEN/CHAT", f"json://127.0.0.1:{hook}")
        notify = notify.replace("https://monitor.example", f"http://127.0.0.1:{hook}")
        with (home / "keeper.toml").open("a") as settings:
            settings.write(f"\n{notify}")
        assert lines.pop(0) == "keeper run"
        process = KeeperProcess(0, home, port, 0)
        await process.start()
        try:

            async def is_in(*states):
                rows = (await process.status() or {}).get("guards", ())
                return any(row["protection"] in states for row in rows)

            async def announced():
                return await stage.aave.health(borrower) > 1.49 * ETHER and any(
                    "was rescued" in message for message in inbox
                )

            def first_screen():
                browser.open(f"http://127.0.0.1:{port}/")
                browser.wait("return document.querySelector('.summary dd')")
                browser.picture(tmp_path / "dashboard.png")
                box = browser.run(
                    "return document.querySelector('.summary').getBoundingClientRect()"
                )
                assert box["bottom"] < 720, "it needs no scrolling on a laptop"
                return browser.text(".summary")

            await until(partial(is_in, "protected"))
            summary = await trio.to_thread.run_sync(first_screen)
            for text in ("$12,000", "10.0000 WETH", "WETH at $2,000.00", "$8,000: USDC"):
                assert text in summary
            await stage.price(1_520)  # 1.051
            await until(announced)
            await until(partial(is_in, "protected", "degraded"))
            overview = json.loads((await request("GET", f"http://127.0.0.1:{port}/overview")).body)
            assert "usable" in [row["standing"] for row in overview["guard"]["bridges"]]
            assert "no keeper is running" not in await step("guard explain")
            assert "bring" in await step("guard history")
        finally:
            with trio.CancelScope(shield=True):
                await process.stop()
        assert any(message.startswith("GET /ping") for message in inbox)
        assert any("The guard has stopped" in message for message in inbox)
        topics = ["0x" + TRANSFER.hex(), None, "0x" + GuardContext(home).address.hex().zfill(64)]
        query = [{"fromBlock": "0x0", "topics": topics}]
        received = [
            int(log["data"], 16)
            for harness in stage.harnesses.values()
            for log in await harness.anvil.rpc.call("eth_getLogs", query)
        ]
        assert sum(received) <= 5 * USD, "the keeper gets nothing but a part of the signed fee"
        kept = sum([await token.call("balanceOf", borrower) for token in usdc.values()])
        assert 4_350 * USD < kept < 4_450 * USD, "$8,000 less a rescue of $3,589"

        assert "are revoked on Base, Arbitrum" in await step("guard revoke", run=in_browser)
        for token in usdc.values():
            assert await token.call("allowance", borrower, contract_address()) == 0
        await step("guard remove")
        await step("wallet withdraw")
        assert not lines
        await keeper("venue", "add", "aave_v3@base")
        assert "liquidate" not in config.load(home).venues["base"]
        nursery.cancel_scope.cancel()
