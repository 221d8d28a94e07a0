"""A network runs on real geth."""

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.contracts.records.events import signed
from keeper.contracts.records.perps import FILLED_TOPIC
from keeper.devnet import geth
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.clients import ChainClient
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.gas_faucet import FAUCET_KEYS
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios.liquidation import MARKET, Options, all_sealed, take_positions, until
from keeper.devnet.traders import TraderActions, make_traders
from keeper.transactions.calls import BatchCall
from tests.integration.test_devnet_scenarios import VIRTUAL, check_liquidations, left_behind, up
from tests.support.anvil import CACHE
from tests.support.geth import FINALITY_S, ON_GETH, require_geth
from tests.support.shared_data import shared_path

pytestmark = pytest.mark.libp2p
LIMIT_S = 3_600
BURN = BatchCall(None, b"\xfe", gas=geth.GAS_LIMIT // 4)
"""An invalid instruction uses all of its gas."""


@pytest.fixture(scope="module", autouse=True)
def _geth():
    require_geth()


def test_the_main_job_runs_on_geth(tmp_path):
    status, report = up(tmp_path / "net", "--client", "geth", "--traders", "12", "--tick", "1s")
    check_liquidations(report)
    assert (status, report["client"][:5], report["unexpected_rpc_errors"]) == (0, "Geth/", {})
    assert left_behind(tmp_path / "net") == []


@pytest.mark.long
def test_the_main_job_runs_on_geth_at_three_minutes_to_finality(tmp_path):
    status, report = up(tmp_path / "net", "--client", "geth", "--finality", "3m", limit_s=LIMIT_S)
    check_liquidations(report)
    assert (status, report["unexpected_rpc_errors"]) == (0, {})


@pytest.mark.long
@pytest.mark.parametrize(
    "scenario", ["flows --tick=4s --keepers=1", "founding --tick=4s", "trader --keepers=1"]
)
def test_a_scenario_runs_on_geth_without_the_final_state(tmp_path, scenario):
    options = ["--scenario", *scenario.split(), *ON_GETH]
    if "trader" in options:
        options += "--prices", str(shared_path("data/coinbase_ETH_USD_2024-08-05.jsonl.xz"))
    status, report = up(tmp_path / "net", *options, program=VIRTUAL, limit_s=LIMIT_S)
    assert (status, report["failed"], report["unexpected_rpc_errors"]) == (0, [], {})


async def fill_blocks(chain, blocks, quarters):
    """Mine blocks that are full by some quarters. Two keep the base fee, and four raise it."""
    burner = BatchSender(chain.rpc, chain.chain, FAUCET_KEYS[0])
    for _ in range(blocks):
        for raw in await burner.sign([BURN] * quarters):
            await chain.rpc.call("eth_sendRawTransaction", [raw])
        await chain.mine()
    return int(
        (await chain.rpc.call("eth_getBlockByNumber", ["latest", False]))["baseFeePerGas"], 16
    )


@pytest.mark.long
async def test_an_order_is_filled_once_through_a_reorg_a_tenfold_fee_and_a_restart(tmp_path):
    options = {
        "keepers": 4,
        "chains": 2,
        "accounts": 21,
        "finality_s": FINALITY_S,
        "tick_ms": 1_000,
    }
    running = run_cluster(tmp_path, CACHE, announce=print, client=ChainClient.GETH, **options)
    async with running as cluster:
        async with publishing_prices(cluster) as (feeds, _):
            await cluster.wait("a sealed view", all_sealed, 60)
            actions = TraderActions(cluster, make_traders(cluster, 1, 1, feeds.prices[MARKET]))
            await take_positions(cluster, actions, actions, Options(traders=1), print)
            chain = cluster.chains[actions.venue.id]
            final = await chain.rpc.call("eth_getBlockByNumber", ["finalized", False])

            async def is_pruned():
                try:
                    await chain.rpc.call("eth_getBalance", [final["miner"], final["number"]])
                except RemoteFault:
                    return True
                return False

            await until("a final block without its state", is_pruned, 200)
            await actions.close(actions.traders)

        async def closes():
            query = {"fromBlock": "0x0", "topics": ["0x" + FILLED_TOPIC.hex()]}
            return (await chain.rpc.call("eth_getLogs", [query]))[1:]

        chain.is_paused = True
        (removed,) = await closes()
        await chain.remove_blocks(int(removed["blockNumber"], 16))
        calm_fee = await fill_blocks(chain, 1, 4)
        assert await fill_blocks(chain, 24, 4) >= 10 * calm_fee
        assert await closes() == [], "the full blocks have left no room for the fill"
        await chain.restart()
        chain.is_paused = False
        async with publishing_prices(cluster):
            await until("the fill", closes, 180)
            await chain.skip_finality()
            await trio.sleep(30)  # to show that nothing more happens
        (filled,) = await closes()
        assert signed(bytes.fromhex(filled["data"][2:]), 2) == -actions.traders[0].size
    assert geth.node_report(tmp_path)["unexpected_rpc_errors"] == {}
