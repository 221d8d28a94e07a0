"""`keeper guard add` finds loans and funds, and sets up orders for every kind of wallet."""

import re
import time
from contextlib import AsyncExitStack, closing
from functools import partial

import pytest
import trio

from keeper.bridges.port import Crossing
from keeper.devnet.chains import free_port
from keeper.devnet.hyperliquid.server import serve
from keeper.devnet.scenarios.standalone import basis_trade
from keeper.guard.orders import calls, reads
from keeper.guard.orders.model import OrderAction, Source
from keeper.guard.rescue import Rescue, RescueMethod
from keeper.guard.unwind.order import helper_data, helper_of
from keeper.guard.wiring import open_store
from keeper.settings import config
from keeper.venues import morpho_api
from keeper.venues.close_contract import CREATE2_DEPLOYER
from keeper.venues.deployments import section_of
from tests.integration.guard.borrower_home import (
    ONLY_THE_KEEPER_IS_MISSING,
    OWNER,
    PROTECT,
    borrower,
    create_home,
    stored,
    while_mining,
)
from tests.support.chains.base_arbitrum_chains import ARBITRUM, BASE
from tests.support.guard.order_setup import keeper, printed_json, send_as, with_page
from tests.support.guard.orders import delegate_to_metamask, deploy_stata
from tests.support.pages.browser import chromium
from tests.support.pages.browser_wallet import BrowserWallet, page_request, signer
from tests.support.protocols.aave_vault import save
from tests.support.protocols.lending import CACHE, ETHER, USD
from tests.support.protocols.morpho import deploy_morpho
from tests.support.protocols.morpho_lists import morpho_lists
from tests.support.protocols.safe import deploy_safe
from tests.support.protocols.stand_in_tokens import VAULT_V2, compiled

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


@pytest.mark.long
async def test_loans_and_funds_are_found_although_a_chain_is_down(
    anvil_binary, tmp_path, monkeypatch
):
    down = f"optimism=http://127.0.0.1:{free_port()}"
    async with borrower(anvil_binary, tmp_path, monkeypatch, down) as stage:
        harness, usdc = stage.harnesses[BASE], stage.usdc[BASE]
        owner, row = harness.accounts[OWNER], section_of("morpho_blue@base")
        refusal = await keeper("guard", "add", owner)
        assert "error: " in refusal
        assert "no loan of" in refusal
        assert "optimism (10) was not searched" in refusal

        await stage.aave.borrow(owner, stage.weth, 100 * ETHER, usdc, 120_000 * USD)
        morpho = await deploy_morpho(harness, usdc, stage.weth, 10**12, CACHE, at=row["blue"])
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(owner, 5 * ETHER, 4_300 * USD)
        vault = await deploy_stata(stage.aave, usdc)
        await save(vault, usdc, 7_000 * USD, owner)
        await stage.usdc[ARBITRUM].tx("mint", owner, 9_000 * USD)
        # Morpho's API lists the vault, but fails to list the markets, which the events then show.
        lists = morpho_lists(vaults=[vault.address])
        del lists["data"]["markets"]
        with serve(lambda *_: (200, lists)) as url:
            monkeypatch.setattr(morpho_api, "MORPHO_API", url)
            output = await keeper("guard", "add", owner)
            assert "warning: optimism (10) was not searched" in output
            assert "USDC in the vault vault on Base: $7,000. Usable with --funds" in output
            assert "USDC on Arbitrum One: $9,000. Usable with --funds" in output
            listed = printed_json(await keeper("guard", "list", "--json"))
            assert {row["venue"]: row["max"] for row in listed} == {
                "base": "$120,000",
                f"base-morpho_blue/0x{morpho.id.hex()}": "$4,300",
            }

            sign = ("guard", "add", owner, "--key", tmp_path / "key", "--sell", "weth")
            await stage.aave.configurator.tx("setReservePause", usdc.address, True)
            assert "cannot be withdrawn now" in await keeper(*sign, "--funds", vault.address)
            await stage.aave.configurator.tx("setReservePause", usdc.address, False)
            refusal = await keeper(*sign, "--funds", vault.address, "--total", "5000")
            assert "the orders are stored, but the account is not protected" in refusal
        orders = stored(tmp_path / "home")
        # The vault is chosen only while the wallet does not cover the debt.
        await usdc.tx("transfer", harness.deployer, 100_000 * USD, sender=owner)
        with serve(lambda *_: (503, {})) as url:  # a renewal still finds the earlier orders' vault
            monkeypatch.setattr(morpho_api, "MORPHO_API", url)
            monkeypatch.setattr("keeper.transactions.sessions.steps.PAUSES_S", ())
            renew = ("guard", "add", owner, "--funds", "auto", "--total", "500000")
            terms = printed_json(await keeper(*renew))["terms"]
        assert "check that you chose it" in terms["Your funds"]["USDC in the vault vault on Base"]
        assert "are not renewed" in terms["Check your earlier orders"]["Sales of collateral"]
        assert {(o.terms.funds.source, o.loan.is_morpho) for o in orders} == {
            (source, is_morpho)
            for source in (Source.SHARES, Source.COLLATERAL)
            for is_morpho in (False, True)
        }
        assert await morpho.blue.call("isAuthorized", owner, PROTECT)
        assert 10_000 * USD < await vault.call("allowance", owner, PROTECT) <= 10_400 * USD

        assert "orders on these chains are not revoked: optimism" in await keeper(
            "guard", "revoke", owner, "--key", tmp_path / "key"
        )
        assert not stored(tmp_path / "home")
        assert not await morpho.blue.call("isAuthorized", owner, PROTECT)
        assert await vault.call("allowance", owner, PROTECT) == 0


