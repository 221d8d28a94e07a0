"""`UnwindV2`, unwind quotes and `keeper guard order` on unmodified Aave v3 and Uniswap v3."""

import json
from contextlib import suppress
from http.client import HTTPException
from pathlib import Path

import pytest
import trio
from eth_account import Account
from eth_account.messages import encode_typed_data
from vyper import compile_code

from keeper.common.errors import LocalError
from keeper.common.units import NO_DEBT
from keeper.guard.setup.context import GuardContext
from keeper.guard.unwind.routes import QUOTE_LIFETIME_S, SaleAttempt
from keeper.settings import keys
from tests.integration.guard.guard_home import create_home, keeper
from tests.support.guard.chains import refusal, signed_by, undone
from tests.support.guard.order_setup import with_page
from tests.support.guard.unwinds import GUARD, OUTSIDER, OWNER, quoted, raw, send, v2_order
from tests.support.pages.browser_wallet import page_request
from tests.support.protocols.lending import E8, ETHER, USD, lending
from tests.support.protocols.safe import deploy_safe, safe_signature

pytestmark = [pytest.mark.anvil, pytest.mark.npm]
HOSTILE = Path(__file__).parents[2] / "contracts/hostile"


async def false_pool(env):
    code = compile_code((HOSTILE / "FalsePool.vy").read_text(), output_formats=("abi", "bytecode"))
    false = await env.harness.deploy(code["abi"], code["bytecode"], env.usdc.address)
    await env.usdc.tx("mint", false.address, 100_000 * USD)
    return false


