"""Unwinds through the liquidator's sale routes, on unmodified Aave v3 and Uniswap v3."""

import pytest
import trio

from keeper.chain.gas_estimates import CallKind
from keeper.common.abi import calldata
from keeper.common.storage.store import Store
from keeper.common.units import NO_DEBT, symbol
from keeper.guard.rescue import GuardedAccount, RescueMethod, RescueState
from keeper.guard.store import GuardStore
from keeper.guard.unwind.order import unwind_call
from keeper.venues.aave_v3.calls import AaveDeployment
from keeper.venues.close_contract import sandbox_address, with_swaps
from keeper.venues.loans.aave_v3 import AaveMarket
from keeper.venues.routes import sources
from keeper.venues.routes.onchain import UniswapSource, UnwrapRoute
from keeper.venues.routes.port import Swap
from keeper.venues.swaps.uniswap_v3 import Dex
from tests.integration.liquidator.swap_service import swap_api
from tests.support.gas.amsterdam import assert_figures, regular_blocks, under_both
from tests.support.guard.chains import (
    GUARD_SETTINGS,
    closed,
    guard_of,
    mine,
    signed_by,
    undone,
    until,
)
from tests.support.guard.unwinds import GUARD, OUTSIDER, OWNER, quoted, raw, send, v2_order
from tests.support.protocols.lending import ETHER, USD, lending
from tests.support.protocols.stand_in_tokens import SHARE, compiled
from tests.support.servers.transport import params_of, path_of, replace_transport

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
VAULT, WRAPPER, PLAIN = range(3)
ROUTES = {"zerox": {"url": "http://127.0.0.1:9"}}


async def loan(env, kind, dollars=15_500, source=SHARE):
    """Borrow against ten of a token that has no Uniswap pool."""
    token = await env.harness.deploy(*compiled(source), env.weth.address, kind)
    await env.aave.list_reserve(token, env.feed, (8_000, 8_300, 10_500))
    await env.aave.borrow(env.harness.accounts[OWNER], token, 10 * ETHER, env.usdc, dollars * USD)
    return token


async def test_a_hostile_route_stays_within_the_signed_order(anvil_binary):
    async with lending(anvil_binary) as env:
        harness, usdc = env.harness, env.usdc
        owner, guard, thief = (harness.accounts[index] for index in (OWNER, GUARD, OUTSIDER))
        unwind = await harness.deploy_own("UnwindV2", env.aave.pool.address)
        token = await loan(env, PLAIN)
        share = await env.aave.a_token(token)
        await share.tx("approve", unwind.address, 2**255, sender=owner)
        box = sandbox_address(raw(guard), unwind.raw)
        due, allowed = 1_000_500_000, 1_000 * ETHER // 1_900 * 10_100 // 10_000

        async def order(signer=OWNER, **changes):
            unsigned = v2_order(env, collateral=token.raw, **changes)
            return await signed_by(env, signer, unsigned, unwind, token)

        def trade(proceeds=due, units=allowed):
            data = calldata("trade(uint256,address,uint256)", units, usdc.raw, proceeds)
            return Swap(token.raw, token.raw, data)

        def call(target, data):
            """Return a step that leaves the collateral in the sandbox."""
            return Swap(usdc.raw, target, data)

        def data(signed, swaps, dollars=1_000):
            return "0x" + with_swaps(swaps, unwind_call(signed, dollars * USD, bytes(20))).hex()

        async def why(signed, *swaps, dollars=1_000, sender=guard):
            request = {"to": unwind.address, "data": data(signed, swaps, dollars), "from": sender}
            try:
                await harness.anvil.rpc.call("eth_call", [request, "latest"])
            except Exception as error:  # noqa: BLE001 the node's error is the result
                return str(error)
            return ""

        signed = await order()
        assert "healthy" in await why(signed, trade())
        await env.fall(1_900)
        assert await why(signed, trade()) == "", "the control"
        assert "slippage exceeded" in await why(signed, trade(due - 1))
        assert await why(signed, trade(units=allowed + 2)), "the sandbox has no more collateral"
        assert "wrong executor" in await why(signed, trade(), sender=thief)
        assert "invalid signature" in await why(await order(OUTSIDER), trade())
        assert "expired" in await why(await order(until=1), trade())
        assert "maximum amount" in await why(await order(max_amount=999 * USD), trade())
        assert "health factor too high" in await why(signed, trade(13_000 * USD), dollars=12_000)
        assert "did not rise" in await why(await order(slip_bps=2_500), trade())

        keeps = Swap(token.raw, token.raw, calldata("transfer(address,uint256)", raw(thief), 0), 36)
        assert "slippage exceeded" in await why(signed, keeps)
        takes = calldata("transferFrom(address,address,uint256)", raw(owner), raw(thief), 10**9)
        nothing = calldata("pool()")
        assert await why(signed, call(unwind.raw, nothing), trade()) == "", "the control"
        assert await why(signed, call(share.raw, takes), trade()), "the sandbox has no allowance"
        callback = unwind.data("executeOperation", usdc.address, 1, 0, unwind.address, b"")
        for reentry, reason in (
            (unwind_call(await order(executor=bytes(20)), USD, bytes(20)), "revert"),
            (with_swaps([trade()], nothing), "already running"),
            (raw(callback), "unexpected callback"),
            (raw(unwind.data("uniswapV3SwapCallback", 1, 1, b"")), "unexpected callback"),
            (raw(unwind.data("load_swaps", guard, [])), "revert"),
            (raw(unwind.data("run_swaps", token.address, usdc.address, thief)), "revert"),
        ):
            assert reason in await why(signed, call(unwind.raw, reentry), trade())
        steals = [(usdc.address, thief, share.address, 0, takes)]
        for direct in (
            raw(unwind.data("load_swaps", guard, steals)),
            raw(unwind.data("run_swaps", token.address, usdc.address, thief)),
        ):
            for wrapped in (direct, with_swaps([trade()], direct)):
                request = {"to": unwind.address, "data": "0x" + wrapped.hex(), "from": guard}
                with pytest.raises(Exception, match="not the caller's sandbox"):
                    await harness.anvil.rpc.call("eth_call", [request, "latest"])

        # Unsold collateral and further proceeds go to the owner, and not to the executor.
        cash = await usdc.call("balanceOf", owner)
        newer = await order(nonce=2)
        await harness.send(unwind.address, data(newer, [trade(due + 7, allowed - 10**15)]), guard)
        assert await usdc.call("balanceOf", owner) == cash + 7
        assert await token.call("balanceOf", owner) == pytest.approx(10**15, abs=2)
        assert await share.call("balanceOf", owner) == pytest.approx(10 * ETHER - allowed, abs=2)
        for asset in (token, usdc, share):
            for holder in (unwind.address, "0x" + box.hex(), thief):
                assert await asset.call("balanceOf", holder) == 0
        assert "cancelled" in await why(signed, trade())


