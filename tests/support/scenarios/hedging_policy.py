"""Scenario: a hedging policy keeps a basis position neutral, while an unhedged twin drifts.

long here, short there ─▶ the long grows in steps ─┬▶ hedged: the short grows, or the long closes
one venue's chain slows down, then halts           └▶ twin: no action
prices fall by 30 % ─────────────────────────────────▶ the twin is liquidated, the keeper is not

A basis position is a long at one venue and an equal short at another.
"""

from dataclasses import dataclass, field, replace
from typing import Any

import trio

from keeper.common.units import PPM, ChainId, symbol
from keeper.devnet.batch_sender import BatchSender
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import Feeds, publishing_prices
from keeper.devnet.launch import Announce
from keeper.devnet.results import executions, read_events
from keeper.devnet.scenarios.liquidation import MARKET, all_sealed, until
from keeper.devnet.traders import FIRST_ACCOUNT, USD, Trader, TraderActions
from keeper.network.deploy.contract_calls import transaction, view
from keeper.settings.network import ChainSpec

ROLES = ("keeper", "twin")
COLLATERAL, CREDIT = 11_000 * USD, 3_000 * USD
BASIS, STEP, STEPS = 8_000, 3_000, 12
"""Initial dollars of ether on each side, dollars added to the long per step, and step count."""
BAND = 18_000
"""In dollars. The policy acts at half the band, which leaves it time to trade."""
SIZE_PRICE_SCALE = 10**16
"""Sizes and prices have 8 decimals each, so dollars = size · price / this scale."""
# Hedging starts at the share `start_ppm` of the band, and returns to the share `target_ppm`.
SECTIONS = f"""
[policy.hedging]
band = {BAND * USD}
start_ppm = 500_000
target_ppm = 0
"""
SLOW_S, HALT_S = 15, 10
"""Seconds for which the second venue's chain is six times slower, and then halted."""
SETTLED_S = 5
"""Time for a delayed trade to complete: two blocks and their finality."""
FALL_PPM, FALLS = -12_000, 30
"""By 30 %, in steps of 1.2 %."""
MIN_INSIDE_PPM = 990_000
"""The share of samples in which the keeper's net exposure must be within the band."""


@dataclass
class PositionSampler:
    """Samples both accounts' positions twice per second."""

    cluster: Cluster
    feeds: Feeds
    venues: tuple[ChainSpec, ...]
    accounts: tuple[bytes, ...]
    stopped: bool = False
    """Whether a chain is deliberately halted, which stops all trading on it."""
    samples: int = 0
    inside: int = 0
    largest: list[int] = field(default_factory=lambda: [0, 0])
    """Each account's largest net exposure, in dollars."""

    async def sizes(self, account: bytes) -> list[int]:
        sizes = []
        for venue in self.venues:
            rpc, perps = self.cluster.chains[venue.id].rpc, venue.contract("Perps")
            sizes.append((await view(rpc, "Perps", perps, "position", account, symbol(MARKET)))[0])
        return sizes

    async def run(self) -> None:
        """Sample until cancelled."""
        while True:
            price = self.feeds.prices[MARKET]
            nets = [
                sum(await self.sizes(account)) * price // SIZE_PRICE_SCALE
                for account in self.accounts
            ]
            if not self.stopped:
                self.samples += 1
                self.inside += abs(nets[0]) <= BAND
            self.largest = [max(old, abs(new)) for old, new in zip(self.largest, nets, strict=True)]
            await trio.sleep(0.5)


async def run(cluster: Cluster, announce: Announce) -> dict[str, Any]:
    """Play the scenario on a running cluster and return its report."""
    async with publishing_prices(cluster) as (feeds, nursery):
        return await _play(cluster, feeds, announce, nursery)


def _traders(cluster: Cluster) -> list[Trader]:
    """Return the first keeper and its twin, as traders."""
    keys = cluster.keepers[0].keys
    assert keys is not None, "a keeper of the cluster has keys"
    traders = []
    for secret in (keys.operator, cluster.hub.key(FIRST_ACCOUNT)):
        owner = BatchSender.account(secret)
        account = cluster.spec.account(owner)
        traders.append(
            # `on_hub` and `on_venue` are the µUSD to deposit on those chains.
            Trader(secret, owner, account, on_hub=COLLATERAL, on_venue=0, size=0, credit=CREDIT)
        )
    return traders


