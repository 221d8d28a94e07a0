"""Races against other liquidators: through a private relay, and on the scoreboard."""

from contextlib import aclosing
from dataclasses import replace
from functools import partial

import pytest
from trio.lowlevel import checkpoint

from keeper.chain.evm.client import EvmChain
from keeper.chain.finality import DepthFinality
from keeper.chain.http import HttpRpc
from keeper.common.storage.store import Store
from keeper.common.units import symbol
from keeper.devnet.contract_harness import MAX_UINT
from keeper.devnet.flaky_rpc.provider import serve
from keeper.liquidator.runner import EAGER
from keeper.liquidator.scoreboard import BACKRUN, BETWEEN_POLLS
from keeper.liquidator.scores import ScoreboardStore
from keeper.transactions.request import Mode
from keeper.venues.block_reader import BlockReader
from policies.liquidation import Liquidation
from tests.support.liquidator.private_relay import PrivateRelay
from tests.support.liquidator.venue_runner import CHAIN, ME, keeper_at
from tests.support.protocols.lending import ETHER, USD

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


async def borrowers(keeper, *debts):
    market = keeper.made
    users = market.harness.accounts[2 : 2 + len(debts)]
    for user, debt in zip(users, debts, strict=True):
        await market.aave.borrow(user, market.weth, 10 * ETHER, market.usdc, debt * USD)
    await market.usdc.tx("mint", market.harness.deployer, 10**6 * USD)
    await market.usdc.tx("approve", market.aave.pool.address, MAX_UINT)
    await keeper.helper()
    return users


def rival(market, user, amount=7_000 * USD):
    return "liquidationCall", market.weth.address, market.usdc.address, user, amount, False


