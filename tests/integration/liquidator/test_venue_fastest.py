"""The keeper's real process on a WebSocket endpoint: its fastest speed, and many tiny pools."""

from functools import partial

import pytest
import trio

from scripts.benches.liquidator import SlowNode, many_pairs
from tests.support.liquidator.market import (
    FALLS,
    DistantProvider,
    aave_loans,
    market,
    morpho_loans,
)
from tests.support.liquidator.new_user import PASSWORD
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm, pytest.mark.long]


async def until(keeper, holds):
    with fail_after(60):
        while not holds(await keeper.status()):  # noqa: ASYNC110 another process
            await trio.sleep(0.3)


@pytest.mark.parametrize("speed", ["fast", "fastest --set lost_gas_usd=1000"])
@pytest.mark.parametrize("loans", [aave_loans, morpho_loans])
async def test_a_pushed_price_is_liquidated_without_an_estimate(loans, speed, monkeypatch):
    monkeypatch.setenv("KEEPER_PASSWORD", PASSWORD)
    monkeypatch.setattr("tests.support.liquidator.market.MORPHO_MARKETS", 2)
    async with (
        market(1, loans) as chain,
        chain.keeper(100, f"--speed {speed}", pushed=True) as keeper,
    ):
        await until(keeper, lambda row: (row["pushed_prices"] or 0) > 1)
        keeper.provider.meter.reset()
        await chain.fall(FALLS[0])
        await until(keeper, lambda row: row["acts"])
        status = await keeper.status()
        assert (status["acts"], status["trouble"]) == ({"succeeded": 1}, "")
        assert status["realised_uusd"] == pytest.approx(status["predicted_uusd"], rel=0.05)
        assert not keeper.provider.meter.calls["eth_estimateGas"]


async def test_nine_loans_are_decided_with_a_tiny_pool_on_every_path(monkeypatch):
    monkeypatch.setenv("KEEPER_PASSWORD", PASSWORD)
    async with market(1, partial(many_pairs, 72), are_final=False) as chain:
        node = SlowNode(chain.made)
        async with chain.keeper(
            0, pushed=True, provider=DistantProvider(node), mode="shadow"
        ) as keeper:
            await chain.fall(1_890)
            await until(keeper, lambda row: row["acts"].get("recorded") == 9)
            status = await keeper.status()
    assert (status["trouble"], status["skipped"]) == ("", {})
    assert status["predicted_uusd"] > 9 * 250 * 10**6
    assert node.gas < 300_000_000, "quoting every path takes 750 million for one search"
