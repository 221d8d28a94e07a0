"""A trader's credit ends when the key that sealed it is revoked."""

import pytest
from coincurve import PrivateKey

from keeper.contracts import leaves
from tests.contracts.test_seal_bounds import submit
from tests.support.contracts import (
    E8,
    EPOCH,
    ETH_USD,
    NEVER,
    USD,
    account_id,
    back_house,
    close,
    fill,
    give_credit,
    perps_args,
    republish_prices,
    seat,
    trade,
    voted,
)


def revoke(env):
    leaf = leaves.REVOCATION_LEAF.leaf(*env.place("Committee"), EPOCH)
    env.call("Committee", "revoke", *voted(leaf), (), EPOCH)


@pytest.mark.usefixtures("py_evm")
def test_a_revoked_credit_opens_nothing(env):
    env.deploy("Perps", *perps_args(env, fill_fee=USD))
    back_house(env)
    thief = account_id(env.actor("thief"))
    give_credit(env, "thief", 10**6 * USD)
    trade(env, "thief", E8)  # this and the next call store the credit again
    env.call("Perps", "lower_credit", 0, 10**5 * USD, sender="thief")
    revoke(env)
    close(env, "thief", E8)
    with env.reverts("perps: credit expired"):
        env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="thief")
    leg = (env.actor("thief"), 0, ETH_USD, E8, env.now)
    with env.reverts("perps: credit expired"):
        env.call("Perps", "promise", *leg, sender=env.at["Escrow"])
    assert env.call("Perps", "credit", thief).value == (10**5 * USD, 1, 0, 0)
    assert not env.call("Perps", "engaged", thief).value


def test_trading_resumes_with_a_credit_that_members_voted_for(env):
    give_credit(env, "trader", 1_000 * USD)
    revoke(env)
    fields = (account_id(env.actor("trader")), 1_000 * USD, 2, NEVER)
    leaf = leaves.CREDIT_LEAF.leaf(*env.place("Perps"), *fields)
    submit(env, "Perps", "apply_credit", leaf, *fields, votes=True)
    trade(env, "trader", E8)


def test_a_rotation_ends_no_credit(env):
    give_credit(env, "trader", 1_000 * USD)
    seat(env, PrivateKey(b"\7" * 32), lives=5)
    assert not env.call("Committee", "is_active", EPOCH).value
    env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="trader")
    republish_prices(env)
    fill(env, "trader")
