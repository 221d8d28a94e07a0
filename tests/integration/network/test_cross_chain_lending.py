"""A liquidity provider with collateral on one real chain and the pool on another."""

from pathlib import Path

import pytest

from keeper.contracts.records.positions import SystemAccount, system_account
from tests.support.chains.two_chains import E8, ETH, HUB, USD, VENUE, TwoChains, two_chains

pytestmark = pytest.mark.anvil
LENT = 3_000 * USD
ALL = 10**6


async def live(net: TwoChains, views: int = 8) -> None:
    """Advance time on both chains, and submit the keepers' decisions."""
    for _ in range(views):
        await net.elapse(2)
        for decision in (await net.view()).decisions:
            await net.bring(decision)


async def test_a_lender_earns_what_a_trader_loses(anvil_binary: Path) -> None:
    async with two_chains(anvil_binary, 4) as net:
        lena, alice = (net.indexes[VENUE].anvil.key(at) for at in (6, 5))
        lender, trader = (
            net.network.account(net.wallet(VENUE, secret).address) for secret in (lena, alice)
        )
        await net.deposit(HUB, lender, LENT)
        await net.deposit(HUB, trader, 1_000 * USD)
        await net.transact(VENUE, "House", "lend", 0, LENT, secret=lena)
        await live(net)
        assert await net.ask(HUB, "Vault", "balance_of", lender, net.token(HUB)) == 0
        await net.transact(VENUE, "Perps", "request_credit", 0, 420 * USD, secret=alice)
        await live(net)
        for closes, price in ((False, 2_000), (True, 1_900)):
            await net.transact(VENUE, "Perps", "order", 0, ETH, E8, closes, 0, secret=alice)
            await net.elapse(1)
            await net.set_price(price)
            await net.transact(VENUE, "Perps", "fill", trader, trader, secret=alice)
        lost = -await net.ask(VENUE, "Perps", "realised", trader)
        committee = system_account(
            net.network, SystemAccount.COMMITTEE
        )  # it gets a part of each fee
        lost -= await net.ask(VENUE, "Perps", "realised", committee)
        assert lost > 100 * USD
        await net.transact(VENUE, "House", "leave", 0, ALL, secret=lena)
        await live(net, 20)
        got = await net.ask(HUB, "Vault", "balance_of", lender, net.token(HUB))
        assert LENT + lost - 3 <= got <= LENT + lost
