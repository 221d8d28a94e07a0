"""Missed turns count by incident, wear off, and never leave a network without competitors."""

from dataclasses import replace

import msgpack
import pytest

from keeper.settings.parameters import Parameters
from keeper.snapshot.competition.cooldown import cooldown_of
from keeper.snapshot.competition.missed_turns import (
    COOLDOWN_S,
    EXPIRY_S,
    INCIDENT_S,
    MissedTurns,
    keepers_in_cooldown,
    unexpired_records,
)
from keeper.snapshot.competition.state import AwardState, decode
from keeper.snapshot.competition.tasks.task import Target
from keeper.snapshot.decisions import Decision
from keeper.snapshot.state import EMPTY_STATE
from tests.support.models.clearing import (
    BOND,
    ETH,
    NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    address,
    fields,
    trader,
)
from tests.unit.snapshot.competition.auction_steps import (
    ALICE,
    K,
    auction,
    liquidatable_env,
    mine_to,
    only,
)

NOW = 1_700_000_000
TICKS_A_SECOND = 2


def lapse(env: ClearingEnv, bids: dict[bytes, int]) -> bytes:
    """Let the award of one auction lapse; return its winner."""
    award = auction(env, bids)
    assert award is not None
    mine_to(env, award.expiry + 1)
    env.view()
    winner: bytes = fields(award)[6][0]
    return winner


def crowd(env: ClearingEnv, size: int) -> list[bytes]:
    """Make `size` traders liquidatable at once, and return their subjects."""
    traders = [trader(10 + n) for n in range(size)]
    env.prices[ETH] = 2_000 * 10**8
    for account in traders:
        env.deposit(account, A, 1_000 * USD)
        env.request_credit(account, 400 * USD)
    env.run(1)
    for account in traders:
        env.increase(account, 4 * UNIT)
    env.view()
    env.prices[ETH] = 1_820 * 10**8
    env.view()
    return [Target(B, account, address(B, "Perps"), ETH).subject for account in traders]


def test_simultaneous_misses_are_one_incident_that_costs_the_largest_lock(env) -> None:
    env.bond(K[0])
    subjects = crowd(env, 9)
    env.auction({K[0]: {subject: (10 - n) * USD for n, subject in enumerate(subjects)}})
    awards = only(env, "Award")
    assert len(awards) == 9
    mine_to(env, max(award.expiry for award in awards) + 1)
    env.view()
    ((record),) = env.competition.missed
    assert (record.keeper, record.count) == (K[0], 1)
    charged = sum(fields(penalty)[2] for penalty in only(env, "Penalty"))
    assert charged == max(fields(award)[12] for award in awards)


@pytest.mark.slow
def test_when_every_keeper_missed_its_turn_the_next_task_still_has_a_winner() -> None:
    env = liquidatable_env()
    missed = {lapse(env, {keeper: 10 * USD}) for keeper in K[:3] for _ in range(4)}
    assert missed == set(K[:3])
    assert auction(env, dict.fromkeys(K[:3], 10 * USD)) is not None


def test_a_keeper_that_missed_a_turn_ranks_last_until_its_cooldown_ends() -> None:
    env = liquidatable_env()
    assert lapse(env, {K[0]: 10 * USD}) == K[0]
    award = auction(env, {K[0]: 10 * USD, K[1]: 7 * USD})
    assert award is not None
    assert fields(award)[6] == (K[1], K[0])
    mine_to(env, award.expiry + 1)
    env.view(skip=COOLDOWN_S * TICKS_A_SECOND)
    award = auction(env, {K[0]: 8 * USD, K[1]: 10 * USD})
    assert award is not None
    assert fields(award)[6] == (K[0], K[1])


def test_an_award_executed_in_its_window_cancels_an_incident() -> None:
    env = liquidatable_env()
    lapse(env, {K[0]: 10 * USD})
    award = auction(env, {K[0]: 10 * USD})
    assert award is not None
    mine_to(env, fields(award)[7])
    assert env.execute(award, K[0]) == 0
    env.view()
    ((record),) = env.competition.missed
    assert record.count == 0
    assert record.cooldown_end(3) == 0


