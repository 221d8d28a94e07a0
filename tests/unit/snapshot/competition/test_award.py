"""The auction from task through commit, freeze, reveal and award to its end, and attacks on it."""

from fractions import Fraction
from functools import partial
from types import SimpleNamespace
from typing import Any

import pytest

from keeper.common.formulas.second_price import EligibleBid, settle
from keeper.common.hashing import keccak
from keeper.contracts.calls import execute
from keeper.settings.network import NetworkSpec
from keeper.snapshot.competition.bids import BidVector
from keeper.snapshot.competition.decisions import award_decision
from keeper.snapshot.competition.rounds import COMMIT_VIEWS, REVEAL_VIEWS
from keeper.snapshot.competition.state import OpenAward
from keeper.snapshot.competition.tasks.task import LiquidationTask, Target, bond_lock
from keeper.snapshot.decisions import Context, Decision
from keeper.snapshot.outstanding import REPEAT_VIEWS
from tests.support.models.clearing import (
    BOND,
    ETH,
    FIRST_NETWORK,
    SIXTH_NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    Refused,
    fields,
)
from tests.unit.snapshot.competition.auction_steps import (
    ALICE,
    BOB,
    SUBJECT,
    VENUE,
    K,
    auction,
    awarded,
    expire,
    liquidatable_env,
    mine_to,
    only,
)


@pytest.fixture
def env():
    return liquidatable_env()


def test_commit_to_award_takes_two_views_if_members_bid(env) -> None:
    first, third, second = env.addresses[:3]
    for member in env.addresses:
        env.bond(member)
    began = env.number
    award = awarded(env, {first: 10 * USD, third: 7 * USD, second: 9 * USD})
    assert env.number - began == 2
    _, account, venue, market, size, price, ranks, *_ = fields(award)
    assert (account, venue, market) == (ALICE, VENUE, ETH)
    assert ranks == (first, second, third)
    assert price == 9 * USD
    assert 0 < size <= 4 * UNIT


def test_every_award_of_an_incident_costs_its_price() -> None:
    env = ClearingEnv()
    for keeper in K[:2]:
        env.bond(keeper)
    for account in (ALICE, BOB):
        env.deposit(account, A, 1_000 * USD)
        env.chains[B].set_position(account, ETH, 4 * UNIT, -env.value(ETH, 4 * UNIT))
    env.prices[ETH] = 1_820 * 10**8
    env.view()
    subjects = [Target(B, account, VENUE, ETH).subject for account in (ALICE, BOB)]
    env.auction({K[0]: dict.fromkeys(subjects, 60 * USD), K[1]: dict.fromkeys(subjects, 50 * USD)})
    for award in only(env, "Award"):
        mine_to(env, sum(fields(award)[7:9]))
        assert env.execute(award, K[1]) == 1
    env.view()
    price = 50 * USD * env.parameters.competition.bond_per_unit
    charged = [fields(penalty)[1:4] for penalty in only(env, "Penalty")]
    assert charged == [(K[0], price, bytes(20))] * 2


def test_one_bidder_pays_the_reserve(env) -> None:
    task = env.competition.tasks[0]
    award = awarded(env, {K[0]: 15 * USD})
    assert fields(award)[5] == task.reserve


def test_a_bid_below_the_reserve_does_not_win(env) -> None:
    assert auction(env, {K[0]: 0}) is None
    assert env.competition.awards == ()


def test_winner_executes_and_the_task_is_over(env) -> None:
    award = awarded(env, {K[0]: 10 * USD, K[1]: 7 * USD})
    mine_to(env, fields(award)[7])
    assert env.execute(award, K[0]) == 0
    with pytest.raises(Refused, match="task is done"):
        env.execute(award, K[0])
    env.view()
    assert env.competition.awards == ()
    assert env.snapshot.margins[ALICE].healthy
    assert only(env, "Penalty") == []


