"""A keeper catches up through slow and failing daemons, and waits for blocks from the future."""

import re
from contextlib import suppress
from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs

from keeper.chain.bitcoin import daemons
from keeper.chain.bitcoin.client import BitcoinChain
from keeper.chain.index.watcher import Watcher
from keeper.chain.rpc import RpcError, endpoint_down
from keeper.common.errors import RemoteFault
from keeper.common.storage.store import Store
from tests.support.bitcoin.daemon import NETWORK, FakeDaemon, daemon_at, mined
from tests.support.bitcoin.vault import COINS, HUB, Hub
from tests.support.blocks import in_background

YEAR = 52_560


class SlowDaemon(FakeDaemon):
    """Takes two seconds for each batch, and hangs once it has served `hangs_at` headers."""

    def __init__(self):
        super().__init__()
        self.served, self.hangs_at = 0, None
        for _ in range(YEAR):
            last = self.blocks[-1][0]
            self.blocks.append((mined(last, last.time + 600, bytes(32)), ()))
        self._by_id = {block[0].id[::-1].hex(): block for block in self.blocks}

    def _find(self, block):
        self.served += 1
        return self._by_id[block]

    async def batch(self, requests):
        await trio.sleep(10**6 if self.served == self.hangs_at else 2)
        return await super().batch(requests)


@pytest.mark.slow
async def test_a_year_of_headers_is_fetched_once(monkeypatch, tmp_path, autojump_clock):
    async def inline(function, *arguments):
        return function(*arguments)

    daemon = SlowDaemon()
    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    monkeypatch.setattr(daemons, "HttpRpc", lambda url: daemon)
    spec, store = replace(COINS, ledger="bitcoin-regtest"), Store(tmp_path / "node.db")
    first = BitcoinChain(spec, ["daemon"], store, Hub(), HUB)
    daemon.hangs_at = 25_000
    with pytest.raises(RemoteFault, match="no answer within 20 s"):
        await first.head()
    assert first.progress == "catching up: validated header 25,000 of 52,560"

    daemon.hangs_at = None
    restarted = BitcoinChain(spec, ["daemon"], store, Hub(), HUB)
    head = await restarted.head()
    assert (head.ref.number, head.ref.hash) == (YEAR, daemon.blocks[-1][0].id[::-1])
    assert daemon.served == YEAR
    assert restarted.progress == "catching up: scanned block 0 of 52,558"
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("start", "pinned", "cause"),
    [
        (2_016, 2_015, "wrong pin: .* the pin is [0-9a-f]{64}, which is block 2015$"),
        (2_016, None, "wrong pin: .* the pin is (ab){32}$"),
        (4_032, None, "its chain ends below start_block 4032"),
    ],
)
async def test_a_wrong_pin_is_shown_and_logged_once(
    monkeypatch, autojump_clock, start, pinned, cause
):
    daemon = daemon_at(2_016)
    monkeypatch.setattr(daemons, "HttpRpc", lambda url: daemon)
    pin = daemon.blocks[pinned][0].id[::-1].hex() if pinned else "ab" * 32
    spec = replace(COINS, ledger="bitcoin-regtest", start_block=start, pin=pin)
    chain = BitcoinChain(spec, ["daemon"], Store(":memory:"), Hub(), HUB)
    with capture_logs() as logs, trio.move_on_after(30):
        await chain.head()
    assert chain.progress.startswith(f"no daemon returns the pinned block {start:,}: daemon")
    assert re.search(cause, chain.progress)
    assert [entry["error"] for entry in logs] == [chain.progress]


@pytest.mark.parametrize("start", [0, 2_016])
async def test_a_refused_password_is_shown_until_it_is_accepted(monkeypatch, autojump_clock, start):
    async def refuse(method, params=()):
        raise RpcError("daemon", 401, "HTTP status", status=401)

    daemon = daemon_at(start)
    monkeypatch.setattr(daemons, "HttpRpc", lambda url: daemon)
    pin = daemon.blocks[start][0].id[::-1].hex()
    spec = replace(COINS, ledger="bitcoin-regtest", start_block=start, pin=pin)
    chain = BitcoinChain(spec, ["daemon"], Store(":memory:"), Hub(), HUB)
    daemon.call = refuse
    with capture_logs() as logs, trio.move_on_after(30), suppress(RemoteFault):
        await chain.head()
    assert "refuses the user name or password" in chain.progress
    assert not chain.is_catching_up
    assert [entry["error"] for entry in logs] == [chain.progress]
    del daemon.call
    assert ((await chain.head()).ref.number, chain.progress) == (start, "")


async def test_a_daemon_of_another_chain_is_logged_while_a_second_one_works(monkeypatch):
    working, foreign = FakeDaemon("working"), FakeDaemon("foreign")
    working.mine()
    foreign.blocks = [(mined(working.blocks[0][0], 1, bytes(32), 9), ())]
    monkeypatch.setattr(daemons, "HttpRpc", {"working": working, "foreign": foreign}.get)
    client = daemons.Daemons(NETWORK, ["working", "foreign"])
    with capture_logs() as logs:
        await client.sync()
        await client.sync()
    assert client.branch.height == 1
    (entry,) = logs
    assert entry["error"].startswith("foreign: untrusted_root")


