"""The story `retired_feed`: the venue's feed stops for three days."""

from dataclasses import replace
from typing import Any

import trio

from keeper.common.errors import LocalError
from keeper.common.units import symbol
from keeper.contracts.records.perps import FEED_RETIRED_S, POSITION_TOPIC
from keeper.network.deploy.contract_calls import transaction
from tests.support.faults import clock
from tests.support.virtual_devnet.planned import HOUR_S, HUB, USD, VENUE
from tests.support.wind_down.network import BLOCK_S, WindDownNetwork

TRADER, LONG, SHORT, NEWCOMER = range(2, 6)
"""One owner has the long and the short."""
SIZES_ETH = {TRADER: 800, LONG: 800, SHORT: -800}
DEPOSIT_USD, RISE = 1_500_000, 1.08
MARKET = symbol("ETH-USD")
RESUMES_AFTER_S = 60


class TwoFeedNetwork(WindDownNetwork):
    """The hub's feed of WETH also prices the venue's market."""

    weth_chains = HUB, VENUE

    async def result_usd(self, owner: int) -> float:
        """Return a trader's realised and open result, before its borrowing fees."""
        account = self.account_of(owner)
        size, quote, _ = await self.read(VENUE, "Perps", "position", account, MARKET)
        realised = await self.read(VENUE, "Perps", "realised", account)
        return float((realised + quote) / USD + size * self.price_usd / 10**8)

    def last_change(self, owner: int) -> int:
        """Return the time of the block in which a position has changed last."""
        venue = self.chains[VENUE]
        logs = venue.events(self.contract(VENUE, "Perps"), POSITION_TOPIC, self.account_of(owner))
        return venue.time_of(logs[-1])


async def retired_feed(net: WindDownNetwork, lent_usd: int) -> dict[str, Any]:
    """A newcomer lends on the third day, and the owner winds down its loser in the first block."""
    assert isinstance(net, TwoFeedNetwork)
    for owner in SIZES_ETH:
        await net.deposit(owner, DEPOSIT_USD)
    await net.deposit(NEWCOMER, lent_usd)
    await net.begin(lent_usd)
    await net.settle()
    await net.open(SIZES_ETH)
    await net.settle()
    retired_at = net.chains[VENUE].read(net.feeds["ETH"], "latestRoundData()")[3] + FEED_RETIRED_S
    net.has_stopped_feed, net.price_usd = True, round(net.price_usd * RISE)
    await net.age(60 * HOUR_S)
    await net.as_owner(NEWCOMER, f"pool lend {lent_usd} --chain {VENUE}")
    await net.settle(4)

    await net.sleep_until(retired_at - 40)
    await net.wake(0)
    await _wind_down_first(net, retired_at)
    await trio.sleep(RESUMES_AFTER_S)
    net.has_stopped_feed = False
    await net.publish_prices()
    closed_at = [net.last_change(owner) for owner in SIZES_ETH]
    owner_usd = await net.result_usd(LONG) + await net.result_usd(SHORT)
    await net.settle(2)

    async def has_shares() -> bool:
        return await net.shares_usd(NEWCOMER) > 0

    await net.settle_until("the newcomer has shares", has_shares)
    return {
        "newcomer_usd": await net.shares_usd(NEWCOMER) - lent_usd,
        "owner_usd": owner_usd,
        "lag_s": max(closed_at) - net.last_change(SHORT),
    }


async def _wind_down_first(net: TwoFeedNetwork, retired_at: int) -> None:
    """Close the short in the first block after a time, unless the members are faster."""
    await trio.sleep(max(0.0, retired_at // BLOCK_S[VENUE] * BLOCK_S[VENUE] - clock.now()))
    venue = net.contract(VENUE, "Perps")
    call = transaction("Perps", venue, "wind_down", net.account_of(SHORT), MARKET)
    try:
        await net.wallets[VENUE].send(replace(call, gas=500_000))  # an estimate would still revert
    except LocalError as error:
        if "no position" not in str(error):
            raise
