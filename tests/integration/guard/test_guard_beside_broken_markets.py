"""One keeper process guards loans and liquidates beside broken markets, tokens and oracles."""

import re

import pytest
import trio

from keeper.devnet.cluster import KeeperProcess
from keeper.venues.deployments import section_of
from tests.integration.liquidator.morpho_markets import BROKEN_ORACLES, another_market
from tests.support.liquidator.new_user import PASSWORD, PLACE, newcomer
from tests.support.protocols.lending import CACHE, E8, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
INVALID, ENDLESS_LOOP = "0xfe", "0x5b5f56"


async def test_the_guard_rescues_loans_beside_broken_markets(anvil_binary, tmp_path, monkeypatch):
    monkeypatch.setenv("KEEPER_PASSWORD", PASSWORD)
    async with newcomer(anvil_binary, tmp_path) as user:
        aave_market, harness, anvil = user.made, user.made.harness, user.made.harness.anvil
        owner, outsider, borrower = harness.accounts[3:6]
        blue = await deploy_morpho(harness, aave_market.usdc, aave_market.weth, 10**6 * USD, CACHE)
        await blue.price(ETHER, 1_890 * USD)
        await blue.borrow(borrower, 10 * ETHER, 15_000 * USD)
        await blue.borrow(owner, 10 * ETHER, 12_000 * USD)
        await aave_market.aave.borrow(
            owner, aave_market.weth, 10 * ETHER, aave_market.usdc, 12_000 * USD
        )

        faults, listed = {}, [blue.id]
        for number, code in enumerate(BROKEN_ORACLES):
            market = await another_market(blue, aave_market.usdc, aave_market.weth, number)
            await market.borrow(outsider, ETHER // 100, 800_000 if number % 2 else 15 * USD)
            faults[market.oracle.address] = code
            listed.append(market.id)
        market = await another_market(blue, await harness.token("BAD", 6), aave_market.weth, 20)
        await market.borrow(outsider, ETHER, 1_000 * USD)
        faults[market.loan.address] = INVALID
        listed.append(market.id)
        broken_markets = len(faults)
        token, feed = await harness.token("ODD", 18), await harness.feed(2_000 * E8)
        await aave_market.aave.list_reserve(token, feed, (8_000, 8_300, 10_500))
        await aave_market.aave.borrow(outsider, token, 10 * ETHER, aave_market.usdc, 10_000 * USD)

        home = "--home ~/keeper"
        init = "keeper init ~/keeper --standalone --rpc 8453=https://… --mode live --quick-keys"
        address = re.findall("0x[0-9a-fA-F]{40}", await user.types(user.init(init)))[0]
        await anvil.rpc.call("anvil_setBalance", [address, hex(ETHER)])
        await user.types(
            f"keeper venue add {PLACE} {home} --set poll_s=0.2"
            f" && keeper venue add morpho_blue@base {home} --name blue --set poll_s=0.2"
            f" --set blue={blue.blue.address} --set dollar={aave_market.usdc.address}"
            f" --set pre_liquidations= --set first_block={section_of(PLACE)['first_block']}"
            f" --set markets={','.join('0x' + market_id.hex() for market_id in listed)}"
            f" && keeper guard add {owner} {home} --venue base"
            f" && keeper guard add {owner} {home} --venue blue/0x{blue.id.hex()}"
        )
        for contract, code in (
            faults | {feed.address: ENDLESS_LOOP, token.address: INVALID}
        ).items():
            await anvil.rpc.call("anvil_setCode", [contract, code])

        keeper, status = KeeperProcess(0, tmp_path / "keeper", user.port, 0), {}

        async def until(holds):
            nonlocal status
            with fail_after(90):
                while not ((status := await keeper.status()) and await holds()):
                    await anvil.mine()
                    await trio.sleep(0.2)

        def venue(name):
            return next((row for row in status["desks"] if row["venue"] == name), {})

        async def started():
            return venue("blue").get("skipped_count", 0) >= broken_markets

        async def rescued_and_liquidated():
            shares = (await blue.blue.call("position", blue.id, owner))[1]
            healthy = (
                await aave_market.aave.health(owner) > 1.4 * ETHER and shares < 10_000 * USD * 10**6
            )
            return healthy and all(
                venue(n).get("acts", {}).get("succeeded") for n in ("base", "blue")
            )

        await keeper.start()
        try:
            await until(started)
            funds = status["lanes"]["settlement"]
            await anvil.rpc.call("anvil_setBalance", [funds, hex(ETHER)])
            await aave_market.usdc.tx("mint", funds, 20_000 * USD)
            await aave_market.fall(1_530)
            await blue.price(ETHER, 1_530 * USD)
            await until(rescued_and_liquidated)
            assert any("no usable price" in reason for reason in venue("base")["skipped"].values())
            assert [venue(name)["trouble"] for name in ("base", "blue")] == ["", ""]
        finally:
            with trio.CancelScope(shield=True):
                await keeper.stop()
        assert (await blue.blue.call("position", blue.id, owner))[2] == 10 * ETHER
