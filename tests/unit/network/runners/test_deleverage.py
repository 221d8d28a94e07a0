"""The deleverage runner checks steps, bounds its memory, and repeats a cancelled reduction."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from msgspec.structs import replace
from structlog.testing import capture_logs

from keeper.common.errors import RemoteFault
from keeper.common.legs import Leg, LegKind
from keeper.common.pending_work import READ_S
from keeper.common.reasons import Reason
from keeper.common.units import ChainId
from keeper.network.runners import deleverage
from keeper.network.runners.deleverage import MAX_TASKS, DeleverageRunner
from keeper.network.runners.orders import OrderOutcome
from keeper.network.runners.skips import HINDERED_S
from keeper.settings.keys import address_of
from keeper.transactions.request import Mode, Status, TaskOutcome
from policies.api import Act, PlanStep, Skip, Wide
from tests.support.models.clearing import USD, A, ClearingEnv
from tests.support.policies.scripted_policy import ScriptedPolicy, complete_round
from tests.support.protocols.stub_lenders import StubChain

CHAIN, VENUE, MARKET, ACCOUNT = ChainId(7), b"\x70" * 20, b"ETH-USD".ljust(32, b"\0"), b"\x11" * 32
SPEC = SimpleNamespace(id=CHAIN, contract=lambda _name: VENUE)
NETWORK = SimpleNamespace(
    hub=CHAIN, chains=(SPEC,), account=lambda _owner, at: bytes([0x11 + at]) * 32
)
LEG = Leg(CHAIN, VENUE, MARKET, LegKind.PERP, 100, 0, 0)


SNAPSHOT = SimpleNamespace(legs={ACCOUNT: (LEG,)}, margins={}, cut={})
BLOBS = (("account", ACCOUNT), ("market", MARKET))
STEP = PlanStep("only", CHAIN, "reduce", VENUE, (("size", Wide(10)),), BLOBS)


class Rig:
    """A runner whose executor records the key of each request, and answers with one status."""

    def __init__(self, monkeypatch, status, mode=Mode.LIVE, fill_fee=None):
        monkeypatch.setattr(deleverage, "fill_fee", AsyncMock(return_value=fill_fee))
        self.mode, self.status, self.keys, self.policy = mode, status, [], ScriptedPolicy()
        chains = {CHAIN: StubChain()}
        self.runner = DeleverageRunner(NETWORK, b"\x22" * 20, self.policy, self, chains, Mock())

    async def submit(self, request, *, wait_for_finality):
        self.keys.append(request.key)
        return TaskOutcome(request.key, self.status, block=5)

    async def act(self, task, step=STEP):
        """Let the policy decide on one act, and return the keys of the requests that follow."""
        self.policy.decisions = (Act(task.to_bytes(32), 0, Wide(10), 5_000, "", 0, (step,)),)
        self.keys = []
        await complete_round(self.runner, SNAPSHOT)
        return self.keys


@pytest.mark.parametrize(
    ("mode", "status"), [(Mode.SHADOW, Status.RECORDED), (Mode.LIVE, Status.REVERTED)]
)
async def test_only_the_newest_tasks_of_a_policy_are_remembered(monkeypatch, mode, status):
    """A remembered task is not reported twice in shadow mode, and gets a new key in live mode."""
    rig = Rig(monkeypatch, status, mode)
    first = [await rig.act(task) for task in range(MAX_TASKS + 1)]
    assert all(first)
    assert await rig.act(1) != first[1]
    assert await rig.act(0) == first[0]


@pytest.mark.parametrize("failure", ["unread", "refused", "of an earlier position"])
async def test_a_restart_joins_the_reduction_that_followed_a_failure(monkeypatch, failure):
    rig = Rig(monkeypatch, Status.REFUSED if failure == "refused" else Status.REVERTED)
    with monkeypatch.context() as patch:
        if failure == "unread":
            fault = RemoteFault("endpoints", Reason.ENDPOINT_DOWN, "no answer")
            patch.setattr(deleverage, "fill_fee", AsyncMock(side_effect=fault))
        elif failure != "refused":
            patch.setitem(SNAPSHOT.legs, ACCOUNT, (Leg(CHAIN, VENUE, MARKET, LegKind.PERP, 200),))
        await rig.act(0)
    rig.status = Status.SUCCEEDED
    (key,) = await rig.act(0)
    assert await Rig(monkeypatch, Status.SUCCEEDED).act(0) == [key]


async def test_a_reduction_that_the_venue_cancelled_is_ordered_again_under_a_new_key(monkeypatch):
    cancelled = OrderOutcome(6, "perps: stale price")
    monkeypatch.setattr(deleverage, "wait_for_order", AsyncMock(return_value=cancelled))
    rig = Rig(monkeypatch, Status.SUCCEEDED, fill_fee=1)
    keys = {*await rig.act(0), *await rig.act(0)}
    assert (len(keys), rig.runner.reduced) == (2, 0)


@pytest.mark.parametrize(
    ("changes", "error"),
    [
        ({"blobs": (("account", b"\x01" * 32), ("market", MARKET))}, "does not belong"),
        ({"kind": "open"}, "is not a reduction"),
        ({"venue": b"\x01" * 20}, "is not a reduction"),
        ({"numbers": (("size", Wide(10**30)),)}, "cannot close"),
        ({"numbers": (("size", Wide(-1)),)}, "cannot close"),
        ({"blobs": (("account", ACCOUNT), ("market", b"x" * 32))}, "has no position"),
    ],
)
async def test_a_step_that_does_not_reduce_an_own_position_is_refused(monkeypatch, changes, error):
    rig = Rig(monkeypatch, Status.SUCCEEDED)
    with capture_logs() as logged:
        assert await rig.act(0, replace(STEP, **changes)) == []
    assert error in logged[0]["error"]
    assert await rig.act(0), "the unchanged step is sent"


async def test_the_policy_sees_all_own_accounts_above_the_near_threshold(monkeypatch) -> None:
    policy = ScriptedPolicy()
    monkeypatch.setattr(deleverage, "configured_policy", Mock(return_value=policy))
    env, secret = ClearingEnv(), b"\1" * 32
    accounts = [env.network.account(address_of(secret), at) for at in range(9)]
    for account in accounts:
        env.deposit(account, A, 1_000 * USD)
    node = Mock(network=env.network, keys=Mock(operator=secret), watchers={})
    node.executor.limited_to().policy_calls.return_value = {}
    config = Mock(policies={"deleverage": "deleverage"}, mode_of=lambda _kind: "shadow")
    costs = Mock(gas=lambda _: (), bonuses={})
    await complete_round(deleverage.deleverage_runner(node, config, env.setting, costs), env.view())
    assert [seen.account for seen in policy.views[0].accounts] == sorted(accounts[:8])


@pytest.mark.parametrize(
    ("mode", "status", "causes"),
    [
        (Mode.LIVE, Status.REFUSED, ["refused"]),
        (Mode.LIVE, Status.SUCCEEDED, []),
        (Mode.SHADOW, Status.RECORDED, []),
    ],
)
async def test_a_failed_reduction_is_pending_work(monkeypatch, mode, status, causes):
    rig = Rig(monkeypatch, status, mode)
    await rig.act(0)
    assert [work.cause for work in rig.runner.reductions.pending()] == causes


async def test_a_failed_reduction_ends_when_the_policy_wants_none(monkeypatch, autojump_clock):
    rig = Rig(monkeypatch, Status.REFUSED)
    await rig.act(0)
    rig.policy.decisions = ()
    await complete_round(rig.runner, SNAPSHOT)
    assert list(rig.runner.reductions.pending()), "a policy may skip a few views"
    await trio.sleep(READ_S)
    await complete_round(rig.runner, SNAPSHOT)
    assert not list(rig.runner.reductions.pending())


@pytest.mark.parametrize(
    ("mode", "why", "is_overdue"),
    [
        (Mode.LIVE, "the price of ETH-USD is 90000 ms old", True),
        (Mode.LIVE, "health is already at the target of 1200000 ppm", False),
        (Mode.SHADOW, "the price of ETH-USD is 90000 ms old", False),
    ],
)
async def test_a_reduction_that_stays_skipped_is_overdue(
    monkeypatch, autojump_clock, mode, why, is_overdue
):
    rig = Rig(monkeypatch, Status.SUCCEEDED, mode)
    rig.policy.decisions = (Skip(b"task", why),)
    for _ in range(12):
        await complete_round(rig.runner, SNAPSHOT)
        await trio.sleep(HINDERED_S / 10)
    causes = [work.cause for work in rig.runner.pending() if work.expected_s == 0]
    assert causes == [f"{why}; see max_age_ms"] * is_overdue
