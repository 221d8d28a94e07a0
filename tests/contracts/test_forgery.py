"""Use of a stolen group key is detected, the key is revoked, and the funds are restored."""

from dataclasses import replace
from typing import Any

import pytest

from keeper.common.hashing import keccak
from keeper.contracts import leaves
from keeper.contracts.records.positions import SystemAccount, pool_account, system_account
from keeper.contracts.releases import CURRENT_VERSION
from keeper.snapshot import forgery
from tests.contracts.clearing_net import Net, fund
from tests.contracts.sealed_calls import forge, seal_award_of_version_6
from tests.support.contracts import E8, EPOCH, USD, account_id, trade


@pytest.fixture
def net(request) -> Net:
    """Return a chain with some funded accounts. Its parameter is the venue's version."""
    funded = Net(version=getattr(request, "param", CURRENT_VERSION))
    for who in ("rich", "friend"):
        fund(funded, account_id(funded.env.actor(who)), 1_000 * USD)
    fund(funded, pool_account(funded.network, funded.chain), 5_000 * USD)
    funded.view()
    return funded


@pytest.mark.slow
def test_a_stolen_key_is_revoked_and_the_tokens_are_returned(net: Net) -> None:
    rich, friend, thief = (account_id(net.env.actor(w)) for w in ("rich", "friend", "thief"))
    token, to = net.env.at["DevToken"], net.env.actor("thief")
    forge(net, rich, thief, 400 * USD)
    forge(net, thief, friend, 1 * USD, nonce=10**6 + 1)  # to implicate an honest account
    net.call("Vault", "request_withdraw", 0, token, 399 * USD, to, sender="thief")
    net.call("Vault", "start_exit", 0, sender="thief")
    net.view()
    assert net.thefts == (EPOCH,)
    assert not [d for d in net.snapshot.decisions if d.kind == "Release"]
    seal = net.env.seal(keccak(b"more")).seal
    assert net.env.call("Committee", "verify_seal", *seal).value
    net.bring(net.only("Revocation"))
    assert not net.env.call("Committee", "verify_seal", *seal).value
    net.settle()  # using roots stored by votes
    assert [net.balance(who) for who in (rich, friend, thief)] == [1_000 * USD, 1_000 * USD, 0]
    net.call("Vault", "request_withdraw", 0, token, 1_000 * USD, to, sender="friend")
    net.view()
    assert not [d for d in net.snapshot.decisions if d.kind == "Release"]
    net.env.mine(1, 3_600)
    net.view()
    net.bring(net.only("Release"))
    assert net.balance(friend) == 0, "the implicated account can withdraw again"


@pytest.mark.slow
def test_a_forged_transfer_cannot_hide_behind_the_zero_account(net: Net) -> None:
    rich = account_id(net.env.actor("rich"))
    with net.env.reverts("vault: no receiver"):
        forge(net, rich, bytes(32), 400 * USD)
    forge(net, rich, b"\1" * 32, 400 * USD)
    net.settle()
    assert net.balance(rich) == 1_000 * USD


@pytest.mark.slow
def test_insurance_covers_stolen_withdrawals_after_a_delay(net: Net) -> None:
    """Funds that the thief moved may still be recovered, and must not be compensated twice."""
    env, insurance = net.env, system_account(net.network, SystemAccount.INSURANCE)
    rich, thief = (account_id(env.actor(who)) for who in ("rich", "thief"))
    fund(net, insurance, 1_000 * USD)
    forge(net, rich, thief, 400 * USD)
    request = (env.at["DevToken"], 400 * USD, env.actor("thief"))
    net.call("Vault", "request_withdraw", 0, *request, sender="thief")
    out = (thief, *request, 1, env.now + 99)
    leaf = leaves.RELEASE_LEAF.leaf(*env.place("Vault"), *out)
    net.call("Vault", "release", *env.proven(leaf), *out)
    net.settle()
    assert net.balance(insurance) == 1_000 * USD
    env.mine(1, 3_600)
    net.settle()
    assert [net.balance(who) for who in (insurance, rich, thief)] == [600 * USD, 1_000 * USD, 0]


