"""Measure for how long the pages' requests hold the event loop of a keeper with many accounts."""

import gc
import tempfile
import time
from collections.abc import Awaitable
from pathlib import Path

import trio
from msgspec.structs import replace

from keeper.common.hashing import keccak
from keeper.network.live.history import MAX_AUCTIONS
from keeper.network.status.snapshots import MAX_ACCOUNTS_PER_OWNER
from tests.support.figures import at_most
from tests.support.models.clearing import NETWORK, USD, A
from tests.support.pages.dashboard import ME, DashboardFixture

ACCOUNTS, HOLD_MS, ROUNDS, VIEW_AWARDS = 20_000, 20, 5, 50
WALLET = b"\x77" * 20


def _fill_history(page: DashboardFixture) -> None:
    """Repeat one liquidation until the history is full, for all accounts of one wallet."""
    ((_, record, auction),) = page.history.find([ME], 2**62, 1)
    accounts = [NETWORK.account(WALLET, number) for number in range(MAX_ACCOUNTS_PER_OWNER)]
    for account in accounts:
        page.env.deposit(account, A, 1_000 * USD)
    ids = [keccak(number.to_bytes(4)) for number in range(MAX_AUCTIONS)]
    records = [replace(record, id=one, account=accounts[one[0] % len(accounts)]) for one in ids]
    bids = tuple((bid.bidder, bid.price, True) for bid in record.bids)
    page.history.save(0, records, [replace(auction, id=one, bids=bids) for one in ids])


async def _print_holds(page: DashboardFixture) -> None:
    routes, account = page.routes(), page.liquidated.hex()
    requests = {
        "search_wallet": ("/network/search", f"q={WALLET.hex()}"),
        "search_keeper": ("/network/search", f"q={ME.hex()}"),
        "search_unknown": ("/network/search", f"q={'ab' * 32}"),
        "live_state": ("/network/state", ""),
        "verdict": ("/verdict", ""),
        "overview": ("/overview", ""),
        "positions": ("/positions", "count=6"),
        "positions_found": ("/positions", f"count=6&find={account[:8]}"),
        "history": ("/history", ""),
    }
    for name, (path, query) in requests.items():
        longest_s = 0.0
        for _ in range(ROUNDS):  # a new view empties the caches
            page.view()
            page.poll()
            began = time.thread_time()
            response = routes[path](query)
            if isinstance(response, Awaitable):
                await response
            longest_s = max(longest_s, time.thread_time() - began)
        at_most(f"arena.hold.{name}", 1000 * longest_s, "ms of CPU time", HOLD_MS)


def _print_storing(page: DashboardFixture) -> None:
    """Time the storing of a full view's awards, each of which displaces an old one."""
    ((_, record, auction),) = page.history.find([ME], 2**62, 1)
    bids = tuple((bid.bidder, bid.price, True) for bid in record.bids)
    longest_s = 0.0
    for view in range(ROUNDS):
        ids = [keccak(bytes([view, number])) for number in range(VIEW_AWARDS)]
        records = [replace(record, id=one, account=one[::-1]) for one in ids]
        began = time.thread_time()
        page.history.save(0, records, [replace(auction, id=one, bids=bids) for one in ids])
        longest_s = max(longest_s, time.thread_time() - began)
    at_most("arena.hold.storing_a_view", 1000 * longest_s, "ms of CPU time", HOLD_MS)


def print_holds() -> None:
    """Print the longest time of each request, with a full history of auctions."""
    with tempfile.TemporaryDirectory() as folder:
        page = DashboardFixture(Path(folder), traders=ACCOUNTS)
        page.liquidate()
        _fill_history(page)
        gc.freeze()  # as a node does
        trio.run(_print_holds, page)
        _print_storing(page)
        page.store.close()
