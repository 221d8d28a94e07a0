"""Oracle auctions on Aave v3.6: a bid executes right after its price update, or not at all."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.common.units import symbol
from keeper.liquidator.manager import VenueManager
from keeper.liquidator.oracle_auction import NO_FEEDS
from keeper.liquidator.runner import VenueRunner
from keeper.settings import config, template
from keeper.transactions.executor import Executor
from keeper.transactions.ledger import TransactionLedger
from keeper.transactions.request import Mode, SenderRole
from keeper.venues.aave_v3.venue import ASSUMED_GAS, AaveVenue
from policies.api import Act, plan_of
from policies.liquidation import Liquidation, LiquidationConfig
from tests.support.liquidator.mev_share import MevShare, mev_share, update
from tests.support.liquidator.venue_runner import CHAIN, Keeper, keeper_at
from tests.support.protocols.lending import E8, ETHER, USD
from tests.support.protocols.price_oracles import feed_proxy, svr_feed

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
BIDDER = 7
NEW = 1_890


@asynccontextmanager
async def venue_runner_at(
    keeper: Keeper, node: MevShare, home: Path, mode: str, store: Store, *, feeds: bool = True
) -> AsyncIterator[VenueRunner]:
    """Run a node's venue runners from a keeper.toml with one venue that has an auction."""
    text = template.render(
        mode=mode, password_file="", p2p_port=1, bootstrap=(), http_port=2,
        endpoints={CHAIN: (keeper.made.harness.anvil.url,)},
    )  # fmt: skip
    rows = [f"{name} = {value!r}" for name, value in keeper.section().items()]
    rows.append("poll_s = 0.1")
    auction = {"stream": node.url, "relay": node.url, "key": "bidder.key"}
    rows += ["[venues.one.auction]", *(f"{name} = {value!r}" for name, value in auction.items())]
    if feeds:
        rows.append(f"feeds = {{ WETH = {keeper.made.feed.address!r} }}")
    (home / "keeper.toml").write_text("\n".join([text, "[venues.one]", *rows]))
    chains = {CHAIN: keeper.chain}
    keys = {(CHAIN, SenderRole.URGENT): lambda: keeper.key}
    executor = Executor(TransactionLedger(store), chains, Mode(mode), keys, poll_s=0.02)
    floor = VenueManager(
        config.load(home), chains, store, executor, keeper.address, keeper.entries.append, Metrics()
    )
    async with trio.open_nursery() as nursery:
        nursery.start_soon(executor.run)
        nursery.start_soon(floor.run)
        await keeper.mine_until(
            lambda: bool(floor.runners and floor.runners[0].near and node.listeners)
        )
        yield floor.runners[0]
        nursery.cancel_scope.cancel()


async def borrower(keeper: Keeper) -> str:
    """Return a borrower that is liquidatable at the new price, at which the pools trade."""
    market = keeper.made
    await keeper.helper()
    user = str(market.harness.accounts[2])
    await market.aave.borrow(user, market.weth, 10 * ETHER, market.usdc, 15_900 * USD)
    await market.dex.move(market.weth, market.usdc, (ETHER, NEW * USD))
    return user


async def test_bids_are_reported_in_shadow_mode_and_won_or_lost_live(
    anvil_binary: Path, tmp_path: Path
) -> None:
    async with keeper_at(anvil_binary, extra=("--order", "fifo")) as keeper, mev_share() as node:
        user = await borrower(keeper)
        await check_false_price(keeper, user)
        await shadow(keeper, node, tmp_path)
        await live(keeper, node, tmp_path, user)


async def test_a_bidder_without_feeds_finds_the_svr_feed_or_says_that_there_is_none(
    anvil_binary: Path, tmp_path: Path
) -> None:
    async with keeper_at(anvil_binary) as keeper, mev_share() as node:
        market = keeper.made
        await borrower(keeper)
        start = partial(venue_runner_at, keeper, node, tmp_path, "shadow", feeds=False)
        async with start(Store(":memory:")) as runner:
            await keeper.mine_until(lambda: NO_FEEDS in runner.status()["trouble"])
        svr = await svr_feed(market.harness, market.feed)
        proxy = await feed_proxy(market.harness, svr)
        await market.aave.oracle.tx("setAssetSources", [market.weth.address], [proxy.address])
        node.listeners.clear()
        async with start(Store(":memory:")) as runner:
            bidder = runner.oracle_bidder
            assert bidder is not None
            await keeper.mine_until(lambda: runner.status()["auctioned_ppm"] == 10**6)
            await node.tell(update(market.feed.address, [NEW * E8]))  # no price reads this feed
            announced = await announce_until_bid(keeper, node, bidder, svr.address)
            assert bidder.updates == announced
            assert not runner.status()["trouble"]


async def announce_until_bid(keeper, node, bidder, feed):
    """Announce the new price until a bid is counted, and return how often that was.

    A runner that has just started is still searching for the route of the sale.
    """
    announced, before = 0, bidder.updates

    async def announce():
        nonlocal announced
        announced += 1
        await node.tell(update(feed, [NEW * E8]))
        await keeper.mine_until(lambda: bidder.updates >= before + announced)

    await keeper.mine_until(lambda: bidder.ended["told"] > 0, announce)
    return announced