async def test_morphos_api_never_learns_the_address(anvil_binary, tmp_path, monkeypatch):
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness, usdc = stage.harnesses[BASE], stage.usdc[BASE]
        owner, blue = harness.accounts[OWNER], section_of("morpho_blue@base")["blue"]
        morpho = await deploy_morpho(harness, usdc, stage.weth, 10**12, CACHE, at=blue)
        await morpho.price(ETHER, 2_000 * USD)
        await morpho.borrow(owner, 5 * ETHER, 4_300 * USD)
        held, empty = [
            await harness.deploy(*compiled(VAULT_V2), usdc.address, holder, 5_000 * USD)
            for holder in (owner, harness.deployer)
        ]
        markets, queries = [*(number.to_bytes(32) for number in range(1_200)), morpho.id], []

        def answer(_, body):
            queries.append(query := str(body).lower())
            first, skip = map(int, re.search(r"first: (\d+), skip: (\d+)", query).groups())
            return 200, morpho_lists(markets[skip : skip + first], [empty.address, held.address])

        with (tmp_path / "home" / "keeper.toml").open("a") as settings:
            settings.write("\n[guard]\nsearch_loans = false\n")  # as release 0.7.0 advised
        with serve(answer) as url:
            monkeypatch.setattr(morpho_api, "MORPHO_API", url)
            output = await keeper("guard", "add", owner)
        assert f"/0x{morpho.id.hex()}" in output
        assert re.findall(r"USDC in the vault .* on Base: (\S+)", output) == ["$5,000."]
        lists = [query for query in queries if "preliquidations" not in query]
        assert len(lists) == 4, "two pages of markets, and two kinds of vaults"
        assert not any(owner[2:].lower() in query for query in queries)