async def test_each_kind_of_route_unwinds_a_loan(anvil_binary, monkeypatch):
    async with lending(anvil_binary) as env:
        harness, usdc = env.harness, env.usdc
        owner, guard = harness.accounts[OWNER], harness.accounts[GUARD]
        unwind = await harness.deploy_own("UnwindV2", env.aave.pool.address)

        async def endangered(kind):
            token = await loan(env, kind)
            await env.fall(1_890)
            order = v2_order(env, collateral=token.raw)
            return token, await signed_by(env, OWNER, order, unwind, token)

        async def rescue(token, signed, name, routes=None):
            position, quote = await quoted(env, signed, token, 1_890, routes)
            assert (quote.reason, quote.capacity) == ("", position.debts[0].amount)
            assert {offer.route.name for offer in quote.offers} == {name}
            await send(env, await quote.calls(position, 15_000 * USD))
            assert 1.13 < await env.aave.health(owner) / ETHER <= 1.15
            return position, quote

        async with undone(harness):
            token, signed = await endangered(WRAPPER)
            await rescue(token, signed, "wrapper")

        async with undone(harness):  # a hedge order, beyond the debt and after it
            token = await loan(env, VAULT, 8_000)
            limits = {"below_ppm": NO_DEBT, "above_ppm": NO_DEBT, "allow_full": True}
            order = v2_order(env, collateral=token.raw, max_sold=8 * ETHER, **limits)
            signed = await signed_by(env, OWNER, order, unwind, token)
            for dollars, surplus in ((10_000, 2_000), (1_000, 1_000)):
                cash = await usdc.call("balanceOf", owner)
                position, quote = await quoted(env, signed, token, 2_000)
                assert quote.offers[-1].route.name == "erc4626", quote.reason
                await send(env, await quote.calls(position, dollars * USD))
                received = (await usdc.call("balanceOf", owner) - cash) / USD
                assert surplus <= received < surplus + dollars / 100
            assert not position.debts

        token, signed = await endangered(PLAIN)
        requests = []

        async def api(request):
            sender = raw(params_of(request).get("txOrigin", guard))
            requests.append((path_of(request).rpartition("/")[2], sender))
            return await swap_api(token, usdc, lambda of: sandbox_address(of, unwind.raw))(request)

        replace_transport(monkeypatch, api)
        monkeypatch.delenv("ZEROX_API_KEY", raising=False)
        assert (await quoted(env, signed, token, 1_890, ROUTES))[1].reason == (
            "there is no route from SHARE to USDC;"
            " route zerox: set ZEROX_API_KEY to your 0x API key"
        )
        monkeypatch.setenv("ZEROX_API_KEY", "secret")
        position, quote = await rescue(token, signed, "zerox", ROUTES | {"missing": {}})
        assert quote.warning.startswith("route missing: route 'missing' is unknown")
        assert requests[-1] == ("quote", raw(guard)), "the sent calls are a firm quote"
        monkeypatch.delenv("ZEROX_API_KEY")
        with pytest.raises(ValueError, match="route zerox: set ZEROX_API_KEY"):
            await quote.calls(position, 1_000 * USD)


