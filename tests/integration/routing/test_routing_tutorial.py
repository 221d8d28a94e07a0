"""The tutorial "Write a routing policy", command by command, and the scenario `orders`."""

import re
from pathlib import Path

import pytest
import trio

from keeper.devnet.cluster import scaled_timeout
from keeper.devnet.nodes.geth import node_report
from keeper.settings import config
from keeper.web.client import get_json
from tests.integration.devnet.scenario_runs import up
from tests.support.chains.geth import FINALITY_S, ON_GETH, require_geth
from tests.support.manual import blocks_of, commands_of
from tests.support.scenarios import rebate_policy
from tests.support.shell import Shell

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]
PAGE = "tutorials/write-a-routing-policy.md"
COMMANDS = commands_of(PAGE)
RESTOCK, REBATES = blocks_of(PAGE, "python")


class Reader(Shell):
    """A folder with the tutorial's two files, and a shell."""

    def __init__(self, folder, finality_s=0):
        super().__init__(folder)
        self.wait_s = 60 + 4 * finality_s
        (folder / "restock.py").write_text(RESTOCK)
        (folder / "rebates.py").write_text(REBATES)

    async def until(self, find):
        """Return the first thing that `find` finds in the status of the reader's keeper."""
        port = config.load(self.folder / "net/joiner").http.port
        with trio.move_on_after(scaled_timeout(self.wait_s)):
            while True:
                status = await get_json("127.0.0.1", port, "/status") or {}
                if match := "order_auctions" in status and find(status):
                    return match
                await trio.sleep(0.3)
        raise AssertionError(status)

    async def orders(self, line):
        """Order a delivery, and return its row once the rebate is paid."""
        (known,) = await self.until(lambda seen: [{row["order"] for row in seen["order_auctions"]}])
        await self.types(line)

        def delivered(status):
            rows = status["order_auctions"]
            return [
                row for row in rows if row["order"] not in known and row["state"] == "delivered"
            ]

        return (await self.until(delivered))[0]


def filling_profit(status):
    """Return the µUSD that the keeper's filling policy has earned."""
    return sum(row["realised_uusd"] for row in status["policy_status"] if row["kind"] == "filling")


def test_the_tutorial_shows_the_policy_that_the_scenario_runs():
    assert Path(rebate_policy.__file__).read_text(encoding="utf-8").endswith(REBATES)


@pytest.mark.long
@pytest.mark.parametrize("client", ["anvil", "geth"])
async def test_the_readers_policies_win_auctions(tmp_path, client):
    up, join, fund, small, auctions, account, large, shipments, _, down = COMMANDS[5:]
    reader = Reader(tmp_path, FINALITY_S if client == "geth" else 0)
    if client == "geth":
        require_geth()
        up = " ".join([up, *ON_GETH, "--tick 2s"])
    # `join` runs the checks too, and refuses a policy that fails them.
    async with reader.terminal(f"{up} -n 2", "running in"), reader.terminal(join, "is bonded"):
        await reader.types(fund)
        me = (await reader.until(lambda status: status["address"])).lower()
        await reader.until(lambda status: status["filling"]["rebate_funds_uusd"])
        for _ in range(5):  # the page says that a bid can miss its round
            row = await reader.orders(small)
            if row["keeper"] == me and row["rebate_uusd"]:
                break
        assert row["keeper"] == me
        assert 0 < row["rebate_uusd"] < 5 * 10**6
        assert "USDC" in await reader.types(account)
        before = await reader.until(filling_profit)
        if client == "anvil":
            row = await reader.orders(large)
            assert (row["winner"], row["keeper"], row["rebate_uusd"]) == (me, me, 0)
        else:  # the transfer waits for finality, so the keeper fills after the auction has closed
            await reader.types(large)
        await reader.until(lambda status: filling_profit(status) - before > 90 * 10**6)
        with trio.fail_after(scaled_timeout(reader.wait_s)):
            while "arrived" not in await reader.types(shipments):  # noqa: ASYNC110
                await trio.sleep(2)
        assert re.search(
            rf"{row['order'][2:14]}\W+delivered\W+{me[:10]}", await reader.types(auctions)
        )
        await reader.types(down)
    assert not node_report(tmp_path / "net").get("unexpected_rpc_errors")


async def test_the_tutorials_checks_pass(tmp_path):
    for line in COMMANDS[:2]:
        assert "FAILED" not in await Reader(tmp_path).types(line)


@pytest.mark.long
async def test_the_tutorials_policy_wins_unless_fees_are_low(tmp_path):
    expected = "restock earns most", "restock is better than routing", "Doing nothing is best"
    for line, sentence in zip(COMMANDS[2:5], expected, strict=True):
        assert sentence in await Reader(tmp_path).types(line)


@pytest.mark.long
def test_the_orders_scenario_passes(tmp_path):
    status, report = up(tmp_path / "net", "--scenario", "orders")
    assert (status, report["failed"]) == (0, [])
    assert report["intents"] == ["deliver", "hold", "protect", "withdraw"]
    assert report["orders"] == report["delivered"] >= 3
    assert (report["slashed"], report["conserved"]) == (1, True)
    assert report["rebates_uusd"] > 0
