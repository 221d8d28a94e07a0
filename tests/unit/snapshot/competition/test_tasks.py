"""The choice of tasks when more positions are liquidatable than there are slots."""

from dataclasses import replace

import pytest

from keeper.snapshot.competition import task
from tests.support.clearing_model import ETH, UNIT, USD, A, B, World, address, trader

LARGE, SMALL, OTHER = trader(1), trader(2), trader(3)
KEEPER = b"\x32" * 20


def fallen(size: dict[bytes, int]) -> World:
    """Return a world in which the price fell below what these accounts can bear, in size order."""
    world = World()
    world.bond(KEEPER)
    for account, units in size.items():
        world.deposit(account, A, units * 250 * USD)
        world.request_credit(account, units * 100 * USD)
    for decision in world.view().decisions:
        world.bring(decision)
    for account, units in size.items():
        world.increase(account, units * UNIT)
    world.prices[ETH] = 1_820 * 10**8
    return world


def tasks(world: World) -> list[bytes]:
    return [task.target.account for task in world.competition.tasks]


def award(world: World, account: bytes) -> None:
    subject = task.Target(B, account, address(B, "Perps"), ETH).subject
    world.auction({KEEPER: {subject: 20 * USD}})
    assert [one.task.target.account for one in world.competition.awards] == [account]


def test_a_tiny_position_does_not_displace_a_larger_one(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = fallen({SMALL: 1, LARGE: 4})
    healths = {one: margin.health_ppm for one, margin in world.view().margins.items()}
    assert healths[SMALL] < healths[LARGE]
    assert tasks(world) == [SMALL, LARGE], "riskiest first"
    monkeypatch.setattr(task, "MAX_TASKS", 1)
    world.view()
    assert tasks(world) == [LARGE]


def test_an_awarded_position_frees_its_task_slot(monkeypatch: pytest.MonkeyPatch) -> None:
    world = fallen({LARGE: 4, OTHER: 3})
    monkeypatch.setattr(task, "MAX_TASKS", 1)
    world.view()
    assert tasks(world) == [LARGE]
    award(world, LARGE)
    world.view()
    assert tasks(world) == [OTHER]


def test_an_awarded_task_counts_once_against_the_window() -> None:
    world = fallen({LARGE: 4, OTHER: 3})
    world.view()
    whole = {one.target.account: one.value for one in world.competition.tasks}
    liquidation = replace(world.parameters.liquidation, window_value=sum(whole.values()))
    world.parameters = replace(world.parameters, liquidation=liquidation)
    world.setting = replace(world.setting, parameters=world.parameters)
    award(world, OTHER)  # the riskier one
    world.view()
    assert [(one.target.account, one.value) for one in world.competition.tasks] == [
        (LARGE, whole[LARGE])
    ]


def test_a_task_is_limited_to_what_the_largest_bond_covers() -> None:
    world = fallen({LARGE: 40})
    world.view()
    (whole,) = world.competition.tasks
    world.bond(KEEPER, task.bond_lock(whole.value, 20 * USD, world.parameters) // 2)
    world.view()
    award(world, LARGE)
    (part,) = world.competition.awards
    assert whole.value // 3 < part.task.value <= whole.value // 2