class FaultyDaemon(FakeDaemon):
    """Fails each request for which `fails(its number, its first call)` is true."""

    def __init__(self, blocks, fails=lambda number, call: False, hangs=False):
        super().__init__()
        self.fails, self.hangs, self.requests, self.answered = fails, hangs, 0, []
        for _ in range(blocks):
            self.mine()
        self._by_id = {block[0].id[::-1].hex(): block for block in self.blocks}

    def _find(self, block):
        return self._by_id.get(block) or super()._find(block)

    async def batch(self, requests):
        self.requests += 1
        if self.fails(self.requests, requests[0]):
            await trio.sleep(10**6 if self.hangs else 0)
            raise endpoint_down(self.name, "HTTP status 503")
        await trio.sleep(0.01)
        self.answered += [method for method, _ in requests]
        return [await FakeDaemon.call(self, *request) for request in requests]

    async def call(self, method, params=()):
        return (await self.batch([(method, params)]))[0]


@pytest.fixture
def connect(monkeypatch):
    """Return a function that creates a client of a fake daemon."""

    async def inline(function, *arguments):
        return function(*arguments)

    def create(daemon, hub=None, **options):
        monkeypatch.setattr(daemons, "HttpRpc", lambda url: daemon)
        spec = replace(COINS, ledger="bitcoin-regtest")
        return BitcoinChain(spec, ["daemon"], store, hub or Hub(), HUB, **options)

    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    store = Store(":memory:")
    yield create
    store.close()


@pytest.mark.slow
@pytest.mark.parametrize("hangs", [False, True])
@pytest.mark.parametrize("period", [2, 3, 4, 5, 7, 11, 13])
async def test_periodic_failures_cost_only_the_failed_requests(
    connect, period, hangs, autojump_clock
):
    daemon = FaultyDaemon(620, lambda number, call: number % period == 0, hangs)
    chain = connect(daemon)
    assert (await chain.head()).ref.number == daemon.answered.count("getblockheader") == 620
    (header,) = await chain.by_number([30])
    await chain.history((), 0, header.ref)
    assert daemon.answered.count("getblock") == chain.scan.height + 1 == 31


@pytest.mark.parametrize("kept", [300, 600])
async def test_the_headers_before_a_lasting_failure_are_kept(connect, kept, autojump_clock):
    chain = connect(FaultyDaemon(620, lambda number, call: call == ("getblockhash", [kept + 1])))
    with pytest.raises(RemoteFault, match="503"):
        await chain.head()
    assert chain.progress == f"catching up: validated header {kept} of 620"


async def test_a_dead_daemon_gets_one_request_per_poll(connect, autojump_clock):
    daemon = FaultyDaemon(1, lambda number, call: True)
    with pytest.raises(RemoteFault, match="503"):
        await connect(daemon).head()
    assert daemon.requests == 1


@pytest.mark.slow
async def test_an_outage_is_no_longer_reported_once_the_scan_continues(connect, autojump_clock):
    daemon = FaultyDaemon(400, lambda number, call: call[0] == "getblock" and 20 < number < 80)
    chain = connect(daemon)
    watcher = Watcher(chain.spec, chain)
    async with in_background(watcher.run):
        for condition in (lambda: "503" in watcher.last_error, lambda: chain.scan.height > 200):
            for _ in range(600):
                if condition():
                    break
                await trio.sleep(0.1)
            assert condition()
            assert watcher.is_reading_history == ("503" not in watcher.last_error)
        assert "503" not in watcher.last_error
        assert chain.progress.endswith("of 398")
        assert (chain.is_catching_up, watcher.is_reading_history) == (True, True)
        await trio.sleep(5)
        assert (watcher.index.newest.number, watcher.last_error, chain.progress) == (398, "", "")
        assert (chain.is_catching_up, watcher.is_reading_history) == (False, False)


async def test_the_scan_shows_progress_to_its_end_and_is_no_daily_load(connect, autojump_clock):
    chain = connect(FaultyDaemon(202))
    await chain.head()
    began = trio.current_time()
    for height, progress in ((119, "119 of 200"), (199, "199 of 200"), (200, "")):
        await chain.logs((), (await chain.by_number([height]))[0].ref)
        assert chain.progress.removeprefix("catching up: scanned block ") == progress
    assert trio.current_time() - began == pytest.approx(51 * 0.01), "four blocks per round trip"
    await trio.sleep(86_399)
    assert chain.calls_a_day == 1, "only the last block counts"


class LaggingHub(Hub):
    """Its final block is 15 minutes old."""

    now = 1_800_000_000  # 2027-01-15 08:00:00 UTC

    async def head(self, level=None):
        return replace(await super().head(), timestamp=self.now - 900)


async def test_a_block_from_the_future_is_an_explained_wait_and_no_error(connect, autojump_clock):
    daemon, hub = FaultyDaemon(10), LaggingHub()
    for ahead_s in (3_600, 7_000, 10, 20):
        daemon.mine(time=hub.now + ahead_s)
    chain = connect(daemon, hub, clock=lambda: hub.now)
    watcher = Watcher(chain.spec, chain)
    async with in_background(watcher.run):
        await trio.sleep(5)
        assert (watcher.index.newest.number, watcher.last_error) == (10, "")
        assert watcher.waiting == (
            "block 11 has the timestamp 2027-01-15 09:00:00 UTC, so every keeper waits for a later"
            " final block on the hub, until about 2027-01-15 09:15:01 UTC;"
            " blocks up to 12 wait until about 2027-01-15 10:11:41 UTC"
        )
        for seconds, newest, waiting in (
            (4_500, 10, "block 11"),
            (1, 11, "block 12"),
            (3_400, 12, ""),
        ):
            hub.now += seconds
            await trio.sleep(2)
            assert (watcher.index.newest.number, watcher.waiting[:8]) == (newest, waiting)
            assert watcher.last_error == ""
        assert daemon.answered.count("getblock") == 13
