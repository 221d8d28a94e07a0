"""A newcomer opens a keeper's page in a real browser and finds every answer on it."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from keeper.common.formatting import short
from keeper.liquidator.dashboard import venue_rows
from keeper.margin.book import Book
from keeper.node.monitoring.alerts import Urgency
from policies.records.income import IncomeEntry, IncomeKind
from tests.support.models.clearing import A
from tests.support.pages.browser import Browser
from tests.support.pages.dashboard import READY, DashboardFixture, served
from tests.unit.cli.venue_status import DESK

WIDTHS = (1440, 900, 390)
HEDGED = {"coin": "ETH", "says": "ETH is 8,000.00 USD long of at most 18,000.00: nothing to do"}


@pytest.fixture
def shop(tmp_path: Path) -> DashboardFixture:
    """Return a keeper that has liquidated somebody and whose neighbour is slow."""
    shop = DashboardFixture(tmp_path)
    shop.status.services.venues.append(lambda: venue_rows([DESK]))
    shop.work.hedger = SimpleNamespace(status=lambda: {"coins": [HEDGED]})
    shop.report()
    shop.poll()
    first, slow, *rest = shop.peers
    shop.peers = [first, replace(slow, lateness_s=1.9), *rest]
    shop.liquidate()
    shop.report()
    shop.poll()
    return shop


def questions(browser: Browser, shop: DashboardFixture) -> dict[str, bool]:
    """Return each question a newcomer has, and whether the page answers it."""
    whom = short(shop.liquidated)
    browser.click("#history summary")
    browser.click(".position button")
    history, money = browser.text("#history"), browser.text("#money")
    network, risk = browser.text("#network"), browser.text("#risk")
    accounts, verdict = browser.text("#positions"), browser.text("#verdict")
    rows = {line.split("\t")[0]: line for line in network.splitlines()}
    return {
        "am I fine?": "Your keeper works." in verdict,
        "what must I do?": "There is nothing to do." in verdict,
        "whom did my keeper liquidate?": f"Your keeper liquidated {whom}" in history,
        "why?": "Its health had fallen to 0.61." in browser.run(
            "return document.querySelector('#history').textContent"
        ),
        "what did that bring?": "+$109.77" in history,
        "what have I earned in all?": "Earned $109.77 after costs" in money,
        "which keeper is slow?": "1,900" in rows["Member 2 (0x6666…6666)"]
        and "20" in rows["Member 1 (0x6565…6565)"],
        "which account is nearest to its end?": accounts.index("0.85") < accounts.index("1.13"),
        "what does it hold?": "1,040.0000 USDC" in accounts,
        "what if prices fall by a tenth?": "$32,107 would be liquidated" in risk,
        "can it pay for gas?": "900" in money,
        "what does it do on a venue?": "1,204 borrowers known, 3 near liquidation" in network,
        "what is left open of a coin?": "8,000.00 USD long of at most 18,000.00" in network,
        "are the chains read?": network.count("read") >= 2,
    }  # fmt: skip


def visit(browser: Browser, url: str, shop: DashboardFixture) -> None:
    for width in WIDTHS:
        for dark in (False, True):
            browser.look(width, dark=dark)
            browser.open(url)
            browser.wait(READY)
            assert browser.run("return document.documentElement.scrollWidth") <= width
    browser.look(1440)
    shown = "document.querySelectorAll('section:not([hidden]) h2')"
    heads = browser.run(f"return Array.from({shown}, (h) => h.innerText)")
    assert heads == ["What happened", "Money", "Accounts of the network", "Network", "Risk"]
    assert [ask for ask, answered in questions(browser, shop).items() if not answered] == []
    browser.run("document.querySelector('#find').value = '<img src=x>'")
    browser.run("document.querySelector('#find').dispatchEvent(new Event('input'))")
    browser.wait("return document.querySelector('#positions nav').innerText.includes('No account')")
    refused = browser.run(
        "try { document.body.innerHTML = '<b>x</b>'; return '' } catch (e) { return e.name }"
    )
    assert refused == "TypeError", "the browser must refuse markup made of data"


async def test_the_dashboard_answers_a_new_operators_questions(
    shop: DashboardFixture, browser: Browser
) -> None:
    def ask(url: str) -> None:
        visit(browser, url, shop)
        trio.from_thread.run_sync(fall_silent)
        browser.wait("return document.querySelector('h1').innerText === 'A chain cannot be read.'")
        verdict = browser.text("#verdict")
        assert "keeper doctor" in verdict
        assert "https://rpc.example" in verdict
        assert not any(secret in verdict for secret in ("word", "SECRET", "key=1"))

    def fall_silent() -> None:
        shop.chain_errors[A] = (
            "no new block for 12 s; at https://me:word@rpc.example/v2/SECRET?key=1"
        )
        shop.poll()

    async with served(shop.overview) as url:
        await trio.to_thread.run_sync(ask, url)
    assert shop.overview.verdict(shop.now).state is Urgency.ACT


def list_only(shop: DashboardFixture, accounts: Sequence[bytes]) -> None:
    """Let the newest view contain only these accounts, as after liquidations or deposits."""
    full = shop.env.snapshot
    book = Book(full.book.marks, {key: full.legs[key] for key in sorted(accounts)})
    shop.snapshots.newest = replace(full, book=book)
    shop.poll()


async def test_the_account_list_follows_accounts_that_close_and_open(
    tmp_path: Path, browser: Browser
) -> None:
    shop = DashboardFixture(tmp_path, traders=20)
    shop.report()
    shop.poll()
    ranked = [bytes.fromhex(account[2:]) for account in shop.dashboard.accounts.find("")]

    def expect(browser: Browser, accounts: Sequence[bytes], pages: str) -> None:
        script = """
            const rows = document.querySelectorAll(".position");
            const ids = Array.from(rows, (row) => row.dataset.key);
            return ids.join() === arguments[0]
                && document.querySelector('#positions nav span').textContent === arguments[1];
        """
        browser.wait(script, ",".join("0x" + account.hex() for account in accounts), pages)

    def watch(url: str) -> None:
        change = partial(trio.from_thread.run_sync, list_only, shop)
        browser.open(url)
        expect(browser, ranked[:6], "1 to 6 of 20")
        assert browser.text(".position figcaption .floor") == "liquidation 1.00"
        assert browser.text(".position [data-f=then]") == "would be liquidated"
        change(ranked[6:])  # every account on screen is liquidated
        expect(browser, ranked[6:12], "1 to 6 of 14")
        assert "14 accounts" in browser.text("#positions .say")
        change(ranked[6:19])  # an account on another page closes
        expect(browser, ranked[6:12], "1 to 6 of 13")
        browser.click("[data-turn='1']")
        expect(browser, ranked[12:18], "7 to 12 of 13")
        change(ranked[:2])  # the second page no longer exists
        expect(browser, ranked[:2], "")
        change(ranked)  # new accounts fill the page
        expect(browser, ranked[:6], "1 to 6 of 20")

    async with served(shop.overview) as url:
        await trio.to_thread.run_sync(watch, url)


async def test_a_table_and_its_summary_show_the_same_cents(
    tmp_path: Path, browser: Browser
) -> None:
    shop = DashboardFixture(tmp_path)
    shop.event_log.income.book(IncomeEntry(IncomeKind.FILL_FEES, b"fees", 1_958_367_000))
    shop.poll()

    def read(url: str) -> str:
        browser.open(url)
        browser.wait(READY)
        return browser.text("#money")

    async with served(shop.overview) as url:
        money = await trio.to_thread.run_sync(read, url)
    assert "Earned $1,958.36 after costs" in money
    assert "After costs\t\t+1,958.36" in money


async def test_equity_and_health_round_against_the_account(
    shop: DashboardFixture, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    sections = shop.overview.sections(shop.now) | {
        "portfolio": {"accounts": [{"uusd": 1_999_999}, {"uusd": -1_000_001}]},
        "standby": {"duties": [{"health_ppm": 999_999}]},
    }
    monkeypatch.setattr(shop.overview, "sections", lambda _: sections)
    shop.poll()

    def cells(selector: str) -> list[str]:
        script = "return [...document.querySelectorAll(arguments[0])].map((at) => at.textContent)"
        return browser.wait(script, selector)

    def read(url: str) -> None:
        browser.open(url)
        assert cells("#portfolio td[data-f=uusd]") == ["1.99", "−1.01"]
        assert cells("#standby td[data-f=health_ppm]") == ["0.99"]

    async with served(shop.overview) as url:
        await trio.to_thread.run_sync(read, url)


async def test_two_remedies_with_one_text_leave_no_row_behind(
    shop: DashboardFixture, browser: Browser, monkeypatch: pytest.MonkeyPatch
) -> None:
    sections = dict(shop.overview.sections(shop.now))
    monkeypatch.setattr(shop.overview, "sections", lambda _: sections)
    listed = "[...document.querySelectorAll('#verdict li code')].map((at) => at.textContent).join()"

    def watch(url: str) -> None:
        browser.open(url)
        for text, commands in (("Sign again:", ["a", "b"]), ("Restart:", ["c"])):
            sections["verdict"] = {"todo": [{"text": text, "command": one} for one in commands]}
            trio.from_thread.run_sync(shop.poll)
            browser.wait(f"return {listed} === arguments[0]", ",".join(commands))

    async with served(shop.overview) as url:
        await trio.to_thread.run_sync(watch, url)
