"""The order and the pace in which a keeper executes many awards."""

from dataclasses import replace
from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from keeper.common.metrics import Metrics
from keeper.common.reasons import Reason
from keeper.contracts.port import Call
from keeper.network.duties import awards
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.request import Status, TaskOutcome
from tests.support.models.snapshots import CHAIN, SPEC, VAULT

ME, OTHER = b"m" * 20, b"o" * 20


def award(number, ranks, start):
    target = Target(CHAIN, bytes(32), VAULT, bytes(32))
    task = LiquidationTask(bytes([number]) * 32, target, 1, 1, 1, 1, 1, 1)
    return OpenAward(task, task.id, ranks, 1, 1, start, 10, 4, start + 14, start + 74)


@pytest.fixture(autouse=True)
def plain_calls(monkeypatch):
    monkeypatch.setattr(awards, "execute", lambda *_: Call(CHAIN, VAULT, b""))


def chain_at(time):
    chain = SimpleNamespace(span=AsyncMock(return_value=(10**9, ())))
    head, index = SimpleNamespace(number=time), SimpleNamespace(newest=None)
    return SimpleNamespace(head=head, time=time, chain=chain, index=index)


def runner_of(submit, wait, watcher, mined=None):
    reported = AsyncMock()
    runner = awards.AwardRunner(
        SPEC,
        Mock(view_with_votes=lambda *_: Mock(votes=None)),
        SimpleNamespace(submit=submit, wait=wait),
        {CHAIN: watcher},
        ME,
        Metrics(),
        reported,
        mined or AsyncMock(),
    )
    return runner, reported


@pytest.mark.parametrize(("status", "count"), [(Status.SUCCEEDED, 1), (Status.REVERTED, 0)])
async def test_an_execution_is_reported_when_it_is_mined(autojump_clock, status, count):
    submit, mined = AsyncMock(return_value=TaskOutcome(b"", status)), AsyncMock()
    runner, ended = runner_of(submit, lambda _: trio.Event().wait(), chain_at(100), mined)
    runner.on_state(AwardState(awards=(award(1, (ME,), 100),)))
    with trio.move_on_after(60):
        await runner.run()
    assert (mined.await_count, ended.await_count) == (count, 0)


async def test_the_fee_cap_grows_with_the_bonus(autojump_clock):
    """At 500 gwei and $3,000, an execution's gas limit costs $320."""
    submit = AsyncMock(return_value=TaskOutcome(b"", Status.SUCCEEDED))
    runner, _ = runner_of(submit, submit, chain_at(100))
    won = award(1, (ME,), 100)
    runner.on_state(AwardState(awards=(replace(won, task=replace(won.task, bonus=10**9)),)))
    with trio.move_on_after(1):
        await runner.run()
    assert submit.call_args_list[0].args[0].cap_usd == 1_150


async def test_won_awards_go_first_and_concurrent_executions_are_limited(autojump_clock):
    began = {}

    async def submit(intent, *, wait_for_finality):
        assert intent.exclusive
        began[intent.key[0]] = trio.current_time()
        await trio.sleep(1)
        return TaskOutcome(intent.key, Status.SUCCEEDED)

    async def wait(key):
        await trio.sleep(9)
        return TaskOutcome(key, Status.REVERTED)  # a reorg changed the outcome

    runner, reported = runner_of(submit, wait, chain_at(100))
    kinds = [((OTHER, ME), 80), ((ME, OTHER), 99), ((ME, OTHER), 95)]
    count = len(kinds) * MAX_IN_FLIGHT
    runner.on_state(AwardState(awards=tuple(award(at, *kinds[at % 3]) for at in range(count))))
    with trio.move_on_after(20):
        await runner.run()
    assert began == {number: 2 - number % 3 for number in range(count)}
    assert [call.args[2].status for call in reported.call_args_list] == [Status.REVERTED] * count


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ranks", "cause", "reverts", "attempts", "status"),
    [
        ((ME, OTHER), "awards: too early", 20, 21, Status.SUCCEEDED),
        ((ME, OTHER), "an old price", 99, 74, Status.REFUSED),
        ((ME, OTHER), "awards: task is done", 99, 9, Status.REFUSED),
        ((OTHER, ME), "awards: not your turn", 2, 3, Status.SUCCEEDED),
        ((OTHER, ME), "an old price", 2, 1, Status.REFUSED),
    ],
)
async def test_a_reverted_simulation_is_repeated_while_its_cause_may_pass(
    autojump_clock, ranks, cause, reverts, attempts, status
):
    watcher, submitted = chain_at(100 + 10 * ranks.index(ME)), []

    async def submit(intent, *, wait_for_finality):
        submitted.append(intent)
        watcher.head.number = watcher.time = watcher.time + 1
        if len(submitted) <= reverts:
            return TaskOutcome(intent.key, Status.REFUSED, Reason.REVERTED, detail=cause)
        return await wait(intent.key)

    async def wait(key):
        return TaskOutcome(key, Status.SUCCEEDED)

    runner, reported = runner_of(submit, wait, watcher)
    runner.on_state(AwardState(awards=(award(1, ranks, 100),)))
    with trio.move_on_after(120):
        await runner.run()
    assert len(submitted) == attempts
    assert [call.args[2].status for call in reported.call_args_list] == [status]


@pytest.mark.parametrize(
    ("ranks", "first", "is_voided", "deadlines"),
    [
        ((ME, OTHER), Status.SUPERSEDED, False, [109, 174]),
        ((ME, OTHER), Status.DROPPED, False, [109, 174]),
        ((ME, OTHER), Status.SUPERSEDED, True, [109]),
        ((ME, OTHER), Status.REVERTED, False, [109]),
        ((OTHER, ME), Status.SUPERSEDED, False, [174]),
    ],
)
async def test_a_winner_whose_transaction_expired_tries_again_until_the_award_ends(
    autojump_clock, ranks, first, is_voided, deadlines
):
    won, submitted = award(1, ranks, 100), {}

    async def submit(request, *, wait_for_finality):
        submitted[request.key] = request.deadline
        if is_voided:
            runner.on_state(AwardState(awards=(replace(won, void_until=174),)))
        return await wait(request.key)

    async def wait(key):
        return TaskOutcome(key, first if key == next(iter(submitted)) else Status.SUCCEEDED)

    runner, reported = runner_of(submit, wait, chain_at(110))
    runner.on_state(AwardState(awards=(won,)))
    with trio.move_on_after(60):
        await runner.run()
    assert list(submitted.values()) == deadlines
    ended = Status.SUCCEEDED if len(deadlines) == 2 else first
    assert [call.args[2].status for call in reported.call_args_list] == [ended]


async def test_an_award_that_a_final_view_has_voided_is_not_executed(autojump_clock):
    submit = AsyncMock(return_value=TaskOutcome(b"", Status.REFUSED))
    runner, _ = runner_of(submit, None, chain_at(100))
    voided = replace(award(1, (ME,), 100), liable=False, void_until=174)
    runner.on_state(AwardState(awards=(voided, award(2, (ME,), 100))))
    with trio.move_on_after(60):
        await runner.run()
    assert [call.args[0].key[0] for call in submit.call_args_list] == [2]
