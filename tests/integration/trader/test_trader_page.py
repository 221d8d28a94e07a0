"""The trader's page on real contracts, in Chromium and through its requests."""

import csv
import json
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from functools import partial
from types import SimpleNamespace
from urllib.error import HTTPError

import msgspec
import pytest
from eth_account import Account
from typer.testing import CliRunner

from keeper.cli.main import app
from keeper.cli.trade.account.state_text import print_state
from keeper.common.amounts import dollars
from keeper.contracts import encode_call, topic
from keeper.devnet import control
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import scaled_timeout
from keeper.trader import Client, IntentStep, OutcomeUnknownError, RefusedError, TraderIntent
from keeper.trader.connection.reader import Head
from keeper.trader.connection.session import ContractCall
from keeper.trader.intents.intent import IntentStore
from keeper.trader.page import forms, jobs, liveness, prices
from keeper.trader.page.exit_plan import exit_notices
from keeper.trader.page.shared_reads import QUIET_POLLS, SharedConnection
from keeper.trader.plans.account import AccountPlanner
from keeper.web import wallet_queue
from tests.support.chains.trader_chains import (
    HUB,
    KEY,
    OTHER_VENUE,
    USD,
    VENUE,
    ApprovingKeeper,
    reverting,
)
from tests.support.chains.trader_venues import folder, pass_time
from tests.support.pages.browser_wallet import PROVIDER, BrowserWallet, page_request, signer
from tests.support.pages.trader_page import PageUser, Relay, entered, running, serving, until

__all__ = ["folder"]
pytestmark = pytest.mark.anvil
OWNER = Account.from_key(KEY).address
DEPOSIT = {"form": "deposit", "amount": "100", "token": "USDC", "chain": str(HUB)}
ORDER = {"form": "trade", "market": "ETH-USD", "chain": str(VENUE), "side": "long"}
MARKUP = "<img src=x onerror=alert(1)>"


@pytest.fixture
def client(folder, tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path))
    for limit in ("MAX_HEAD_AGE_S", "MISSED_BLOCKS"):  # these chains make no empty blocks
        monkeypatch.setattr(liveness, limit, 10**6)
    client = Client(folder, KEY)
    with reverting(client):
        yield client


@pytest.fixture
def keeper(folder, client):
    keeper = ApprovingKeeper(folder, client.connection.account)
    keeper.fund_pools()
    keeper.publish(VENUE, 3_000)
    return keeper


@pytest.fixture
def wallet(client, browser, monkeypatch):
    def send(chain, transaction):
        call = ContractCall(*(bytes.fromhex(transaction[key][2:]) for key in ("to", "data")))
        return client.connection.send(chain, [call], "").transaction

    monkeypatch.setattr(wallet_queue, "OPEN_POLL_S", 1)
    browser.cdp("Page.addScriptToEvaluateOnNewDocument", source=PROVIDER)
    return BrowserWallet(OWNER, [VENUE], signer(KEY), send)


def deposited(client):
    return sum(balance.deposited for balance in client.show().balances)


def refusal(*request, **headers):
    with pytest.raises(HTTPError) as refused:
        page_request(*request, **headers)
    with refused.value as response:
        return response.code, response.read().decode()


def previewed(url, form):
    return {"id": page_request(url, "preview", form)["intent"]["id"]}


def account_on(url):
    return page_request(url, "state")["sections"]["account"]["value"]


def states(url):
    return [intent["state"] for intent in page_request(url, "state")["intents"]]


def planned(client, form):
    return msgspec.convert(form, forms.AnyForm).plan(client)[0]


def served(keeper, action):
    with ThreadPoolExecutor() as threads:
        future = threads.submit(action)
        until(lambda: keeper.work() or future.done())
        return future.result()


def trade(client, keeper, size, chain=VENUE, **side):
    served(keeper, partial(client.order, "ETH-USD", size, chain=chain, **side))


