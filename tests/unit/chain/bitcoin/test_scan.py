"""A restarted scan continues from a saved ledger, with the same records as a whole replay."""

from contextlib import closing
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from keeper.chain.bitcoin import scan
from keeper.chain.bitcoin.headers import BitcoinHeader
from keeper.chain.bitcoin.ledger import BitcoinLedger, NewKey, NewOwner, WithdrawalRequest
from keeper.common.storage.store import Store
from tests.support.bitcoin.daemon import NETWORK, mined
from tests.support.bitcoin.model import ACCOUNTS, CHAIN, COIN, KEYS, LTC, OWNERS, VAULT, CoinEnv


@pytest.mark.slow
def test_a_restart_replays_only_the_newest_blocks(monkeypatch):
    monkeypatch.setattr(scan, "SAVE_BLOCKS", 100)
    env, draw, header = CoinEnv(), Random(1), BitcoinHeader.of(NETWORK.genesis)
    new_ledger = partial(BitcoinLedger, env.network, VAULT, LTC.address, 2)
    events = [NewKey(1, KEYS[0]), *(NewOwner(*pair) for pair in zip(ACCOUNTS, OWNERS, strict=True))]
    with closing(Store(":memory:")) as store:
        first = scan.Scan(store, CHAIN, new_ledger)
        for height in range(1, 431):
            header = mined(header, header.time + 600, bytes(32))
            paid = env.pay((draw.randrange(2), draw.randrange(1, 50) * COIN))
            block = SimpleNamespace(header=header, transactions=(None, (paid.txid, paid)))
            first.apply_block(height, block, draw.randrange(9_000), events, 0)
            events = [WithdrawalRequest(ACCOUNTS[0], height, bytes(20), height)]
        spy = patch.object(
            BitcoinLedger, "apply_block", autospec=True, side_effect=BitcoinLedger.apply_block
        )
        with spy as applied:
            restarted = scan.Scan(store, CHAIN, new_ledger)
        assert applied.call_count == 130
        assert (restarted.height, restarted.state) == (430, first.state)
        assert list(restarted.records(367, 430)) == list(first.records(367, 430))
        assert list(restarted.records(310, 320)) == list(restarted.records(1, 320))[309:]
        restarted.rewind(290)
        assert restarted.height == 289
        assert restarted.total(289) < first.total(430)
