"""The section "My policies" in a browser."""

from types import SimpleNamespace

import trio

from keeper.common.metrics import Metrics
from keeper.common.storage.store import Store
from keeper.node.dashboard.policies import PolicyDashboard
from keeper.node.income.ledger import IncomeLedger
from keeper.node.policy_runtime.control import control_of
from keeper.node.policy_runtime.versions import CodeVersion
from policies.api import Act, Wide
from policies.records.auction import AuctionRecord
from policies.records.format import Decided, ReceiptEntry, UncertifiedBid
from policies.records.income import IncomeEntry, IncomeKind
from policies.sandbox.host import Outcome, PolicyHost, PolicySpec
from policies.testing import make_view
from tests.support.pages.browser import chromium
from tests.support.pages.dashboard import READY, DashboardFixture, served

ME, WON, LOST = b"m" * 20, b"w" * 32, b"l" * 32


async def test_it_shows_the_code_the_losses_the_inventory_and_the_profit(tmp_path):
    store, spec = Store(":memory:"), PolicySpec("mine", "mine.py:Mine")
    config = SimpleNamespace(mode_of=lambda _: "live")
    page = PolicyDashboard(config, store, ME, Metrics())
    control, host = control_of(store).of_kind("liquidation", tmp_path, spec), PolicyHost(spec)
    control.version, control.edited = CodeVersion("mine", spec.target, "ab12" * 4, True), True
    view = make_view({"USDC": 1}, inventory={(1, "USDC"): 2_500})
    host.has_loaded, host.last = True, Outcome(1, (), b"", "mine", "", 0, view)
    control.instances.append(SimpleNamespace(host=host, label=""))
    for entry in (
        Decided(1, "mine", "mine", tuple(Act(t, 1, Wide(1), 1, "") for t in (WON, LOST)), b""),
        UncertifiedBid(1, LOST, 1, "too late"),
        AuctionRecord(LOST, LOST, 2, 0, (b"r" * 20,), 1),
        AuctionRecord(WON, WON, 2, 0, (ME,), 1),
        ReceiptEntry(WON, "execute", 1, b"h", 1, 1, 1, 60_000_000, 55_030_000),
    ):
        page.results.on_entry(entry)
    IncomeLedger(store).book(IncomeEntry(IncomeKind.LIQUIDATIONS, WON, 55_030_000, "liquidation"))
    shop = DashboardFixture(tmp_path)
    shop.overview.sources = (*shop.overview.sources, page)
    shop.poll()

    def read(url):
        with chromium(tmp_path) as browser:
            browser.open(url)
            browser.wait(READY)
            browser.look(320)
            assert browser.run("return document.documentElement.scrollWidth") <= 320
            page = browser.text("body")
            assert page.index("My policies") < page.index("Accounts of the network")
            return browser.text("#policies")

    async with served(shop.overview) as url:
        text = await trio.to_thread.run_sync(read, url)
    store.close()
    assert "2 bids, 1 won. They earned $55.03, and had predicted $60.00." in text
    for expected in ("ab12ab12ab12ab12, file differs", "Bid not certified", "2,500.00", "+$55.03"):
        assert expected in text