async def wait_for_route(keeper, runner):
    """Wait until the runner would liquidate at the new price."""
    decisions = []

    async def decide():
        if foreseen := await runner.venue.forecast({symbol("WETH"): NEW * E8}):
            decisions.extend(Liquidation(LiquidationConfig()).decide(foreseen[1], b"")[0])

    await keeper.mine_until(lambda: any(isinstance(one, Act) for one in decisions), decide)


async def check_false_price(keeper: Keeper, user: str) -> None:
    """A false debt price makes a borrower look liquidatable; no tip exceeds the profit."""
    venue = await keeper.venue()
    assert isinstance(venue, AaveVenue)
    await venue.view([bytes.fromhex(user[2:])], await keeper.chain.head())
    assert await venue.forecast({symbol("USDC"): E8}) is None
    foreseen = await venue.forecast({symbol("USDC"): 2 * E8})
    assert foreseen is not None
    ahead, view = foreseen
    (act,), _ = Liquidation(LiquidationConfig()).decide(view, b"")
    assert isinstance(act, Act)
    atomic = ahead.whole(plan_of(view.view, act).steps, ETHER)
    assert atomic is not None
    least = int.from_bytes(atomic.call.data[4 + 8 * 32 :][:32], "big")
    assert least >= 2_000 * USD, "an ether of tip, at what a USDC costs now"


async def shadow(keeper: Keeper, node: MevShare, home: Path) -> None:
    """Nothing is sent, no key is needed, and a feed of something else is noticed."""
    async with venue_runner_at(keeper, node, home, "shadow", Store(":memory:")) as runner:
        ahead = runner.oracle_bidder
        assert ahead is not None
        await node.tell(update(keeper.made.feed.address, [NEW * 10**18]))  # other decimals
        await keeper.mine_until(lambda: "its feed reports" in runner.status()["trouble"])
        await announce_until_bid(keeper, node, ahead, keeper.made.feed.address)
        assert not runner.status()["trouble"]
        assert not node.bundles


async def live(keeper: Keeper, node: MevShare, home: Path, user: str) -> None:
    """A lost bid frees its nonce, a winning bid pays, and the runner outlives the stream."""
    market, anvil, store = keeper.made, keeper.made.harness.anvil, Store(":memory:")
    (home / "bidder.key").write_text(anvil.key(BIDDER).hex())
    me, maker = market.harness.accounts[BIDDER], "0x" + "00" * 20

    async def count(method: str, address: str) -> int:
        return int(await anvil.rpc.call(method, [address, "latest"]), 16)

    async def build(bundle: dict[str, Any]) -> None:
        """Make a block of the oracle's transaction and the bid, as a builder does."""
        await anvil.rpc.call("evm_setAutomine", [False])
        price_update = market.feed.data("set_answer", NEW * E8)
        sent = {"from": market.harness.deployer, "to": market.feed.address, "data": price_update}
        await anvil.rpc.call("eth_sendTransaction", [sent])
        await anvil.rpc.call("eth_sendRawTransaction", [bundle["body"][1]["tx"]])
        await anvil.mine()
        await anvil.rpc.call("evm_setAutomine", [True])

    async with venue_runner_at(keeper, node, home, "live", store) as runner:
        ahead = runner.oracle_bidder
        assert ahead is not None
        await wait_for_route(keeper, runner)
        await node.tell(update(market.feed.address, [1_999 * E8] * 5))  # nobody falls ill
        await node.tell(update(market.feed.address, [NEW * E8] * 5))
        await keeper.mine_until(lambda: ahead.ended["lost"] == 1)
        assert ahead.updates == 2
        assert len(node.bundles) == 1
        assert await count("eth_getTransactionCount", me) == 0

        node.take, before = build, await count("eth_getBalance", maker)
        await node.tell(update(market.feed.address, [NEW * E8] * 5))
        await keeper.mine_until(lambda: bool(ahead.ended["won"]))
        assert ahead.ended == {"sent": 2, "lost": 1, "won": 1}
        assert 300_000 < runner.venue.gas.units != ASSUMED_GAS, "the receipt prices the next bid"
        paid = await count("eth_getBalance", maker) - before
        assert paid > ETHER // 20, "nine tenths of some hundred dollars"
        assert 0 < ahead.realised < 200 * USD
        assert await market.aave.health(user) > ETHER
        assert await market.usdc.call("balanceOf", me) > 100 * USD
        assert runner.status()["auction"]["bids"]["won"] == 1
        assert not runner.status()["trouble"]
        assert not runner.ended, "nothing was left to the desk"
        assert store.read("SELECT count(*) FROM price_bids") == [(0,)]

        for stream in list(node.listeners):
            await trio.aclose_forcefully(stream)
        await keeper.mine_until(lambda: "auction: " in runner.status()["trouble"])
        await market.fall(1_700)
        await keeper.mine_until(lambda: bool(runner.ended))
        assert runner.ended == {"succeeded": 1}