async def _play(
    cluster: Cluster, feeds: Feeds, announce: Announce, nursery: trio.Nursery
) -> dict[str, Any]:
    await cluster.wait("a sealed view", all_sealed, 60)
    # `cluster.contracts` lists the chains that have contracts.
    traders, (first, second) = _traders(cluster), cluster.contracts[1:3]
    size_per_dollar = SIZE_PRICE_SCALE // feeds.prices[MARKET]

    def actions(venue: ChainSpec, dollars: int, on_hub: int = 0) -> TraderActions:
        sized = [
            replace(trader, size=dollars * size_per_dollar, on_hub=on_hub) for trader in traders
        ]
        return TraderActions(cluster, sized, venue)

    long, short = actions(first, BASIS, COLLATERAL), actions(second, -BASIS)
    announce("a keeper and its twin deposit, and ask for credit at two venues")
    for side in (long, short):
        await side.fund()
        await side.deposit_and_request_credit()

    async def credited() -> bool:
        return [await side.credited() for side in (long, short)] == [len(traders)] * 2

    await until("credit at both venues", credited, 60)
    announce("both open the same basis")
    for side in (long, short):
        await _open(side, feeds)
    sampler = PositionSampler(
        cluster, feeds, (first, second), tuple(trader.account for trader in traders)
    )
    nursery.start_soon(sampler.run)
    began = await _view(cluster)
    for step in range(STEPS):
        announce(f"the owners add {STEP:,} dollars to their longs ({step + 1} of {STEPS})")
        if step == STEPS // 3:
            nursery.start_soon(_slow_and_halt_chain, cluster, second.id, sampler, announce)
        await _renew_credit(cluster, traders[1], (first, second))
        await _open(actions(first, STEP), feeds)
        await feeds.move(MARKET, 1_000 if step % 2 else -1_000)
        await trio.sleep(3)
    sizes_before = [await sampler.sizes(trader.account) for trader in traders]
    announce("prices fall by 30 %")
    for _ in range(FALLS):
        await feeds.move(MARKET, FALL_PPM)

    async def liquidated() -> bool:
        return (await sampler.sizes(traders[1].account))[0] < sizes_before[1][0]

    await until("the twin's liquidation", liquidated, 90)
    return await _report(cluster, sampler, traders, sizes_before[0], began)


async def _report(
    cluster: Cluster,
    sampler: PositionSampler,
    traders: list[Trader],
    sizes_before: list[int],
    began: int,
) -> dict[str, Any]:
    after = await sampler.sizes(traders[0].account)
    status = await cluster.keepers[0].status() or {}
    trades = (status.get("hedging") or {}).get("trades", [])
    inside = sampler.inside * PPM // max(1, sampler.samples)
    chains = [await read_events(cluster.chains[venue.id].rpc, venue) for venue in sampler.venues]
    # `executions` gives each task's liquidation events, whose third topic is the account.
    closed = {logs[0].topics[2] for facts in chains for logs in executions(facts).values()}
    liquidated = [
        name for name, trader in zip(ROLES, traders, strict=True) if trader.account in closed
    ]
    checks = {  # each key describes the failure that is reported if its condition is false
        "the keeper's net was outside its band": inside >= MIN_INSIDE_PPM,
        "the keeper was liquidated": "keeper" not in liquidated,
        "the twin was not liquidated": "twin" in liquidated,
        "the keeper lost half of its basis": min(map(abs, after)) * 2 > min(map(abs, sizes_before)),
        "the keeper did not trade": any(trade["state"] == "filled" for trade in trades),
        "the twin did not drift": sampler.largest[1] > BAND,
    }
    failed = [failure for failure, holds in checks.items() if not holds]
    return {
        "ok": not failed,
        "failed": failed,
        "views": await _view(cluster) - began,
        "inside_ppm": inside,
        "most_open_usd": dict(zip(ROLES, sampler.largest, strict=True)),
        "trades": [trade["why"] for trade in trades],
        "liquidated": liquidated,
    }


async def _view(cluster: Cluster) -> int:
    return int((await cluster.keepers[0].status() or {}).get("final_view", 0))


async def _open(actions: TraderActions, feeds: Feeds) -> None:
    """Open the traders' positions while the feed publishes every two seconds."""
    async with trio.open_nursery() as nursery:

        async def publish() -> None:
            while True:
                await trio.sleep(2)
                await feeds.publish()

        nursery.start_soon(publish)
        await actions.open()
        nursery.cancel_scope.cancel()


async def _renew_credit(cluster: Cluster, twin: Trader, venues: tuple[ChainSpec, ...]) -> None:
    """Let the twin renew its credit, as the keeper does by itself."""
    for venue in venues:
        perps = venue.contract("Perps")
        assert perps is not None, "a venue of the cluster"
        wallet = BatchSender(cluster.chains[venue.id].rpc, venue.id, twin.secret)
        await wallet.send(transaction("Perps", perps, "request_credit", 0, CREDIT))


async def _slow_and_halt_chain(
    cluster: Cluster, chain: ChainId, sampler: PositionSampler, announce: Announce
) -> None:
    """Slow a chain down, then halt it for a while."""
    anvil = cluster.chains[chain]
    announce(f"chain {chain} is slow for {SLOW_S} s")
    anvil.block_s = 6
    await trio.sleep(SLOW_S)
    announce(f"chain {chain} is halted for {HALT_S} s")
    sampler.stopped = True
    anvil.is_paused = True
    anvil.block_s = anvil.spec.own_block_s
    await trio.sleep(HALT_S)
    anvil.is_paused = False
    await trio.sleep(SETTLED_S)
    sampler.stopped = False