async def test_a_lost_race_through_a_relay_does_not_stop_the_next_liquidation(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        market, anvil = keeper.made, keeper.made.harness.anvil
        lost, second = await borrowers(keeper, 15_900, 15_000)
        relay = PrivateRelay(anvil.rpc)

        async def mine():
            await relay.forward()
            await anvil.mine()

        async with serve(relay) as url:
            keeper.chain = EvmChain(CHAIN, [anvil.url], DepthFinality(1), attempt_s=20, send=[url])
            try:
                await market.fall(1_890)
                async with keeper.runner(keeper.section()) as runner:
                    await keeper.mine_until(lambda: bool(relay.held))
                    await market.fall(1_790)
                    await keeper.mine_until(lambda: len(relay.held) == 2 or bool(runner.ended))
                    await market.aave.pool.tx(*rival(market, lost, MAX_UINT))
                    await keeper.mine_until(lambda: bool(runner.ended["succeeded"]), mine)
                    assert await market.aave.health(second) > ETHER
            finally:
                await keeper.chain.aclose()


async def test_the_scoreboard_compares_real_liquidations_with_decisions(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        market, anvil, store = keeper.made, keeper.made.harness.anvil, Store(":memory:")
        slow, guarded, sniped = await borrowers(keeper, 15_900, 15_900, 15_000)
        keeper.guarded = {bytes.fromhex(guarded[2:])}
        # While anvil mines, a read can get the new state with the old block's number.
        in_turn = HttpRpc(anvil.url, connections=1)
        keeper.chain = EvmChain(CHAIN, [in_turn], DepthFinality(1), attempt_s=20)
        async with aclosing(in_turn), keeper.runner(keeper.section(), Mode.SHADOW, store) as runner:
            await keeper.mine_until(lambda: runner.status()["with_debt"] == 3)
            await market.fall(1_890)
            await keeper.mine_until(lambda: bool(runner.ended))
            await anvil.rpc.call("evm_increaseTime", [10])  # the rival is slow
            await anvil.mine(2)
            for user in (slow, guarded):
                await market.aave.pool.tx(*rival(market, user))
            await market.dex.move(market.weth, market.usdc, (ETHER, 1_790 * USD))
            await anvil.rpc.call("evm_setAutomine", [False])
            for to, call in (
                (market.feed, ("set_answer", 1_790 * 10**8)),
                (market.aave.pool, rival(market, sniped)),
            ):
                sent = {
                    "from": market.harness.deployer,
                    "to": to.address,
                    "data": to.data(*call),
                    "gas": hex(10**6),
                }
                await anvil.rpc.call("eth_sendTransaction", [sent])
            await in_turn.call("anvil_mine", ["0x1"])
            await keeper.mine_until(lambda: len(ScoreboardStore(store, "one").scores()) == 3)
            summary = runner.status()["scoreboard"]
            assert runner.ended["recorded"] == 1, "the guarded account is never a task"
        late, declined, early = ScoreboardStore(store, "one").scores()
        assert (early.verdict, declined.verdict, late.verdict) == ("earlier", "declined", "later")
        assert early.lead >= 2
        assert (early.repaid, summary["ahead_uusd"]) == (7_000 * USD, runner.predicted)
        assert "guarded" in declined.reason
        assert late.reason in (BACKRUN, BETWEEN_POLLS)


async def test_a_new_candidate_takes_one_read_and_is_confirmed_afterwards(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        market, chain, venue = keeper.made, keeper.chain, await keeper.venue()
        taken, open_ = await borrowers(keeper, 15_900, 15_800)
        head = await chain.head()
        await venue.view([bytes.fromhex(user[2:]) for user in (taken, open_)], head)
        await venue.maintain(head)
        await market.fall(1_890)
        await market.aave.pool.tx(*rival(market, taken))  # the book has not seen this yet
        head, requests = await chain.head(), []

        async def counted(request, reads, *rest):
            requests.append(reads)
            return await request(reads, *rest)

        chain.calls, chain.aggregate = (partial(counted, r) for r in (chain.calls, chain.aggregate))
        view = await venue.view((), head)
        assert (len(requests), len(view.tasks), venue.unconfirmed) == (1, 2, True)
        acts, _ = Liquidation().decide(view, b"")
        results = [await keeper.tried(venue, view, act) for act in acts]
        assert results.count("ok") == 1, "the simulation rejects the outdated position"
        view = await venue.view((), head)
        assert (len(requests), venue.unconfirmed) == (2, False)
        assert [task.account[12:].hex() for task in view.tasks] == [open_[2:].lower()]


async def test_new_candidates_that_together_exceed_the_quotes_are_not_sent_without_a_sale(
    anvil_binary,
):
    async with keeper_at(anvil_binary) as keeper:
        market, chain, venue = keeper.made, keeper.chain, await keeper.venue()
        first, *others = [
            bytes.fromhex(user[2:]) for user in await borrowers(keeper, *[15_900] * 4)
        ]
        await venue.view([first], await chain.head())
        await venue.maintain(await chain.head())  # it quotes twice the collateral at risk
        await venue.view(others, await chain.head())
        await market.fall(1_890)
        for is_early, count in ((True, 2), (False, 4)):
            view = await venue.view((), await chain.head())
            acts, _ = Liquidation().decide(view, b"")
            assert [act.steps[-1].kind for act in acts] == ["swap"] * count
            assert {await keeper.tried(venue, view, act) for act in acts} == {"ok"}
            assert venue.unconfirmed == is_early


async def test_collateral_that_is_added_during_a_forecast_is_not_seized_without_a_sale(
    anvil_binary,
):
    async with keeper_at(anvil_binary) as keeper:
        market, chain = keeper.made, keeper.chain
        other = await market.harness.token("WBTC", 18)
        feed = await market.harness.feed(2_000 * 10**8)
        await market.aave.list_reserve(other, feed, (8000, 8300, 10500))
        (user,) = await borrowers(keeper, 15_900)
        key, venue = bytes.fromhex(user[2:]), await keeper.venue()
        await venue.view([key], await chain.head())
        calls, aggregate = chain.calls, chain.aggregate

        async def after_a_deposit(request, *arguments, **options):
            if chain.calls is not calls:
                chain.calls, chain.aggregate = calls, aggregate
                await market.aave.borrow(user, other, 5 * ETHER, market.usdc, 8_000 * USD)
                await venue.refresh([key], BlockReader(chain, await chain.head()))
            return await request(*arguments, **options)

        chain.calls, chain.aggregate = (partial(after_a_deposit, r) for r in (calls, aggregate))
        _, view = await venue.forecast({symbol("WETH"): 1_850 * 10**8})
        (task,), ((act,), _) = view.tasks, Liquidation().decide(view, b"")
        curves = {curve.market: bool(curve.points) for curve in view.depth}
        assert curves == {symbol("WETH"): True, symbol("WBTC"): False}
        assert (len(task.terms), act.steps[-1].kind) == (2, "swap")


async def fall_after_the_nonce_is_used(keeper, runner, dollars):
    """Let the operator use the nonce that the keeper has ready, and then lower the price."""
    market, operator = keeper.made, keeper.made.harness.accounts[ME]

    def is_ready():
        venue, head = runner.venue, runner.indexer.head
        quoted = head and venue._already_quoted(venue._at_risk, head.timestamp)[0]
        return quoted and not runner.acts.hastener.is_due and not venue.unconfirmed

    await keeper.mine_until(is_ready)
    await market.usdc.tx("approve", operator, 1, sender=operator)
    await market.feed.tx("set_answer", dollars * 10**8)


async def test_a_race_whose_nonce_is_used_is_sent_again_before_the_next_block(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        await borrowers(keeper, 15_900)
        speed = replace(EAGER, lost_gas_usd=200)
        async with keeper.runner(keeper.section(), speed=speed) as runner:
            await fall_after_the_nonce_is_used(keeper, runner, 1_890)
            await keeper.mine_until(lambda: bool(runner.ended["succeeded"]), checkpoint)
            assert set(runner.ended) <= {"superseded", "succeeded"}
            assert runner.acts.hastener.lost_uusd == 0


async def test_a_race_is_simulated_by_one_call_and_estimated_only_if_that_fails(anvil_binary):
    async with keeper_at(anvil_binary) as keeper:
        chain, estimated = keeper.chain, []
        await borrowers(keeper, 15_900, 15_000)
        preflight, call_within = chain.preflight, chain.call_within

        async def counted(sender, transactions, views):
            estimated.extend(transactions)
            return await preflight(sender, transactions, views)

        async def fall(dollars, liquidations):
            await fall_after_the_nonce_is_used(keeper, runner, dollars)
            await keeper.mine_until(lambda: runner.ended.total() >= liquidations)

        chain.preflight = counted
        async with keeper.runner(keeper.section(), speed=replace(EAGER, tip_ppm=50_000)) as runner:
            await fall(1_890, 1)
            assert (runner.ended, estimated) == ({"succeeded": 1}, [])
            assert runner.realised == pytest.approx(runner.predicted, rel=0.05)
            chain.call_within = lambda call, at, gas: call_within(call, at, 100_000)
            await fall(1_790, 2)
            assert (set(runner.ended), bool(estimated)) == ({"succeeded"}, True)
