"""A network runs on real geth."""

from unittest.mock import AsyncMock

import pytest
import trio

from keeper.common.errors import LocalError
from keeper.devnet.chains import AnvilSpec
from keeper.devnet.nodes.geth import ensure_geth
from keeper.devnet.nodes.geth_chain import run_geth
from tests.integration.devnet.scenario_runs import VIRTUAL, check_liquidations, left_behind, up
from tests.support.anvil import CACHE
from tests.support.chains.geth import ON_GETH, require_geth
from tests.support.figures import run_module
from tests.support.shared_data import shared_path

pytestmark = pytest.mark.libp2p
LIMIT_S = 3_600


@pytest.fixture(scope="module", autouse=True)
def _geth():
    require_geth()


def test_the_main_job_runs_on_geth(tmp_path):
    status, report = up(tmp_path / "net", "--client", "geth", "--traders", "12", "--tick", "1s")
    check_liquidations(report)
    assert (status, report["client"][:5], report["unexpected_rpc_errors"]) == (0, "Geth/", {})
    assert left_behind(tmp_path / "net") == []


async def test_a_geth_that_exits_ends_the_devnet_with_its_status_and_log(tmp_path):
    async def run_and_kill():
        running = run_geth(ensure_geth(CACHE), tmp_path, AnvilSpec(31501), AsyncMock())
        async with running as chain:
            chain.process.kill()
            await trio.sleep(30)

    with pytest.raises(LocalError, match=r"chain 31501 exited with status -9.*geth\.log"):
        await run_and_kill()


@pytest.mark.long
def test_an_order_is_filled_once_through_a_reorg_a_tenfold_fee_and_a_restart(tmp_path):
    run_module(f"{VIRTUAL}.geth_trade", tmp_path, timeout_s=LIMIT_S)


@pytest.mark.long
def test_the_main_job_runs_on_geth_at_three_minutes_to_finality(tmp_path):
    status, report = up(tmp_path / "net", "--client", "geth", "--finality", "3m", limit_s=LIMIT_S)
    check_liquidations(report)
    assert (status, report["unexpected_rpc_errors"]) == (0, {})


@pytest.mark.long
@pytest.mark.parametrize(
    "scenario",
    ["flows --tick=4s --keepers=1", "founding --tick=4s", "trader --keepers=1 --traders=12"],
)
def test_a_scenario_runs_on_geth_without_the_final_state(tmp_path, scenario):
    options = ["--scenario", *scenario.split(), *ON_GETH]
    if "trader" in options:
        options += "--prices", str(shared_path("data/coinbase_ETH_USD_2024-08-05.jsonl.xz"))
    status, report = up(tmp_path / "net", *options, program=VIRTUAL, limit_s=LIMIT_S)
    assert (status, report["failed"], report["unexpected_rpc_errors"]) == (0, [], {})


@pytest.mark.long
def test_the_first_day_on_the_three_testnets(tmp_path):
    run_module("tests.support.testnets", tmp_path, timeout_s=LIMIT_S)
