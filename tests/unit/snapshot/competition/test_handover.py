"""A committee change during an auction causes no unfair penalty."""

from dataclasses import replace

import pytest

from keeper.snapshot.competition import handover
from tests.support.models.clearing import USD, A, B, ClearingEnv, fields
from tests.unit.snapshot.competition.auction_steps import (
    ALICE,
    SUBJECT,
    K,
    auction,
    awarded,
    expire,
    liquidatable_env,
    mine_to,
    only,
)

LONG = 10_000


def penalised(env: ClearingEnv) -> set[bytes]:
    return {fields(decision)[1] for decision in env.sealed if decision.kind == "Penalty"}


@pytest.fixture
def env():
    return liquidatable_env()


def test_a_round_in_flight_ends_without_a_fine_and_the_task_is_bid_for_again(env) -> None:
    (task,) = env.competition.tasks
    env.commit(K[0], {SUBJECT: 10 * USD})
    env.freeze()
    assert len(env.competition.revealing) == 1
    env.hand_over({A: LONG, B: LONG})
    env.pass_views(8)  # the new committee never saw the old round
    assert env.competition.revealing == ()
    assert penalised(env) == set()
    (again,) = env.competition.tasks
    assert (again.target, again.view) == (task.target, task.view)
    assert auction(env, {K[0]: 10 * USD}) is not None


def test_missed_turns_stay_counted(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    expire(env, award)
    before = env.competition.missed
    env.hand_over({A: LONG, B: LONG})
    env.view()
    assert [record.keeper for record in before] == [K[0]]
    assert env.competition.missed == before


def test_an_award_stays_valid_while_its_key_is(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    start, exclusive = fields(award)[7:9]
    env.hand_over({A: LONG, B: start + exclusive})
    env.view()
    assert env.competition.awards[0].last == start + exclusive - 1  # the whole of its window
    mine_to(env, start + exclusive + 1)
    env.view()
    assert penalised(env) == set()
    assert env.competition.awards == ()


@pytest.mark.slow
@pytest.mark.parametrize(("later_s", "is_charged"), [(0, False), (20, True)])
def test_only_a_turn_near_the_change_is_excused(monkeypatch, later_s, is_charged):
    monkeypatch.setattr(handover, "HANDOVER_S", 5)  # the award must still be open
    env = liquidatable_env()
    award = awarded(env, {K[0]: 10 * USD})
    mine_to(env, env.chains[B].now + later_s)
    env.hand_over({})
    env.view()
    expire(env, award)
    assert env.competition.awards == ()
    assert bool(penalised(env)) is is_charged


def test_a_winner_whose_key_ends_in_its_window_is_not_blamed(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    start = fields(award)[7]
    env.hand_over({A: LONG, B: start})
    env.view()
    expire(env, award)
    assert not env.snapshot.margins[ALICE].healthy
    assert penalised(env) == set()
    (task,) = env.competition.tasks
    assert task.id != fields(award)[0]


def test_an_award_whose_key_has_ended_already_is_over_at_once(env) -> None:
    awarded(env, {K[0]: 10 * USD})
    env.hand_over({A: LONG, B: env.chains[B].now})
    env.view()
    assert env.competition.awards == ()
    assert penalised(env) == set()
    env.view()
    assert len(env.competition.tasks) == 1


def test_a_penalty_under_a_key_that_ended_is_sealed_by_the_next(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    expire(env, award)
    (first,) = only(env, "Penalty")
    env.hand_over({A: env.chains[A].now + 2, B: LONG})
    env.view()
    assert only(env, "Penalty") == []  # the old seal still works for a moment
    env.pass_views(3)
    second = env.sealed[-1]
    assert (second.kind, fields(second)[:4]) == ("Penalty", fields(first)[:4])
    assert second.leaf != first.leaf


def test_a_void_in_flight_is_attested_again(env) -> None:
    awarded(env, {K[0]: 10 * USD})
    env.deposit(ALICE, A, 1_000 * USD)
    env.view()
    assert len(only(env, "Attestation")) == 1
    env.hand_over({A: LONG, B: env.chains[B].now + 40})
    env.view()
    (void,) = only(env, "Attestation")
    env.bring(void)
    env.view()
    assert env.competition.awards == ()
    assert penalised(env) == set()


def test_a_forged_award_excuses_the_winners_of_its_chain(env) -> None:
    assert auction(env, {K[0]: 10 * USD}) is not None
    chain = env.chains[B]
    env.view()
    assert [award.liable for award in env.competition.awards] == [True]
    chain.table = replace(chain.table, folded=bytes(32))  # keeps terminal events
    event = "Given(bytes32,bytes32,uint32,bytes32,address,uint256)", [b"\1" * 32, bytes(32)]
    types = ["uint32", "bytes32", "address", "uint256"]
    chain.log("Awards", *event, types, 1, bytes(32), bytes(20), 0)
    env.view()
    assert [award.liable for award in env.competition.awards] == [False]
