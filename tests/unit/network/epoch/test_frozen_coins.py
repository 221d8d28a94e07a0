"""`resume` names the coins for which a restored member signs no payment."""

from types import SimpleNamespace

from keeper.chain.bitcoin.ledger import COINS_TOPIC, decode_coins
from keeper.common.storage.store import Store
from keeper.network.epoch.frozen_coins import frozen_coins
from keeper.node.earlier_home import mark_restored
from keeper.transactions.bitcoin_lock import BitcoinLock
from tests.support.bitcoin.model import CHAIN, COIN, CoinEnv


def test_exactly_the_coins_that_the_lock_refuses_are_named(tmp_path):
    env = CoinEnv()
    env.block(env.pay((0, COIN), (1, COIN // 2)))
    rows = env.table.records(env.net.chain(CHAIN).vault, COINS_TOPIC)
    outpoints = [coin.outpoint for _, data in rows for coin in decode_coins(data)]
    parts = SimpleNamespace(network=env.net, store=Store(":memory:"), home=tmp_path)

    def text():
        return "\n".join(frozen_coins(parts, {CHAIN: env.table}))

    assert not text()
    mark_restored(tmp_path / "keys")
    assert "2 coins of 1.5 " in text()
    assert all(str(outpoint) in text() for outpoint in outpoints)
    BitcoinLock(parts.store, tmp_path / "keys").acquire([], {one.encode() for one in outpoints})
    env.block(env.pay((2, COIN)))
    assert "2 coins of 1.5 " in text(), "a later coin is not frozen"
