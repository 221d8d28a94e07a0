"""The chain adapter for UTXO chains: indexing, verification of daemon responses, and restarts."""

from dataclasses import replace
from pathlib import Path

import pytest
import trio

from keeper.chain.bitcoin import daemons
from keeper.chain.bitcoin.client import BitcoinChain, table_at
from keeper.chain.bitcoin.transactions import BitcoinOutput, Transaction
from keeper.chain.bitcoin.vault import vault_address
from keeper.chain.index.store import IndexStore
from keeper.chain.index.watcher import Watcher
from keeper.chain.port import Level
from keeper.common.errors import RemoteFault
from keeper.common.storage.store import Store
from keeper.contracts.records.vault import balance
from tests.support.bitcoin.daemon import NETWORK, FakeDaemon
from tests.support.bitcoin.model import outsider
from tests.support.bitcoin.vault import COINS, HUB, LTC, Hub
from tests.support.signing.keys import deal

SPEC = replace(COINS, ledger="bitcoin-regtest")
GROUP, _ = deal(3, 4)
OWNER, ACCOUNT = deal(2, 3, seed="owner")[0].x_only, b"\xaa" * 32
COIN = 10**8
T0 = 1296688602
"""Time of the first block."""


def deposit(number: int, value: int = COIN) -> Transaction:
    at = vault_address(NETWORK, GROUP.x_only, ACCOUNT, OWNER)
    return Transaction((outsider(number),), (BitcoinOutput(value, at.locking),))


@pytest.fixture
def known(monkeypatch: pytest.MonkeyPatch) -> dict[str, FakeDaemon]:
    """Return the reachable fake daemons, by URL."""
    found: dict[str, FakeDaemon] = {}
    monkeypatch.setattr(daemons, "HttpRpc", lambda url: found[url])
    return found


@pytest.fixture
def hub() -> Hub:
    made = Hub()
    made.install(1, GROUP, T0 + 1)
    made.own(ACCOUNT, OWNER, T0 + 2)
    return made


def chain(urls: list[str], hub: Hub, store: Store | None = None) -> BitcoinChain:
    return BitcoinChain(SPEC, urls, store or Store(":memory:"), hub, HUB)  # type: ignore[arg-type]


async def held(port: BitcoinChain) -> int:
    """Return the vault's total balance at the finalized block."""
    final = await port.head(Level.FINAL)
    await port.history([], 0, final.ref)
    return port.scan.state.total


async def test_a_watcher_indexes_a_utxo_chain_like_any_other(
    known: dict[str, FakeDaemon], hub: Hub, tmp_path: Path
) -> None:
    known["a"] = daemon = FakeDaemon()
    daemon.mine()
    daemon.mine(deposit(1))
    for _ in range(6):
        daemon.mine()
    store = Store(tmp_path / "node.db")
    port = chain(["a"], hub, store)
    watcher = Watcher(SPEC, port, None, IndexStore(store, SPEC))
    async with trio.open_nursery() as nursery:
        nursery.cancel_scope.deadline = trio.current_time() + 30
        nursery.start_soon(watcher.run)
        while watcher.index.newest is None:
            await watcher.moved.wait()
        first = watcher.index.newest
        assert first.number == 6
        assert balance(SPEC, first.table, ACCOUNT, LTC.address) > 0.99 * COIN
        daemon.mine(deposit(2))
        for _ in range(5):
            daemon.mine()
        port.poke()
        while watcher.index.newest.number < 12:
            await watcher.moved.wait()
        newest = watcher.index.newest
        assert balance(SPEC, newest.table, ACCOUNT, LTC.address) > 1.99 * COIN
        assert watcher.last_error == ""
        nursery.cancel_scope.cancel()
    # another process reads the same state from disk, and so does a restarted node
    assert table_at(store, SPEC, 12).root == newest.table.root
    again = chain(["a"], hub, store)
    assert (await again.by_number([3]))[0].ref.hash == daemon.blocks[3][0].id[::-1]
    assert await held(again) == 2 * COIN


async def test_a_request_for_the_largest_amount_does_not_stop_the_scan(known, hub):
    hub.wish(ACCOUNT, 2**256 - 1, b"\x01" * 20, 1, T0 + 3)
    known["a"] = FakeDaemon()
    for transactions in ((), (deposit(1),), *[()] * 6):
        known["a"].mine(*transactions)
    assert await held(chain(["a"], hub)) == COIN


async def test_a_syncing_daemon_is_not_asked_whether_a_coin_is_spent(known, hub, autojump_clock):
    class Syncing(FakeDaemon):
        async def call(self, method, params=()):
            return None if method == "gettxout" else await super().call(method, params)

    class Synced(FakeDaemon):
        async def call(self, method, params=()):
            return {} if method == "gettxout" else await super().call(method, params)

    known["a"], known["b"] = Syncing("a"), Synced("b")
    for _ in range(8):
        known["b"].mine()
    port = chain(["a", "b"], hub)
    await held(port)
    assert not await port.is_spent(outsider(1).outpoint)


async def test_the_branch_with_more_work_wins_in_any_daemon_order(
    known: dict[str, FakeDaemon], hub: Hub
) -> None:
    known["a"], known["b"] = FakeDaemon("a", 1), FakeDaemon("b", 2)
    for _ in range(5):
        known["a"].mine()
    for _ in range(8):
        known["b"].mine()
    for order in (["a", "b"], ["b", "a"]):
        port = chain(order, hub)
        assert (await port.head()).ref.hash == known["b"].blocks[8][0].id[::-1]
    for _ in range(4):
        known["a"].mine()
    assert (await port.head()).ref.hash == known["a"].blocks[9][0].id[::-1]


async def test_a_daemon_cannot_omit_a_transaction(known: dict[str, FakeDaemon], hub: Hub) -> None:
    known["a"] = daemon = FakeDaemon()
    daemon.mine()
    daemon.mine(deposit(1))
    for _ in range(4):
        daemon.mine()
    daemon.honest = False
    port = chain(["a"], hub)
    with pytest.raises(RemoteFault, match="Merkle root"):
        await held(port)
    daemon.honest = True
    assert await held(port) == COIN


async def test_a_daemon_with_another_genesis_block_is_rejected(
    known: dict[str, FakeDaemon], hub: Hub
) -> None:
    known["a"] = daemon = FakeDaemon()
    daemon.blocks[0] = (replace(daemon.blocks[0][0], id=b"\x13" * 32), ())
    daemon.mine()
    with pytest.raises(RemoteFault, match="follows another chain"):
        await chain(["a"], hub).head()


async def test_a_deposit_counts_only_after_the_owner_key_is_registered(
    known: dict[str, FakeDaemon], hub: Hub
) -> None:
    """The key registration on the hub and the deposit's block are ordered by timestamp."""
    known["a"] = daemon = FakeDaemon()
    daemon.mine(deposit(1), time=T0 + 1)  # before the key was registered, so its owner is unknown
    daemon.mine(deposit(2), time=T0 + 2)
    for _ in range(4):
        daemon.mine()
    assert await held(chain(["a"], hub)) == COIN
