"""A final withdrawal that gets no release has a reason for its owner, and is a member's work."""

from unittest.mock import Mock

from keeper.chain.index.table import FOLDING
from keeper.network.epoch.member import rules
from keeper.network.status.pending_work import waiting_withdrawals
from keeper.network.status.snapshots import SnapshotRoutes
from keeper.snapshot.forgery import BLOCK_RELEASES_S
from keeper.snapshot.queries.outcomes import blocked_text
from tests.support.models.clearing import USD, A, ClearingEnv, trader
from tests.support.models.orders import CURRENT

ALICE = trader(1)


def funded():
    env = ClearingEnv(rules=rules(), network=CURRENT)
    env.chains[A].table = FOLDING
    env.deposit(ALICE, A, 5_000 * USD)
    env.view()
    return env


def test_a_block_after_a_lost_credit_is_named_with_its_end():
    env = funded()
    event = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)", [b"\1" * 32, ALICE]
    env.chains[A].log("Intents", *event, ["uint256"] * 4, 1, 0, 0, 0)
    env.request_withdraw(ALICE, A, 1_000 * USD)
    snapshot = env.view()
    routes = SnapshotRoutes(env.setting, Mock(), 1, Mock())
    routes.sealed = snapshot
    account = routes.full_account(ALICE)
    (request,) = account["requests"]
    assert (request["state"], request["reason"]) == ("waiting", "blocked")
    assert request["blocked_until"] == account["time"] + BLOCK_RELEASES_S
    (work,) = waiting_withdrawals(CURRENT, snapshot)
    assert [work.cause] == account["warnings"] == [blocked_text(request["blocked_until"])]


def test_a_request_that_is_released_or_exceeds_the_balance_is_no_waiting_work():
    for dollars in (1_000, 6_000):
        env = funded()
        env.request_withdraw(ALICE, A, dollars * USD)
        assert not list(waiting_withdrawals(CURRENT, env.view()))