async def test_an_unwind_through_a_vault_works_under_amsterdam(anvil_binary):
    async with lending(anvil_binary) as env:
        await regular_blocks(env.harness.anvil)
        harness, sent = env.harness, {}
        unwind = await harness.deploy_own("UnwindV2", env.aave.pool.address)
        token = await loan(env, VAULT)
        await env.fall(1_890)
        signed = await signed_by(env, OWNER, v2_order(env, collateral=token.raw), unwind, token)
        for name in ("first", "later"):
            position, quote = await quoted(env, signed, token, 1_890)
            (call,) = await quote.calls(position, 500 * USD)
            sent[name] = await harness.send(
                unwind.address, "0x" + call.data.hex(), harness.accounts[GUARD]
            )
        used = await under_both(harness.anvil, sent)
    assert_figures(CallKind.UNWIND, *used["first"])  # with the permit and the sandbox's creation


async def test_the_guard_unwinds_through_a_plug_in(anvil_binary, tmp_path, monkeypatch):
    """Only the plug-in can tell that the collateral is a vault share."""
    async with lending(anvil_binary) as env, trio.open_nursery() as nursery:
        harness, aave = env.harness, env.aave
        anvil, owner = harness.anvil, harness.accounts[OWNER]
        unwind = await harness.deploy_own("UnwindV2", aave.pool.address)
        hidden = SHARE.replace("def asset()", "def inner_asset()")
        token = await loan(env, VAULT, source=hidden)

        class Redemptions:
            def __init__(self, dex, row):
                self.uniswap = UniswapSource(dex, ())

            async def find(self, sold, bought, size, reader):
                paths = await self.uniswap.find(env.weth.raw, bought, size, reader)
                return [UnwrapRoute(sold, True, path) for path in paths]

        monkeypatch.setitem(sources.BUILT_IN, "redemptions", Redemptions)
        pool = AaveDeployment(anvil.chain, aave.pool.raw, aave.data_provider.raw, aave.oracle.raw)
        dex = Dex(anvil.chain, env.dex.router02.raw, env.dex.quoter.raw)
        store = Store(tmp_path / "keeper.db")
        book, account = GuardStore(store), GuardedAccount(raw(owner), "aave", GUARD_SETTINGS)
        book.save_account(account)
        order = v2_order(env, collateral=token.raw)
        book.save_order(account, await signed_by(env, OWNER, order, unwind, token))
        await env.fall(1_890)
        routes = {"redemptions": {}}
        guard, executor, chains = guard_of(
            env, {}, (), book, store,
            market=lambda chain: AaveMarket(chain, pool, (), symbol("WETH"), dex, routes),
        )  # fmt: skip
        nursery.start_soon(mine, anvil)
        nursery.start_soon(executor.run)
        nursery.start_soon(guard.run)
        done, *_ = await until(book, 1)
        assert (done.method, done.state) == (RescueMethod.UNWIND, RescueState.DONE), done
        assert 1.05 < await aave.health(owner) / ETHER < 1.15
        nursery.cancel_scope.cancel()
    await closed(chains)


async def test_a_vault_that_refuses_its_quote_leaves_the_other_routes(anvil_binary):
    async with lending(anvil_binary) as env:
        unwind = await env.harness.deploy_own("UnwindV2", env.aave.pool.address)
        delayed = SHARE.replace(
            "assert self.kind == 0 and owner == msg.sender", 'assert self.kind == 9, "wait"'
        )
        token = await loan(env, VAULT, source=delayed)
        await env.dex.add_pool((token, env.usdc), (10_000 * ETHER, 19_900_000 * USD))
        signed = await signed_by(env, OWNER, v2_order(env, collateral=token.raw), unwind, token)
        _, quote = await quoted(env, signed, token, 2_000)
        assert not quote.reason
        assert {offer.route.name for offer in quote.offers} == {"uniswap_v3"}
        assert quote.warning.startswith("route erc4626: the simulated unwind failed")
