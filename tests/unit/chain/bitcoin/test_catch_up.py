"""A new keeper catches up on headers, also across a restart, and reports failing daemons."""

from dataclasses import replace

import pytest
import trio
from structlog.testing import capture_logs

from keeper.chain.bitcoin import daemons
from keeper.chain.bitcoin.client import BitcoinChain
from keeper.chain.rpc import RpcError
from keeper.common.errors import RemoteFault
from keeper.common.store import Store
from tests.support.bitcoin_daemon import NETWORK, FakeDaemon, mined
from tests.support.coins import COINS, HUB, Hub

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
    assert restarted.progress == ""
    store.close()


async def test_an_unknown_pin_is_shown_and_logged_once(monkeypatch, autojump_clock):
    class WithoutBlocks(FakeDaemon):
        def _find(self, block):
            raise RpcError(self.name, -5, "Block not found", None)

    monkeypatch.setattr(daemons, "HttpRpc", WithoutBlocks)
    spec = replace(COINS, ledger="bitcoin-regtest", start_block=2016, pin="ab" * 32)
    chain = BitcoinChain(spec, ["daemon"], Store(":memory:"), Hub(), HUB)
    with capture_logs() as logs, trio.move_on_after(30):
        await chain.head()
    assert chain.progress.startswith("no daemon returns the pinned block 2,016: daemon")
    assert "Block not found" in chain.progress
    assert [entry["error"] for entry in logs] == [chain.progress]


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
