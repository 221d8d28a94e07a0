"""The pools that a keeper reports."""

from keeper.network.status.pools import pool_statuses
from tests.support.models.clearing import HOUSE, USD, A, B, ClearingEnv, trader


def test_only_a_named_account_gets_its_share_of_a_pool():
    env, lender = ClearingEnv(), trader(1)
    env.deposit(HOUSE, B, 10_000 * USD)
    env.deposit(lender, A, 5_000 * USD)
    env.request_pool(lender, lend=2_000 * USD)
    env.run(16)
    own, other, unnamed = (
        pool_statuses(env.setting, env.snapshot, account)[-1].json()
        for account in (lender, trader(2), None)
    )
    assert 2_000 * USD - 1 <= own["yours_uusd"] <= 2_000 * USD
    assert (own["joining_uusd"], own["leaving_uusd"], other["yours_uusd"]) == (0, 0, 0)
    assert "yours_uusd" not in unnamed
