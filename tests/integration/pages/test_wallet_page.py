"""The page on which a browser wallet signs and sends for a command."""

import queue
import socket
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial
from http.client import HTTPException
from urllib.error import HTTPError

import pytest
import trio

from keeper.bridges.port import BridgeCall
from keeper.cli.trade.solvency import sign_in_browser
from keeper.common.errors import ConfigError
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import scaled_timeout
from keeper.flows.standing.statement import typed_data
from keeper.guard.setup.signing import page_server
from keeper.guard.setup.signing.page_server import answer_of_length, ask_in_browser
from keeper.guard.setup.signing.wallet import WalletPage, WalletRequest
from tests.integration.pages.wallet_requests import ACCOUNT, KEY, MARKUP, PAYMENT
from tests.support.pages.browser_wallet import BATCHING, BrowserWallet, page_request, signer
from tests.unit.flows.standing.sample_claim import CLAIM, SECRET

TYPED = {
    "types": {
        "EIP712Domain": [{"name": "chainId", "type": "uint256"}],
        "Limits": [{"name": "amounts", "type": "uint256[]"}],
    },
    "primaryType": "Limits",
    "domain": {"chainId": 42161},
    "message": {"amounts": [2**256 - 1]},
}


@contextmanager
def serving(monkeypatch, command, *arguments):
    """Run a command that opens a page; yield the page's address and the command's future."""
    opened = queue.Queue()
    monkeypatch.setattr("webbrowser.open", opened.put)
    monkeypatch.setattr(page_server, "TIMEOUT_S", scaled_timeout(60))
    monkeypatch.setattr(page_server, "LAST_VIEW_S", scaled_timeout(60))
    with ThreadPoolExecutor() as pool:
        result = pool.submit(command, *arguments, free_port())
        yield opened.get(timeout=scaled_timeout(30)), result


def test_the_page_survives_what_users_do_with_their_wallets(browser, monkeypatch):
    requests = [PAYMENT, WalletRequest(MARKUP, TYPED, answer_of_length(65))]
    page = WalletPage(MARKUP, MARKUP, [(MARKUP, [(MARKUP, MARKUP)])], requests, ACCOUNT)
    user = BrowserWallet(ACCOUNT, [1, 8453], signer(KEY), rejects=1)
    with serving(monkeypatch, trio.run, partial(ask_in_browser, report=print), page) as (
        url,
        result,
    ):
        browser.open(url)
        browser.wait("return !document.querySelector('#start').hidden")
        assert browser.text("main").count(MARKUP) == 6
        browser.click("#start")
        browser.wait("return document.querySelector('#say').innerText.includes('no wallet')")
        other = BrowserWallet("0x" + "12" * 20, [8453], signer(KEY))
        other.open(browser, url)
        other.answer_until(browser, f"Select the account {ACCOUNT}")
        user.open(browser, url)
        user.answer_until(browser, "You rejected the request")
        user.answer_until(browser, "Add Arbitrum")
        user.chains.append(42161)
        user.open(browser, url)
        user.answer_until(browser, "Done.")
        assert result.result() == [b"\xab" * 32, signer(KEY)(TYPED)]
    assert [sent.get("value") for sent in user.confirmed] == [hex(10**18), None]

    typed = typed_data(CLAIM, SECRET)
    with serving(monkeypatch, sign_in_browser, typed) as (url, result):
        user.open(browser, url)
        assert "A Lender" in browser.text("#sections")
        assert "$250,000" in browser.text("#sections")
        user.answer_until(browser, "Done.")
        assert result.result() == signer(KEY)(typed)


def batch_trial(**wallet_options):
    """Return a page of two calls, a signature, a cancellation and gas, its wallet and its sends."""
    sent = []

    def transaction(number, **options):
        async def check(answer):
            if answer and number not in sent:
                raise ValueError("the transaction reverted")
            return number in sent

        return WalletRequest("Pay", BridgeCall(8453, bytes(20), b"", number), check, **options)

    def send(chain, call):
        sent.append(int(call["value"], 16))
        return "0x" + "ab" * 32

    signature = WalletRequest("Sign", TYPED, answer_of_length(65))
    requests = [
        *map(transaction, (1, 2)),
        signature,
        transaction(3),
        transaction(4, any_account=True),
    ]
    user = BrowserWallet(ACCOUNT, [8453, 42161], signer(KEY), send, **wallet_options)
    return WalletPage("", "", [], requests, ACCOUNT), user, sent


