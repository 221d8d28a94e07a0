"""The venue runner on unmodified Aave v3.6 and Morpho Blue: liquidations, profits and refusals."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
from eth_utils.address import to_checksum_address

from keeper.chain.port import Call as Read
from keeper.chain.rpc import RpcError
from keeper.common.abi import calldata
from keeper.common.storage.store import Store
from keeper.common.units import PPM, Wei
from keeper.liquidator.execution import ActStore, StartedAct, StoredCall
from keeper.transactions.request import Mode
from keeper.venues import close_contract
from policies.api import Act, Skip
from tests.support.liquidator.venue_runner import CHAIN, Keeper, keeper_at
from tests.support.protocols.lending import CACHE, E8, ETHER, USD, open_emode
from tests.support.protocols.morpho import deploy_morpho

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
ANYBODY = ("--auto-impersonate",)
DEBTS = (500, 1_000, 1_500, 2_500, 5_000, 20_000, 100_000)
HEALTHS = (98, 96, 94, 92, 90, 88, 86, 80)


async def funded_account(keeper: Keeper, number: int) -> str:
    """Return an account of an outsider who can pay gas."""
    borrower = str(to_checksum_address((0xD0000 + number).to_bytes(20, "big")))
    await keeper.made.harness.anvil.rpc.call("anvil_setBalance", [borrower, hex(10 * ETHER)])
    return borrower


async def unsafe_loan(keeper: Keeper, own_usdc: int = 0) -> None:
    """Make account 2 liquidatable, and give the keeper dollars of its own."""
    market, accounts = keeper.made, keeper.made.harness.accounts
    await market.aave.borrow(accounts[2], market.weth, 10 * ETHER, market.usdc, 15_900 * USD)
    if own_usdc:
        await market.usdc.tx("mint", accounts[6], own_usdc * USD)
    await market.fall(1_890)


def within(realised: int, predicted: int, ppm: int = 10_000) -> bool:
    return abs(realised - predicted) * PPM <= ppm * abs(predicted)


async def test_every_size_and_health_is_liquidated_or_refused_for_a_reason(
    anvil_binary: Path,
) -> None:
    """Small and deeply underwater debts must be closed in full, leaving no dust."""
    async with keeper_at(anvil_binary, extra=ANYBODY) as keeper:
        market = keeper.made
        await keeper.helper()
        await market.feed.tx("set_answer", 4_000 * E8)
        people = {}
        for place, (debt, health) in enumerate((d, h) for d in DEBTS for h in HEALTHS):
            borrower = people[debt, health] = await funded_account(keeper, place)
            collateral = debt * health * ETHER * 100 // (1_750 * 8_300)
            await market.aave.borrow(borrower, market.weth, collateral, market.usdc, debt * USD)
        await market.fall(1_750)
        for most in (False, True):
            venue = await keeper.venue()
            config = {"min_profit": 0, "close_most": most}
            view, decided = await keeper.decided(venue, list(people.values()), **config)
            await market.harness.anvil.rpc.call("evm_increaseTime", [12])
            await market.harness.anvil.mine()
            ended = {}
            for cell, borrower in people.items():
                decision = decided[borrower]
                if isinstance(decision, Act):
                    ended[cell] = await keeper.tried(venue, view, decision)
                else:
                    assert isinstance(decision, Skip)
                    assert "is too low for" in decision.why, "only for too little profit"
                    assert cell[0] <= 1_000
                    ended[cell] = "ok"
            assert set(ended.values()) == {"ok"}, (most, ended)


async def test_a_loop_in_an_emode_earns_what_was_predicted_at_60_gwei(anvil_binary: Path) -> None:
    """The eMode's bonus applies, the pool keeps a tenth, and no own funds are needed."""
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        staked, feed = await harness.token("wstETH", 18), await harness.feed(2_400 * E8)
        await market.aave.list_reserve(staked, feed, (0, 0, 0))  # collateral in the eMode only
        await open_emode(market.aave, 1, (9_300, 9_500, 10_100), [staked], [market.weth])
        await market.dex.add_pool((staked, market.weth), (50_000 * ETHER, 60_000 * ETHER))
        await keeper.helper()
        user, pool = harness.accounts[2], market.aave.pool
        await pool.tx("setUserEMode", 1, sender=user)
        await market.aave.lend(staked, 1_000 * ETHER, user)
        await pool.tx("borrow", market.weth.address, 1_100 * ETHER, 2, 0, user, sender=user)
        price = 2_400 * E8 * 96 // 100
        await feed.tx("set_answer", price)
        await market.dex.move(staked, market.weth, (ETHER, ETHER * price // (2_000 * E8)))
        async with keeper.runner(keeper.section()) as runner:
            await keeper.mine_until(lambda: bool(runner.ended), keeper.steady(60))
            assert runner.ended == {"succeeded": 1}, runner.status()
            assert runner.predicted > 1_000 * USD
            assert within(runner.realised, runner.predicted), runner.status()
        assert await staked.call("balanceOf", harness.accounts[6]) == 0
        assert await market.aave.health(user) > ETHER


async def test_a_repayable_debt_is_chosen_and_a_pause_is_reported(
    anvil_binary: Path,
) -> None:
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        gho = await harness.token("GHO", 18)
        await market.aave.list_reserve(gho, await harness.feed(E8), (0, 0, 0))
        await market.aave.lend(gho, 10**6 * ETHER)
        await market.dex.add_pool((gho, market.weth), (10**7 * ETHER, 5_000 * ETHER))
        await keeper.helper()
        user = harness.accounts[2]
        await market.aave.borrow(user, market.weth, 10 * ETHER, market.usdc, 9_500 * USD)
        await market.aave.pool.tx("borrow", gho.address, 6_400 * ETHER, 2, 0, user, sender=user)
        await market.fall(1_890)
        venue = await keeper.venue()
        view, decided = await keeper.decided(venue, [user], close_most=True)
        act = decided[user]
        assert isinstance(act, Act), act
        assert act.size // USD == 7_950, "half of both debts, not of one"
        assert await keeper.tried(venue, view, act) == "ok"

        await market.aave.configurator.tx("setReservePause", market.usdc.address, True)
        view, decided = await keeper.decided(venue, [user])
        act = decided[user]
        assert isinstance(act, Act)
        assert "GHO" in act.why
        assert await keeper.tried(venue, view, act) == "ok"
        await market.aave.configurator.tx("setReservePause", gho.address, True)
        view, decided = await keeper.decided(venue, [user])
        assert not view.tasks
        assert "GHO is paused, USDC is paused" in " ".join(venue.skipped().values())
        await market.aave.configurator.tx("setReservePause", gho.address, False, 600)
        view, decided = await keeper.decided(venue, [user])
        assert not view.tasks
        assert "GHO is in its grace period after a pause" in " ".join(venue.skipped().values())


async def test_collateral_that_is_lent_out_is_refused_for_that_reason(anvil_binary: Path) -> None:
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        await keeper.helper()
        user, whale = harness.accounts[2:4]
        await market.aave.borrow(user, market.weth, 10 * ETHER, market.usdc, 15_900 * USD)
        left = await market.weth.call("balanceOf", (await market.aave.a_token(market.weth)).address)
        await market.aave.borrow(whale, market.usdc, 70_000_000 * USD, market.weth, left)
        await market.feed.tx("set_answer", 1_890 * E8)
        _, decided = await keeper.decided(await keeper.venue(), [user])
        assert isinstance(decided[user], Skip)
        assert "has no WETH available to pay out" in decided[user].why


async def test_atokens_of_an_illiquid_reserve_are_optionally_seized_and_sold_later(
    anvil_binary: Path,
) -> None:
    """Own funds repay the debt, and the seized aTokens are sold once the pool is liquid."""
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        await keeper.helper()
        user, whale, me = harness.accounts[2], harness.accounts[3], harness.accounts[6]
        share = await market.aave.a_token(market.weth)
        await market.aave.borrow(user, market.weth, 10 * ETHER, market.usdc, 15_900 * USD)
        await market.usdc.tx("mint", me, 20_000 * USD)
        left = await market.weth.call("balanceOf", share.address)
        await market.aave.borrow(whale, market.usdc, 70_000_000 * USD, market.weth, left)
        await market.fall(1_890)
        _, decided = await keeper.decided(await keeper.venue(shares_ppm=48_000), [user])
        assert isinstance(decided[user], Skip), "a bonus of 5 % less its tenth is too little"
        store, section = Store(":memory:"), keeper.section(shares_ppm=40_000)
        async with keeper.runner(section, store=store) as runner:
            await keeper.mine_until(lambda: "all WETH is lent out" in runner.status()["trouble"])
            assert await share.call("balanceOf", me) > ETHER
            assert runner.realised == 0, "nothing is earned before it is sold"
            assert await market.aave.health(user) > ETHER
        await market.aave.lend(market.weth, 100 * ETHER)
        async with keeper.runner(section, store=store) as runner:  # after a restart
            await keeper.mine_until(lambda: bool(runner.ended))
            assert runner.ended == {"succeeded": 1}, runner.status()
            assert within(runner.realised, runner.predicted, 20_000), runner.status()
            assert not runner.status()["trouble"]
        assert await share.call("balanceOf", me) < ETHER // 1000, "interest since then at most"
        assert await market.weth.call("balanceOf", me) == 0


@pytest.mark.parametrize("tries", [0, 2])
async def test_collateral_that_an_earlier_release_left_unsold_is_sold(
    anvil_binary: Path, tries: int
) -> None:
    """Release 0.7.0 stored a liquidation from own funds and its sale as two steps."""
    async with keeper_at(anvil_binary) as keeper:
        market, harness, store = keeper.made, keeper.made.harness, Store(":memory:")
        user, me = harness.accounts[2], harness.accounts[6]
        await unsafe_loan(keeper, own_usdc=20_000)
        await market.usdc.tx("approve", market.aave.pool.address, 20_000 * USD, sender=me)
        venue = await keeper.venue()
        venue.shadow = True
        view, decided = await keeper.decided(venue, [user])
        started = StartedAct(decided[user], view.view, Wei(ETHER // 10))
        acts = ActStore(store, "one")
        (first, sale), task = started.plan().steps, started.act.task
        signature = "liquidationCall(address,address,address,uint256,bool)"
        arguments = market.weth.raw, market.usdc.raw, bytes.fromhex(user[2:]), started.act.size
        pool, data = market.aave.pool.raw, calldata(signature, *arguments, False)
        acts.begin(started)
        acts.store_call(task, first.id, StoredCall(pool, data, view.now_ms // 1_000 + 600))
        if tries:
            acts.store_call(task, sale.id, StoredCall(b"", b"", 0, tries))
        async with keeper.runner(keeper.section(), store=store) as runner:
            await keeper.mine_until(lambda: not acts.open() and runner.realised > 0)
            assert runner.ended["succeeded"] == 1, runner.status()
        assert await market.weth.call("balanceOf", me) == 0
        assert await market.usdc.call("balanceOf", me) > 20_050 * USD
        assert await market.weth.call("allowance", me, market.dex.router02.address) < 10 * ETHER


async def test_a_crash_during_an_atomic_liquidation_costs_nothing(anvil_binary: Path) -> None:
    async with keeper_at(anvil_binary) as keeper:
        market, harness, store = keeper.made, keeper.made.harness, Store(":memory:")
        await keeper.helper()
        me = harness.accounts[6]
        await unsafe_loan(keeper)
        real_receipt = keeper.chain.receipt

        async def dying(transaction: bytes) -> Any:
            raise RuntimeError("power loss")

        keeper.chain.receipt = dying
        try:
            async with keeper.runner(keeper.section(), store=store):
                await keeper.mine_until(lambda: False)
        except* RuntimeError:
            pass
        keeper.chain.receipt = real_receipt
        assert await market.usdc.call("balanceOf", me) > 0, "it was mined"
        async with keeper.runner(keeper.section(), store=store) as runner:
            await keeper.mine_until(lambda: bool(runner.ended))
            assert runner.ended == {"succeeded": 1}
            assert runner.realised > 100 * USD
        sent = await harness.anvil.rpc.call("eth_getTransactionCount", [me, "latest"])
        assert int(sent, 16) == 1
        assert store.read("SELECT count(*) FROM desk_acts") == [(0,)]


async def test_shadow_mode_simulates_with_an_undeployed_helper(
    anvil_binary: Path,
) -> None:
    """A keeper without funds sees its profit; endpoints that cannot simulate are named."""
    async with keeper_at(anvil_binary) as keeper:
        harness, simulate = keeper.made.harness, keeper.chain.simulate
        await unsafe_loan(keeper)

        async def ignores(call: Read, at: Any = None) -> Any:
            return await simulate(replace(call, code=b""), at)

        async def refuses(call: Read, at: Any = None) -> Any:
            raise RpcError("endpoint", -32602, "too many arguments, want at most 2")

        async def told(mode: Mode) -> tuple[dict[str, int], int, str]:
            async with keeper.runner(keeper.section(), mode) as runner:
                await keeper.mine_until(lambda: bool(runner.ended or runner.status()["trouble"]))
                status = runner.status()
                return dict(runner.ended), runner.predicted, status["notes"] + status["trouble"]

        shadow = await told(Mode.SHADOW)
        for mode, ended in ((Mode.SHADOW, {"recorded": 1}), (Mode.DRY, {"rehearsed": 1})):
            keeper.chain.simulate = simulate
            acts, predicted, status = await told(mode)
            assert (acts, status) == (ended, close_contract.MISSING)
            assert predicted > 100 * USD
            for endpoint in (ignores, refuses):
                keeper.chain.simulate = endpoint
                assert "cannot simulate a contract that is not deployed" in (await told(mode))[2]
        keeper.chain.simulate = simulate
        await keeper.helper()
        helper = "0x" + close_contract.helper_address().hex()
        code = await harness.anvil.rpc.call("eth_getCode", [helper, "latest"])
        assert code == "0x" + close_contract.helper_code().hex()
        async with keeper.runner(keeper.section()) as runner:
            await keeper.mine_until(lambda: bool(runner.ended))
            assert within(runner.realised, shadow[1]), (runner.status(), shadow)


async def test_a_live_keeper_deploys_the_helper_once_and_risks_none_of_its_tokens(
    anvil_binary: Path,
) -> None:
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        me, rpc = harness.accounts[6], harness.anvil.rpc
        await unsafe_loan(keeper, own_usdc=20_000)
        await rpc.call("anvil_setBalance", [me, "0x0"])
        async with keeper.runner(keeper.section()) as runner:
            await keeper.mine_until(lambda: f"gas to {me.lower()}" in runner.status()["trouble"])
            await rpc.call("anvil_setBalance", [me, hex(ETHER)])
            await keeper.mine_until(lambda: runner.realised > 0 and not runner.status()["trouble"])
        assert int(await rpc.call("eth_getTransactionCount", [me, "latest"]), 16) == 2
        assert await market.usdc.call("balanceOf", me) > 20_100 * USD
        assert await market.usdc.call("allowance", me, market.aave.pool.address) == 0


async def test_collateral_is_kept_only_by_choice_and_with_a_bounded_allowance(
    anvil_binary: Path,
) -> None:
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        me, rpc = harness.accounts[6], harness.anvil.rpc
        await unsafe_loan(keeper, own_usdc=10**6)
        async with keeper.runner(keeper.section(sales=None)) as runner:
            await keeper.mine_until(lambda: bool(runner.ended))
            assert "`keep_collateral = true` in [venues.one]" in runner.status()["trouble"]
        assert int(await rpc.call("eth_getTransactionCount", [me, "latest"]), 16) == 0
        async with keeper.runner(keeper.section(sales=None, keep_collateral=True)) as runner:
            await keeper.mine_until(lambda: runner.acts.kept > 0)
        assert await market.weth.call("balanceOf", me) > ETHER
        assert await market.usdc.call("allowance", me, market.aave.pool.address) < 32_000 * USD


async def test_an_allowance_is_approved_once(anvil_binary: Path) -> None:
    """The interest that a debt accrues in every block causes no further approval."""
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        uni = await harness.token("UNI", 18)
        await market.aave.list_reserve(uni, await harness.feed(10 * E8), (0, 0, 0))
        await market.aave.lend(uni, 10**6 * ETHER)
        user, me = harness.accounts[2], harness.accounts[6]
        await market.aave.borrow(user, market.weth, 10 * ETHER, uni, 1_500 * ETHER)
        await uni.tx("mint", me, 5_000 * ETHER)
        looks = []

        async def sent():
            return int(await harness.anvil.rpc.call("eth_getTransactionCount", [me, "latest"]), 16)

        async with keeper.runner(keeper.section(sales=None, keep_collateral=True)) as runner:
            look = runner.venue.view

            async def counted(users, head):
                looks.append(await sent())
                return await look(users, head)

            runner.venue.view = counted
            await keeper.mine_until(lambda: runner.near > 0 and max(looks, default=0) >= 1)
            seen = len(looks)
            await keeper.mine_until(lambda: len(looks) > seen + 12)
            assert "allowance of these tokens" not in runner.status()["trouble"]
        assert await sent() == 1


async def test_morpho_blue_is_liquidated_without_funds_or_loan(anvil_binary: Path) -> None:
    async with keeper_at(anvil_binary) as keeper:
        market, harness = keeper.made, keeper.made.harness
        blue = await deploy_morpho(harness, market.usdc, market.weth, 20_000_000 * USD, CACHE)
        await blue.price(ETHER, 2_000 * USD)
        user = harness.accounts[2]
        await blue.borrow(user, 10 * ETHER, 16_500 * USD)
        await market.fall(1_890)
        await blue.price(ETHER, 1_890 * USD)
        section = {
            "kind": "morpho_blue",
            "chain": CHAIN,
            "blue": blue.blue.address,
            "oracle": market.aave.oracle.address,
            "coin": market.weth.address,
            "dollar": market.usdc.address,
            "router": market.dex.router02.address,
            "quoter": market.dex.quoter.address,
            "markets": ["0x" + blue.id.hex()],
        }
        async with keeper.runner(section, Mode.SHADOW) as runner:
            await keeper.mine_until(lambda: bool(runner.ended))
            assert runner.ended == {"recorded": 1}
            assert runner.predicted > 100 * USD, "shadow mode says what it would have earned"
            assert runner.status()["notes"] == close_contract.MISSING, "and what is missing"
            assert not runner.status()["trouble"], "a keeper that does all it should is ready"
        async with keeper.runner(section) as runner:
            await keeper.mine_until(lambda: bool(runner.ended))
            assert runner.ended == {"succeeded": 1}, runner.status()
            assert within(runner.realised, runner.predicted), runner.status()
        assert await market.usdc.call("balanceOf", harness.accounts[6]) > 100 * USD
        assert (await blue.blue.call("position", blue.id, user))[1] < 16_500 * USD * 10**6


async def test_a_new_helper_is_noticed_in_its_own_block(anvil_binary: Path) -> None:
    async with keeper_at(anvil_binary) as keeper:
        venue = await keeper.venue()
        await venue.view((), await keeper.chain.head())
        assert venue.lacks == close_contract.MISSING
        await keeper.helper()
        await venue.view((), await keeper.chain.head())
        assert not venue.lacks
