"""The guard's devnets that keep running: the scenario with `--keep`, and the tutorial's trial."""

import json
import re
from pathlib import Path

import pytest
import trio

from keeper.cli.devnet.lifetime import CACHE
from keeper.devnet.chains import free_port
from keeper.devnet.scenarios.standalone import guard
from keeper.web.client import request
from tests.support.manual import blocks_of, found_in
from tests.support.pages.browser import chromium
from tests.support.shell import Shell
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.long]
SHORT_FALL = guard.ScenarioInputs(
    (1_700, *range(1_608, 1_399, -16), 2_000), 12_000, 9_000, is_replay=True
)
"""Below the trigger, it takes a replay's steps of 1 %. A reading and a rescue need about 12 s."""


async def test_the_dashboard_and_the_commands_work_after_the_report(tmp_path: Path) -> None:
    progress, home, seen = [], tmp_path / "keeper-0", {}

    async def use(report):
        url = progress[-1].split()[1]
        for route in ("", "readyz", "status"):
            seen[route] = await request("GET", url + route, timeout_s=30, max_bytes=1 << 22)
        (row,) = json.loads(seen["status"].body)["guards"]
        for arguments in (("list",), ("explain", row["account"]), ("history",)):
            seen[arguments[0]] = await guard.command(home, "guard", *arguments)
        seen["balances"] = await guard.command(home, "wallet", "balances")

    report = await guard.run(tmp_path, CACHE, progress.append, script=SHORT_FALL, keep=use)
    assert report["ok"], report
    assert [seen[route].status for route in ("", "readyz", "status")] == [200] * 3
    assert report["lowest_health"] < 1.12, "it is read before the rescue"
    assert "unprotected" in seen["explain"], "the owner has withdrawn the funds"
    assert "bring" in seen["history"]
    assert "repay" in seen["history"]
    prices = [at for at, line in enumerate(progress) if line.startswith("ether at $")]
    assert any(line.startswith("dashboard: http") for line in progress[: prices[0]])
    assert progress[prices[0]] == "ether at $1,700: the guarded health factor is 1.176"
    assert any(line.startswith("rescue: the guard repays $") for line in progress)
    liquidations = [line for line in progress if line.startswith("liquidation: $")]
    assert liquidations
    assert all(line.endswith("of the unguarded twin's debt") for line in liquidations)


async def test_the_tutorials_trial_signs_on_the_page_and_survives_two_falls(tmp_path, monkeypatch):
    page = "tutorials/guard-a-position.md"
    start, shock, down = found_in(page, r"`(keeper devnet .*?)`")
    (steps,) = blocks_of(page, "bash")
    enter, add, run = steps.splitlines()
    monkeypatch.setenv("BROWSER", "true")
    shell, log = Shell(tmp_path), tmp_path / "devnet.log"

    def sign(url):
        with chromium(tmp_path) as browser:
            browser.look(1_080)
            browser.open(url)
            browser.wait("return !document.querySelector('#start').hidden")
            browser.picture(tmp_path / "trial.png")
            assert browser.text("[data-kind=acts] b") == "$1,619"
            browser.click("#start")
            browser.wait("return document.querySelector('#say').innerText.startsWith('Done')")

    async def shown(text):
        with fail_after(90):
            while text not in log.read_text():  # noqa: ASYNC110 polls another process
                await trio.sleep(0.2)

    async with shell.terminal(start, "Ctrl-C ends it", 300) as (devnet, _):
        line = f"bash -c '{enter} && exec {add} --port {free_port()}'"
        async with shell.terminal(line, "continue at") as (command, output):
            await trio.to_thread.run_sync(sign, re.search(r"continue at (\S+)", output)[1])
            assert await command.wait() == 0
        async with shell.terminal(f"bash -c '{enter} && exec {run}'", ""):
            await shell.types(shock)
            await shown("rescue: the guard repays")
            await shell.types(shock)
            await shown("of the unguarded twin's debt")
        assert "guarded account's debt" not in log.read_text()
        await shell.types(down)
        with fail_after(60):
            assert await devnet.wait() == 0
