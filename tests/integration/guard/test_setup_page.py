"""An owner of two loans decides on the page; the orders and the running keeper follow."""

import pytest
import trio

from keeper.devnet.cluster import KeeperProcess
from keeper.guard.orders.model import PRICE_SCALE
from keeper.guard.setup.context import GuardContext
from keeper.settings import config
from tests.support.guard.order_setup import browser_wallet, with_page
from tests.support.pages.browser import chromium
from tests.support.pages.browser_wallet import BATCHING
from tests.support.pages.setup_page import (
    AAVE,
    MORPHO,
    OWNER,
    PHONE,
    choose,
    two_loans,
    width_on_a_phone,
    words_in_view,
)
from tests.support.protocols.lending import ETHER, USD
from tests.support.timeouts import fail_after

pytestmark = [pytest.mark.anvil, pytest.mark.npm]


def decide(browser, folder):
    def price(loan, kind):
        return browser.text(f"{loan} [data-kind={kind}] b")

    assert words_in_view(browser) <= 200
    assert browser.text(f"{MORPHO} h2") == "Morpho WETH/USDC on Base"
    assert (price(AAVE, "acts"), price(AAVE, "unguarded")) == ("$1,439", "$1,285")
    browser.picture(folder / "first.png")
    before = price(AAVE, "guarded"), browser.text("#intro")
    choose(browser, f"{AAVE} [name=daily_limit]", "lots")
    assert "Write the daily limit in dollars" in browser.text("#say")
    assert browser.run("return document.querySelector('#start').disabled")
    choose(browser, f"{AAVE} .limit [type=range]", "60000")
    assert price(AAVE, "guarded") != before[0]
    choose(browser, f"{MORPHO} [name=stops]")
    choose(browser, f"{MORPHO} [name=stop_loss]", "1,400")
    assert price(MORPHO, "sells") == "$1,400"
    assert browser.text("#intro") != before[1]
    browser.look(1_080, dark=True)
    browser.picture(folder / "chosen.png")
    assert width_on_a_phone(browser) == PHONE
    browser.picture(folder / "phone.png")
    box = browser.run("return document.querySelector('#intro').getBoundingClientRect()")
    assert 0 < box["top"] < box["bottom"] < 844
    assert "not been audited" in browser.text("#intro")
    browser.click("#terms summary")
    assert width_on_a_phone(browser) == PHONE
    return browser.text("#sections"), int(price(AAVE, "guarded").strip("$").replace(",", ""))


async def test_the_orders_and_the_keeper_follow_the_choices(anvil_binary, tmp_path):
    home, shown = tmp_path / "home", []

    def visit(url):
        browser.look(1_080)
        wallet.open(browser, url)
        shown.extend(decide(browser, tmp_path))
        wallet.open(browser, url)  # a reload keeps the choices
        wallet.answer_until(browser, "Done.")
        browser.click("#terms summary")
        assert browser.text("#sections") == shown[0]
        browser.click("#terms summary")
        browser.picture(tmp_path / "done.png")

    def read_dashboard():
        browser.look(1_280)
        browser.open(f"http://127.0.0.1:{process.http_port}/")
        browser.wait("return document.body.innerText.includes('WETH at 1,400 USDC or less')")
        browser.picture(tmp_path / "dashboard.png")
        assert browser.run("return document.documentElement.scrollWidth") <= 1_280
        browser.click(".position button")
        width = width_on_a_phone(browser)
        browser.picture(tmp_path / "dashboard-phone.png")
        assert width == PHONE
        assert "Morpho WETH/USDC" in browser.text("#portfolio")

    with chromium(tmp_path) as browser:
        async with two_loans(anvil_binary, home) as (stage, owner):
            wallet = browser_wallet(stage, OWNER)
            wallet.capabilities = BATCHING
            assert "error: " not in await with_page(visit, "guard", "add", owner, "--browser")
            assert sum("calls" in one for one in wallet.confirmed) == 2
            assert not any("to" in one for one in wallet.confirmed), "no single transaction"
            with GuardContext(home).open_database() as store:
                aave, morpho = (
                    [signed.order for signed in store.signed_orders()[account.key]]
                    for account in sorted(store.guarded_accounts(), key=lambda one: one.venue)
                )
            assert {order.terms.limits.daily for order in aave} == {60_000 * USD}
            stop = 1_400 * USD * PRICE_SCALE // ETHER
            assert stop in [getattr(order, "stop_price", 0) for order in morpho]

            process, row = KeeperProcess(0, home, config.load(home).http.port, 0), {}
            await process.start()
            try:
                with fail_after(60):
                    while row.get("protection") != "protected":
                        await trio.sleep(0.2)
                        rows = (await process.status() or {}).get("guards", ())
                        row = next((one for one in rows if one["venue"] == "base"), {})
                await trio.to_thread.run_sync(read_dashboard)
            finally:
                with trio.CancelScope(shield=True):
                    await process.stop()
    assert f"Below {row['begins_at']}, and restores 1.500" in shown[0]
    assert 2_000 * (1 - row["covered_fall_ppm"] / 10**6) == pytest.approx(shown[1], rel=0.01)