def test_a_key_deposits_trades_protects_and_withdraws_across_a_restart(
    folder, client, keeper, browser
):
    user, port = PageUser(browser), free_port()
    with serving(client, port) as url:
        user.open(url)
        user.sees("#deposit .hint", "Wallet 10,000")
        user.fill("deposit", amount="5.000")
        user.sees("#refusal", "5.000 can mean 5000 or 5")
        user.click("#deposit [value='50%']")
        user.complete("Deposit 5,000 USDC on chain 31501")
        user.fill("trade", size="$6000")
        user.sees("#preview", "Expected priceThe feed's next price")
        user.confirm("Open a long of 2 ETH-USD on chain 31502")
        user.sees("#unfinished", "Waiting for")
    user.sees("#warnings", "The command does not answer")
    browser.run("const now = Date.now; Date.now = () => now() + 15_000")
    user.sees("#state", "Stale")
    assert browser.run("return document.querySelector('#figures').dataset.stale") == "true"

    with serving(Client(folder, KEY), port) as url:
        user.open(url)
        user.click("#unfinished [value=resume]")
        user.meanwhile = keeper.work
        user.sees("#map", "Collateral on chain 31501 secures positions on chain 31502")
        command = ["trade", "account", "show", OWNER, "--network", str(folder), "--json"]
        shown = json.loads(CliRunner().invoke(app, command).stdout)
        (position,) = shown["positions"]
        assert position["size"] == 2 * 10**8
        user.sees("#equity", dollars(shown["equity_uusd"] // 10_000 * 10_000))
        user.sees("#chart .entry", dollars(position["entry_price_e8"] // 100))
        user.sees("#chart .liquidation", dollars(position["liquidation_price_e8"] // 100))
        tab = f"http://127.0.0.1:{port}/#{browser.run('return Object.values(localStorage)[0]')}"
        until(lambda: account_on(tab).items() <= shown.items(), lambda: (account_on(tab), shown))

        user.fill("protect", stop="2500")
        user.confirm("2,500")
        user.sees("#chart .stop", "Stop loss · this computer")
        user.sees("#chart .stop", "$2,500.00")
        user.fill("protect", stop="2400")
        user.sees("#refusal", "stop and discard it")
        user.click("#unfinished [value=stop]")
        user.sees("#warnings", "This protection is not running")
        user.click("#unfinished [value=discard]")
        user.sees("#ended", "Discarded")

        user.sees("#positions [data-name=Leverage]", "1.20×")
        user.sees("#unknown", "loans and requests")
        browser.look(1_100)
        right = "document.querySelector('#positions{}').getBoundingClientRect().right".format
        browser.wait(f"return {right(' .chip:last-child')} <= {right('')} + 1")
        user.click("#positions .chip:nth-child(2)")
        user.sees("#confirm", "Reverse to a short of 2 ETH-USD")
        user.click("#positions .chip:last-child")
        user.sees("#preview", "No limit")
        user.click("#trade [value='25%']")
        user.complete("Close 0.5 ETH-USD")
        rows = csv.DictReader(page_request(tab, "export", {})["csv"].splitlines())
        cells = {row["kind"]: float(row["fee_usd"] or row["wallet_change"]) for row in rows}
        assert cells == {"close": 0.85, "open": 3.1, "deposit": -5_000}
        browser.wait("return document.querySelector('#history').textContent.includes('.00quoted')")
        user.fill("withdraw", amount="100,5")
        user.complete("Withdraw 100.5 USDC")
        user.fill("lend", amount=1_000)
        user.confirm("Lend $1,000.00")
        user.sees("#unfinished [data-progress=waiting]", "not confirmed")
        browser.look(360)
        browser.wait("return document.documentElement.scrollWidth === 360")
        assert browser.run("return document.querySelector('#tables').offsetTop") < 500
    assert deposited(client) == 4_899_500_000


def test_a_wallet_sends_once_despite_a_rejection_a_reload_and_a_restart(
    folder, client, keeper, browser, wallet
):
    def unanswered_send():
        return until(lambda: wallet.answer(browser, holds="eth_sendTransaction"))

    wallet.rejects = 1
    owner = partial(Client, folder, address=OWNER, wallet=pytest.fail)
    user = PageUser(browser, partial(wallet.answer, browser))
    with serving(owner()) as url:
        user.open(url)
        user.sees("#deposit .hint", "Wallet 10,000")
        user.fill("deposit", amount=2_000)
        user.confirm("Deposit 2,000 USDC")
        user.sees("#unfinished", "You rejected the request")
        user.click("#unfinished [value=resume]")
        approval = unanswered_send()
        user.sees("#warnings", "Confirm in your wallet")
        user.open(url)
        wallet.request("eth_sendTransaction", approval)
        deposit = unanswered_send()
    wallet.request("eth_sendTransaction", deposit)
    with serving(owner()) as url:
        user.open(url)
        user.click("#unfinished [value=resume]")
        user.sees("#ended [data-progress=completed]", "Deposit 2,000 USDC")
        assert wallet.chains == [VENUE, HUB]
        assert (len(wallet.confirmed), deposited(client)) == (2, 2_000 * USD)
        user.meanwhile = lambda: (wallet.answer(browser), keeper.work())
        user.fill("trade", side="short", size="0.5")
        user.complete("Open a short of 0.5 ETH-USD")
        user.fill("withdraw", amount=100)
        user.confirm("Withdraw 100 USDC")
        unanswered_send()
        user.click("#unfinished [value=forget]")
        user.click("#unfinished [value=resume]")
        withdrawal = unanswered_send()
        user.open(url)
        user.click("#unfinished [value=stop]")
        user.click("#unfinished [value=resume]")
        user.meanwhile = keeper.work
        user.sees("#unfinished", "Confirm in your wallet")
        wallet.request("eth_sendTransaction", withdrawal)
        user.sees("#ended [data-progress=completed]", "Withdraw 100 USDC")
        assert browser.run("return walletRequests") == []
    assert deposited(client) == 1_900 * USD


def test_a_wallet_opens_with_stops_in_one_signature_and_changes_them(
    folder, client, keeper, browser, wallet
):
    client.deposit(5_000, chain=HUB)
    served(keeper, partial(client.credit, 1_000, chain=VENUE))
    user = PageUser(browser, lambda: (wallet.answer(browser), keeper.work()))
    with serving(Client(folder, address=OWNER, wallet=pytest.fail)) as url:
        user.open(url)
        user.sees("#trade .hint", "ETH-USD")
        user.fill("trade", size=2, stop=3_100, take=3_400)
        user.sees("#refusal", "stop loss of a long must be below the price")
        user.fill("trade", stop="$2900")
        user.sees("#preview", "guarantees no price")
        user.complete("with the stop loss of $2,900.00 and the take profit of $3,400.00")
        assert len(wallet.confirmed) == 1
        user.sees("#chart .stop", "Stop loss · NOT CONFIRMED")
        user.sees("#warnings", "no keeper reports that it watches")
        user.click("#positions .chip:first-child")
        user.sees("#stops .hint", "Stop loss $2,900.00, Take profit $3,400.00")
        user.fill("stops", stop=2_990)
        user.click("#stops [data-field=take]")
        user.complete("Set the stop loss of $2,990.00 and remove the take profit")
        user.sees("#positions [data-name=Stops]", "Stop $2,990.00")
        keeper.publish(VENUE, 2_990)
        keeper.fire(VENUE)
        user.sees("#warnings", "Stop loss closed ETH-USD at $2,990.00")
        user.sees("#history", "by the stop loss of $2,990.00")
    assert "take profit" not in client.history().entries[0].note


def test_a_reader_sees_foreign_text_as_text_and_cannot_confirm(
    folder, client, browser, monkeypatch
):
    monkeypatch.setattr("keeper.trader.account.newest.symbol_text", lambda _: MARKUP)
    monkeypatch.setattr(liveness, "MAX_HEAD_AGE_S", -(10**6))
    client.deposit(5, chain=HUB)
    step = IntentStep("lend", VENUE, MARKUP, {"amount": "1"})
    IntentStore(client.state_dir / "intents").save(intent := TraderIntent("lend", MARKUP, [step]))
    (client.state_dir / "intents" / "0123456789ab.json").write_text("{")
    with serving(Client(folder, address=OWNER)) as url:
        (user := PageUser(browser)).open(url)
        for selector, text in (
            ("#map", f"5 {MARKUP}"),
            ("#unfinished", MARKUP),
            ("#ended", "file is damaged"),
            ("#confirm", "Read only"),
            ("#warnings", "The newest known block of chain 31501"),
            ("#state", "Stale"),
        ):
            user.sees(selector, text)
        assert browser.run("return document.images.length") == 0
        assert refusal(url, "resume", {"id": intent.id})[0] == 404


def test_an_expired_stop_a_failed_order_and_a_liquidation_warn_until_dismissed(
    client, keeper, browser
):
    client.deposit(5_000, chain=HUB)
    trade(client, keeper, 2)
    client.execute(client.plan_protection(stop=2_500, duration=0))
    asleep, store = client.plan_protection(stop=2_400), IntentStore(client.state_dir / "intents")
    asleep.steps[0].result = dict.fromkeys(("gap", "missed"), "nothing was watched")
    store.save(asleep)
    close = planned(client, ORDER | {"side": "close", "size": "100%"})
    keeper.liquidate(VENUE, 2 * 10**8)
    client.execute(close)
    with store.lock(asleep.id), serving(client) as url:
        (user := PageUser(browser)).open(url)
        user.sees("#warnings", "A price limit was missed: close the")
        for text in ("Keepers liquidated 2 ETH-USD", "Expired: close the", "Failed: close 2"):
            user.sees("#warnings", text)
        user.click("#warnings button")
        user.open(url)
        user.sees("#history", "Liquidation")
        assert "liquidated" not in browser.text("#warnings")


def test_no_green_is_left_once_a_chain_a_keeper_or_the_command_stops(
    folder, client, keeper, browser
):
    client.deposit(5_000, chain=HUB)
    trade(client, keeper, 2)
    user, limit_s = PageUser(browser), scaled_timeout(5)
    with (
        ExitStack() as command,
        ExitStack() as member,
        Relay(client.connection.endpoints[HUB][0]) as hub,
    ):
        node = member.enter_context(Relay())
        reader = Client(folder, KEY, rpc={HUB: hub.url}, api=[node.url])
        user.open(command.enter_context(serving(reader)))
        assert user.seconds_until_not_green(hub.is_open.clear) < limit_s
        user.sees("#warnings", f"Chain {HUB} does not answer")
        hub.is_open.set()
        unready = {"ready": False, "reasons": [{"code": "chain", "text": "no final view"}]}
        assert user.seconds_until_not_green(partial(node.readiness.update, unready)) < limit_s
        user.sees("#warnings", "is not ready: no final view")
        node.readiness["ready"] = True
        assert user.seconds_until_not_green(node.is_open.clear) < limit_s
        user.sees("#state", "Keepers not ready")
        node.is_open.set()
        assert user.seconds_until_not_green(command.close) < limit_s
        user.open(command.enter_context(serving(reader)))
        assert user.seconds_until_not_green(member.close) < limit_s
        keeper.stop_market(VENUE)
        user.sees("#warnings", "Keepers have stopped ETH-USD")
        command.close()


def test_a_chain_that_answers_without_new_blocks_counts_as_stopped(client, monkeypatch):
    monkeypatch.setattr(liveness, "MISSED_BLOCKS", 3)
    times = iter((100, 103, 103, 106, 106))
    monkeypatch.setattr(liveness, "CLOCK", SimpleNamespace(unix=times.__next__, unix_s=lambda: 106))
    pulse = liveness.ChainPulse(client.connection.chain(HUB), block_s=0.5)
    pulse.note(Head(7, 100))
    pulse.note(Head(13, 103))
    assert not pulse.problem()
    pulse.note(Head(13, 103))
    assert pulse.problem() == f"the newest known block of chain {HUB} is 3 s old"


def test_a_quiet_account_spares_its_events_and_a_foreign_deposit_shows_at_once(client):
    shared = SharedConnection.of(client.connection)
    reader = client.through(shared)

    def poll():
        head = shared.poll(HUB)
        reader.show()
        return shared.events_head(HUB, head) is head

    assert 1 <= sum([poll() for _ in range(4 + QUIET_POLLS)][4:]) <= 2
    client.deposit(100, chain=HUB)
    assert poll()
    assert len(reader.history().movements) == 1
    assert [poll(), poll()] == [True, False]


def test_a_close_survives_another_chains_outage_and_never_ruins_a_hedge(folder, client, keeper):
    close = ORDER | {"side": "close", "size": "100%"}
    client.deposit(5_000, chain=HUB)
    trade(client, keeper, 4)
    without_hub = Client(folder, KEY, rpc={HUB: f"http://127.0.0.1:{free_port()}"})
    intent = planned(without_hub, close | {"size": "1"})
    assert "UNKNOWN" in intent.notes[0]
    assert served(keeper, partial(without_hub.execute, intent)).state == "completed"
    trade(client, keeper, 3, OTHER_VENUE, short=True)
    for venue in (VENUE, OTHER_VENUE):
        keeper.publish(venue, 30_000)
    with pytest.raises(RefusedError, match="liquidate the other side"):
        planned(client, close)


def test_a_close_has_no_limit_but_checks_the_feeds_and_a_passed_limit_costs_nothing(client, keeper):
    close = ORDER | {"side": "close", "size": "1"}
    client.deposit(5_000, chain=HUB)
    trade(client, keeper, 2)
    limited, unlimited = planned(client, close | {"slippage": "2"}), planned(client, close)
    keeper.publish(OTHER_VENUE, 3_000)
    keeper.publish(VENUE, 2_800)
    with pytest.raises(RefusedError, match=r"would close ETH-USD at .* a maximum slippage"):
        planned(client, close)
    keeper.publish(OTHER_VENUE, 2_800)
    client.execute(limited)
    assert (limited.state, limited.condition) == ("failed", "refused")
    assert limited.steps[0].result["reason"] == "perps: limit too tight"
    assert [entry.kind for entry in client.history().entries] == ["open"]
    assert served(keeper, partial(client.execute, unlimited)).state == "completed"


@pytest.mark.parametrize("was_seen", [True, False])
@pytest.mark.parametrize("is_cancelled", [True, False])
def test_a_transaction_that_the_wallet_replaces_is_not_awaited(
    folder, client, was_seen, is_cancelled
):
    request, sent = partial(client.connection.request, VENUE), {}

    def wallet(transaction, _):
        nonce = request("eth_getTransactionCount", OWNER, "latest")
        sent.update(transaction, chainId=hex(VENUE), nonce=nonce)
        request("evm_setAutomine", False)
        return request("eth_sendTransaction", sent) if was_seen else "0x" + "ab" * 32

    def replace(line):
        if line.startswith("waiting for transaction") and sent:
            cancellation = {"to": OWNER, "data": "0x"} if is_cancelled else {}
            fees = dict.fromkeys(("maxFeePerGas", "maxPriorityFeePerGas"), hex(10**11))
            request("eth_sendTransaction", sent | cancellation | fees)
            request("evm_mine")
            sent.clear()

    request("anvil_impersonateAccount", OWNER)
    owner = Client(folder, address=OWNER, wallet=wallet, progress=replace, timeout=1)
    house = client.connection.address(client.connection.chain(VENUE), "House")
    calls = [ContractCall(house, encode_call("House", "leave", 0, 1))]
    try:
        if is_cancelled:
            with pytest.raises(RefusedError if was_seen else OutcomeUnknownError, match="cancel"):
                owner.connection.send(VENUE, calls, "")
        else:
            assert owner.connection.send(VENUE, calls, "").log(topic("House", "Wished"))
    finally:
        request("evm_setAutomine", True)


def test_a_withdrawal_names_the_liquidation_price_and_leaves_unsettled_fees(client, keeper):
    withdrawal = DEPOSIT | {"form": "withdraw", "amount": "2000"}
    client.deposit(5_000, chain=HUB)
    trade(client, keeper, 2)
    intent = planned(client, withdrawal)
    served(keeper, partial(client.execute, intent))
    announced = float(intent.notes[-1].partition("$")[2].replace(",", ""))
    (position,) = client.show().positions
    assert announced == pytest.approx(position.liquidation_price_e8 / 10**8, rel=0.01)
    trade(client, keeper, 2, close=True)
    (step,) = planned(client, withdrawal | {"amount": "100%"}).steps
    assert 2_950 * USD < int(step.terms["amount"]) < 2_997 * USD


def test_only_the_pages_own_request_confirms_and_only_once(client, monkeypatch):
    with serving(client) as address:
        url = entered(address)
        first_tab, second_tab = previewed(url, DEPOSIT), previewed(url, DEPOSIT)
        assert refusal(address, "enter", {})[0] == refusal(address, "state")[0] == 403
        for path in ("preview", "export", "confirm", "resume", "stop", "discard", "take", "answer"):
            assert refusal(address, path, first_tab)[0] == 403
            assert refusal(url, path, first_tab, origin="http://site.example")[0] == 403
            for host in ("site.example", "127.0.0.1:1"):
                assert refusal(url, path, first_tab, host=host, origin=f"http://{host}")[0] == 421
        with monkeypatch.context() as patch:
            patch.setattr(jobs, "PREVIEW_S", -1)
            assert "out of date" in refusal(url, "confirm", first_tab)[1]
        assert states(url) == []
        for _ in range(2):
            page_request(url, "confirm", first_tab)
        assert "out of date" in refusal(url, "confirm", second_tab)[1]
        until(lambda: states(url) == ["completed"])
        for path in ("confirm", "resume"):
            page_request(url, path, first_tab)
        assert (states(url), deposited(client)) == (["completed"], 100 * USD)


def test_one_tab_takes_a_wallets_request_and_no_equal_action_starts(folder, client):
    with serving(Client(folder, address=OWNER, wallet=pytest.fail)) as address:
        url = entered(address)
        page_request(url, "confirm", intent := previewed(url, DEPOSIT))
        (request,) = until(lambda: page_request(url, "state")["requests"])
        assert [page_request(url, "take", {"id": request["id"]}) for _ in "ab"] == [True, False]
        assert "has not ended" in page_request(url, "preview", DEPOSIT)["error"]
        assert "is running" in page_request(url, "discard", intent)["error"]


def test_a_form_is_refused_with_its_cause(client, keeper):
    pool = {"form": "lend", "chain": str(VENUE)}
    with serving(client) as address:
        url = entered(address)
        for form, cause in (
            (DEPOSIT | {"amount": "20000"}, "holds 10,000.00 USDC"),
            (DEPOSIT | {"amount": "101%"}, "above 100%"),
            (DEPOSIT | {"data": "0x"}, "unknown field `data`"),
            (DEPOSIT | {"form": "withdraw", "to": OWNER}, "unknown field `to`"),
            (ORDER | {"size": "1"}, "more collateral"),
            (ORDER | {"size": "2x"}, "deposit first"),
            (ORDER | {"size": "50%", "side": "close"}, "no position"),
            (pool | {"amount": "5000"}, "$0.00 of free dollars"),
            (pool | {"amount": "50", "side": "leave"}, "no share of this pool"),
            ({"form": "protect", "health": "1.5"}, "Allow deposits"),
        ):
            assert cause in page_request(url, "preview", form)["error"]


@pytest.mark.long
def test_a_devnet_gets_its_own_funded_key_and_ctrl_c_names_what_it_ends(
    folder, client, tmp_path, monkeypatch
):
    urls = json.loads((folder / "network.json").read_text())["rpc"]
    monkeypatch.setenv("KEEPER_TRADER_KEY", str(folder / "key"))
    command = f"trade page --devnet {folder} --no-open --port {free_port()}"
    with control.running(folder):
        (folder / control.CONTROL).write_text(json.dumps({"pid": 0, "chains": urls, "keepers": []}))
        with running(tmp_path, command, r"http://\S+#\S+") as address:
            url, trader = entered(address), Client(folder, folder / "trader.key")
            assert page_request(url, "state")["owner"] == trader.address != OWNER
            assert [balance.wallet for balance in trader.show().balances] == [100_000 * USD] * 3
            protection = {"form": "protect", "health": "1,5", "budget": "$500"}
            page_request(url, "confirm", previewed(url, protection))
    assert "interrupted: keep the health above 1.5" in (tmp_path / "trade.log").read_text()


def test_the_chart_gets_the_newest_valid_rounds_within_a_budget(client, keeper, monkeypatch):
    monkeypatch.setattr("keeper.trader.connection.feed_rounds.MAX_ROUNDS", 4)
    monkeypatch.setattr(prices, "MAX_ROUND_CALLS", 2)
    for price in (3_001, 3_002, 0, 3_004):
        keeper.publish(VENUE, price)
    venue = prices.VenuePrices(client.connection, client.connection.chain(VENUE))
    polls = [[price // 10**8 for _, price in venue.read()[0]["rounds"]] for _ in range(3)]
    assert polls == [[3_002, 3_004], [3_001, 3_002, 3_004], [3_001, 3_002, 3_004]]


@pytest.mark.parametrize("action", ["deposit", "lend", "leave"])
def test_a_step_that_is_interrupted_at_any_write_is_sent_once(client, monkeypatch, action):
    connection, save = client.connection, IntentStore.save
    chain = connection.chain(VENUE)
    contract, event = ("Vault", "Balance") if action == "deposit" else ("House", "Wished")
    topics = topic(contract, event), connection.account
    events = connection.watch(VENUE, connection.address(chain, contract), topics, 0)
    terms = {"deposit": (chain.tokens[0], USD), "lend": (1_000 * USD,), "leave": (500_000,)}[action]

    def failing_save(store, intent):
        if next(writes) == lost:
            raise KeyboardInterrupt
        save(store, intent)

    monkeypatch.setattr(IntentStore, "save", failing_save)
    state, saves = ("completed", 5) if action == "deposit" else ("waiting", 4)
    for lost in range(saves):
        writes = iter(range(20))
        intent = getattr(AccountPlanner(connection, check=False), action)(chain, *terms)
        with pytest.raises(KeyboardInterrupt):
            client.execute(intent)
        assert (client.execute(intent).state, len(events())) == (state, lost + 1)


def test_the_page_offers_the_exit_once_keepers_are_silent(client, keeper, browser):
    user = PageUser(browser)
    client.deposit(100, chain=HUB)
    assert exit_notices(client) == []
    client.exit()
    client.execute(planned(client, {"form": "exit", "step": "cancel"}))
    assert exit_notices(client) == []
    pass_time(client, 2 * 3_600 + 60)
    with serving(client) as url:
        user.open(url)
        user.sees("#warnings", "no sign of the keepers")
        user.fill("exit")
        user.complete("Start the exit")
        user.sees("#warnings", "100 USDC is waiting")
        pass_time(client, 120)
        user.complete("Finish the exit")
    assert deposited(client) == 0


@pytest.mark.parametrize(
    ("uusd", "ppm", "equity", "health"),
    [(1_999_999, 999_999, "$1.99", "0.99"), (-1_000_001, -1, "−$1.01", "−0.01")],
)
def test_equity_and_health_round_against_the_account(
    client, browser, monkeypatch, capsys, uusd, ppm, equity, health
):
    state = replace(
        client.show(),
        equity_uusd=uusd,
        free_collateral_uusd=uusd,
        health_ppm=ppm,
        keepers_health_ppm=ppm,
    )
    monkeypatch.setattr(Client, "show", lambda _: state)
    with serving(client) as url:
        user = PageUser(browser)
        user.open(url)
        for place in ("#equity", "#free", "#map .account"):
            user.sees(place, equity)
        for place in ("#health", "#keepers-health", "#map .account"):
            user.sees(place, health)
    print_state(state)
    assert capsys.readouterr().out.count(equity.replace("−", "-")) == 2
