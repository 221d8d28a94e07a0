"""A Bitcoin vault on a real daemon: deposits, payments and fee increases."""

from dataclasses import replace
from pathlib import Path

import pytest
from coincurve import PrivateKey

from keeper.chain.bitcoin.encoding import address, locking_script
from keeper.chain.bitcoin.ledger import COINS_TOPIC, INPUT_VSIZE, SPEND_VSIZE, decode_coins
from keeper.chain.bitcoin.networks import NETWORKS
from keeper.chain.bitcoin.payments import BitcoinPayment, encode_remark, spends
from keeper.chain.bitcoin.transactions import BitcoinOutput
from keeper.chain.bitcoin.vault import vault_address
from keeper.chain.index.table import IndexedLog, Table, initial_table
from keeper.common.errors import RemoteFault
from keeper.common.storage.store import Store
from keeper.contracts.records import vault
from keeper.contracts.records.events import LEAF_USED_TOPIC
from keeper.devnet.nodes.litecoind import UNITS_PER_COIN, Litecoind, run_litecoind
from tests.support.bitcoin.vault import COINS, LTC, Hub, chain_of, require_litecoind, signed
from tests.support.signing.keys import deal

NETWORK = NETWORKS["litecoin-regtest"]
RESERVE = (INPUT_VSIZE + SPEND_VSIZE) * NETWORK.stress_rate


@pytest.fixture(autouse=True)
def _daemon() -> None:
    require_litecoind()


async def table_of(chain, daemon: Litecoind) -> Table:
    """Return the vault's records after a few more blocks."""
    await daemon.mine(COINS.finality_depth + 1)
    final = await chain.head(level="final")
    logs = await chain.history([], 0, final.ref)
    return initial_table(folds=True).apply(
        [IndexedLog(log.address, log.topics, log.data) for log in logs]
    )


def coins(table: Table, account: bytes):
    at = COINS.contract("Vault")
    assert at is not None
    return decode_coins(table.get(at, COINS_TOPIC, account) or b"")


async def test_deposits_payments_and_fee_increases_are_recorded(tmp_path: Path) -> None:
    hub, store = Hub(), Store(tmp_path / "node.db")
    group, shares = deal(3, 4)
    owner, account, winner = PrivateKey(), b"\xaa" * 32, b"\xbb" * 32
    key = owner.public_key.format()[1:]
    async with run_litecoind(tmp_path / "litecoin") as daemon:
        hub.install(1, group)
        hub.own(account, key)
        chain = chain_of(daemon.url, hub, store)
        own = vault_address(NETWORK, group.x_only, account, key)
        await daemon.mine()
        for value in (
            3 * UNITS_PER_COIN,
            UNITS_PER_COIN,
            99_999,
        ):  # the last one is too small to count
            await daemon.pay(address(NETWORK, own.locking), value)
        table = await table_of(chain, daemon)
        utxos = coins(table, account)
        assert sorted(coin.value for coin in utxos) == [UNITS_PER_COIN, 3 * UNITS_PER_COIN]
        balance = 4 * UNITS_PER_COIN - RESERVE - INPUT_VSIZE * NETWORK.stress_rate
        assert vault.balance(COINS, table, account, LTC.address) == balance

        # a release, and its fee increases
        payee = await daemon.call("getnewaddress", "", "bech32")
        requested = UNITS_PER_COIN // 2
        hub.wish(account, requested, locking_script(NETWORK, payee)[2:], 7)
        (request,) = vault.withdraw_requests(COINS, await table_of(chain, daemon))
        assert (request.amount, request.nonce) == (requested, 7)
        leaf = b"\x11" * 32
        pay = BitcoinPayment(
            leaf, account, utxos, BitcoinOutput(requested, locking_script(NETWORK, payee)),
            encode_remark(leaf, nonce=7), group.x_only, key, 2000, 0, 0,
        )  # fmt: skip
        (first,) = spends(NETWORK, pay)
        await chain.submit(signed(first, shares).encode())
        assert await chain.is_in_mempool(first.transaction.txid)
        parent, child = spends(NETWORK, replace(pay, raised=3))[0:2]
        assert parent == first
        await chain.submit(signed(child, shares).encode())
        seen = await daemon.call("getmempoolentry", first.transaction.txid[::-1].hex())
        both = first.fee + child.fee
        assert round(float(seen["fees"]["descendant"]) * UNITS_PER_COIN) == both
        assert both >= 1.5 * 2 * seen["descendantsize"]
        table = await table_of(chain, daemon)
        assert await chain.is_spent(utxos[0].outpoint)
        assert table.get(COINS.contract("Vault") or b"", LEAF_USED_TOPIC, leaf) is not None
        assert not list(vault.withdraw_requests(COINS, table))
        assert await daemon.received(payee) == requested
        assert sum(coin.value for coin in coins(table, account)) > 3 * UNITS_PER_COIN

        # a transfer to an account without an exit key; a restart reads the same records
        (coin,) = [coin for coin in coins(table, account) if coin.value > UNITS_PER_COIN]
        to = vault_address(NETWORK, group.x_only, winner)
        leaf = b"\x22" * 32
        pay = BitcoinPayment(
            leaf, account, (coin,), BitcoinOutput(UNITS_PER_COIN, to.locking), encode_remark(leaf,
            winner), group.x_only, key, 2000, 0, 0,
        )  # fmt: skip
        (spend,) = spends(NETWORK, pay)
        _, outsiders = deal(3, 4, seed="others")
        with pytest.raises(RemoteFault, match="Schnorr"):
            await chain.submit(signed(spend, outsiders).encode())
        await chain.submit(signed(spend, shares).encode())
        table = await table_of(chain, daemon)
        assert vault.balance(COINS, table, winner, LTC.address) == UNITS_PER_COIN - RESERVE
        again = chain_of(daemon.url, hub, store)
        assert (await table_of(again, daemon)).root == table.root
        assert again.scan.state.total == chain.scan.state.total
        await again.aclose()
        await chain.aclose()