def test_releases_are_paused_for_an_account_with_a_forged_credit(net: Net) -> None:
    env, rich = net.env, account_id(net.env.actor("rich"))
    credit: dict[str, Any] = {
        "account": rich,
        "limit": 1,
        "nonce": 5,
        "expiry": env.now + 2,
    }
    leaf = leaves.CREDIT_LEAF.leaf(*env.place("Perps"), **credit)
    net.call("Perps", "apply_credit", *env.proven(leaf), *credit.values())
    env.mine(5)
    token, to = env.at["DevToken"], env.actor("rich")
    for who in ("rich", "friend"):
        net.call("Vault", "request_withdraw", 0, token, 5 * USD, to, sender=who)
    net.view()
    assert net.thefts == (EPOCH,)
    assert net.only("Release").fields[0] == account_id(env.actor("friend"))
    env.mine(1, 8 * 86_400)
    net.view()
    assert rich in [d.fields[0] for d in net.snapshot.decisions if d.kind == "Release"]


@pytest.mark.slow
def test_agreed_decisions_are_never_treated_as_theft(net: Net) -> None:
    """The control: an agreed decision revokes nothing, even if a third party submits it late."""
    token, to = net.env.at["DevToken"], net.env.actor("rich")
    net.call("Vault", "request_withdraw", 0, token, 5 * USD, to, sender="rich")
    net.call("Perps", "request_credit", 0, 100 * USD, sender="friend")
    decisions = net.view().decisions
    net.pass_views(3)
    for decision in decisions:
        net.bring(decision)
    for _ in range(3):
        assert not [d for d in net.view().decisions if d.kind == "Revocation"]
    assert net.thefts == ()


def liquidate_alice(net: Net, receiver: bytes, *, forged: bool) -> int:
    """Close a healthy position under a sealed award, settle, and return the bonus."""
    env, alice = net.env, account_id(net.env.actor("alice"))
    fund(net, alice, 1_000 * USD)
    net.call("Perps", "request_credit", 0, 410 * USD, sender="alice")
    net.run(3)  # including the pool's credit
    trade(env, "alice", 4 * E8, call=net.call)
    net.settle()
    assert net.thefts == ()
    terms = {"account": alice, "ranks": (env.actor("thief"),), "price": 0, "max_size": 4 * E8}
    leaf, *award = seal_award_of_version_6(env, **terms)
    if not forged:  # the agreed state knows this leaf
        agreed = net.snapshot.state
        rules = {**agreed.rules, forgery.UNSPENT_KEY: forgery.with_unspent({}, [leaf])}
        net.snapshot = replace(net.snapshot, state=replace(agreed, rules=rules))
    net.call("Awards", "execute", *award, 4 * E8, receiver, sender="thief")
    net.settle()
    return int(env.call("Perps", "realised", receiver).value)


@pytest.mark.slow
@pytest.mark.parametrize("forged", [True, False])
@pytest.mark.parametrize("net", [6], indirect=True)
def test_only_a_forged_bonus_is_reversed(net: Net, forged: bool) -> None:
    alice, keeper = (account_id(net.env.actor(who)) for who in ("alice", "thief"))
    bonus = liquidate_alice(net, keeper, forged=forged)
    lost = -net.env.call("Perps", "realised", alice).value
    assert 0 < bonus <= lost
    assert net.thefts == (EPOCH,) * forged
    assert (keeper in net.snapshot.state.rules.get(forgery.STATE_KEY, b"")) == forged
    assert net.balance(keeper) == (0 if forged else bonus)
    unsettled = net.balance(alice) - (1_000 * USD - lost + bonus * forged)
    assert 0 <= unsettled < net.setting.parameters.clearing.transfer_minimum
