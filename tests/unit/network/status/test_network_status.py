"""The status of a network keeper shows a Bitcoin chain's catch-up."""

from dataclasses import replace
from unittest.mock import MagicMock

import pytest
import trio

from keeper.chain.bitcoin import daemons
from keeper.chain.bitcoin.client import BitcoinChain
from keeper.chain.index.watcher import Watcher
from keeper.chain.simulated import SimulatedChain
from keeper.common.errors import RemoteFault
from keeper.common.storage.store import Store
from keeper.network.status import network_status
from keeper.node.services import Services
from tests.support.bitcoin.daemon import FakeDaemon, mined
from tests.support.bitcoin.vault import COINS, HUB, Hub
from tests.support.models.clearing import NETWORK, A


class StallingDaemon(FakeDaemon):
    """Has 2,500 blocks, and stops answering after 1,000 headers while `stalls` is set."""

    def __init__(self):
        super().__init__()
        self.served, self.stalls = 0, True
        for _ in range(2_500):
            last = self.blocks[-1][0]
            self.blocks.append((mined(last, last.time + 600, bytes(32)), ()))
        self._by_id = {block[0].id[::-1].hex(): block for block in self.blocks}

    def _find(self, block):
        self.served += 1
        return self._by_id[block]

    async def batch(self, requests):
        await trio.sleep(10**6 if self.stalls and self.served >= 1_000 else 0)
        return await super().batch(requests)


async def test_a_catch_up_shows_the_headers_and_then_the_scan(monkeypatch, autojump_clock):
    async def inline(function, *arguments):
        return function(*arguments)

    daemon = StallingDaemon()
    monkeypatch.setattr(trio.to_thread, "run_sync", inline)
    monkeypatch.setattr(daemons, "HttpRpc", lambda url: daemon)
    monkeypatch.setattr(network_status, "peer_id_text", str)
    monkeypatch.setattr(network_status, "account_of", lambda *_: b"")
    spec, store = replace(COINS, ledger="bitcoin-regtest"), Store(":memory:")
    bitcoin = BitcoinChain(spec, ["daemon"], store, Hub(), HUB)
    watchers = {spec.id: Watcher(spec, bitcoin), A: Watcher(NETWORK.chain(A), SimulatedChain(A))}
    parts = MagicMock(watchers=watchers, **{"archive.counts.return_value": (0, 0)})
    status = network_status.NetworkStatus(
        parts, MagicMock(), MagicMock(work=None), {}, Services(), int
    )

    def alerts():
        chains = status.status()["chains"]
        return [chains[str(chain)]["trouble"] for chain in watchers]

    unread = "no final block is read yet"
    with pytest.raises(RemoteFault):
        await bitcoin.head()
    assert alerts() == ["catching up: validated header 1,000 of 2,500; " + unread, unread]
    daemon.stalls = False
    await trio.sleep(600)  # the daemon's backoff
    await bitcoin.head()
    assert alerts() == ["catching up: scanned block 0 of 2,498; " + unread, unread]
    store.close()


@pytest.mark.parametrize(
    ("progress", "is_catching_up", "error", "is_reading_history", "shown"),
    [
        ("block 9", True, "block 8 of 9", True, "block 9"),
        ("refused", False, "no answer for 10 s: refused", False, "no answer for 10 s: refused"),
        ("", False, "block 8 of 9", True, "block 8 of 9"),
        ("refused", False, "block 8 of 9", True, "refused; block 8 of 9"),
        ("catching up", True, "reading history fails", False, "catching up; reading history fails"),
    ],
)
def test_a_cause_is_shown_once_whatever_its_wording(
    progress, is_catching_up, error, is_reading_history, shown
):
    chain = MagicMock(BitcoinChain, progress=progress, is_catching_up=is_catching_up)
    watcher = MagicMock(chain=chain, last_error=error, is_reading_history=is_reading_history)
    parts = MagicMock(watchers={A: watcher})
    status = network_status.NetworkStatus(
        parts, MagicMock(), MagicMock(work=None), {}, Services(), int
    )
    assert status.last_error(A) == shown
