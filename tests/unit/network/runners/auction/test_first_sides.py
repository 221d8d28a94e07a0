"""A keeper bids for the other side of a hedge only after it has seen the first side closed."""

from dataclasses import replace
from unittest.mock import AsyncMock, Mock

import pytest
import trio

from keeper.chain.port import Log
from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.contracts.records.awards import EXECUTED_TOPIC
from keeper.network.runners.auction.first_sides import FirstSides
from keeper.snapshot.competition.state import AwardState, OpenAward
from keeper.snapshot.competition.task import LiquidationTask, Target

TARGET = Target(2, b"a" * 32, b"v" * 20, b"m" * 32)
FIRST = LiquidationTask(b"1" * 32, TARGET, 5, 1_000, 1, 1, 1, 1, pool=2)
OTHER = replace(FIRST, id=b"2" * 32, target=replace(TARGET, chain=3), awaits=(FIRST.id,))
STATE = AwardState(tasks=(OTHER,), awards=(OpenAward(FIRST, b"", (), 0, 0, 0, 0, 0, 0, 0),))


def executed(size):
    data = b"".join(word.to_bytes(32) for word in (0, 0, size, 7, 7))
    return 100, (Log(Mock(), 0, b"", b"", (EXECUTED_TOPIC, FIRST.id), data),)


@pytest.mark.parametrize(
    ("answer", "is_confirmed"),
    [
        (executed(1_000), True),
        (executed(999), False),
        ((100, ()), False),
        (RemoteFault("chain 2", Reason.ENDPOINT_DOWN, ""), False),
    ],
)
async def test_only_a_full_execution_confirms_a_task(answer, is_confirmed, nursery, autojump_clock):
    watcher = Mock(head=Mock(number=100), chain=Mock(span=AsyncMock(side_effect=[answer])))
    sides = FirstSides(Mock(), {2: watcher})
    nursery.start_soon(sides.run)
    sides.on_state(STATE)
    assert (sides.confirms(FIRST), sides.confirms(OTHER)) == (True, False)
    await trio.sleep(1)
    assert sides.confirms(OTHER) == is_confirmed
