"""A guard that is killed at any moment, and started again, rescues once."""

from pathlib import Path

import pytest
import trio

from keeper.common.store import Store
from keeper.common.units import ChainId
from keeper.guard.decision import USD, RescueMethod
from keeper.guard.rescue import RescueState
from keeper.guard.store import GuardStore
from keeper.transactions.request import Mode
from tests.support.guard_memory import AWAY, DEBT, HOME, WARD, World, live


def story(funds: dict[ChainId, int], path: Path, kill_at: int) -> World:
    """Return a world after a guard was killed at a step, and another one went on."""
    world = World(dict(funds), kill_at=kill_at)
    store = Store(path)
    GuardStore(store).guard(WARD)
    try:
        trio.run(live, world, store, 9)
    except BaseException as error:
        if world.steps < kill_at or kill_at < 0:
            raise error
        store.close()
        store = Store(path)
        trio.run(live, world, store, 9)
    found = GuardStore(store).rescues()
    assert all(one.state is not RescueState.FAILED for one in found)
    if kill_at < 0:
        assert [one.arrived_s > one.began_s for one in found if one.crossing] == [True] * (
            funds[AWAY] > 0
        )
    store.close()
    return world


@pytest.mark.parametrize(
    ("funds", "wanted"),
    [
        ({HOME: 20_000 * USD, AWAY: 0}, [b"a", b"r"]),
        ({HOME: 0, AWAY: 20_000 * USD}, [b"b", b"a", b"r"]),
    ],
    ids=["funds here", "funds on another chain"],
)
def test_killed_at_every_step_it_rescues_once(
    funds: dict[ChainId, int], wanted: list[bytes], tmp_path: Path
) -> None:
    whole = story(funds, tmp_path / "whole.db", -1)
    assert [data[:1] for data in whole.sent] == wanted
    health = whole.collateral * 850_000 // whole.debt
    assert 1_599_000 < health < 1_601_000
    for kill_at in range(1, whole.last + 8):
        world = story(funds, tmp_path / f"{kill_at}.db", kill_at)
        assert world.sent == whole.sent, f"killed at step {kill_at}"
        assert world.debt == whole.debt


def test_without_a_book_two_rescues_happen(tmp_path: Path) -> None:
    """The control: a guard that forgets what it began brings funds twice."""
    world, found = World({HOME: 0, AWAY: 20_000 * USD}), 0
    for name in ("one", "two"):
        store = Store(tmp_path / f"{name}.db")
        GuardStore(store).guard(WARD)
        trio.run(live, world, store, 1)
        found = sum(data[:1] == b"b" for data in world.sent)
        store.close()
    assert found == 2


def test_in_shadow_it_tells_once_and_sends_nothing(tmp_path: Path) -> None:
    world, store = World({HOME: 20_000 * USD, AWAY: 0}), Store(tmp_path / "guard.db")
    GuardStore(store).guard(WARD)
    trio.run(live, world, store, 5, Mode.SHADOW)
    (told,) = GuardStore(store).rescues()
    assert (told.state, told.way, told.said) == (
        RescueState.TOLD, RescueMethod.REPAY, "mode shadow: nothing was sent",
    )  # fmt: skip
    assert world.sent == []
    store.close()


def test_what_was_begun_ends_though_nobody_guards_any_more(tmp_path: Path) -> None:
    world, store = World({HOME: 0, AWAY: 20_000 * USD}), Store(tmp_path / "guard.db")
    book = GuardStore(store)
    book.guard(WARD)
    trio.run(live, world, store, 1)
    book.leave(WARD)
    trio.run(live, world, store, 8)
    assert [one.state for one in book.rescues()] == [RescueState.DONE]
    assert world.debt == DEBT, "the funds stay in the keeper's account"
    store.close()