async def test_orders_are_printed_signed_copied_replaced_and_cancelled(
    anvil_binary, tmp_path, monkeypatch
):
    """The owner is an EIP-7702 account, which has code and still signs with its key."""
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness, usdc, home = stage.harnesses[BASE], stage.usdc[BASE], tmp_path / "home"
        owner, key = harness.accounts[OWNER], ("--key", tmp_path / "key")
        await stage.aave.borrow(owner, stage.weth, 10 * ETHER, usdc, 12_000 * USD)
        await usdc.tx("transfer", harness.deployer, 12_000 * USD, sender=owner)
        await delegate_to_metamask(harness, OWNER)
        add = ("guard", "add", owner, "--venue", "aave_v3@base")
        for options, message in (
            (key, "has no funds that an order can use"),
            (("--fee", "1%"), "none is being signed"),
            (("--funds", "DAI"), "no token or vault 'DAI' was found"),
            (("--funds", "linea:USDC"), "no endpoint for the chain 'linea'"),
            (("--sell", "WBTC"), "no loan has the collateral 'WBTC'"),
            (("--stop-loss", "1400"), "between 1,445.78 and 2,000"),
        ):
            assert message in await keeper(*add, *options)
        assert "not of" in await keeper("guard", "add", harness.accounts[2], *key)
        assert printed_json(await keeper("guard", "list", "--json")) == []

        await stage.usdc[ARBITRUM].tx("mint", owner, 20_000 * USD)
        standby = await create_home(stage, tmp_path / "standby")
        add = (*add, "--funds", "auto", "--executor", standby)
        signatures, fresh = [], partial(while_mining, stage, keeper)
        for request in printed_json(await keeper(*add))["requests"]:
            if "transaction" in request:
                await send_as(stage, owner, int(request["chain"], 16), request["transaction"])
            else:
                signature = signer(harness.anvil.key(OWNER))(request["typed_data"])
                signatures += ["--signature", (signature[:64] + bytes([signature[64] - 27])).hex()]
        assert "not the owner's signature" in await keeper(*add, "--signature", "ab" * 65)
        assert len(printed_json(await keeper(*add, *signatures[:2]))["requests"]) == 1
        assert ONLY_THE_KEEPER_IS_MISSING.search(await fresh(*add, *signatures[2:]))
        first = stored(home)
        assert [order.terms.chain for order in first] == [BASE, ARBITRUM]

        copy = tmp_path / "orders.json"
        copy.write_text(await keeper("guard", "export", owner), encoding="utf-16")
        take = ("guard", "add", owner, "--orders", copy, "--home")
        refusal = await fresh(*take, tmp_path / "standby")
        assert refusal.startswith("error: the orders are stored, but the account is not protected")
        assert "lacks gas" in refusal
        assert stored(tmp_path / "standby") == first
        expired = tmp_path / "expired.json"
        expired.write_text(copy.read_text("utf-16").replace(str(first[0].terms.until), "86400"))
        assert "expired on 1970-01-02" in await keeper("guard", "add", owner, "--orders", expired)
        stranger = await create_home(stage, tmp_path / "stranger")
        assert f"--executor {stranger}" in (await keeper(*take, tmp_path / "stranger")).lower()
        serves = ("guard", "serve", "--venue", "aave_v3@base", "--home", tmp_path / "stranger")
        assert "served at base" in await keeper(*serves)
        assert config.load(tmp_path / "stranger").guard.serve_published

        await stage.usdc[ARBITRUM].tx("approve", PROTECT, 100 * USD, sender=owner)
        explained = await fresh("guard", "explain", owner)
        assert "in the owner's wallet on arbitrum (42161) is only $100" in explained

        await stage.weth.tx("mint", owner, 5 * ETHER)
        renewal = await keeper(*add[:5], "--funds", "base:USDC")
        assert "warning: USDC on Arbitrum One: No new order uses these funds" in renewal
        assert standby in str(printed_json(renewal)["requests"])
        assert "leave it out" not in renewal
        renewal = await keeper(*add[:5], "--funds", "base:USDC", "--executor", stranger)
        assert f"to keep it, repeat with --executor {standby}" in renewal.lower()
        await keeper(*add[:5], *key, "--funds", "base:WETH", "--publish", "--max", "40000")
        order, swap = stored(home)
        assert await stage.weth.call("allowance", owner, PROTECT) == swap.terms.limits.total
        assert (order.action, order.terms.executors) == (OrderAction.SUPPLY, ())
        assert order.terms.limits.fee_ppm == 3_000
        query = {"fromBlock": "0x0", "topics": ["0x" + reads.PUBLISHED.hex()]}
        assert len(await harness.anvil.rpc.call("eth_getLogs", [query])) == 2
        explained = await fresh("guard", "explain", owner, "--home", tmp_path / "standby")
        assert "cancelled" in explained, "the standby's copies were replaced on chain"
        copy.write_text(await keeper("guard", "export", owner))
        await keeper(*take, tmp_path / "standby")
        assert stored(tmp_path / "standby") == [order, swap]
        assert "$40,000" in await keeper("guard", "list", "--home", tmp_path / "standby")

        # A plan of the same second has the same orders, which need no new signature.
        await trio.sleep(max(0, order.terms.salt + 1 - time.time()))
        # A revocation from another home also ends the options, which may name a stolen keeper.
        assert "Anyone." in await keeper(*add[:5], "--funds", "base:WETH")
        await keeper("guard", "revoke", owner, *key, "--home", tmp_path / "standby")
        assert "Anyone." not in await keeper(*add[:5], "--funds", "base:WETH")
        printed = await keeper("guard", "revoke", owner)
        assert "the orders that this keeper had on Base are revoked" in printed
        assert "revoke all" in printed_json(printed)["requests"][0]["text"], "newer ones may exist"
        await keeper(*add[:5], *key, "--funds", "base:WETH")
        order, swap = stored(home)
        assert order.terms.executors
        with closing(open_store(config.load(home))) as store:
            (account,) = store.guarded_accounts()
            sent = Rescue(bytes(32), account.key, RescueMethod.TRANSFER, 2_229 * USD, 0, "", 0, 30)
            store.save([sent.changed(crossing=Crossing(ARBITRUM, BASE, b"USDC"))])
        printed = await keeper("guard", "remove", owner)
        assert calls.cancel_call(order, swap).data.hex() in printed
        assert "$2,229 is still in a bridge" in printed
        assert "cancel 2 earlier orders" in await keeper("guard", "remove", owner, *key)

        # A home without orders also cancels unwind orders, and goes on after a chain without gas.
        pool = stage.aave.pool.raw
        creation = {"to": "0x" + CREATE2_DEPLOYER.hex(), "data": "0x" + helper_data(pool).hex()}
        await send_as(stage, owner, BASE, creation | {"value": "0x0"})
        revoke = ("guard", "revoke", owner, *key, "--home", tmp_path / "stranger")
        assert "cancel any unwind orders" in await keeper(*revoke)
        query = {"fromBlock": "0x0", "address": "0x" + helper_of(pool).hex()}
        assert len(await harness.anvil.rpc.call("eth_getLogs", [query])) == 1
        await harness.anvil.rpc.call("anvil_setBalance", [owner, "0x1"])
        sent = partial(stage.harnesses[ARBITRUM].anvil.rpc.call, "eth_getTransactionCount")
        before = await sent([owner, "latest"])
        assert "are not revoked: Base" in await keeper(*revoke)
        assert await sent([owner, "latest"]) != before


