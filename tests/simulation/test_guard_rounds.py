"""In which order the guard looks at its accounts, and when it looks again."""

from dataclasses import replace
from pathlib import Path
from typing import Any

import pytest
import trio

from keeper.common.errors import RemoteFault
from keeper.common.reasons import Reason
from keeper.common.store import Store
from keeper.guard.store import GuardStore
from tests.support import guard_memory
from tests.support.guard_memory import HOME, WARD, World

HEALTHS = {b"\x14" * 20: 1_400_000, b"\x15" * 20: 1_020_000, b"\x16" * 20: 1_200_000}


def test_who_is_worst_comes_first_and_an_endpoint_that_failed_is_asked_again(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    world, store, asked = World({HOME: 0, guard_memory.AWAY: 0}), Store(tmp_path / "guard.db"), []
    position = guard_memory.Market.position
    for owner in HEALTHS:
        GuardStore(store).guard(replace(WARD, owner=owner))

    async def healths(self: Any, owners: list[bytes], at: Any) -> list[int]:
        return [HEALTHS[owner] for owner in owners]

    async def failing(self: Any, owner: bytes, at: Any, now_s: int) -> Any:
        asked.append(HEALTHS[owner])
        if len(asked) == 1:
            raise RemoteFault("endpoints", Reason.NO_QUORUM)
        return await position(self, owner, at, now_s)

    async def three_rounds_of_one_block() -> None:
        async with trio.open_nursery() as nursery:
            guard = guard_memory.started(world, store, lambda: 1_000_000)
            for _ in range(3):
                await guard.round(nursery)

    monkeypatch.setattr(guard_memory.Market, "healths", healths)
    monkeypatch.setattr(guard_memory.Market, "position", failing)
    trio.run(three_rounds_of_one_block)
    assert asked == 2 * sorted(HEALTHS.values()), "in the third round there is nothing new"
