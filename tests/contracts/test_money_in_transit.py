"""Tokens in a vault's queue, or moved by a forgery, count for exactly one owner."""

import pytest

from keeper.contracts import leaves
from keeper.contracts.records.positions import pool_account
from keeper.contracts.records.vault import queued_leaves
from tests.contracts.test_clearing_contracts import fund
from tests.contracts.test_clearing_exit import ExitNet
from tests.support.contracts import E8, USD, account_id, close, set_price, trade


def test_a_gain_in_the_queue_counts_for_the_winner():
    net = ExitNet()  # transfers above 100,000 dollars an hour are queued
    env, alice = net.env, account_id(net.env.actor("alice"))
    fund(net, alice, 220_000 * USD)
    fund(net, pool_account(net.network, net.chain), 5_000_000 * USD)
    net.call("Perps", "request_credit", 0, 105_000 * USD, sender="alice")
    net.live(4)
    trade(env, "alice", 500 * E8, call=net.call)
    net.live(8)
    net.eth = 2_300
    set_price(env, "ETH", 2_300)
    close(env, "alice", 500 * E8, call=net.call)
    net.live(9)
    (leaf,) = queued_leaves(net.table, env.at["Vault"])
    assert net.snapshot.margins[alice].equity > 350_000 * USD
    for _ in range(2):
        env.mine(25)
        net.call("Vault", "finish", leaf)
    assert 350_000 * USD < net.view().margins[alice].equity < 370_000 * USD


@pytest.mark.parametrize("dollars", [50_000, 200_000], ids=["at once", "queued"])
def test_a_forged_transfer_never_lowers_the_victims_equity(dollars):
    net = ExitNet()
    env, alice = net.env, account_id(net.env.actor("alice"))
    thief = account_id(env.actor("thief"))
    fund(net, alice, 200_000 * USD)
    before = net.view().margins[alice].equity
    move = (alice, thief, env.at["DevToken"], dollars * USD, 77, env.now + 99)
    leaf = leaves.TRANSFER_LEAF.leaf(*env.place("Vault"), *move)
    sealed = env.seal(leaf)
    net.call("Vault", "transfer", sealed.seal, sealed.proof(leaf), *move)
    margins = net.view().margins
    assert margins[alice].equity == before
    assert thief not in margins
