"""A decision stops counting against its account once its contract can never accept it."""

import pytest

from keeper.snapshot.outstanding import has_lost_request
from tests.support.models.clearing import E8, ETH, UNIT, USD, WETH, A, B, ClearingEnv, fields
from tests.support.models.clearing_scene import ALICE, BITCOIN, NOW, WBTC, Scene, token

REQUESTED = "Vault.WithdrawRequested(bytes32,address,uint256,address,uint64)"


def with_release() -> ClearingEnv:
    """Return a model in which a release of most of a trader's collateral is in flight."""
    env = ClearingEnv()
    env.fund_pools()
    env.deposit(ALICE, A, 40_000 * USD)
    env.chains[B].set_position(ALICE, ETH, 35 * UNIT, -70_000 * USD)
    env.request_withdraw(ALICE, A, 25_000 * USD)
    env.view()
    env.view()
    assert in_flight(env, "Release") == [25_000 * USD]
    return env


def in_flight(env: ClearingEnv, kind: str) -> list[int]:
    """Return the amounts of the trader's releases or credits."""
    sent = [fields(one) for one in env.snapshot.state.outstanding if one.kind == kind]
    return [one[2 if kind == "Release" else 1] for one in sent if one[0] == ALICE]


def test_a_cancelled_withdrawal_counts_as_collateral_in_the_first_view():
    env = with_release()
    env.request_withdraw(ALICE, A, 0)
    env.prices[ETH] = 1_600 * E8
    snapshot = env.view()
    assert snapshot.margins[ALICE].healthy
    assert not snapshot.cache.context.executed


def test_a_replaced_withdrawal_does_not_block_the_next():
    env = with_release()
    env.request_withdraw(ALICE, A, 24_000 * USD)
    env.view()
    assert in_flight(env, "Release") == [24_000 * USD]


def test_a_release_stays_while_only_its_balance_is_gone():
    """After an exit or a migration, the next deposit makes it payable."""
    env = with_release()
    env.chains[A].set_balance(ALICE, env.token(A), 0)
    env.request_withdraw(ALICE, A, 0, WETH)
    env.view()
    assert in_flight(env, "Release") == [25_000 * USD]


def test_a_paid_release_counts_as_executed():
    env = with_release()
    (release,) = (one for one in env.sealed if one.kind == "Release")
    env.bring(release)
    assert env.view().cache.context.executed == (release,)


def test_an_undelivered_credit_ends_with_a_newer_request(env):
    env.deposit(ALICE, A, 40_000 * USD)
    for limit in (1_000 * USD, 0):
        env.request_credit(ALICE, limit)
        env.view()
    assert in_flight(env, "Credit") == []


@pytest.mark.parametrize(
    ("limit", "nonce", "is_lost"), [(1, 4, True), (1, 5, False), (1, 6, False), (0, 4, False)]
)
def test_a_revocation_and_a_credit_for_a_reported_request_stay(limit, nonce, is_lost):
    scene = Scene()
    credit = scene.send("Credit", ALICE, limit, nonce, NOW)
    assert not has_lost_request(scene.network, credit, scene.context().tables)
    scene.request_credit(ALICE, 1, nonce=5)
    assert has_lost_request(scene.network, credit, scene.context().tables) == is_lost
    assert not has_lost_request(scene.network, credit, {})


def test_a_signed_bitcoin_payment_outlasts_its_request():
    scene = Scene()
    scene.add_bitcoin()
    release = scene.send_release(ALICE, 1, WBTC, BITCOIN)
    scene.log(REQUESTED, [ALICE, token(BITCOIN, WBTC)], 0, bytes(20), 0, chain=BITCOIN)
    assert not has_lost_request(scene.network, release, scene.context().tables)
