"""Run docs/tutorials/guard-a-hedged-position.md command by command, and the scenario `basis`."""

import json
import re
import shlex
from contextlib import AsyncExitStack
from decimal import Decimal
from pathlib import Path
from string import Template

import pytest
import trio

from keeper.devnet.scenarios.standalone import basis_trade
from keeper.web.client import request
from tests.support.commands import invoke_in_thread
from tests.support.protocols.lending import CACHE
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
PAGE = Path(__file__).parents[3] / "docs/tutorials/guard-a-hedged-position.md"


async def test_the_tutorial_tops_up_the_short_and_reduces_both_legs(tmp_path, monkeypatch):
    blocks = re.findall(r"```sh\n(.*?)```", PAGE.read_text(), re.DOTALL)
    lines = [line for block in blocks for line in block.splitlines()]
    async with AsyncExitStack() as stack:
        stage, keeper = await basis_trade.start_venues(stack, tmp_path, CACHE.parent)
        monkeypatch.setenv("KEEPER_HOME", str(keeper.home))
        monkeypatch.setenv("COLUMNS", "400")
        trader = stage.address(basis_trade.GUARDED)
        values = {"TRADER": trader, "AAVE": "aave0"}

        async def run(*arguments):
            return await invoke_in_thread(*arguments)

        async def step(expected, *more):
            line = lines.pop(0)
            assert line.startswith(f"keeper {expected}")
            done = await run(*shlex.split(Template(line).substitute(values))[1:], *more)
            assert done.exit_code == 0, (line, done.output, done.exception)
            return done.stdout

        # The home points both venues at loopback.
        table = await step("portfolio", "--home", str(keeper.home), "--venue", "aave0")
        for text in ("2,254.90 (+12.7%)", "1,686.75 (-15.7%)", "net delta: +0 ETH"):
            assert text in table
        untidy = await run("guard", "add", trader, "--venue", "Hyperliquid/Cross")
        assert "liquidated if the move is sudden" in untidy.stdout, untidy.exception
        assert "12.7% to liquidation" in await step("guard add")
        await step("guard add")
        key = json.loads(await step("guard key"))
        values |= {
            "NONCE": key["nonce"],
            "APPROVAL": stage.lending.signed(key["approval"], basis_trade.GUARDED),
        }
        await step("guard key")
        for arguments, message in (
            (("add", key["agent"], "--venue", "hyperliquid"), f"use its owner's address, {trader}"),
            (
                ("pair", "aave0:ETH", "hyperliquid:EHT"),
                "no guarded account at hyperliquid holds EHT",
            ),
        ):
            assert message in str((await run("guard", *arguments)).exception)
        assert "it has no unwind order" in await step("guard pair")
        await step("mode live")
        narrow = await run(*shlex.split(Template(lines[0]).substitute(values))[1:], "--below", "2")
        assert "applies at any health factor" in str(narrow.exception)
        typed = json.loads(await step("guard order"))
        for name in ("order", "permit"):
            values[name.upper()] = stage.lending.signed(typed[name], basis_trade.GUARDED)
        values["UNTIL"] = typed["until"]
        await step("guard order")
        table = await step("guard pairs")
        assert "│ matched" in table
        assert key["agent"] in (await run("guard", "key", "Hyperliquid")).stdout

        async def matched_below(size, deposits=1):
            try:
                with fail_after(90):
                    done = False
                    while not done:
                        await trio.sleep(0.2)
                        done = (
                            max(await stage.sizes()) < size
                            and await stage.delta() <= basis_trade.BAND
                            and stage.deposits >= deposits
                        )
            except trio.TooSlowError:
                pytest.fail(
                    f"the legs are {await stage.sizes()} ETH after {stage.deposits} deposits,"
                    f" not matched below {size} after {deposits}\n"
                    f"{(await keeper.status() or {}).get('guards', 'no status')}\n"
                    + (keeper.home / "keeper.log").read_text()
                )

        async def has_seen_the_match():
            status = await keeper.status()
            return status and "open delta" not in str(status["guards"])

        cash = await stage.lending.usdc.call(
            "balanceOf", stage.lending.harness.accounts[basis_trade.GUARDED]
        )
        assert lines.pop(0) == "keeper run"
        await stage.lending.price(2_195)
        with stage.lock:
            stage.exchange.set_mark("ETH", Decimal(2_195))
        nursery = await stack.enter_async_context(trio.open_nursery())
        await keeper.start()
        try:
            # A deposit that arrived before the loan was read would make the reduction needless.
            await matched_below(9.9, deposits=0)
            nursery.start_soon(stage.forward)
            await matched_below(9.9)
            # The first cut exceeds the debt, and the second finds a loan that is already repaid.
            for left in (2, 1):
                with stage.lock:
                    short = -stage.exchange.traders[trader].positions["ETH"].size
                    stage.exchange.deleverage(trader, "ETH", short - left)
                await matched_below(left + 0.1)
            owner = stage.lending.harness.accounts[basis_trade.GUARDED]
            assert await stage.lending.aave.health(owner) == 2**256 - 1
            proceeds = await stage.lending.usdc.call("balanceOf", owner) - cash
            assert proceeds / 10**6 == pytest.approx(9 * 2_195 - basis_trade.DEBT, abs=400)
            page = await request("GET", f"http://127.0.0.1:{keeper.http_port}/overview")
            assert len(page.json()["portfolio"]["accounts"]) == 2
            with fail_after(60):  # until then, a withdrawal could be a part of the guard's sale
                while not await has_seen_the_match():  # noqa: ASYNC110
                    await trio.sleep(0.5)
            weth, pool = stage.lending.weth.address, stage.lending.aave.pool
            await pool.tx("withdraw", weth, 10**18 // 2, owner, sender=owner)
            with fail_after(60):  # collateral in the owner's wallet still hedges the short
                while "outside the group offset it" not in str(await keeper.status()):  # noqa: ASYNC110
                    await trio.sleep(0.5)
        finally:
            with trio.CancelScope(shield=True):
                await keeper.stop()
        assert "to match the other leg" in await step("guard history")
        assert "aave0:ETH / hyperliquid:ETH" in await step("guard explain")
        assert not lines
        assert not stage.exchange.limited, "the commands and the keeper share one rate limit"
        nursery.cancel_scope.cancel()


@pytest.mark.long
async def test_the_guarded_pair_survives_a_rise_and_a_crash_and_its_twin_does_not(tmp_path):
    report = await basis_trade.run(tmp_path, CACHE.parent, print)
    print(report)
    assert report["ok"], report