@pytest.mark.parametrize(
    ("options", "interruption", "confirmations"),
    [
        ({"capabilities": BATCHING}, "", 3),
        ({"batch_status": 600}, "The batch failed", 5),
        *(
            pytest.param(*case, marks=pytest.mark.long)
            for case in (
                ({"capabilities": {"0x1": BATCHING["0x0"]}}, "", 5),
                ({"batch_error": 5750}, "", 5),
                ({"batch_error": -32603}, "refuses the batch", 5),
                ({"batch_status": 100}, "Waiting for the chain", 6),
            )
        ),
    ],
)
def test_batches_fall_back_to_single_transactions_and_send_nothing_twice(
    browser, monkeypatch, options, interruption, confirmations
):
    ready = {"capabilities": {"0x2105": {"atomic": {"status": "ready"}}}}
    page, user, sent = batch_trial(**ready | options)
    with (
        serving(monkeypatch, trio.run, partial(ask_in_browser, report=print), page) as (
            url,
            result,
        ),
    ):
        user.open(browser, url)
        if interruption:
            user.answer_until(browser, interruption)
        if user.batch_status == 100:  # a reload finds the batch, which the wallet gives up
            browser.wait("return document.querySelector('li[data-state=soon]')")
            user.batch_status = 400
            user.open(browser, url)
            user.answer_until(browser, "The batch failed")
        browser.wait("return !document.querySelector('li[data-state=soon]')")
        user.answer_until(browser, "Done.")
        result.result()
    assert sent == ([1, 2, 4, 3] if confirmations == 3 else [1, 2, 3, 4])
    assert len(user.confirmed) == confirmations


def test_a_reload_before_the_wallets_answer_does_not_ask_for_the_gas_again(browser, monkeypatch):
    is_mined = False

    async def check(_):
        return is_mined

    page = WalletPage("", "", [], [WalletRequest("Gas", PAYMENT.content, check)], ACCOUNT)
    user, command = (
        BrowserWallet(ACCOUNT, [8453], signer(KEY)),
        partial(ask_in_browser, report=print),
    )
    with serving(monkeypatch, trio.run, command, page) as (url, result):
        user.open(browser, url)
        browser.click("#start")
        while user.answer(browser, holds="eth_sendTransaction") is None:
            assert not result.done()
        user.open(browser, url)
        user.answer_until(browser, "Waiting for")
        assert "Ask again only if it has sent nothing" in browser.text("#requests")
        is_mined = True
        user.answer_until(browser, "Done.")
        result.result()
    assert user.confirmed == []


def test_only_the_page_with_the_token_is_served(monkeypatch):
    page, answer = WalletPage("", "", [], [PAYMENT], ACCOUNT), {"index": 0, "answer": "ab" * 32}
    with serving(monkeypatch, trio.run, partial(ask_in_browser, report=print), page) as (
        url,
        result,
    ):
        stale = url.partition("#")[0] + "#old"
        for status, address, path, body, headers in (
            (403, stale, "page.json", None, {}),
            (403, stale, "answer", answer, {}),
            (403, url, "answer", answer, {"origin": "http://site.example"}),
            (421, url, "page.json", None, {"host": "site.example"}),
            (404, url, "page.json", answer, {}),
            (400, url, "answer", answer | {"index": 1}, {}),
            (400, url, "answer", answer | {"answer": None}, {}),
            (400, url, "batch", {"indices": [-1], "id": "0x01"}, {}),
            (400, url, "asking", {"indices": [1], "is_asked": True}, {}),
            (403, stale, "verdict.json", None, {}),
            (400, url, "decide", {}, {}),
            (403, stale, "preview", {}, {}),
            (413, url, "answer", answer | {"answer": "ab" * 8_200}, {}),
        ):
            with pytest.raises(HTTPError) as refused:
                page_request(address, path, body, **headers)
            with refused.value as response:
                assert response.code == status, (path, body, headers)
                assert url.partition("#")[2].encode() not in response.read()
        page_request(url, "answer", answer | {"answer": "0x12"})
        while not (step := page_request(url, "progress.json")[0])["error"]:
            assert not result.done()
        assert step == {"state": "open", "error": "The wallet answered with 1 bytes, not 32."}
        page_request(url, "close", {})
        with suppress(OSError, HTTPException):  # the command may end before it answers
            page_request(url, "answer", answer)
        assert result.result() == [b"\xab" * 32]


async def test_a_taken_port_and_an_absent_user_are_reported(monkeypatch):
    page = WalletPage("", "", [], [PAYMENT], ACCOUNT)
    monkeypatch.setattr("webbrowser.open", lambda _: None)
    with (
        socket.create_server(("127.0.0.1", 0)) as taken,
        pytest.raises(ConfigError, match="listen"),
    ):
        await ask_in_browser(page, taken.getsockname()[1], print)
    monkeypatch.setattr(page_server, "TIMEOUT_S", 0)
    monkeypatch.setattr(page_server, "LAST_VIEW_S", 0)
    with pytest.raises(ConfigError, match="this is not done: Pay"):
        await ask_in_browser(page, free_port(), print)