def test_one_award_per_task_while_it_is_open(env) -> None:
    assert auction(env, {K[0]: 10 * USD, K[1]: 7 * USD}) is not None
    for _ in range(4):
        assert auction(env, {K[2]: 12 * USD, K[1]: 12 * USD}) is None
    assert len(env.competition.awards) == 1


def test_early_rank_is_refused_and_fallback_costs_the_winner(env) -> None:
    award = awarded(env, {K[0]: 10 * USD, K[1]: 7 * USD, K[2]: 6 * USD})
    start, exclusive, _step = fields(award)[7:10]
    mine_to(env, start)
    with pytest.raises(Refused, match="not your turn"):
        env.execute(award, K[1])
    mine_to(env, start + exclusive)
    with pytest.raises(Refused, match="not your turn"):
        env.execute(award, K[2])
    assert env.execute(award, K[1]) == 1
    env.view()
    (penalty,) = only(env, "Penalty")
    task, keeper, amount, beneficiary, *_ = fields(penalty)
    assert (task, keeper, beneficiary) == (fields(award)[0], K[0], bytes(20))
    assert amount == fields(award)[12]
    env.bring(penalty)
    env.view()
    assert only(env, "Penalty") == []
    assert [(record.keeper, record.count) for record in env.competition.missed] == [(K[0], 1)]


def test_late_bid_loses_by_certificate(env) -> None:
    early = env.commit(K[0], {SUBJECT: 10 * USD})
    late = BidVector(early.view, K[1], early.bids, early.salt)
    env.freeze()
    env.commitments[early.view, K[1]] = {(i, late.commitment) for i in range(4)}
    env.reveal(early)
    env.reveal(late)
    env.view()
    (award,) = only(env, "Award")
    assert fields(award)[6] == (K[0],)


def test_a_round_without_bids_waits_for_slow_keepers(env) -> None:
    slow = env.commit(K[0], {SUBJECT: 10 * USD}, members=0)
    for _ in range(COMMIT_VIEWS - 1):
        env.view()
        assert env.competition.revealing == ()
    env.commitments[slow.view, K[0]] = {(i, slow.commitment) for i in range(4)}
    env.view()
    env.reveal(slow)
    env.view()
    assert len(only(env, "Award")) == 1


def test_a_commitment_fewer_than_f_plus_1_saw_is_not_frozen(env) -> None:
    vector = env.commit(K[0], {SUBJECT: 10 * USD}, members=1)
    env.view()
    assert env.competition.revealing == ()
    env.reveal(vector)
    env.view()
    assert only(env, "Award") == []
    assert only(env, "Penalty") == []


def test_selective_non_reveal_is_fined_and_excluded(env) -> None:
    shown = env.commit(K[0], {SUBJECT: 7 * USD})
    env.commit(K[1], {SUBJECT: 10 * USD})
    env.freeze()
    env.reveal(shown)
    for _ in range(REVEAL_VIEWS - 1):
        env.view()
        assert only(env, "Award") == []
    env.view()
    (award,) = only(env, "Award")
    assert fields(award)[6] == (K[0],)
    (penalty,) = only(env, "Penalty")
    rules = env.parameters.competition
    assert fields(penalty)[1] == K[1]
    assert fields(penalty)[2] == rules.no_reveal_penalty * rules.bond_per_unit


def test_a_reveal_one_view_late_still_counts(env) -> None:
    first = env.commit(K[0], {SUBJECT: 7 * USD})
    second = env.commit(K[1], {SUBJECT: 10 * USD})
    env.freeze()
    env.reveal(first)
    env.view()
    env.reveal(second)
    env.view()
    (award,) = only(env, "Award")
    assert fields(award)[6] == (K[1], K[0])
    assert only(env, "Penalty") == []


def test_two_commitments_for_one_view_exclude_and_cost(env) -> None:
    a = env.commit(K[0], {SUBJECT: 7 * USD}, salt=1)
    b = BidVector(a.view, K[0], a.bids, b"\2" * 32)
    env.commitments[a.view, K[0]] = {
        (0, a.commitment),
        (1, a.commitment),
        (2, b.commitment),
        (3, b.commitment),
    }
    env.freeze()
    assert env.competition.revealing == ()
    (penalty,) = only(env, "Penalty")
    assert fields(penalty)[1] == K[0]