def test_incidents_double_the_cooldown_and_expire() -> None:
    record, first = MissedTurns(K[0], 0).after_miss(10, NOW)
    assert (first, record.cooldown_end(3)) == (10, NOW + COOLDOWN_S)
    record, more = record.after_miss(25, NOW + 1)
    record, none = record.after_miss(20, NOW + 2)
    assert (more, none, record.count, record.cost) == (15, 0, 1, 25)
    for count, doubled in ((2, 2), (3, 4), (4, 8), (5, 8)):
        record, cost = record.after_miss(10, record.began + INCIDENT_S)
        assert (cost, record.count) == (10, count)
        assert record.cooldown_end(3) - record.began == COOLDOWN_S * doubled
    assert keepers_in_cooldown({K[0]: record}, 3, record.began) == {K[0]}
    assert unexpired_records([record], record.began + EXPIRY_S - 1) == {K[0]: record}
    assert unexpired_records([record], record.began + EXPIRY_S) == {}
    assert record.cooldown_end(10**9) < record.began + EXPIRY_S


def test_the_cooldown_report_gives_its_end_and_cause() -> None:
    network = replace(NETWORK, parameters=Parameters.devnet((A, B)).encode())
    state = AwardState(missed=(MissedTurns(K[0], 2, NOW, BOND),))
    agreed = replace(EMPTY_STATE, rules={"award": state.encode()})
    cooldown = cooldown_of(network, agreed, K[0], NOW)
    assert cooldown is not None
    assert cooldown.until == NOW + 2 * COOLDOWN_S
    assert "2 times" in cooldown.reason
    assert " UTC: it missed its turn 2 times" in cooldown.text
    assert cooldown_of(network, agreed, K[1], NOW) is None
    assert cooldown_of(network, agreed, K[0], cooldown.until) is None
    assert cooldown_of(network, EMPTY_STATE, K[0], NOW) is None


def test_an_old_state_without_incident_times_decodes_and_its_counts_expire() -> None:
    now = replace(AwardState(), missed=(MissedTurns(K[0], 2, NOW, BOND),), nonce=7)
    assert decode(now.encode()) == now
    row = msgpack.unpackb(now.encode())
    row[6] = [[K[0], 3], [K[1], 1]]
    old = decode(msgpack.packb(row))
    assert (old.nonce, [record.count for record in old.missed]) == (7, [3, 1])
    assert unexpired_records(old.missed, NOW) == {}


def expensive_award(env: ClearingEnv) -> Decision:
    """Return an award whose second bid was all of the bonus."""
    (task,) = env.competition.tasks
    award = auction(env, {K[0]: task.bonus, K[1]: task.bonus})
    assert award is not None
    return award


def test_a_winner_can_execute_after_the_market_falls_further() -> None:
    env = liquidatable_env()
    award = expensive_award(env)
    size, price, ranks, start = fields(award)[4:8]
    rate = fields(award)[13]
    env.prices[ETH] = env.prices[ETH] * 85 // 100
    bonus = env.value(ETH, size) * rate // 10**6
    assert bonus < price, "the contract takes what there is"
    mine_to(env, start)
    assert env.execute(award, ranks[0]) == 0


@pytest.mark.parametrize("reduced", [False, True])
def test_a_bonus_below_the_price_excuses_no_missed_turn(reduced):
    env = liquidatable_env()
    award = expensive_award(env)
    ranks, start, exclusive = fields(award)[6:9]
    if reduced:
        env.close(ALICE, size=3 * UNIT)
        env.prices[ETH] = env.prices[ETH] * 85 // 100  # so that she stays liquidatable
    mine_to(env, start)
    mine_to(env, start + exclusive)
    assert env.execute(award, ranks[1]) == 1
    env.view()
    assert len(env.competition.missed) == 1
    assert len(only(env, "Penalty")) == 1


def test_a_bond_that_a_rival_locked_on_the_hub_competes() -> None:
    env = liquidatable_env()
    env.bond(K[0], locked=BOND)
    env.view()
    assert auction(env, {K[0]: 10 * USD}) is not None


@pytest.mark.parametrize(("is_open", "is_charged"), [(True, True), (False, False)])
def test_a_price_fall_excuses_no_expired_award(env, is_open, is_charged):
    env.bond(K[0])
    env.bond(K[1])
    (subject,) = crowd(env, 1)
    (task,) = env.competition.tasks
    env.auction({keeper: {subject: task.bonus} for keeper in K[:2]})
    (award,) = env.competition.awards
    env.prices[ETH] = env.prices[ETH] * 95 // 100
    if not is_open:
        env.close(task.target.account)
    mine_to(env, award.last + 1)
    assert not env.view().margins[task.target.account].healthy
    assert [fields(penalty)[2] for penalty in only(env, "Penalty")] == [award.lock] * is_charged
