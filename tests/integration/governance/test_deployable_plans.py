"""`verify` refuses exactly the plans whose contracts the chain would refuse."""

import re
from dataclasses import replace

import pytest

from keeper.common.errors import LocalError
from keeper.common.units import symbol
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.chains import AnvilSpec, run_anvil
from keeper.network.deploy.block_timing import BlockTiming
from keeper.network.deploy.contracts import ExistingContracts, deploy_chain
from keeper.network.deploy.network_plan import ChainPlan, MarketPlan, TokenPlan
from keeper.network.verify.constructors import constructor_faults
from keeper.settings.network import Feed, Token
from keeper.settings.parameters import Parameters
from tests.support.shared_data import ROOT

CHAIN, FEED, PRICE, MONTH_S = 31_501, b"\x18" * 20, 3_000 * 10**8, 30 * 86_400
AT_THE_LIMITS = {
    "tokens": 16,
    "markets": 16,
    "market": {"decimals": 10},
    "breakers": {"step_delay_s": MONTH_S, "step_expiry_s": MONTH_S, "outflow_window_s": 2**24 - 1},
}
BEYOND = [
    {"feed_decimals": 18},
    {"tokens": 17},
    {"markets": 17},
    {"market": {"decimals": 3}},
    {"market": {"decimals": 11}},
    {"market": {"maintenance_ppm": 50_000}},
    {"market": {"maintenance_ppm": 1}},
    {"breakers": {"step_delay_s": MONTH_S + 1}},
    {"breakers": {"step_expiry_s": 0}},
    {"breakers": {"outflow_window_s": 2**24}},
    {"breakers": {"lane_rate": 1}},
    {"breakers": {"lane_rate": 30_000, "lane_capacity": 30_001}},
]


async def verdicts(anvil, feed_decimals=8, tokens=1, markets=1, market=(), breakers=()):
    """Return whether the plan passes the check, and whether it can be deployed."""
    usual, names = Parameters.devnet([CHAIN]), [f"T{number}" for number in range(tokens)]
    terms = replace(usual.margin.markets[0], **dict(market))
    margin = replace(
        usual.margin,
        assets=tuple(replace(usual.margin.assets[0], symbol=symbol(name)) for name in names),
        markets=tuple(replace(terms, symbol=symbol(f"M{number}")) for number in range(markets)),
    )
    parameters = replace(usual, margin=margin, breakers=replace(usual.breakers, **dict(breakers)))
    plan = ChainPlan(
        CHAIN, (), tuple(TokenPlan(name, symbol(name)[:20], FEED, 60) for name in names),
        tuple(MarketPlan(row.symbol, FEED, 60, 500, 500_000) for row in margin.markets),
        bytes(20), 0,
    )  # fmt: skip
    timing = BlockTiming(1_000, 2, prices_e8={FEED: PRICE}, decimals={FEED: feed_decimals})
    passes = not list(constructor_faults(plan, timing, parameters))
    existing = ExistingContracts(
        tuple(Token(symbol(token.symbol), token.address, 6) for token in plan.tokens),
        (PRICE,) * tokens,
        tuple(Feed(row.symbol, FEED) for row in margin.markets),
    )
    before = await anvil.rpc.call("evm_snapshot")
    returns_decimals = f"0x60{feed_decimals:02x}5f5260205ff3"
    await anvil.rpc.call("anvil_setCode", ["0x" + FEED.hex(), returns_decimals])
    try:
        await deploy_chain(
            BatchSender(anvil.rpc, CHAIN, anvil.key(0)), symbol("network"), parameters, hub=True,
            venue=True, markets=plan.new_markets([PRICE] * markets), assets=(), existing=existing,
        )  # fmt: skip
    except LocalError:
        return passes, False
    finally:
        await anvil.rpc.call("evm_revert", [before])
    return passes, True


@pytest.mark.anvil
async def test_the_check_agrees_with_a_deployment(anvil_binary):
    async with run_anvil(anvil_binary, AnvilSpec(CHAIN, block_time_s=None)) as anvil:
        assert await verdicts(anvil, **AT_THE_LIMITS) == (True, True)
        for case in BEYOND:
            assert await verdicts(anvil, **case) == (False, False), case


def test_a_new_condition_of_a_constructor_needs_a_check():
    counts = {}
    for source in (ROOT / "keeper" / "contracts").glob("*.vy"):
        bodies = re.findall(r"(?ms)^def __init__.*?^@", source.read_text())
        if count := len(re.findall(r"assert |_require\(", "".join(bodies))):
            counts[source.stem] = count
    assert counts == {
        "Bonds": 3, "Breaker": 1, "Committee": 1, "Escrow": 1, "Intents": 1, "Perps": 8,
        "Repay": 1, "Vault": 1, "steps": 2,
    }  # fmt: skip