@pytest.mark.slow
def test_a_penalty_is_repeated_until_it_is_relayed(env) -> None:
    """Its first view may have no finality votes, which the contract requires."""
    vector = env.commit(K[0], {SUBJECT: 7 * USD})
    other = BidVector(vector.view, K[0], vector.bids, b"\2" * 32).commitment
    env.commitments[vector.view, K[0]] = {
        *((member, vector.commitment) for member in (0, 1)),
        *((member, other) for member in (2, 3)),
    }
    env.freeze()
    (penalty,) = only(env, "Penalty")

    def later_penalties() -> list[Decision]:
        repeated = []
        for _ in range(REPEAT_VIEWS):
            env.view()
            repeated += only(env, "Penalty")
        return repeated

    assert later_penalties() == [penalty]
    assert env.snapshot.state.outstanding.count(penalty) == 1
    env.bring(penalty)
    assert later_penalties() == []


def test_garbage_behind_a_commitment_is_fined(env) -> None:
    vector = env.commit(K[0], {SUBJECT: 7 * USD})
    body = b"garbage"
    env.commitments[vector.view, K[0]] = {(i, keccak(body)) for i in range(4)}
    env.freeze()
    env.bodies[keccak(body)] = body
    for i in range(4):
        env.reveals[i].add(keccak(body))
    env.view()
    (penalty,) = only(env, "Penalty")
    assert fields(penalty)[1] == K[0]
    assert only(env, "Award") == []


def test_someone_elses_vector_wins_nothing(env) -> None:
    honest = env.commit(K[0], {SUBJECT: 7 * USD})
    env.commitments[honest.view, K[1]] = {(i, honest.commitment) for i in range(4)}
    env.freeze()
    env.reveal(honest)
    env.view()
    (award,) = only(env, "Award")
    assert fields(award)[6] == (K[0],)
    assert [fields(penalty)[1] for penalty in only(env, "Penalty")] == [K[1]]


@pytest.mark.slow
@pytest.mark.parametrize("status", range(5))
def test_a_bond_that_is_unbonding_does_not_compete(status: int, env) -> None:
    env.bond(K[0], BOND, status)
    env.view()
    stays = status in (1, 3)  # active, or jailed by a contract of generation 1
    assert (auction(env, {K[0]: 10 * USD}) is not None) is stays