async def test_a_safe_without_ether_renews_in_several_runs(anvil_binary, tmp_path, monkeypatch):
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness, home = stage.harnesses[BASE], tmp_path / "home"
        safe, rpc = (await deploy_safe(harness, (2, 3))).address, harness.anvil.rpc
        await stage.aave.borrow(safe, stage.weth, 10 * ETHER, stage.usdc[BASE], 12_000 * USD)
        add = ("guard", "add", safe, "--venue", "aave_v3@base", "--funds", "base:USDC")

        async def follow(*options):
            """Send what the command prints, and return the verb of each request."""
            await rpc.call("anvil_setBalance", [safe, "0x0"])
            requests = printed_json(await keeper(*add, *options))["requests"]
            await rpc.call("anvil_setBalance", [safe, hex(100 * ETHER)])
            for request in requests:
                # The next one's gas estimate needs this one, which may deploy its contract.
                sent = await send_as(stage, safe, BASE, request["transaction"])
                while not (receipt := await rpc.call("eth_getTransactionReceipt", [sent])):
                    await harness.anvil.mine()
                assert receipt["status"] == "0x1"
            await harness.anvil.mine()
            return [request["text"].split()[2] for request in requests]

        assert await follow("--total=9000", "--days=8") == ["deploy", "let", "accept"]
        assert await follow("--total=9000", "--days=8") == ["send"]
        assert await follow("--total=5000") == ["accept"]
        guard = "0x" + stored(home)[0].terms.executors[0].hex()
        await rpc.call("anvil_setBalance", [guard, "0x0"])  # unpaid gas delays no cancellation
        assert await follow("--total=5000") == ["cancel"]
        await rpc.call("anvil_setBalance", [guard, hex(ETHER)])
        assert len(stored(home)) == 2
        await rpc.call("evm_increaseTime", [9 * 86_400])
        await harness.anvil.mine()
        assert await follow("--days=180") == ["accept"]
        await keeper(*add, "--days=180")
        assert [order.terms.limits.total for order in stored(home)] == [5_000 * USD]
        await keeper("guard", "remove", safe)
        assert printed_json(await keeper("guard", "remove", safe))["safe_batches"]


