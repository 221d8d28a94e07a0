"""The live page in a real browser: on a devnet, and on events that a test chooses."""

import json
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
import trio

from keeper.common.errors import FlowkeeperError
from keeper.devnet.chains import ensure_anvil, free_port
from keeper.devnet.cluster import Cluster
from keeper.devnet.feeds import publishing_prices
from keeper.devnet.launch import run_cluster
from keeper.devnet.scenarios.liquidation import MARKET, Options, all_sealed, take_positions
from keeper.devnet.traders import USD, TraderActions, make_trader
from keeper.network.live.objects import (
    AuctionStage,
    AuctionSubject,
    LiveAuction,
    LiveBid,
    LiveBond,
    LiveLock,
    LiveNode,
    LivePeer,
    LiveRanking,
    LiveScore,
    LiveView,
    PeerPresence,
    ViewOutcome,
)
from keeper.network.live.page import file_routes
from keeper.node.api.status import json_response
from keeper.node.dashboard.objects import AlertRow, VerdictSection
from keeper.node.monitoring.alerts import Urgency
from keeper.web.client import get_json
from keeper.web.server import Send, Server, StreamingResponse
from p2p.scoring import PeerStanding
from tests.support.pages.browser import Browser, chromium

CACHE = Path.home() / ".cache" / "flowkeeper"
MARKUP = "<img src=x onerror=alert(1)>"
WIDTHS = (1440, 800, 360)
FINISH_ANIMATIONS = """document.getAnimations()
    .filter((one) => one.effect.getTiming().iterations < Infinity).forEach((one) => one.finish())"""


def until_state(browser: Browser, state: str) -> None:
    browser.wait("return document.body.dataset.state === arguments[0]", state)


def until_present(browser: Browser, selector: str, count: int = 1) -> None:
    found = "document.querySelectorAll(arguments[0]).length"
    browser.wait(f"return {found} === arguments[1]", selector, count)


@contextmanager
def skipped_animations(browser: Browser) -> Iterator[None]:
    """Let the page start animations, but skip their frames, which take half a core."""
    browser.cdp("Animation.setPlaybackRate", playbackRate=0)
    timer = browser.run(f"return setInterval(() => {FINISH_ANIMATIONS}, 1000)")
    yield
    browser.run("clearInterval(arguments[0])", timer)
    browser.cdp("Animation.setPlaybackRate", playbackRate=1)


def assert_fits_and_stays_local(browser: Browser, origin: str) -> None:
    assert not re.search("undefined|NaN|null", browser.text("body"))
    for width in WIDTHS:
        colours = set()
        for dark in (False, True):
            browser.look(width, dark=dark)
            assert browser.run("return document.documentElement.scrollWidth") <= width
            colours.add(browser.run("return getComputedStyle(document.body).color"))
        assert len(colours) == 2
    loaded = browser.run("return performance.getEntriesByType('resource').map((one) => one.name)")
    assert loaded
    assert all(url.startswith(origin) for url in loaded)


def watch_devnet(browser: Browser, cluster: Cluster, crash: Callable[[], None]) -> None:
    watched, *_, stopped = cluster.keepers
    origin = f"http://127.0.0.1:{watched.http_port}/"
    browser.look(1440)
    browser.open(origin)
    until_present(browser, "#live:not([hidden])")
    browser.click("#live")
    until_state(browser, "live")
    until_present(browser, ".node[data-presence=linked]", 3)
    for part in (".messages circle", ".column .leader", ".column .vote"):
        browser.wait("return document.querySelector(arguments[0])", part)
    browser.wait("return /\\d/.test(document.querySelector('#sealed').innerText)")

    with skipped_animations(browser):
        crash()
        browser.wait("return document.querySelector('[data-kind=liquidation][data-stage=paid]')")
    paid = "[data-stage=paid] [aria-label=%s]"
    venue, hub = cluster.contracts[1].id, cluster.spec.hub
    assert f"chain {venue}" in browser.text(paid % "Execution")
    assert f"chain {hub}" in browser.text(paid % "Payment")
    assert "$" in browser.text(paid % "Bids")
    winner = browser.run("return document.querySelector(arguments[0]).title", paid % "Award" + " b")
    assert browser.text(f"#ranking [data-key='{winner}'] .wins") != "0"

    still = {"name": "prefers-reduced-motion", "value": "reduce"}
    browser.cdp("Emulation.setEmulatedMedia", features=[still])
    trio.from_thread.run(stopped.stop)
    until_present(
        browser, f".node[data-address='0x{stopped.keys.address.hex()}'][data-troubled=true]"
    )
    browser.wait("return document.querySelector('.column .skip')")
    trio.from_thread.run(stopped.start)
    until_present(browser, ".node[data-troubled=true]", 0)
    assert_fits_and_stays_local(browser, origin)


