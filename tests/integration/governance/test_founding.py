"""The guides for founding and joining are run command by command."""

import json
import os
import re
import signal
import subprocess
import sys
from shutil import which

import pytest
import trio
from typer.testing import CliRunner

from keeper.cli.devnet.lifetime import CACHE
from keeper.cli.network.app import app
from keeper.devnet.chains import ensure_anvil
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.scenarios import founding
from keeper.devnet.scenarios.founding import DOCTOR, INIT, JOIN, LEAVE, STATUS
from keeper.devnet.scenarios.liquidation import until
from tests.support.shared_data import ROOT

pytestmark = [pytest.mark.anvil, pytest.mark.libp2p]
GUIDES = ROOT / "docs" / "how-to"
POST = "keeper network bond post --home home --amount $MORE"


def commands(name):
    blocks = re.findall(r"```sh\n(.*?)```", (GUIDES / name).read_text(), re.DOTALL)
    return [line for block in blocks for line in block.splitlines()]


async def test_the_commands_of_both_guides_found_a_network(tmp_path):
    async with founding.prepared(tmp_path, CACHE, founding.Hosts()) as scenario:
        cluster = await scenario.deploy()
        async with publishing_prices(cluster):
            assert await scenario.found(cluster, lambda _: None) == 14
            typed = {
                line
                for participant in (scenario.founder, *scenario.operators)
                for line in participant.command_lines
            }
            guide = commands("deploy-a-network.md")  # the scenario has only two chains
            assert typed == {re.sub(r" --\w+ \$THIRD", "", line) for line in guide}
            assert scenario.dial_backs == {1: "fine", 2: "fine", 3: "fine"}
            assert not list(tmp_path.glob("*/home/keys/restored")), "a new key has no lost votes"
            member = scenario.operators[1]
            member.variables["MORE"] = "3"
            assert "dial-back" in await member.run(STATUS)
            assert json.loads(await member.run(POST, "--json"))["bond_wei"] == 7 * 10**18
            assert json.loads(await member.run(LEAVE, "--json"))["status"] == "leaving"
    assert (
        member.command_lines
        == commands("join-a-network.md")
        == [INIT, JOIN, DOCTOR, STATUS, POST, LEAVE]
    )


def test_the_guide_shows_the_costs_that_the_command_computes():
    lines = CliRunner().invoke(app, ["costs"]).stdout.splitlines()[1:]
    rows = [line.strip().rpartition(" ") for line in lines]
    table = "".join(f"| {name.strip()} | {value} |\n" for name, _, value in rows)
    assert len(rows) == 7
    assert table in (GUIDES / "join-a-network.md").read_text()


@pytest.mark.long
async def test_the_scenario_holds_when_the_fifth_keeper_misses_the_first_auction(tmp_path):
    async def members_have_won():
        return any("auction_won" in log.read_text() for log in tmp_path.glob("*/home/keeper.log"))

    async def resume(process):
        try:
            await until("an auction without the fifth keeper", members_have_won, 90)
        finally:
            os.kill(process, signal.SIGCONT)

    def pause_at_the_fall(text):
        if text.endswith("falls by 12 %"):
            process = int((tmp_path / "operator-4" / "home" / "keeper.lock").read_text())
            os.kill(process, signal.SIGSTOP)
            nursery.start_soon(resume, process)

    async with trio.open_nursery() as nursery:
        report = await founding.run(tmp_path, CACHE, pause_at_the_fall)
    assert report["failed"] == []
    assert report["further_falls"] > 0


@pytest.mark.long
@pytest.mark.skipif(
    not all(map(which, ("unshare", "ip", "nft"))), reason="needs unshare, ip and nft"
)
def test_the_scenario_holds_on_separate_hosts_with_nat_delay_and_loss(tmp_path):
    namespace = ["unshare", "--net", *([] if os.geteuid() == 0 else ["--map-root-user"])]
    play = [
        sys.executable,
        "-m",
        "tests.support.scenarios.separate_hosts",
        str(tmp_path),
        str(CACHE),
    ]
    ensure_anvil(CACHE)  # the namespace has no route to fetch it
    done = subprocess.run(
        [*namespace, *play], cwd=ROOT, capture_output=True, text=True, timeout=1200, check=False
    )
    assert done.returncode == 0, done.stderr[-3000:]
    report = json.loads(done.stdout)
    assert report["failed"] == []
    assert report["dial_back"] == {"1": "fine", "2": "odd", "3": "odd", "4": "fine"}
    assert report["relayed_links"] == 2, "the two keepers behind NAT, each to the other"
    assert report["packets_lost"] > 0
