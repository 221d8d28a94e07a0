"""`keeper devnet chains` provides what a founder needs to rehearse the guides."""

import json
import os
import re
import signal
import subprocess
import sys
import time
from contextlib import suppress
from datetime import datetime
from pathlib import Path

import pytest
import trio

from keeper.chain.http import HttpRpc
from keeper.contracts import encode_call
from keeper.devnet import control
from keeper.devnet.chains import free_port
from keeper.devnet.nodes import geth
from keeper.network.deploy import network_plan
from tests.support.bitcoin.vault import require_litecoind
from tests.support.chains.geth import FINALITY_S, ON_GETH, check_tutorial_errors, require_geth
from tests.support.commands import invoke
from tests.support.manual import blocks_of

pytestmark = pytest.mark.anvil
START, *STEPS = blocks_of("tutorials/rehearse-a-network.md")


@pytest.fixture
def net(request, tmp_path, anvil_binary):
    options = getattr(request, "param", ())
    if "--coins" in options:
        require_litecoind()
    if "geth" in options:
        require_geth()
    command = [sys.executable, "-m", *START.split(), *options]
    with subprocess.Popen(command, cwd=tmp_path, stdout=subprocess.PIPE, text=True) as process:
        try:
            assert any("running in" in line for line in process.stdout)
            yield tmp_path / "net"
        finally:
            process.terminate()
    assert process.returncode in (0, -signal.SIGTERM)


def answer(*arguments):
    done = invoke(*arguments, "--json")
    assert done.exit_code == 0, done.exception
    return json.loads(done.stdout)


async def balance(url, token, owner):
    rpc, data = HttpRpc(url), encode_call("DevToken", "balanceOf", owner)
    try:
        call = {"to": "0x" + token.hex(), "data": "0x" + data.hex()}
        return int(await rpc.call("eth_call", [call, "latest"]), 16)
    finally:
        await rpc.aclose()


def test_the_chains_come_with_a_plan_a_faucet_prices_and_a_clock(net):
    plan = network_plan.read(net / "mine.toml")
    assert (plan.tick_ms, plan.payout_s, plan.timelock_s) == (500, 30, 30)
    assert answer("network", "verify", net / "mine.toml")["deployment"] == "not deployed yet"
    assert f"export HUB=31501={control.read(net).chains['31501']}\n" in (net / "env.sh").read_text()

    owner = answer("devnet", "fund", "--dir", net, "--key", net / "k", "--amount", 7)["address"]
    for chain in plan.chains:
        assert trio.run(balance, chain.rpc[0], chain.tokens[0].address, owner) == 7 * 10**6
    assert answer("devnet", "shock", net, "--move", "-10%")["to_e8"] == 2_700 * 10**8

    for wrong in ("soon", "0s", "400d"):
        assert "--by" in str(invoke("devnet", "advance", net, "--by", wrong).exception)
    first, second = (answer("devnet", "advance", net, "--by", by) for by in ("1s", "14d"))
    for chain in ("chain 31501", "chain 31502"):
        skipped = datetime.fromisoformat(second[chain]) - datetime.fromisoformat(first[chain])
        assert round(skipped.total_seconds() / 86_400) == 14
    for arguments in (("devnet", "status", net), ("network", "join", net)):
        assert "runs only chains" in str(invoke(*arguments).exception)


@pytest.mark.parametrize("net", [("--coins",)], indirect=True)
def test_a_plan_with_litecoin_is_accepted_and_has_a_daemon(net):
    (ledger,) = network_plan.read(net / "mine.toml").ledgers
    assert (ledger.spec.id, ledger.spec.ledger) == (31601, "litecoin-regtest")
    answer("network", "verify", net / "mine.toml")
    daemon = answer("devnet", "coins", "wallet", "--dir", net)["daemon"]
    assert f"export COINS=31601={daemon}\n" in (net / "env.sh").read_text()


@pytest.mark.parametrize(
    "net", [ON_GETH[2:], pytest.param(ON_GETH, marks=pytest.mark.long)], indirect=True
)
def test_new_chains_have_their_finality_at_once_and_their_clocks_advance(net):
    measured = re.findall(
        r"final after (\d+) s", str(answer("network", "verify", net / "mine.toml"))
    )
    assert len(measured) == 2
    assert all(FINALITY_S <= int(seconds) < 2 * FINALITY_S for seconds in measured)
    for moment in answer("devnet", "advance", net, "--by", "1h").values():
        assert abs(datetime.fromisoformat(moment).timestamp() - time.time() - 3_600) < 60


@pytest.mark.long
@pytest.mark.libp2p
@pytest.mark.parametrize("net", [(), ON_GETH], indirect=True, ids=["anvil", "geth"])
def test_the_guide_founds_pays_and_releases_a_bond(net):
    script = "\n".join(STEPS)
    if is_on_geth := bool(geth.node_report(net)):  # half an hour of waits needs less CPU time
        script = re.sub(r"do sleep [25];", "do sleep 15;", script)
        plan = net / "mine.toml"
        plan.write_text(plan.read_text().replace("tick_ms = 500", "tick_ms = 2000"))
    for usual in ("4000", "9640"):  # the guide's own ports may be in use
        ports = " ".join(str(free_port()) for _ in range(6))
        script = f"P{usual}=({ports})\n" + script.replace(
            f"$(({usual} + $1))", f"${{P{usual}[$1]}}"
        )
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    with (net / "out").open("w") as out:
        shell = subprocess.Popen(
            ["bash", "-exc", script],
            cwd=net.parent,
            env=os.environ | {"PATH": path, "COLUMNS": "200"},
            stdin=subprocess.PIPE,
            stdout=out,
            stderr=out,
            start_new_session=True,
        )
        try:
            shell.communicate(b"y\n", timeout=3_000 if is_on_geth else 900)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(shell.pid, signal.SIGKILL)
            shell.wait()
    output = (net / "out").read_text()
    assert shell.returncode == 0, output[-3000:]
    assert re.search(r"collateral . USDC +. 3\.7", output), "a quarter of the members' fee share"
    assert re.search(r"this keeper's bond is unbonding until \d{4}-", output)
    assert re.search(r" bond +0 *\n", output.partition("keeper network bond withdraw")[2])
    check_tutorial_errors(net)
