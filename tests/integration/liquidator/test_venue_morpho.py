"""Unmodified Morpho Blue with untrusted markets, an allowlist, and pre-liquidations."""

import pytest

from keeper.transactions.request import Mode
from keeper.venues.morpho_blue.venue import ASSUMED_GAS
from policies.records.format import ReceiptEntry
from tests.integration.liquidator.morpho_markets import (
    BROKEN_ORACLES,
    PRE_LIQUIDATION,
    another_market,
)
from tests.support.liquidator.venue_runner import CHAIN, keeper_at
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.stand_in_tokens import compiled

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
VAULT = """
# pragma version 0.4.3
withdrawQueue: public(DynArray[bytes32, 1])

@deploy
def __init__(market: bytes32):
    self.withdrawQueue = [market]
"""


async def sound_market(keeper):
    lending_market = keeper.made
    blue = await deploy_morpho(
        lending_market.harness, lending_market.usdc, lending_market.weth, 20_000_000 * USD, CACHE
    )
    await blue.price(ETHER, 2_000 * USD)
    await keeper.helper()
    section = {
        "kind": "morpho_blue",
        "chain": CHAIN,
        "blue": blue.blue.address,
        "oracle": lending_market.aave.oracle.address,
        "coin": lending_market.weth.address,
        "dollar": lending_market.usdc.address,
        "router": lending_market.dex.router02.address,
        "quoter": lending_market.dex.quoter.address,
        "markets": ["0x" + blue.id.hex()],
    }
    return blue, section


async def test_sound_markets_are_served_beside_broken_ones(anvil_binary):
    async with keeper_at(anvil_binary, extra=("--auto-impersonate",)) as keeper:
        lending_market, harness = keeper.made, keeper.made.harness
        (blue, section), rpc = await sound_market(keeper), harness.anvil.rpc
        user, other = harness.accounts[2:4]
        await blue.borrow(user, 10 * ETHER, 16_500 * USD)
        expected, listed = {}, section.pop("markets")
        for number, (code, reason) in enumerate(BROKEN_ORACLES.items()):
            market = await another_market(blue, lending_market.usdc, lending_market.weth, number)
            await market.borrow(other, ETHER // 100, 800_000 if number % 2 else 15 * USD)
            await rpc.call("anvil_setCode", [market.oracle.address, code])
            expected[f"WETH/USDC 0x{market.id.hex()}"] = reason
            listed.append("0x" + market.id.hex())
        broken = await another_market(blue, await harness.token("BAD", 6), lending_market.weth, 20)
        await broken.borrow(other, ETHER, 1_000 * USD)
        await rpc.call("anvil_setCode", [broken.loan.address, "0xfe"])
        expected[f"WETH/-{broken.loan.raw.hex()[:6]} 0x{broken.id.hex()}"] = "nor Uniswap prices"

        worthless = await another_market(
            blue, lending_market.usdc, await harness.token("JUNK", 18), 21
        )
        for number in range(70):
            borrower = f"0x{0xD0000 + number:040x}"
            await rpc.call("anvil_setBalance", [borrower, hex(ETHER)])
            await worthless.borrow(borrower, 100 * ETHER, 165_000 * USD)
        expected[f"sale of JUNK@{worthless.id[:4].hex()} for USDC"] = "no route"
        unlisted = await another_market(
            blue, await harness.token("EURC", 6), lending_market.weth, 22
        )
        await lending_market.dex.add_pool(
            (unlisted.loan, lending_market.usdc), (10**7 * USD, 10**7 * USD)
        )
        await unlisted.borrow(user, 10 * ETHER, 16_500 * USD)
        await lending_market.fall(1_890)
        for market in (blue, worthless, unlisted):
            await market.price(ETHER, 1_890 * USD)

        for allowed, count in (
            ({"markets": ["0x" + blue.id.hex()]}, 1),
            ({"vaults": [(await harness.deploy(*compiled(VAULT), unlisted.id)).address]}, 1),
        ):
            async with keeper.runner(section | allowed, Mode.SHADOW) as runner:
                await keeper.mine_until(lambda: runner.ended and runner.status()["with_debt"] == 81)
                assert (runner.ended, runner.near) == ({"recorded": count}, 1)
                assert runner.status()["skipped"] == {
                    "allowlist": "11 markets with borrowers are not on it"
                }
        async with keeper.runner(section) as runner:
            await keeper.mine_until(lambda: bool(runner.ended))
            assert set(runner.ended) == {"recorded"}, "a live keeper only watches unlisted markets"
            assert "it sends nothing: any account can create" in runner.status()["trouble"]
        listed += ["0x" + market.id.hex() for market in (broken, worthless, unlisted)]
        async with keeper.runner(section | {"markets": listed}) as runner:
            await keeper.mine_until(lambda: runner.ended["succeeded"] == 2)
            await keeper.mine_until(lambda: runner.status()["skipped_count"] >= len(expected))
            status = runner.status()
            assert not status["trouble"]
            gas = [entry.gas_used for entry in keeper.entries if isinstance(entry, ReceiptEntry)]
            assert min(gas) == pytest.approx(ASSUMED_GAS, rel=0.1), "with a sale in one pool"
            assert status["skipped"].keys() == expected.keys()
            assert all(reason in status["skipped"][name] for name, reason in expected.items())
        for token in (lending_market.usdc, unlisted.loan):
            assert await token.call("balanceOf", harness.accounts[6]) > 100 * USD


async def pre_liquidation(harness, blue):
    """Return a factory and its contract, with an LTV limit of 80 % and a close factor of 10 %."""
    contract = await harness.deploy(
        *compiled(PRE_LIQUIDATION), blue.blue.address, blue.id, blue.market
    )
    return contract.address, contract.address


async def test_only_a_borrower_who_authorized_it_is_pre_liquidated(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        lending_market, harness = keeper.made, keeper.made.harness
        blue, section = await sound_market(keeper)
        factory, contract = await pre_liquidation(harness, blue)
        users = harness.accounts[2:5]
        for user in users:
            await blue.borrow(user, 10 * ETHER, 15_000 * USD)
        for user, whom, allowed in (
            (users[0], contract, True),
            (users[1], contract, True),
            (users[1], contract, False),
            (users[2], harness.accounts[5], True),
        ):
            await blue.blue.tx("setAuthorization", whom, allowed, sender=user)
        async with keeper.runner(section | {"pre_liquidations": factory}) as runner:
            await keeper.mine_until(lambda: runner.status()["with_debt"] == 4)
            await lending_market.fall(1_870)
            await blue.price(ETHER, 1_870 * USD)
            await keeper.mine_until(lambda: bool(runner.ended))
            assert runner.ended == {"succeeded": 1}, runner.status()
            assert abs(runner.realised - runner.predicted) < runner.predicted // 50
        collateral = [(await blue.blue.call("position", blue.id, user))[2] for user in users]
        assert collateral[0] < collateral[1] == collateral[2] == 10 * ETHER
        assert await lending_market.usdc.call("balanceOf", harness.accounts[6]) > 30 * USD