@pytest.mark.anvil
@pytest.mark.libp2p
async def test_the_page_shows_a_liquidation_and_a_keeper_that_stops_and_returns(tmp_path):
    try:
        ensure_anvil(CACHE)
    except FlowkeeperError as error:
        pytest.skip(f"no anvil: {error}")
    (folder := tmp_path / "net").mkdir()
    with chromium(tmp_path) as browser:
        async with (
            run_cluster(folder, CACHE, keepers=4, chains=2, announce=print, accounts=12) as cluster,
            publishing_prices(cluster) as (feeds, _),
        ):
            await cluster.wait("a sealed view", all_sealed, 60)
            trader = make_trader(cluster, 0, 10_000 * USD, 7_200_000, feeds.prices[MARKET])
            actions = TraderActions(cluster, [trader])
            await take_positions(cluster, actions, actions, Options(traders=1), print)

            def crash() -> None:
                trio.from_thread.run(feeds.move, MARKET, -120_000)

            await trio.to_thread.run_sync(watch_devnet, browser, cluster, crash)
            # A keeper that had no visitor, and one that was restarted, know the auction too.
            for keeper in cluster.keepers[1::2]:
                state = await get_json("127.0.0.1", keeper.http_port, "/network/state")
                assert any(row["winner"] for row in state["auctions"])


class ScriptedNode:
    """Sends the sections of a committee of 31, whose every text is markup."""

    def __init__(self) -> None:
        self.sends, self.is_ready, self.visitors = True, False, 0
        self.keepers = [bytes([seat + 1]) * 20 for seat in range(31)]

    def sections(self) -> dict[str, object]:
        keepers, amount = self.keepers, 987_654_321 * USD
        peers = [
            LivePeer(
                f"{MARKUP}{seat}",
                one,
                seat,
                PeerPresence.LINKED,
                seat == 5,
                PeerStanding.GOOD,
                12,
                {},
            )
            for seat, one in enumerate(keepers)
        ]
        peers[0].presence = PeerPresence.SELF
        bids = [LiveBid(one, amount, True).json() for one in keepers]
        auctions = [
            LiveAuction(
                stage, AuctionSubject.LIQUIDATION, stage, MARKUP, amount, amount, 1, keepers, bids,
                2, keepers[0], amount, MARKUP, 3, keepers[1], MARKUP, 4,
            )
            for stage in AuctionStage
        ]  # fmt: skip
        view = LiveView(1, ViewOutcome.FINAL, keepers[0], keepers[:21], keepers, 1, 80, 150)
        bond = LiveBond(amount, 25 * 10**6, [LiveLock(amount, 90_000).json()]).json()
        scores = [
            LiveScore(
                one,
                MARKUP,
                12_345,
                amount,
                10**20,
                amount,
                amount,
                [0, -amount],
                10**21,
                bond,
                1_234,
                56,
                17_850_000,
            ).json()
            for one in keepers
        ]
        rows, alert = [peer.json() for peer in peers], AlertRow(Urgency.ACT, MARKUP, MARKUP).json()
        return {
            "node": LiveNode(60_000, keepers[0], 1, 21, 500, 59_900, rows).json(),
            "verdict": VerdictSection(Urgency.ACT, "", "", [], self.is_ready, [alert]).json(),
            "views": [view.json()],
            "auctions": [auction.json() for auction in auctions],
            "ranking": LiveRanking(1, "ETH", scores, [0, 30_000]).json(),
        }

    async def stream(self, send: Send) -> None:
        self.visitors += 1
        try:
            while True:
                if self.sends:
                    await send(b"data: %s\n\n" % json_response(self.sections()).body)
                await trio.sleep(0.5)
        finally:
            self.visitors -= 1


async def test_the_page_keeps_text_as_text_and_is_live_only_while_its_keeper_is_ready(tmp_path):
    node, port = ScriptedNode(), free_port()
    routes = file_routes() | {
        "/network/events": lambda _: StreamingResponse(node.stream),
        "/visitors": lambda _: json_response(node.visitors),
    }

    def set_hidden(browser: Browser, hidden: bool) -> None:
        value = f"{{ value: {json.dumps(hidden)}, configurable: true }}"
        browser.run(f"Object.defineProperty(document, 'hidden', {value})")
        browser.run("document.dispatchEvent(new Event('visibilitychange'))")

    def visit() -> None:
        with chromium(tmp_path) as browser:
            browser.open(f"http://127.0.0.1:{port}/network")
            until_state(browser, "halted")
            assert browser.text("#final") == "–"
            node.is_ready = True
            until_state(browser, "live")
            assert browser.text("#voting").startswith("30")
            assert MARKUP in browser.text("#auctions")
            assert MARKUP in browser.text("#ranking .policy")
            assert browser.text("#ranking .bond") == "$25.00 free, more in 30 s"
            assert browser.text("#ranking .direct") == "+1,234 filled"
            assert browser.text("#ranking .races") == "56 races lost"
            assert browser.text("#ranking .unranked") == "$17.85 not yet ranked"
            until_present(browser, "#ranking polyline", 8)
            until_present(browser, "img", 0)
            pointer = "new PointerEvent('pointerdown', { bubbles: true })"
            browser.run(f"document.querySelector('.column').dispatchEvent({pointer})")
            assert browser.text("#views .note") == "1 · final 80 ms · sealed 150 ms · 1 decision"
            assert_fits_and_stays_local(browser, f"http://127.0.0.1:{port}/")

            node.sends = False
            with skipped_animations(browser):
                until_state(browser, "stale")
            assert browser.text("#state").startswith("No update since")
            node.sends = True
            until_state(browser, "live")

            set_hidden(browser, True)
            browser.wait("return fetch('visitors').then((r) => r.json()).then((n) => n === 0)")
            until_state(browser, "stale")
            set_hidden(browser, False)
            until_state(browser, "live")

    async with trio.open_nursery() as nursery:
        await nursery.start(Server("127.0.0.1", port, routes).run)
        await trio.to_thread.run_sync(visit)
        nursery.cancel_scope.cancel()
