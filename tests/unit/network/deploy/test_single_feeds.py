"""`verify` names the assets whose price keepers cannot compare."""

from pathlib import Path

from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.network_plan import ChainPlan, NetworkPlan, TokenPlan
from keeper.network.verify.plan import plan_rows
from keeper.settings.parameters import Parameters


def test_only_an_asset_with_one_feed_is_named():
    usdc, weth = (TokenPlan(name, bytes(20), 5 * name.encode(), 60) for name in ("USDC", "WETH"))
    chains = tuple(
        ChainPlan(chain, (), tokens, (), bytes(20), 0)
        for chain, tokens in ((31501, (usdc, weth)), (31502, (usdc,)))
    )
    plan = NetworkPlan("x", "main", 1_000, 4, 31501, chains, Path())
    timings = {chain.id: BlockTiming(2_000, 960) for chain in chains}
    rows = plan_rows(plan, timings, Parameters.devnet(list(timings)), {}, {})
    assert rows["only one feed"].startswith("WETH: ")
    assert rows["only two feeds"].startswith("USDC: ")
