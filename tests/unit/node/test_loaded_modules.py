"""A keeper loads the parts that its configuration uses, at the start, and no others."""

import json
import subprocess
import sys
from dataclasses import replace

import pytest

from keeper.settings.parameters import Parameters
from tests.support.models.clearing import NETWORK, A, B

BUILD = """
import sys
from pathlib import Path

from msgspec.structs import replace

import keeper.cli.run
from keeper.common.crypto.encrypted_file import TEST_KDF_COST
from keeper.venues.loans.protocols import lending_protocol
from keeper.standalone.node import StandaloneNode
from keeper.settings import config, home
from keeper.venues.deployments import section_of

folder, endpoints = Path(sys.argv[1]), dict.fromkeys((1, 8453), ("http://127.0.0.1:1",))
keys = home.create(
    folder, None, endpoints, "secret", mode="shadow", p2p_port=None, http_port=9640,
    work=TEST_KDF_COST,
)
for liquidate in (False, True):
    venues = {"aave": section_of("aave_v3@base") | {"liquidate": liquidate}}
    chain = dict.fromkeys(("messenger", "transmitter", "token"), "0x" + "11" * 20)
    chains = {"1": chain | {"domain": 0}, "8453": chain | {"domain": 6}}
    bridges = {"usd": dict(kind="cctp", asset="USDC", p95_s=60, fee_ppm=0, chains=chains)}
    node = StandaloneNode(replace(config.load(folder), venues=venues, bridges=bridges), keys)
    lending_protocol("aave_v3")  # as the first reading of an account does
    node.guard.close()
    node.store.close()
    print("loaded:", *sys.modules)
"""
MEMBER = """
import sys
from pathlib import Path

import trio

import keeper.cli.devnet.app
import keeper.cli.doctor
import keeper.cli.network.app
import keeper.cli.network.join
import keeper.cli.run
import keeper.cli.status
import keeper.cli.wallet.app
from keeper.network.node import Node
from keeper.settings import config, home, network

folder, endpoints = Path(sys.argv[1]), dict.fromkeys(map(int, sys.argv[2:]), ("http://127.0.0.1:1",))
cost = keeper.cli.run.TEST_KDF_COST
keys = home.create(
    folder / "home", folder / "network.json", endpoints, "secret", mode="live", p2p_port=4001,
    http_port=9640, work=cost,
)
settings = config.load(folder / "home")
node = Node(
    settings, network.load(settings.network_file), keys, cost,
    register_services=keeper.cli.run.register_when_used,
)

async def idle():
    with trio.move_on_after(0.1):
        await node.services.run()
    node.overview.poll(0)
    node.overview.sections(0)

trio.run(idle)
print(*sys.modules)
"""
UNUSED = {
    "keeper.bridges.across", "keeper.bridges.ccip", "keeper.bridges.hyperlane",
    "keeper.chain.light_client", "keeper.devnet", "keeper.flows", "keeper.guard.portfolio.sources",
    "keeper.margin", "keeper.network", "keeper.settings.parameters", "keeper.snapshot",
    "keeper.venues.exchanges", "keeper.venues.hyperliquid", "keeper.venues.morpho_blue",
    "keeper.venues.perpetual_v2", "libp2p", "p2p.consensus", "p2p.frost", "web3",
}  # fmt: skip
GUARD = {"keeper.bridges.cctp.lane", "keeper.venues.loans.aave_v3"}
LIQUIDATOR = {"keeper.liquidator.runner", "keeper.venues.aave_v3.venue", "numpy"}


@pytest.mark.slow
def test_a_keeper_loads_only_its_configured_parts(tmp_path):
    command = [sys.executable, "-c", BUILD, str(tmp_path / "home")]
    output = subprocess.run(command, capture_output=True, text=True)
    assert output.returncode == 0, output.stderr
    guard, liquidator = (
        set(line.split()) for line in output.stdout.splitlines() if line.startswith("loaded:")
    )
    assert guard & (UNUSED | GUARD | LIQUIDATOR) == GUARD
    assert liquidator & (UNUSED | GUARD | LIQUIDATOR) == GUARD | LIQUIDATOR


@pytest.mark.slow
def test_a_member_without_accounts_and_venues_loads_neither_guard_nor_liquidator(tmp_path):
    spec = replace(NETWORK, parameters=Parameters.devnet([A, B]).encode())
    (tmp_path / "network.json").write_text(json.dumps(spec.to_json()))
    command = [sys.executable, "-c", MEMBER, str(tmp_path), str(A), str(B)]
    loaded = subprocess.check_output(command, text=True).split()
    assert "keeper.network.node" in loaded
    assert not [name for name in loaded if name.startswith(("keeper.guard", "keeper.liquidator"))]


@pytest.mark.slow
def test_the_search_for_loans_and_a_morpho_loan_load_no_liquidator():
    modules = "keeper.guard.setup.watch, keeper.venues.loans.morpho_blue"
    code = f"import sys, {modules}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {*LIQUIDATOR, "keeper.guard.adapters.hyperliquid", "tomlkit"} & {*loaded} == set()


@pytest.mark.slow
def test_everyday_commands_start_without_the_slowest_libraries():
    commands = "keeper.cli.init, keeper.cli.guard.app, keeper.cli.trade.account.app"
    code = f"import sys, {commands}; print(*sys.modules)"
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {"eth_account", "scipy", "web3"} & {*loaded} == set()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("command", "unused"),
    [
        ("status", {"eth_abi", "eth_utils", "numpy"}),
        ("policy new", {"eth_abi", "eth_utils", "numpy"}),
        ("trade account show", {"keeper.guard.setup.signing.page_server", "web3"}),
    ],
)
def test_a_quick_command_does_not_load_what_the_import_contracts_exempt(command, unused):
    code = (
        "import sys; from keeper.cli.main import app;"
        f" app([*{command.split()}, '--help'], standalone_mode=False); print(*sys.modules)"
    )
    loaded = subprocess.check_output([sys.executable, "-c", code], text=True).split()
    assert {*unused, "keeper.guard.planner"} & {*loaded} == set()


@pytest.mark.slow
def test_a_commands_late_import_keeps_the_recursion_limit():
    code = (
        "import sys; from keeper.cli.main import app;"
        " app(['init', '--help'], standalone_mode=False);"
        " import eth_account; print(sys.getrecursionlimit())"
    )
    assert subprocess.check_output([sys.executable, "-c", code], text=True).split()[-1] == "1000"


@pytest.mark.slow
def test_a_logged_traceback_shows_no_local_variable_and_loads_no_rich():
    code = """
import sys
from keeper.cli.common.logs import configure_command_logs
configure_command_logs()
import structlog
try:
    (lambda key: 1 / 0)("SECRET".lower())
except ZeroDivisionError:
    structlog.get_logger().exception("failed")
assert "rich" not in sys.modules
import rich.console
"""
    log = subprocess.check_output([sys.executable, "-c", code], stderr=subprocess.STDOUT, text=True)
    assert "ZeroDivisionError" in log
    assert "secret" not in log
