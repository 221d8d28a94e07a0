"""Where a rescue is, what is under way, what rests: from tasks and stages alone."""

from dataclasses import replace

import pytest

from keeper.bridges.port import BridgeCall, Crossing, Stage
from keeper.chain.port import BlockRef
from keeper.common.units import BlockNumber, ChainId
from keeper.guard.decision import USD, PendingActions, RescueMethod
from keeper.guard.rescue import (
    OpenRescue,
    Rescue,
    RescueState,
    going,
    promised,
    resting,
    standing,
    stuck,
    took_s,
)
from keeper.transactions.ledger import LedgerTask
from keeper.transactions.request import Intent, SenderRole, Status, TaskOutcome
from keeper.transactions.request import TaskState as TaskState

HERE, THERE = ChainId(1), ChainId(2)
USDC = b"\x01" * 20
REPAY = Rescue(
    b"r" * 32, b"w", RescueMethod.REPAY, 100 * USD, 1_200_000, "", 1000, 2,
    (BridgeCall(HERE, USDC, b""), BridgeCall(HERE, USDC, b"")), token=USDC,
)  # fmt: skip
LANE = Crossing(THERE, HERE, USDC)
BRING = replace(
    REPAY,
    id=b"b" * 32,
    way=RescueMethod.BRING,
    sends=(BridgeCall(THERE, USDC, b""),),
    crossing=LANE,
)


def task(state: TaskState, *, ok: bool = True, block: int = 5) -> LedgerTask:
    intent = Intent(b"k", HERE, SenderRole.URGENT, USDC, b"", BlockNumber(9), 0)  # type: ignore[arg-type]
    done = state in (TaskState.MINED, TaskState.FINAL) and ok
    status = Status.SUCCEEDED if done else Status.REVERTED
    outcome = TaskOutcome(b"k", status, None, b"t", block, b"in it")
    return LedgerTask(intent, state, None, 0, (), outcome)


def at(number: int, name: bytes = b"in it") -> BlockRef:
    return BlockRef(HERE, BlockNumber(number), name)


MINED, FINAL, SENT = task(TaskState.MINED), task(TaskState.FINAL), task(TaskState.SENT)


@pytest.mark.parametrize(
    ("one", "tasks", "head", "stages", "where"),
    [
        (REPAY, (None, None), at(9), (), OpenRescue.SENDING),
        (REPAY, (FINAL, SENT), at(9), (), OpenRescue.SENDING),
        (REPAY, (FINAL, MINED), at(9), (), OpenRescue.THERE),
        (REPAY, (FINAL, MINED), at(4), (), OpenRescue.SENDING),  # read at a block before it
        (REPAY, (FINAL, MINED), at(5), (), OpenRescue.THERE),
        (REPAY, (FINAL, MINED), at(5, b"another"), (), OpenRescue.SENDING),  # it was taken back
        (REPAY, (FINAL, FINAL), at(9), (), OpenRescue.FINAL),
        (REPAY, (FINAL, task(TaskState.MINED, ok=False)), at(9), (), OpenRescue.FAILED),
        (REPAY, (task(TaskState.DROPPED), None), at(9), (), OpenRescue.FAILED),
        (BRING, (MINED,), at(9), (), OpenRescue.COMING),
        (BRING, (MINED,), None, (Stage.READY,), OpenRescue.COMING),
        (BRING, (MINED,), None, (Stage.ARRIVED,), OpenRescue.THERE),
        (BRING, (MINED,), None, (Stage.ARRIVED, Stage.ARRIVED), OpenRescue.FINAL),
        (BRING, (MINED,), None, (Stage.RETURNED, Stage.RETURNED), OpenRescue.BACK),
    ],
)
def test_where_a_rescue_is(
    one: Rescue,
    tasks: tuple[LedgerTask | None, ...],
    head: BlockRef | None,
    stages: tuple[Stage, ...],
    where: OpenRescue,
) -> None:
    assert standing(one, tasks, head, *stages) is where


def test_what_is_under_way_and_what_was_spent() -> None:
    both = [REPAY, BRING]
    moving = {REPAY.id: OpenRescue.SENDING, BRING.id: OpenRescue.COMING}
    assert going(both, moving, 1001) == PendingActions(True, 100 * USD, 200 * USD)
    there = dict.fromkeys(moving, OpenRescue.THERE)
    assert going(both, there, 1001) == PendingActions(False, 0, 100 * USD), "counted when it repays"
    assert going([BRING], moving, 1010) == PendingActions(False, 0, 100 * USD), (
        "late: not reckoned with"
    )
    assert stuck([BRING], moving, 1010) == {BRING.bridge}
    assert stuck([BRING], moving, 1001) == frozenset()
    assert going(both, there, 1000 + 86_400).spent == 0
    back = {BRING.id: OpenRescue.BACK}
    at_once = replace(BRING, works=True)
    assert going([BRING], back, 1001) == going([at_once], back, 1001) == PendingActions(), (
        "not spent"
    )
    assert stuck([BRING], back, 1001) == {BRING.bridge}
    assert promised(both, {REPAY.id: OpenRescue.SENDING}, 1299) == {
        (HERE, USDC): 101 * USD, (THERE, USDC): 101 * USD,
    }  # fmt: skip
    assert promised(both, there, 1001) == promised(both, {}, 1300) == {}


def test_a_lane_takes_what_it_took() -> None:
    seen = [replace(BRING, arrived_s=1000 + seconds) for seconds in (9, 40, 12)]
    assert took_s([*seen, BRING], BRING.bridge, LANE) == 40
    assert took_s(seen, b"another", LANE) == took_s([BRING], BRING.bridge, LANE) == 0
    assert took_s([REPAY], b"", None) == 0


def test_what_failed_is_tried_ever_more_seldom() -> None:
    failed = replace(REPAY, state=RescueState.FAILED, ended_s=1000)
    assert "again in 2 s" in resting([failed], RescueMethod.REPAY, 1000)
    assert (
        resting([failed], RescueMethod.REPAY, 1002)
        == resting([failed], RescueMethod.UNWIND, 1000)
        == ""
    )
    assert "again in 8 s" in resting([failed] * 3, RescueMethod.REPAY, 1000)
    assert resting([failed, replace(REPAY, state=RescueState.DONE)], RescueMethod.REPAY, 1000) == ""