async def test_a_safe_with_two_owners_confirms_later(anvil_binary, tmp_path, monkeypatch):
    async with borrower(anvil_binary, tmp_path, monkeypatch) as stage:
        harness, usdc = stage.harnesses[BASE], stage.usdc[BASE]
        safe = (await deploy_safe(harness, (2, 3))).address
        await stage.aave.borrow(safe, stage.weth, 10 * ETHER, usdc, 12_000 * USD)
        await stage.usdc[ARBITRUM].tx("mint", safe, 20_000 * USD)
        add = ("guard", "add", safe, "--browser")
        refusal = await keeper(*add, "--funds", "arbitrum:USDC")
        assert "is a contract wallet on Base and does not exist on Arbitrum" in refusal

        # It signs nothing, and answers a transaction with a hash that no chain will know.
        wallet = BrowserWallet(safe, [BASE], lambda _: b"")
        token = trio.lowlevel.current_trio_token()

        def visit(url):
            with chromium(tmp_path) as browser:
                wallet.open(browser, url)
                browser.click("#terms summary")
                assert "does not exist on Arbitrum" in browser.text("#sections")
                wallet.answer_until(browser, "Waiting for the wallet's other owners")
                assert not stored(tmp_path / "home")
                batch = page_request(url, "page.json")["batches"]["Base"]["transactions"]
                assert [one["data"] for one in batch] == [one["data"] for one in wallet.confirmed]
                wallet.open(browser, url)
                for sent in wallet.confirmed:
                    trio.from_thread.run(send_as, stage, safe, BASE, sent, trio_token=token)
                browser.wait("return document.querySelector('#say').innerText.startsWith('Done')")

        assert ONLY_THE_KEEPER_IS_MISSING.search(await while_mining(stage, with_page, visit, *add))
        assert len(wallet.confirmed) == 4, "deployment, approval, orders and gas"
        assert await usdc.call("allowance", safe, PROTECT) == 12_000 * USD


@pytest.mark.long
async def test_a_hyperliquid_account_gets_a_bridge_order(tmp_path, monkeypatch):
    monkeypatch.setenv("COLUMNS", "400")
    async with AsyncExitStack() as stack:
        stage, process = await basis_trade.start_venues(stack, tmp_path, CACHE.parent)
        trader, key = stage.address(basis_trade.GUARDED), tmp_path / "key"
        key.write_text(stage.lending.anvil.key(basis_trade.GUARDED).hex())
        await stage.usdc.tx("mint", trader, 9_000 * USD)
        options = "--venue", "hyperliquid", "--key", key, "--home", process.home
        output = await keeper("guard", "add", trader, *options)
        (order,) = stored(process.home)
        assert order.hook.hex().count(trader[2:].lower()) == 1
        assert re.search(
            r"funding source +USDC in the owner's wallet.*: \$[89],\d{3} within", output
        )
