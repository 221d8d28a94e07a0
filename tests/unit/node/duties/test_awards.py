"""The order and the pace in which a keeper executes many awards."""

from types import SimpleNamespace
from unittest.mock import AsyncMock, Mock

import trio

from keeper.common.metrics import Metrics
from keeper.contracts.port import Call
from keeper.node.duties import awards
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.competition.task import LiquidationTask, Target
from keeper.transactions.lifecycle import MAX_IN_FLIGHT
from keeper.transactions.request import Status, TaskOutcome
from tests.support.snapshots import CHAIN, SPEC, VAULT

ME, OTHER = b"m" * 20, b"o" * 20


def award(number, ranks, start):
    target = Target(CHAIN, bytes(32), VAULT, bytes(32))
    task = LiquidationTask(bytes([number]) * 32, target, 1, 1, 1, 1, 1, 1)
    return OpenAward(task, task.id, ranks, 1, 1, start, 10, 4, start + 14, start + 74)


async def test_won_awards_go_first_and_no_more_than_the_sender_can_have_unmined(
    autojump_clock, monkeypatch
):
    monkeypatch.setattr(awards, "execute", lambda *_: Call(CHAIN, VAULT, b""))
    began = {}

    async def submit(intent, *, settled):
        assert intent.exclusive
        began[intent.key[0]] = trio.current_time()
        await trio.sleep(1)
        return TaskOutcome(intent.key, Status.SUCCEEDED)

    async def wait(key):
        await trio.sleep(9)
        return TaskOutcome(key, Status.REVERTED)  # a reorg changed the outcome

    reported = AsyncMock()
    runner = awards.AwardRunner(
        SPEC,
        Mock(deciding=lambda *_: Mock(votes=None), prepare=AsyncMock()),
        SimpleNamespace(submit=submit, wait=wait),
        {CHAIN: SimpleNamespace(head=SimpleNamespace(number=100), time=100)},
        ME,
        Metrics(),
        reported,
    )
    kinds = [((OTHER, ME), 80), ((ME, OTHER), 99), ((ME, OTHER), 95)]
    count = len(kinds) * MAX_IN_FLIGHT
    runner.on_state(AwardState(awards=tuple(award(at, *kinds[at % 3]) for at in range(count))))
    with trio.move_on_after(20):
        await runner.run()
    assert began == {number: 2 - number % 3 for number in range(count)}
    assert [call.args[2].status for call in reported.call_args_list] == [Status.REVERTED] * count
