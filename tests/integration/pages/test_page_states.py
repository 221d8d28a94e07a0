"""No page keeps any green while its keeper has a stopped chain, hangs or is dead."""

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from types import SimpleNamespace

import pytest
import trio

from keeper.cli.common.loop import RunningCommand, running_command
from keeper.cli.guard.owner_wallet import OwnerWallet
from keeper.common.condition import Condition, bad
from keeper.common.formatting import short
from keeper.devnet.chains import free_port
from keeper.devnet.cluster import scaled_timeout
from keeper.guard.setup.signing.wallet import WalletPage, WalletRequest
from keeper.node.supervisor import locked
from keeper.settings.sections import Http
from keeper.web.server import Server
from tests.integration.pages.wallet_requests import ACCOUNT, MARKUP, PAYMENT
from tests.support.conditions import Reports
from tests.support.models.clearing import ETH, UNIT, USD, A, B, trader
from tests.support.pages.colours import GREEN_S, seconds_of_green, until_green
from tests.support.pages.dashboard import KEEPERS, ME, DashboardFixture


class ServedKeeper:
    """A modelled keeper whose server has a thread of its own."""

    def __init__(self, fixture: DashboardFixture) -> None:
        self.fixture, self.port = fixture, free_port()
        self.url = f"http://127.0.0.1:{self.port}/"
        self.started, self._resumed = threading.Event(), threading.Event()

    async def run(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        async with trio.open_nursery() as nursery:
            self._scope = nursery.cancel_scope
            await nursery.start(Server("127.0.0.1", self.port, self.fixture.routes()).run)
            self.started.set()

    def poll(self, seconds: float = 3.0) -> None:
        trio.from_thread.run_sync(self.fixture.poll, seconds, trio_token=self._token)

    def hang(self) -> None:
        """Block the event loop, so that connections stay open and nothing answers."""
        self._token.run_sync_soon(self._resumed.wait)

    def resume(self) -> None:
        self._resumed.set()

    def kill(self) -> None:
        self.resume()
        with suppress(trio.RunFinishedError):
            self._token.run_sync_soon(self._scope.cancel)


@pytest.fixture
def keeper(tmp_path) -> Iterator[ServedKeeper]:
    fixture = DashboardFixture(tmp_path, traders=2)
    fixture.liquidate(best_bidder=KEEPERS[1])
    served = ServedKeeper(fixture)
    with ThreadPoolExecutor() as pool, locked(tmp_path):
        running = pool.submit(trio.run, served.run)
        assert served.started.wait(scaled_timeout(30))
        try:
            yield served
        finally:
            served.kill()
        running.result()


@contextmanager
def signing_page(keeper: ServedKeeper, home, monkeypatch) -> Iterator[str]:
    """Yield the address of a page of the keeper's home, on which one of two steps is done."""
    urls, opened, ended = [], threading.Event(), threading.Event()
    monkeypatch.setattr("webbrowser.open", lambda url: (urls.append(url), opened.set()))

    async def is_done(_) -> bool:
        return True

    async def command() -> None:
        async with trio.open_nursery() as nursery:
            settings = SimpleNamespace(home=home, http=Http(keeper.port))
            running_command.set(RunningCommand(nursery))
            running_command.get().home_settings = settings
            requests = [WalletRequest("Approve", PAYMENT.content, is_done), PAYMENT]
            page = WalletPage("", "", [], requests, ACCOUNT)
            nursery.start_soon(OwnerWallet(free_port()).ask, page, None)
            await trio.to_thread.run_sync(ended.wait)
            nursery.cancel_scope.cancel()

    with ThreadPoolExecutor() as pool:
        running = pool.submit(trio.run, command)
        try:
            assert opened.wait(scaled_timeout(30))
            yield urls[0]
        finally:
            ended.set()
        running.result()


@pytest.fixture(params=["dashboard", "live page", "signing page"])
def url(request, keeper, tmp_path, monkeypatch) -> Iterator[str]:
    if request.param == "signing page":
        with signing_page(keeper, tmp_path, monkeypatch) as address:
            yield address
    else:
        yield keeper.url + "network" * (request.param == "live page")


def assert_loses_its_green(browser) -> None:
    limit_s = scaled_timeout(GREEN_S)
    assert seconds_of_green(browser, limit_s) <= limit_s


def test_a_stopped_chain_leaves_no_green_and_its_alert_comes_first(browser, keeper, url):
    browser.open(url)
    until_green(browser)
    chores: list[Condition] = [bad("key_backup", "", MARKUP), bad("last_spare", "", "one is down")]
    keeper.fixture.monitor.reporters.append(Reports(chores))
    keeper.fixture.chain_errors[A] = "endpoints: no_quorum: need 1: one: endpoint_down: closed"
    keeper.poll()
    assert_loses_its_green(browser)
    browser.wait("return document.body.innerText.includes('A key has no backup.')")
    text = browser.text("body")
    titles = "A chain cannot be read.", "No member can fail now.", "A key has no backup."
    assert sorted(titles, key=text.index) == list(titles)
    assert MARKUP in text
    assert "too few endpoints gave the same answer (1 needed): one: endpoint down: closed" in text
    keeper.fixture.chain_errors.clear()
    keeper.poll()
    until_green(browser)


@pytest.mark.parametrize("fault", ["hang", pytest.param("kill", marks=pytest.mark.slow)])
def test_a_keeper_that_does_not_answer_leaves_no_green(browser, keeper, url, fault):
    browser.open(url)
    until_green(browser)
    getattr(keeper, fault)()
    assert_loses_its_green(browser)
    if fault == "hang":
        keeper.resume()
        until_green(browser)


@pytest.mark.parametrize("start", ["", "network"])
def test_an_author_reaches_its_lost_bid_in_two_clicks(browser, keeper, start):
    own = f"#ranking [data-key='0x{ME.hex()}'] a" if start else "#bids a[href]"
    browser.open(keeper.url + start)
    for link in (own, "#explorer .auction h3 a"):
        browser.wait("return document.querySelector(arguments[0])", link)
        browser.click(link)
    browser.wait("return document.querySelectorAll('#explorer .offer').length === 4")
    shared = browser.run("return location.href")
    browser.open("about:blank")
    browser.open(shared)
    bids = browser.wait("return document.querySelector('#explorer .auction ol')?.innerText")
    assert f"{short(ME)} $8.90 Lost. Another keeper bid more." in " ".join(bids.split())
    assert "This keeper has the auctions since" in browser.text("#explorer .reach")


def test_a_newly_endangered_account_comes_first(browser, keeper):
    first = "return document.querySelector('.position')?.dataset.key"
    browser.open(keeper.url)
    assert browser.wait(first) != "0x" + trader(9).hex()
    keeper.fixture.env.deposit(trader(9), A, USD)
    keeper.fixture.env.chains[B].set_position(trader(9), ETH, UNIT, -2_000 * USD)
    keeper.fixture.view()
    keeper.poll()
    browser.wait(f"{first} === arguments[0]", "0x" + trader(9).hex())


def test_a_search_keeps_foreign_text_as_text(browser, keeper):
    browser.open(keeper.url + "network")
    browser.run("document.querySelector('header input').value = arguments[0]", MARKUP)
    browser.run("document.querySelector('header form').requestSubmit()")
    browser.wait("return document.querySelector('#explorer').innerText.includes('Give a wallet')")
    assert browser.run("return document.images.length") == 0
