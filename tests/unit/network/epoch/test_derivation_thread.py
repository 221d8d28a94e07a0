"""A large view is derived in a worker thread, with the same results."""

from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import partial
from threading import get_ident

import pytest
import trio

from keeper.common.reasons import Reason
from keeper.common.timing.background import background_tasks
from keeper.network.epoch.derivation_thread import MAX_ENTRIES, DerivationThread
from keeper.snapshot import application as module
from keeper.snapshot.application import SnapshotApplication
from keeper.snapshot.types import MissingInputs
from p2p.consensus.application import Candidate, NotYet, Proposed, Valid, Wrong
from tests.support.models.snapshots import (
    CONFIG,
    EchoRule,
    MemoryTables,
    application,
    body,
    setting,
    signed,
)


class Threads(EchoRule):
    """Records the threads in which it derives."""

    def __init__(self) -> None:
        self.seen: set[int] = set()

    def derive(self, context, state):
        self.seen.add(get_ident())
        return super().derive(context, state)


def first_candidate(tables: MemoryTables, *blocks: int) -> Candidate:
    heads = [tables.head(number) for number in blocks]
    return Candidate(CONFIG, 1, 1, tuple(signed(member, body(1, heads)) for member in range(3)))


async def with_derivation_thread(
    tables: MemoryTables,
    play: Callable[[SnapshotApplication, Callable[[], Awaitable[None]]], Awaitable[None]],
    thread: DerivationThread | None = None,
) -> set[int]:
    """Run `play` with a derivation thread, and return the ids of the threads that derived."""
    thread, rule = thread or DerivationThread(), Threads()
    derived, done = trio.open_memory_channel[None](9)
    async with background_tasks() as nursery:
        nursery.start_soon(thread.run, lambda: derived.send(None))
        await play(SnapshotApplication(setting((rule,)), tables, worker=thread), done.receive)
    return rule.seen


@pytest.fixture(autouse=True)
def _everybody_is_many(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "BACKGROUND_ACCOUNTS", 0)


async def test_results_are_asynchronous_and_unchanged() -> None:
    tables = MemoryTables()
    tables.add(1, [])
    candidate = first_candidate(tables, 1)
    right = application(tables, (EchoRule(),)).propose(candidate)
    assert right is not None
    block, wrong = (
        replace(candidate, payload=right.payload),
        replace(candidate, payload=right.payload + b" "),
    )

    async def play(app: SnapshotApplication, derived: Callable[[], Awaitable[None]]) -> None:
        assert app.propose(candidate) == NotYet("")
        await derived()
        assert app.propose(candidate) == right
        other = SnapshotApplication(app.setting, app.tables, worker=thread)
        assert other.validate(block) == NotYet("")
        await derived()
        assert other.validate(block) == Valid(right.root)
        assert other.validate(block) == Valid(right.root), "it is not derived again"
        judged = other.validate(wrong)
        assert isinstance(judged, Wrong)
        assert judged.reason is Reason.MALFORMED

    thread = DerivationThread()
    seen = await with_derivation_thread(tables, play, thread)
    assert seen
    assert get_ident() not in seen


async def test_a_missing_block_is_awaited_without_repeated_requests() -> None:
    here, there = MemoryTables(), MemoryTables()
    for number in (1, 2):
        there.add(number, [])
    here.add(1, [])
    candidate = first_candidate(there, 2)

    async def play(app: SnapshotApplication, derived: Callable[[], Awaitable[None]]) -> None:
        assert app.propose(candidate) == NotYet("")
        with trio.move_on_after(0.05) as waited:
            await derived()
        assert waited.cancelled_caught, "nothing was derived, so there is no signal"
        here.add(2, [])
        assert app.propose(candidate) == NotYet("")
        await derived()
        assert isinstance(app.propose(candidate), Proposed)

    await with_derivation_thread(here, play)


async def test_the_newest_request_comes_first_and_the_oldest_are_dropped() -> None:
    thread, order = DerivationThread(), list[int]()

    def work(number: int) -> MissingInputs:
        order.append(number)
        return MissingInputs(bodies=frozenset({bytes(32)}))

    for number in range(MAX_ENTRIES + 2):
        assert thread.submit(bytes([number]), partial(work, number)) is None
    derived, done = trio.open_memory_channel[None](0)
    async with background_tasks() as nursery:
        nursery.start_soon(thread.run, lambda: derived.send(None))
        for _ in range(MAX_ENTRIES):
            await done.receive()
    assert order == list(range(MAX_ENTRIES + 1, 1, -1))
