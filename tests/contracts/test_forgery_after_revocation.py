"""A forged payment in the queue and a forged auction price in the pot cost their payers nothing."""

from copy import copy

import pytest

from keeper.contracts.records.positions import SystemAccount, pool_account, system_account
from keeper.contracts.records.vault import queued_leaves
from keeper.contracts.releases import CURRENT_VERSION
from keeper.snapshot import forgery
from tests.contracts.clearing_net import Net, fund
from tests.contracts.sealed_calls import forge, seal_award_of_version_6
from tests.support.contracts import E8, USD, account_id, close, set_price, trade

LARGE = 800_000 * USD  # eight hourly limits
RICH, THIEF = b"\1" * 32, b"\2" * 32


@pytest.fixture(scope="module")
def deployed(request):
    net = Net(version=getattr(request, "param", CURRENT_VERSION))
    fund(net, RICH, LARGE)
    fund(net, pool_account(net.network, net.chain), 5_000_000 * USD)
    fund(net, account_id(net.env.actor("alice")), 220_000 * USD)
    net.call("Perps", "request_credit", 0, 105_000 * USD, sender="alice")
    run(net)
    return net


@pytest.fixture
def net(deployed):
    with deployed.env.anchor():
        yield copy(deployed)


def run(net):
    net.run(12, ["Transfer", "Credit", "Revocation"])


def queued(net):
    return queued_leaves(net.table, net.env.at["Vault"])


def finish_all(net):
    for _ in range(2):
        net.env.mine(1, 26)
        for leaf in queued(net):
            net.call("Vault", "finish", leaf)


def test_a_revocation_cancels_a_queued_transfer_without_a_veto(net):
    forge(net, RICH, THIEF, LARGE)
    run(net)
    finish_all(net)
    run(net)
    assert (net.balance(RICH), net.balance(THIEF), queued(net)) == (LARGE, 0, {})
    assert forgery.QUEUED_KEY not in net.snapshot.state.rules


@pytest.mark.slow
@pytest.mark.parametrize("views", [0, 3])
def test_a_queued_transfer_that_finishes_before_the_revocation_is_paid_back(net, views):
    forge(net, RICH, THIEF, LARGE)
    net.pass_views(views)
    finish_all(net)
    assert net.balance(THIEF) == LARGE
    assert net.view().margins[RICH].equity > LARGE * 9 // 10
    for decision in net.snapshot.state.outstanding:
        if decision.kind in ("Transfer", "Revocation"):
            net.bring(decision)
    for _ in range(2):  # the revocation cancels the repayments that the same key has queued
        run(net)
        finish_all(net)
    assert (net.balance(RICH), net.balance(THIEF)) == (LARGE, 0)


@pytest.mark.slow
def test_an_honest_transfer_that_a_revocation_cancels_is_decided_again(net):
    trade(net.env, "alice", 500 * E8, call=net.call)
    net.eth = 2_300
    set_price(net.env, "ETH", 2_300)
    close(net.env, "alice", 500 * E8, call=net.call)
    run(net)
    forge(net, RICH, THIEF, USD)
    for dollars in (220_000, 370_000):
        run(net)
        assert len(queued(net)) == 1
        finish_all(net)
        balance = net.balance(account_id(net.env.actor("alice")))
        assert balance == pytest.approx(dollars * USD, rel=0.05)


@pytest.mark.slow
@pytest.mark.parametrize("splits_first", [False, True])
@pytest.mark.parametrize("deployed", [6], indirect=True)
def test_the_price_of_a_forged_award_is_reversed(net, splits_first):
    env, alice = net.env, account_id(net.env.actor("alice"))
    accounts = [alice, pool_account(net.network, net.chain)]
    accounts += [system_account(net.network, which) for which in SystemAccount]
    trade(env, "alice", 100 * E8, call=net.call)
    run(net)
    before = [net.balance(account) for account in accounts]
    _, *award = seal_award_of_version_6(env, account=alice, max_size=100 * E8, price=10**18)
    net.call("Awards", "execute", *award, 100 * E8, THIEF, sender="keeper 0")
    if not splits_first:
        run(net)
    assert net.call("Perps", "distribute").value == 5_000 * USD
    run(net)
    assert [net.balance(account) for account in accounts] == pytest.approx(before, abs=20 * USD)
