"""The liquidator on narrow and tiny pools, with a paused token, missing logs and pushed prices."""

from dataclasses import replace
from functools import partial

import pytest
import trio

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.common.schedule import Backoff
from keeper.common.storage.store import Store
from keeper.liquidator import price_pushes, runner
from keeper.liquidator.coverage import stored_coverage
from keeper.transactions.request import Mode
from policies.records.format import ReceiptEntry
from tests.support.liquidator.venue_runner import CHAIN, keeper_at
from tests.support.protocols.lending import E8, ETHER, USD
from tests.support.protocols.price_oracles import feed_proxy

pytestmark = pytest.mark.anvil


async def collateral(market, name, bonus=10_500):
    token = await market.harness.token(name, 18)
    await market.aave.list_reserve(token, market.feed, (8000, 8300, bonus))
    return token


async def prepared(keeper, running, borrowers):
    """Mine until the book is complete and the sales of the positions at risk are quoted."""
    venue = running.venue

    def is_ready():
        at_risk = venue._at_risk
        quoted, _ = (
            venue._already_quoted(at_risk, running.indexer.head.timestamp) if at_risk else ([], ())
        )
        return running.status()["with_debt"] == borrowers and quoted and quoted == at_risk

    await keeper.mine_until(is_ready)


async def test_shadow_and_live_mode_agree_beside_a_large_borrower_and_tiny_pools(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        market, (small, large) = keeper.made, keeper.made.harness.accounts[1:3]
        staked, dex = await collateral(market, "wstETH"), market.dex
        await dex.add_pool((staked, market.weth), (500 * ETHER, 500 * ETHER), 100, ticks=50)
        await dex.add_pool((staked, market.weth), (ETHER // 10, ETHER // 10), 3_000, ticks=600)
        await dex.add_pool((staked, market.usdc), (ETHER // 10, 200 * USD), 100, ticks=600)
        await market.aave.borrow(small, staked, 10 * ETHER, market.usdc, 15_900 * USD)
        await market.aave.borrow(large, staked, 2_500 * ETHER, market.usdc, 2_500_000 * USD)
        await keeper.helper()
        calls, failed_quotes = keeper.chain.calls, []

        async def watched(reads, *rest):
            results = await calls(reads, *rest)
            quotes = zip(reads, results, strict=True)
            failed_quotes.extend(r for r, s in quotes if r.to == dex.quoter.raw and not s.ok)
            return results

        keeper.chain.calls = watched
        async with (
            keeper.runner(keeper.section(), Mode.SHADOW) as shadow,
            keeper.runner(keeper.section()) as live,
        ):
            for running in (shadow, live):
                await prepared(keeper, running, 2)
            keeper.guarded = {bytes.fromhex(small[2:])}
            await market.fall(1_890)
            await market.harness.anvil.rpc.call("evm_setAutomine", [False])
            keeper.guarded = set()
            await market.harness.anvil.mine()
            await keeper.mine_until(lambda: bool(shadow.ended), trio.lowlevel.checkpoint)
            (left,) = shadow.status()["left"]
            await keeper.mine_until(lambda: bool(live.ended))
        assert (shadow.ended, live.ended) == ({"recorded": 1}, {"succeeded": 1})
        assert live.realised > 150 * USD
        assert shadow.predicted == pytest.approx(live.predicted, rel=0.005)
        assert shadow.predicted == pytest.approx(live.realised, rel=0.005)
        assert (left["borrower"], "sends nothing" in left["reason"]) == (small.lower(), True)
        assert not failed_quotes, "no quote empties a pool"


async def test_a_paused_collateral_and_an_unsellable_debt_do_not_block_other_assets(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        market, rpc = keeper.made, keeper.made.harness.anvil.rpc
        both, only_paused, two_debts = market.harness.accounts[1:4]
        paused = await collateral(market, "rsETH", 10_750)
        unsold = await market.harness.token("GHO", 18)
        await market.dex.add_pool((paused, market.weth), (5_000 * ETHER,) * 2, ticks=1_000)
        await market.aave.list_reserve(unsold, await market.harness.feed(E8), (0, 0, 0))
        await market.aave.lend(unsold, 10**6 * ETHER)
        await market.aave.lend(paused, 10 * ETHER, both)
        await market.aave.borrow(both, market.weth, 10 * ETHER, market.usdc, 31_800 * USD)
        await market.aave.borrow(only_paused, paused, 10 * ETHER, market.usdc, 15_900 * USD)
        await market.aave.borrow(two_debts, market.weth, 10 * ETHER, market.usdc, 6_000 * USD)
        await market.aave.borrow(two_debts, market.weth, 1_000, unsold, 9_900 * ETHER)
        code = await rpc.call("eth_getCode", [paused.address, "latest"])
        without_transfer = code.replace("a9059cbb", "a9059cbc")
        await rpc.call("anvil_setCode", [paused.address, without_transfer])
        await keeper.helper()
        await market.fall(1_890)
        async with keeper.runner(keeper.section()) as running:

            def is_listed():
                left = running.status()["left"]
                return len(left) == 1 and "the simulated call fails" in left[0]["reason"]

            await keeper.mine_until(lambda: running.ended["succeeded"] >= 2 and is_listed())
            assert running.status()["left"][0]["borrower"] == only_paused.lower()
        assert min([await market.aave.health(user) for user in (both, two_debts)]) > ETHER


async def test_missing_logs_lower_the_coverage_until_a_rescan_finds_them(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        market, store, span = keeper.made, Store(":memory:"), keeper.chain.span
        old, known, new = market.harness.accounts[1:4]
        hidden = {old}

        async def incomplete(*query):
            end, logs = await span(*query)
            users = {bytes.fromhex(user[2:]) for user in hidden}
            return end, tuple(log for log in logs if users.isdisjoint(t[12:] for t in log.topics))

        async def borrow(user, dollars):
            await market.aave.borrow(user, market.weth, 10 * ETHER, market.usdc, dollars * USD)

        keeper.chain.span = incomplete
        await borrow(old, 7_500)
        await borrow(known, 2_500)
        async with keeper.runner(keeper.section(), Mode.SHADOW, store) as running:
            await keeper.mine_until(lambda: "venue import" in running.status()["trouble"])
            assert 249_000 < running.status()["coverage_ppm"] <= 250_001
            assert stored_coverage(store, "one")["uncovered_uusd"] == pytest.approx(7_500e6, 1e-3)
            hidden.add(new)
            await borrow(new, 10_000)
            await keeper.mine_until(lambda: "left out events" in running.status()["trouble"])
            assert running.status()["coverage_ppm"] <= 125_001
            hidden.clear()
            await keeper.mine_until(lambda: running.status()["coverage_ppm"] == 10**6)
            await keeper.mine_until(lambda: not running.status()["trouble"])
            assert running.status()["with_debt"] == 3


async def test_after_a_pushed_price_the_broadcast_is_the_first_request(anvil_binary, monkeypatch):
    monkeypatch.setattr(price_pushes, "MAX_DELAY_S", 0.5)
    monkeypatch.setattr(price_pushes, "NEW_PRICES_S", 0.1)
    monkeypatch.setattr(price_pushes, "AFTER_SILENCE", Backoff(0.1, 300))
    async with keeper_at(anvil_binary) as keeper, trio.open_nursery() as nursery:
        market, harness = keeper.made, keeper.made.harness
        proxy = await feed_proxy(harness, market.feed)
        await market.aave.oracle.tx("setAssetSources", [market.weth.address], [proxy.address])
        user = harness.accounts[1]
        await market.aave.borrow(user, market.weth, 10 * ETHER, market.usdc, 15_900 * USD)
        await keeper.helper()
        url = harness.anvil.url.replace("http", "ws")
        chain = keeper.chain = EvmChain(CHAIN, [url], DepthFinality(1), attempt_s=20, failover=True)
        nursery.start_soon(chain.endpoints.run)
        speed = replace(runner.EAGER, tip_ppm=100_000, lost_gas_usd=200)
        async with keeper.runner(keeper.section(), speed=speed) as running:
            await prepared(keeper, running, 1)
            await keeper.mine_until(lambda: running.pushes.subscribed)
            # Chainlink replaces the aggregator, so the subscribed contract logs nothing.
            market.feed = await harness.feed(1_999 * E8)
            await proxy.tx("replace", market.feed.address)
            await keeper.mine_until(lambda: "pushed no log" in running.status()["notes"])
            await keeper.mine_until(lambda: running.pushes.subscribed)
            sent, submit = trio.Event(), chain.submit
            paused, poll = trio.Event(), running._heads.poll

            async def poll_after_the_broadcast(read_prices):
                paused.set()
                await sent.wait()
                return await poll(read_prices)

            # A poll that waited for a held request would keep the push from being examined.
            running._heads.poll = poll_after_the_broadcast
            await keeper.mine_until(paused.is_set)

            async def until_sent(request, *args):
                await sent.wait()
                return await request(*args)

            async def broadcast(raw):
                sent.set()
                return await submit(raw)

            for name in ("aggregate", "calls", "simulate", "preflight", "fees"):
                setattr(chain, name, partial(until_sent, getattr(chain, name)))
            chain.submit = broadcast
            await market.dex.move(market.weth, market.usdc, (ETHER, 1_890 * USD))
            await market.feed.tx("set_answer", 1_890 * E8)
            await keeper.mine_until(lambda: bool(running.ended))
            status = running.status()
        nursery.cancel_scope.cancel()
    assert (status["acts"], status["lost_gas_uusd"], status["notes"]) == ({"succeeded": 1}, 0, "")
    (receipt,) = [entry for entry in keeper.entries if isinstance(entry, ReceiptEntry)]
    tip_uusd = receipt.gas_used * receipt.gas_price * 1_890 // 10**12
    assert 0.07 < tip_uusd / (tip_uusd + running.realised) < 0.13
    assert running.realised == pytest.approx(running.predicted, rel=0.05)