def test_a_bond_is_not_used_twice(env) -> None:
    task = env.competition.tasks[0]
    price = 10 * USD
    for keeper in K[:3]:
        env.bond(keeper, 0)
    env.bond(K[0], bond_lock(task.value, price, env.parameters) * 3 // 2)
    env.deposit(BOB, A, 1_000 * USD)
    env.prices[ETH] = 2_000 * 10**8
    env.request_credit(BOB, 400 * USD)
    (credit,) = env.view().decisions
    env.bring(credit)
    env.increase(BOB, 4 * UNIT)
    env.prices[ETH] = 1_820 * 10**8
    env.view()
    other = Target(B, BOB, VENUE, ETH).subject
    assert len(env.competition.tasks) == 2
    env.auction({K[0]: {SUBJECT: price, other: price}})
    assert len(only(env, "Award")) == 1


def test_a_high_bid_locks_its_price_and_a_no_show_forfeits_the_lock(env) -> None:
    (task,) = env.competition.tasks
    price, unit = task.bonus - USD, env.parameters.competition.bond_per_unit
    award = awarded(env, {K[0]: task.bonus, K[1]: price})
    assert env.competition.awards[0].lock >= price * unit > task.lock
    expire(env, award)
    (penalty,) = only(env, "Penalty")
    assert fields(penalty)[1:3] == (K[0], fields(award)[12])


def test_shill_second_bid_pays_if_it_wins(env) -> None:
    # K[1] bids to raise K[0]'s price. That works below K[0]'s bid; above it, K[1] must execute.
    award = awarded(env, {K[0]: 12 * USD, K[1]: 11 * USD})
    assert fields(award)[5:7] == (11 * USD, (K[0], K[1]))
    mine_to(env, fields(award)[7])
    env.execute(award, K[0])
    env = liquidatable_env()
    award = awarded(env, {K[0]: 10 * USD, K[1]: 11 * USD})
    assert fields(award)[6][0] == K[1]
    expire(env, award)
    (penalty,) = only(env, "Penalty")
    unit = env.parameters.competition.bond_per_unit
    assert fields(penalty)[1] == K[1]
    assert fields(penalty)[2] >= 10 * USD * unit


def test_a_recovered_account_voids_its_award_without_a_penalty(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    env.deposit(ALICE, A, 1_000 * USD)
    env.view()
    (void,) = only(env, "Attestation")
    env.view()
    assert only(env, "Attestation") == []
    env.bring(void)
    with pytest.raises(Refused, match="task is done"):
        env.execute(award, K[0])
    env.view()
    assert env.competition.awards == ()
    assert env.competition.missed == ()


def test_recovering_and_falling_again_is_a_new_task_without_a_penalty(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    env.prices[ETH] = 2_000 * 10**8
    env.view()
    (void,) = only(env, "Attestation")
    env.prices[ETH] = 1_820 * 10**8
    env.view()
    expire(env, award)
    assert only(env, "Penalty") == []
    env.bring(void)
    env.view()
    (task,) = env.competition.tasks
    assert task.id != fields(award)[0]


def test_an_expired_award_is_penalized_once_and_auctioned_again(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    mine_to(env, award.expiry)
    env.view(mine=False)
    assert len(env.competition.awards) == 1
    mine_to(env, award.expiry + 1)
    env.view(mine=False)
    with pytest.raises(Refused, match="award is over"):
        env.execute(award, K[0])
    (penalty,) = only(env, "Penalty")
    assert fields(penalty)[1] == K[0]
    (task,) = env.competition.tasks
    assert task.id != fields(award)[0]
    env.view()
    assert only(env, "Penalty") == []
    assert auction(env, {K[1]: 10 * USD}) is not None


def test_an_undelivered_penalty_is_sealed_again_until_it_is_paid(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    expire(env, award)
    (first,) = only(env, "Penalty")
    free = env.chains[A].stakes[K[0]]
    while env.chains[A].now <= first.expiry:
        env.chains[A].mine()
    env.view()
    (second,) = only(env, "Penalty")
    assert second.leaf != first.leaf
    assert fields(second)[:4] == fields(first)[:4]
    with pytest.raises(Refused, match="decision expired"):
        env.bring(first)
    env.bring(second)
    env.view()
    assert env.competition.in_flight == ()
    assert env.chains[A].stakes[K[0]] == free - fields(first)[2]
    while env.chains[A].now <= second.expiry:
        env.chains[A].mine()
    env.view()
    assert only(env, "Penalty") == []


def test_standing_bid_on_a_healthy_account_clears_in_one_view(env) -> None:
    env.prices[ETH] = 1_866 * 10**8
    snapshot = env.view()
    assert snapshot.margins[ALICE].healthy
    assert env.competition.collecting == env.number
    for member in env.addresses:
        env.bond(member)
    vectors = [env.commit(member, {SUBJECT: 50 * USD}) for member in env.addresses]
    env.prices[ETH] = 1_820 * 10**8
    fell = env.view().header.view
    for vector in vectors:
        env.reveal(vector)
    env.view()
    assert len(only(env, "Award")) == 1
    assert env.number - fell == 1


def test_a_winner_of_most_awards_yields_to_a_close_rival() -> None:
    rules = ClearingEnv().parameters.competition
    recent = (K[0],) * rules.recent_awards
    close = [EligibleBid(K[0], 1_000), EligibleBid(K[1], 960)]
    outcome = settle(b"t" * 32, close, 10, recent, rules)
    assert outcome is not None
    assert outcome.ranks == (K[1], K[0])
    assert outcome.price == 10
    far = [EligibleBid(K[0], 1_000), EligibleBid(K[1], 900)]
    outcome = settle(b"t" * 32, far, 10, recent, rules)
    assert outcome is not None
    assert outcome.ranks == (K[0], K[1])
    assert outcome.price == 900


def stop_liquidations(env: ClearingEnv, until: int) -> None:
    """Let the venue's breaker stop liquidations up to a block."""
    topics = [bytes(32), (4).to_bytes(32, "big")]
    types = ["uint8", "uint64", "uint64"]
    event = "Graded(bytes32,uint8,uint8,uint64,uint64)"
    env.chains[B].log("Breaker", event, topics, types, 2, 1, until)


@pytest.mark.parametrize("held_back", [True, False])
def test_a_winner_blocked_by_a_breaker_is_not_charged(held_back: bool, env) -> None:
    award = awarded(env, {K[0]: 10 * USD, K[1]: 7 * USD})
    start, exclusive = fields(award)[7:9]
    if held_back:
        stop_liquidations(env, start + exclusive - 1)
    env.view()
    mine_to(env, start + exclusive)
    assert env.execute(award, K[1]) == 1
    env.view()
    assert len(only(env, "Penalty")) == (not held_back)


def test_an_award_that_expires_behind_a_breaker_has_no_penalty(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    stop_liquidations(env, award.expiry)
    env.view()
    expire(env, award)
    assert env.competition.awards == ()
    assert only(env, "Penalty") == []
    assert len(env.competition.tasks) == 1


def test_a_winner_on_a_stalled_chain_is_not_charged(env) -> None:
    award = awarded(env, {K[0]: 10 * USD})
    still, other = env.chains[B], env.chains[A]
    other.elapse(2 * env.parameters.breakers.state_soft_age_s)
    env.view(mine=False)
    still.number = other.number  # the chain resumes at the current time
    still.mine()
    assert still.now > award.expiry
    env.view(mine=False)
    assert env.competition.awards == ()
    assert only(env, "Penalty") == []


def test_a_turn_lasts_three_blocks_however_slow_they_are(env) -> None:
    for chain in env.chains.values():
        chain.a_second = Fraction(1, 12)
    env.pass_views(5)
    award = awarded(env, {K[0]: 10 * USD})
    _, exclusive, step, *_ = fields(award)[7:]
    assert 36 <= exclusive == step < 48


@pytest.mark.parametrize(
    ("network", "selector"), [(FIRST_NETWORK, "70849b61"), (SIXTH_NETWORK, "0e27ad73")]
)
def test_each_contract_generation_gets_its_own_award_format(
    network: NetworkSpec, selector: str
) -> None:
    """Venues of release 0.1.0 pay their own bonus; for later ones the award names it."""
    task = LiquidationTask(bytes(32), Target(B, ALICE, VENUE, ETH), 1, 5, USD, 7_000, 1, 1)
    award = OpenAward(task, b"", (K[0],), 1, 1, 1, 2, 3, 4, 5)
    context: Any = SimpleNamespace(network=network, epoch=1)
    context.decide = partial(Context.decide, context)
    decision = award_decision(context, award)
    assert decision.fields[13:] == (() if network is FIRST_NETWORK else (7_000,))
    call = execute(decision, (1, 1, bytes(32), 0, 0, 0), (), 5, bytes(32))
    assert call.data[:4].hex() == selector


@pytest.mark.slow
@pytest.mark.parametrize(("halt_s", "charged"), [(20, 0), (0, 1)])
def test_a_short_halt_of_the_chain_costs_the_winner_nothing(halt_s, charged, env) -> None:
    env.chains[B].elapse(300)  # the block rate is known
    env.view()
    assert auction(env, {K[0]: 10 * USD}) is not None
    env.chains[B].halted_s += halt_s
    for _ in range(20):
        env.chains[B].elapse(5)
        env.view()
    assert not env.competition.awards
    assert sum(decision.kind == "Penalty" for decision in env.sealed) == charged