async def test_an_order_limits_amount_price_executor_and_reuse(anvil_binary: Path) -> None:
    async with lending(anvil_binary) as env:
        harness = env.harness
        owner, guard, outsider = (harness.accounts[index] for index in (OWNER, GUARD, OUTSIDER))
        unwind = await harness.deploy_own("UnwindV2", env.aave.pool.address)
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 15_500 * USD)
        share = await env.aave.a_token(env.weth)
        pool = await env.dex.pool(env.weth, env.usdc)
        await share.tx("approve", unwind.address, 2**255, sender=owner)

        async def order(signer=OWNER, **changes):
            return await signed_by(env, signer, v2_order(env, **changes), unwind)

        def args(signed, dollars, venue=pool.address):
            return signed.order.row(), signed.signature, dollars * USD, (venue, b"", True), b""

        async def why(signed, dollars, sender=guard, venue=pool.address):
            return await refusal(unwind, "unwind", *args(signed, dollars, venue), sender=sender)

        basic = await order()
        assert "healthy" in await why(basic, 1_000)
        await env.fall(1_900)
        assert await why(basic, 1_000) == ""
        assert "wrong executor" in await why(basic, 1_000, outsider)
        assert "invalid signature" in await why(await order(OUTSIDER), 1_000)
        assert "expired" in await why(await order(until=1), 1_000)
        assert "health factor too high" in await why(basic, 99_000), (
            "a full unwind needs the signed flag"
        )
        assert await why(await order(allow_full=True), 99_000) == ""

        false = await false_pool(env)
        for bps, expected in ((10_099, ""), (10_101, "slippage exceeded")):
            await false.tx("prepare", 1_000 * ETHER // 1_900 * bps // 10_000, b"", False)
            reason = await why(basic, 1_000, venue=false.address)
            assert expected in reason
            assert bool(expected) == bool(reason)

        newer = await order(max_amount=1_500 * USD, nonce=2)
        await unwind.tx("unwind", *args(newer, 1_000), sender=guard)
        assert "maximum amount exceeded" in await why(newer, 501)
        assert await why(newer, 500) == ""
        assert "cancelled" in await why(basic, 500), "using a newer order cancels older ones"
        for token in (env.weth, env.usdc, share):
            assert await token.call("balanceOf", unwind.address) == 0
        assert (await quoted(env, newer, env.weth, 1_900))[1].capacity == 500 * USD
        unused = await order(nonce=3)
        await unwind.tx("cancel", sender=owner)
        assert "cancelled" in await why(unused, 500)
        assert "cancelled" in (await quoted(env, unused, env.weth, 1_900))[1].reason


async def test_a_hedge_order_sells_beyond_the_debt_and_pays_the_owner(anvil_binary: Path) -> None:
    async with lending(anvil_binary) as env:
        harness = env.harness
        owner, guard = harness.accounts[OWNER], harness.accounts[GUARD]
        unwind = await harness.deploy_own("UnwindV2", env.aave.pool.address)
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 8_000 * USD)
        share = await env.aave.a_token(env.weth)
        pool = await env.dex.pool(env.weth, env.usdc)
        await share.tx("approve", unwind.address, 2**255, sender=owner)
        unbounded = {"below_ppm": NO_DEBT, "above_ppm": NO_DEBT, "allow_full": True}
        basic, hedge = [
            await signed_by(env, OWNER, v2_order(env, **unbounded, max_sold=most), unwind)
            for most in (0, 8 * ETHER)
        ]
        cash = await env.usdc.call("balanceOf", owner)

        async def received():
            return (await env.usdc.call("balanceOf", owner) - cash) / USD

        def args(signed, units, venue=pool.address, path=b""):
            return signed.order.row(), signed.signature, units, (venue, path, True), b""

        async def why(*arguments):
            return await refusal(unwind, "unwind", *args(*arguments), sender=guard)

        for signed, units in ((basic, 10_000 * USD), (hedge, 2**256 - 1)):
            async with undone(harness):
                await unwind.tx("unwind", *args(signed, units), sender=guard)
                assert await received() == 0, "only the debt is repaid"
                assert "no such debt" in await why(basic, 100 * USD)
        async with undone(harness):
            await env.aave.borrow(owner, env.weth, ETHER, env.weth, ETHER // 10)
            assert "other debt remains" in await why(hedge, 10_000 * USD)

        for dollars, surplus in ((10_000, 2_000), (1_000, 1_000)):
            cash = await env.usdc.call("balanceOf", owner)
            position, quote = await quoted(env, hedge, env.weth, 2_000)
            assert not quote.reason
            await send(env, await quote.calls(position, dollars * USD))
            assert surplus <= await received() < surplus + dollars / 100
        cash = await env.usdc.call("balanceOf", owner)
        assert not position.debts
        assert (quote.proceeds.symbol, quote.proceeds.price) == ("USDC", E8)
        fee = await pool.call("fee")
        path = env.usdc.raw + fee.to_bytes(3, "big") + env.weth.raw
        await unwind.tx(
            "unwind", *args(hedge, 1_000 * USD, env.dex.router02.address, path), sender=guard
        )
        assert await received() == pytest.approx(1_000, abs=0.01)

        false = await false_pool(env)
        await false.tx("prepare", ETHER // 2 * 10_101 // 10_000, b"", False)
        assert "slippage exceeded" in await why(hedge, 1_000 * USD, false.address)
        assert "maximum sale exceeded" in await why(hedge, 4_100 * USD)
        position, quote = await quoted(env, hedge, env.weth, 2_000)
        await send(env, await quote.calls(position, 99_000 * USD))
        assert await unwind.call("sellable", hedge.order.row()) < ETHER // 20
        for token in (env.weth, env.usdc, share):
            assert await token.call("balanceOf", unwind.address) == 0


async def test_a_sale_is_bound_to_its_quote_and_expires(anvil_binary: Path) -> None:
    async with lending(anvil_binary) as env:
        harness, owner = env.harness, env.harness.accounts[OWNER]
        unwind = await harness.deploy_own("UnwindV2", env.aave.pool.address)
        await env.aave.borrow(owner, env.weth, 10 * ETHER, env.usdc, 15_500 * USD)
        await env.fall(1_900)
        signed = await signed_by(env, OWNER, v2_order(env, slip_bps=200), unwind)
        for router in (env.dex.router02, env.dex.router):
            position, quote = await quoted(env, signed, env.weth, 1_900, router=router)
            assert (quote.reason, quote.unbound) == ("", "")
            calls = await quote.calls(position, 1_000 * USD)
            async with undone(harness):
                await send(env, calls)
                sold = (
                    10 - await (await env.aave.a_token(env.weth)).call("balanceOf", owner) / ETHER
                )
                taken = 1 + (quote.cost_ppm + quote.surplus_ppm) / 10**6
                assert sold * 1_900 == pytest.approx(1_000 * taken, abs=0.01)
            async with undone(harness):
                await harness.anvil.rpc.call("evm_increaseTime", [QUOTE_LIFETIME_S + 30])
                with pytest.raises(LocalError):
                    await send(env, calls)
            async with undone(harness):
                retry = await quote.calls(position, 1_000 * USD, SaleAttempt(urgency=2))
                await env.dex.move(env.weth, env.usdc, (ETHER, 1_890 * USD))  # within the 2 %
                with pytest.raises(LocalError):
                    await send(env, calls)
                await send(env, retry)

        await env.aave.configurator.tx("setReserveFlashLoaning", env.usdc.address, False)
        position, quote = await quoted(env, signed, env.weth, 1_900)
        assert quote.unbound.startswith("a sale is not bound to its quote: the simulated")
        await send(env, await quote.calls(position, 1_000 * USD))


async def test_a_quote_finds_the_deep_route_and_stays_below_the_ceiling(anvil_binary: Path) -> None:
    async with lending(anvil_binary) as env:
        harness, owner = env.harness, env.harness.accounts[OWNER]
        staked, feed = await harness.token("wstETH", 18), await harness.feed(2_400 * E8)
        await env.aave.list_reserve(staked, feed, (8000, 8300, 10500))
        await env.aave.borrow(owner, staked, 50 * ETHER, env.usdc, 90_000 * USD)
        new = await harness.deploy_own("UnwindV2", env.aave.pool.address)
        order = v2_order(env, collateral=staked.raw)
        signed = await signed_by(env, OWNER, order, new, staked)
        assert "no route" in (await quoted(env, signed, staked, 2_400))[1].reason
        await env.dex.add_pool((staked, env.usdc), (ETHER, 2_400 * USD))
        assert "the order allows 1 %" in (await quoted(env, signed, staked, 2_400))[1].reason
        await env.dex.add_pool((staked, env.weth), (50_000 * ETHER, 60_000 * ETHER))
        position, quote = await quoted(env, signed, staked, 2_400)
        assert (quote.reason, quote.capacity) == ("", position.debts[0].amount)
        assert 5_000 < quote.cost_ppm < 10_000

        # The oracle falls and the pools lag, so selling is cheaper than the oracle price.
        await feed.tx("set_answer", 2_220 * E8)
        for router in (env.dex.router02, env.dex.router):
            async with undone(harness):
                position, quote = await quoted(env, signed, staked, 2_220, router=router)
                assert not quote.reason
                calls = await quote.calls(position, 80_000 * USD)
                assert len(calls) == 1
                await send(env, calls)
                assert 1.13 < await env.aave.health(owner) / ETHER <= 1.15


async def test_every_kind_of_wallet_can_order(anvil_binary: Path, tmp_path: Path) -> None:
    async with lending(anvil_binary) as env:
        harness, home = env.harness, create_home(env, tmp_path / "home")
        contract = await deploy_safe(harness, (2, 3))
        owner, safe = harness.accounts[OWNER], contract.address

        async def run(*arguments):
            return await trio.to_thread.run_sync(lambda: keeper(home, *arguments))

        async def printed(*arguments):
            return json.loads((await run(*arguments)).splitlines()[-1])

        def stored(address):
            with GuardContext(home).open_database() as store:
                return next(
                    store.order(account)
                    for account in store.guarded_accounts()
                    if account.owner == raw(address)
                )

        def hardware(typed):
            message = encode_typed_data(full_message=typed)
            signature = bytes(Account.sign_message(message, harness.anvil.key(OWNER)).signature)
            return (signature[:64] + bytes([signature[64] - 27])).hex()

        for borrower in (owner, safe):
            await env.aave.borrow(borrower, env.weth, 10 * ETHER, env.usdc, 12_000 * USD)
            await run("add", borrower, "--venue", "aave")
        arguments = ("order", owner, "--collateral", "WETH", "--debt", "USDC", "--slippage", "0.75")
        operator = "0x" + keys.load(home / "keys", "guard").address.hex()
        await harness.anvil.rpc.call("anvil_setBalance", [operator, hex(ETHER)])
        await harness.anvil.mine()

        for option in ("--below", "--above"):
            assert "too low" in await run(*arguments, option, "1.09")
        typed = await printed(*arguments)
        message = typed["order"]["message"]
        assert (message["slip"], message["below"]) == (75, 110 * 10**16)
        assert (message["maxAmount"], message["allowFull"]) == (13_000 * USD, False)
        await env.aave.borrow(owner, env.weth, ETHER, env.usdc, 1_000 * USD)
        signatures = "--signature", hardware(typed["order"]), "--permit", hardware(typed["permit"])
        assert "the order is valid until" in await run(
            *arguments, "--until", str(typed["until"]), *signatures
        )
        assert {stored(owner).signature[64], stored(owner).permit[64]} <= {27, 28}
        assert (await printed(*arguments))["order"]["message"]["nonce"] == message["nonce"] + 1

        def sign_on_the_page(url):
            page_request(url, "close", {})
            for index, request in enumerate(page_request(url, "page.json")["requests"]):
                answer = {"index": index, "answer": hardware(request["typed_data"])}
                with suppress(OSError, HTTPException):  # the last answer ends the command
                    page_request(url, "answer", answer)

        output = await with_page(sign_on_the_page, "guard", *arguments, "--browser", "--home", home)
        assert "the replaced order stays valid" in output
        assert stored(owner).order.below_ppm == 1_100_000

        arguments = ("order", safe, "--collateral", "WETH", "--debt", "USDC", "--below", "auto")
        typed = await printed(*arguments)
        assert typed["order"]["message"]["below"] == 110 * 10**16
        again = (*arguments, "--until", str(typed["until"]), "--signature")
        half, complete = (
            safe_signature(contract, signers, typed["order"]) for signers in ((2,), (2, 3))
        )
        assert "does not accept the order's signature" in await run(*again, half.hex())
        assert typed["approve"]["data"] in await run(*again, complete.hex())
        await harness.send(typed["approve"]["to"], typed["approve"]["data"], safe)
        assert "the order is valid until" in await run(*again, complete.hex())
        assert stored(safe).signature == complete
