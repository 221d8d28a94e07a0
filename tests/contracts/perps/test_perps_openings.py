"""The bounds on a trader's credit: unseen losses, a full pool and a revoked key."""

import pytest
from coincurve import PrivateKey

from keeper.contracts import leaves
from keeper.contracts.records.perps import LOST_TOPIC
from tests.contracts.sealed_calls import submit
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
    seal_credit,
    seat,
    set_price,
    trade,
    voted,
)


@pytest.mark.slow
@pytest.mark.parametrize(("seen", "needed"), [(0, 2_205), (1_500, 705), (2_004, 201), (9_999, 201)])
def test_losses_that_a_credit_does_not_name_use_it_up_despite_gains(env, seen, needed):
    """The trader loses $2,000 and gains $1,998, and pays $4 in other fees. One ETH needs $201."""
    account = account_id(env.actor("trader"))
    give_credit(env, "trader", 10_000 * USD)
    size = 2 * E8
    give_credit(env, "other", 10_000 * USD)
    trade(env, "other", -size)  # without a skew, no funding accrues
    for exit_price in (1_000, 2_000):
        trade(env, "trader", size)
        set_price(env, "ETH", exit_price)
        close(env, "trader", size)
    assert env.call("Perps", "lost", account).value == 2_004 * USD
    seal_credit(env, account, (needed - 1) * USD, 2, NEVER, seen * USD)
    with env.reverts("perps: above the credit"):
        trade(env, "trader", E8)
    seal_credit(env, account, needed * USD, 3, NEVER, seen * USD)
    losses = [log[1:] for log in trade(env, "trader", E8).logs if log[1][0] == LOST_TOPIC]
    assert losses == [((LOST_TOPIC, account), (2_005 * USD).to_bytes(32))]


@pytest.mark.parametrize("kind", [leaves.CREDIT_LEAF, leaves.CREDIT_WITH_LOSS_LEAF])
def test_a_caller_cannot_raise_the_losses_that_a_credit_names(env, kind):
    credit = (account_id(env.actor("trader")), USD, 1, NEVER)
    leaf = kind.leaf(*env.place("Perps"), *(*credit, 5)[: len(kind.types)])
    with env.reverts("perps: invalid Merkle proof"):
        env.call("Perps", "apply_credit", *env.proven(leaf), *credit, 6)


@pytest.mark.slow
@pytest.mark.parametrize("side", [1, -1])
def test_a_full_pool_accepts_the_smaller_side_until_both_are_equal(env, side):
    for actor in ("larger", "smaller"):
        give_credit(env, actor, 10_000 * USD)
    trade(env, "larger", side * 10 * E8)
    back_house(env, USD, 2)
    for actor, size in (("larger", side), ("smaller", -side * (10 * E8 + 1))):
        with env.reverts("perps: insufficient pool credit"):
            trade(env, actor, size)
    trade(env, "smaller", -side * 10 * E8)
    assert env.call("Perps", "at_risk").value == 10_000 * USD


def revoke(env):
    leaf = leaves.REVOCATION_LEAF.leaf(*env.place("Committee"), EPOCH)
    env.call("Committee", "revoke", *voted(leaf), (), EPOCH)


@pytest.mark.slow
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


@pytest.mark.slow
def test_a_rotation_ends_no_credit(env):
    give_credit(env, "trader", 1_000 * USD)
    seat(env, PrivateKey(b"\7" * 32), lives=5)
    assert not env.call("Committee", "is_active", EPOCH).value
    env.call("Perps", "order", 0, ETH_USD, E8, False, 0, sender="trader")
    republish_prices(env)
    fill(env, "trader")
