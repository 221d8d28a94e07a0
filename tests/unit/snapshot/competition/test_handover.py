"""A committee change during an auction causes no unfair penalty."""

from tests.support.clearing_model import USD, A, B, World, fields
from tests.unit.snapshot.competition.test_award import (
    ALICE,
    SUBJECT,
    K,
    auction,
    liquidatable_world,
    mine_to,
    only,
)

LONG = 10_000


def penalised(world: World) -> set[bytes]:
    return {fields(decision)[1] for decision in world.sealed if decision.kind == "Penalty"}


def test_a_round_in_flight_ends_without_a_fine_and_the_task_is_bid_for_again() -> None:
    world = liquidatable_world()
    (task,) = world.competition.tasks
    world.commit(K[0], {SUBJECT: 10 * USD})
    world.view()
    assert len(world.competition.revealing) == 1
    world.hand_over({A: LONG, B: LONG})
    for _ in range(8):  # the new committee never saw the old round
        world.view()
    assert world.competition.revealing == ()
    assert penalised(world) == set()
    (again,) = world.competition.tasks
    assert (again.target, again.view) == (task.target, task.view)
    assert auction(world, {K[0]: 10 * USD}) is not None


def test_missed_turns_stay_counted() -> None:
    world = liquidatable_world()
    award = auction(world, {K[0]: 10 * USD})
    assert award is not None
    mine_to(world, award.expiry + 1)
    world.view()
    before = world.competition.missed
    world.hand_over({A: LONG, B: LONG})
    world.view()
    assert [one.keeper for one in before] == [K[0]]
    assert world.competition.missed == before


def test_an_award_stays_valid_and_binding_while_its_key_is() -> None:
    world = liquidatable_world()
    award = auction(world, {K[0]: 10 * USD})
    assert award is not None
    start, exclusive = fields(award)[7:9]
    world.hand_over({A: LONG, B: start + exclusive})
    world.view()
    assert world.competition.awards[0].last == start + exclusive - 1  # the whole of its window
    mine_to(world, start + exclusive + 1)
    world.view()
    assert penalised(world) == {K[0]}
    assert world.competition.awards == ()


def test_a_winner_whose_key_ends_in_its_window_is_not_blamed() -> None:
    world = liquidatable_world()
    award = auction(world, {K[0]: 10 * USD})
    assert award is not None
    start = fields(award)[7]
    world.hand_over({A: LONG, B: start})
    world.view()
    mine_to(world, award.expiry + 1)
    world.view()
    assert not world.snapshot.margins[ALICE].healthy
    assert penalised(world) == set()
    (task,) = world.competition.tasks
    assert task.id != fields(award)[0]


def test_an_award_whose_key_has_ended_already_is_over_at_once() -> None:
    world = liquidatable_world()
    award = auction(world, {K[0]: 10 * USD})
    assert award is not None
    world.hand_over({A: LONG, B: world.chains[B].now})
    world.view()
    assert world.competition.awards == ()
    assert penalised(world) == set()
    world.view()
    assert len(world.competition.tasks) == 1


def test_an_award_executed_before_the_change_ends_normally() -> None:
    world = liquidatable_world()
    award = auction(world, {K[0]: 10 * USD, K[1]: 8 * USD})
    assert award is not None
    start, exclusive = fields(award)[7:9]
    mine_to(world, start + exclusive)
    world.execute(award, K[1])
    world.hand_over({A: LONG, B: world.chains[B].now})
    world.view()
    (penalty,) = only(world, "Penalty")
    assert fields(penalty)[1:4:2] == (K[0], K[1])


def test_a_penalty_under_a_key_that_ended_is_sealed_by_the_next() -> None:
    world = liquidatable_world()
    award = auction(world, {K[0]: 10 * USD})
    assert award is not None
    mine_to(world, award.expiry + 1)
    world.view()
    (first,) = only(world, "Penalty")
    world.hand_over({A: world.chains[A].now + 2, B: LONG})
    world.view()
    assert only(world, "Penalty") == []  # the old seal still works for a moment
    for _ in range(3):
        world.view()
    second = world.sealed[-1]
    assert (second.kind, fields(second)[:4]) == ("Penalty", fields(first)[:4])
    assert second.leaf != first.leaf


def test_a_void_on_its_way_is_attested_again() -> None:
    world = liquidatable_world()
    award = auction(world, {K[0]: 10 * USD})
    assert award is not None
    world.deposit(ALICE, A, 1_000 * USD)
    world.view()
    assert len(only(world, "Attestation")) == 1
    world.hand_over({A: LONG, B: world.chains[B].now + 40})
    world.view()
    (void,) = only(world, "Attestation")
    world.bring(void)
    world.view()
    assert world.competition.awards == ()
    assert penalised(world) == set()
