"""Circuit breakers in the state transition: tripping, relaying to chains, and resetting."""

from copy import deepcopy
from dataclasses import replace
from typing import Any

import msgpack
import pytest

from keeper.margin.breaker import (
    ENDLESS_PAUSE,
    GLOBAL_SCOPE,
    BreakerLevel,
    RestrictedAction,
    TripRule,
    chain_scope,
)
from keeper.settings.network import NetworkSpec
from keeper.snapshot.clearing.breakers import RESTRICTION_S, BreakerMemory, BreakerRule, decode
from keeper.snapshot.clearing.credit import CreditRule
from keeper.snapshot.clearing.release import ReleaseRule
from keeper.snapshot.clearing.transfer import TransferRule
from keeper.snapshot.clock import MIN_LIFETIME_S
from keeper.snapshot.committee import approvals
from keeper.snapshot.competition.award import AwardRule
from keeper.snapshot.decisions import Decision
from tests.simulation.margin.breaker_model import (
    BreakerEnv,
    board_of,
    graded,
    never_stale_parameters,
)
from tests.support.models.breakers import allowed
from tests.support.models.clearing import (
    ETH,
    GENESIS_MS,
    HOUSE,
    INSURANCE,
    NETWORK,
    SIXTH_NETWORK,
    UNIT,
    USD,
    A,
    B,
    ClearingEnv,
    ModelChain,
    fields,
    trader,
)

ALICE, BOB, CAROL = trader(1), trader(2), trader(3)


def set_signing(model: ModelChain, level: BreakerLevel) -> None:
    graded(model, GLOBAL_SCOPE, int(RestrictedAction.SIGN), int(level), 1, 0)


def paused(model: ModelChain, scope: bytes = GLOBAL_SCOPE, now: bool = True, time: int = 0) -> None:
    signature, types = "PauseChanged(bytes32,bool,uint64)", ["bool", "uint64"]
    model.log("Breaker", signature, [scope], types, now, time)


def env(network: NetworkSpec = NETWORK) -> BreakerEnv:
    built = BreakerEnv(rules=(BreakerRule(),), network=network, parameters=never_stale_parameters())
    assert built.view().decisions == ()
    return built


def change_rows(decisions: tuple[Decision, ...]) -> set[tuple[int, bytes, int, int]]:
    return {(d.chain, *fields(d)[:3]) for d in decisions}


def test_a_price_far_from_its_mean_trips_the_breaker_until_it_returns() -> None:
    net = env()
    for _ in range(5):
        net.view(skip=20)
    net.prices[ETH] = net.prices[ETH] * 80 // 100
    decisions = net.view(skip=20).decisions
    assert net.rules_of() == {TripRule.ORACLE}
    actions = RestrictedAction.OPEN, RestrictedAction.INCREASE, RestrictedAction.WITHDRAW
    assert change_rows(decisions) == {(c, ETH, int(a), 2) for c in (A, B) for a in actions}
    assert net.view().decisions == ()  # all changes are already pending
    net.tell(*decisions)
    assert net.view().decisions == ()
    net.prices[ETH] = net.prices[ETH] * 100 // 80
    hold = net.parameters.breakers.hold_s
    assert net.view(skip=2 * hold - 4).decisions == ()
    released = net.view(skip=2).decisions
    assert net.rules_of() == set()
    assert {(d.chain, fields(d)[1], fields(d)[2], fields(d)[3]) for d in released} == {
        (c, int(a), 0, 2) for c in (A, B) for a in actions
    }


def test_debt_above_the_insurance_fund_stops_withdrawals_for_the_hold_period() -> None:
    net = env()
    net.chains[A].set_balance(INSURANCE, net.token(A), 10_000 * USD)
    net.chains[B].set_position(ALICE, ETH, 0, -9_000 * USD)
    assert net.view().decisions == ()
    assert net.rules_of() == set()  # insurance covers this debt alone
    net.chains[B].set_position(BOB, ETH, 0, -2_000 * USD)
    decisions = net.view().decisions
    assert TripRule.NEGATIVE in net.rules_of()
    assert {(c, GLOBAL_SCOPE, int(RestrictedAction.WITHDRAW), 2) for c in (A, B)} <= change_rows(
        decisions
    )
    for account in (ALICE, BOB):
        net.chains[B].set_position(account, ETH, 0, 0)
    end = net.chains[A].now + 50
    while net.chains[A].now < end:
        assert TripRule.NEGATIVE in net.rules_of()
        net.view()
    net.view()
    net.view()
    assert net.rules_of() == set()


@pytest.mark.parametrize(
    ("answers", "tripped"),
    [
        ([100, 100, 100, 100], False),
        ([1, 100, 100, 100], False),  # f = 1: one Byzantine report cannot widen the spread
        ([100, 100, 101, 10**6], False),
        ([100, 100, 103, 103], True),
        ([100, 101, 104, 10**6], True),
    ],
)
def test_widely_spread_reports_make_a_price_uncertain(answers: list[int], tripped: bool) -> None:
    net = env()
    net.answers = {ETH: [net.prices[ETH] * part // 100 for part in answers]}
    net.view()
    assert net.rules_of() == ({TripRule.ORACLE} if tripped else set())
    assert not tripped or "uncertain" in board_of(net)[0].why


def test_a_missing_price_trips_the_breaker_only_after_a_while() -> None:
    net = env()
    seen = dict(net.prices)
    for seconds, tripped in ((1, False), (100, False), (19, False), (2, True)):
        net.prices = {}  # every price response came too late
        net.view(skip=2 * seconds - 1)
        assert net.rules_of() == ({TripRule.ORACLE} if tripped else set())
    net.prices = seen
    net.view()
    assert net.rules_of() == {TripRule.ORACLE}
    net.view(skip=2 * net.parameters.breakers.hold_s)
    assert net.rules_of() == set()


def test_a_small_debt_or_a_brief_pool_deficit_trips_nothing() -> None:
    rules = (BreakerRule(), TransferRule(), ReleaseRule(), CreditRule(), AwardRule())
    net = BreakerEnv(rules=rules, parameters=never_stale_parameters())
    net.deposit(CAROL, A, 1_000 * USD)
    net.deposit(HOUSE, A, 100 * USD)
    net.chains[B].set_position(ALICE, ETH, 0, 0)
    net.chains[B].add_realised(ALICE, -50 * USD)  # 50 dollars, neither liquidated nor insured
    net.chains[B].add_realised(BOB, 5_000 * USD)  # the losing side has not closed yet
    net.chains[B].add_realised(HOUSE, -4_950 * USD)
    net.view()
    assert net.snapshot.margins[HOUSE].equity < 0
    assert net.rules_of() == set()
    net.request_withdraw(CAROL, A, 10 * USD)
    assert "Release" in {decision.kind for decision in net.view().decisions}


def stopped_env() -> tuple[BreakerEnv, tuple[Decision, ...]]:
    """Return a model whose withdrawals were just stopped, and the breaker changes for that."""
    net = env()
    net.chains[B].set_position(ALICE, ETH, 0, -9_000 * USD)
    decisions = net.view().decisions
    return net, tuple(one for one in decisions if fields(one)[1] == RestrictedAction.WITHDRAW)


def later(net: BreakerEnv) -> tuple[Decision, ...]:
    """Finalize a view after a delay. Eighty such delays outlast an undelivered decision."""
    net.elapse(MIN_LIFETIME_S // 30)
    return net.view().decisions


def test_an_undelivered_stop_is_superseded_once_the_breaker_resets() -> None:
    net, stops = stopped_env()
    assert {fields(one)[2:4] for one in stops} == {(2, 1)}
    net.chains[B].set_position(ALICE, ETH, 0, 0)
    decisions: list[Decision] = []
    for _ in range(80):
        decisions += later(net)
    newest = {one.chain: one for one in decisions if fields(one)[1] == RestrictedAction.WITHDRAW}
    assert {fields(one)[2] for one in newest.values()} == {BreakerLevel.CLOSED}
    for one in newest.values():
        net.tell(one)  # the contract accepts only increasing nonces, so the old stop is void
        assert fields(one)[3] > 1
    for _ in range(80):
        assert not [one for one in later(net) if fields(one)[1] == RestrictedAction.WITHDRAW]


def test_a_stop_expires_and_is_renewed_while_its_cause_persists() -> None:
    net, stops = stopped_env()
    for one in stops:
        assert 0 < fields(one)[4] - net.chains[one.chain].now <= RESTRICTION_S + 5
        net.tell(one)
    assert not [one for one in net.view().decisions if fields(one)[1] == RestrictedAction.WITHDRAW]
    net.chains[B].set_position(ALICE, ETH, 0, -9_000 * USD)
    for chain in net.chains.values():
        chain.number += chain.a_second * RESTRICTION_S * 3 // 4
    again = [one for one in net.view().decisions if fields(one)[1] == RestrictedAction.WITHDRAW]
    assert {fields(one)[2:4] for one in again} == {(2, 2)}


def test_a_finality_violation_halts_a_chain_until_governance_lifts_it() -> None:
    net = env()
    old = net.chains[B].head()
    net.view()
    net.forged = (replace(old, hash=b"\x66" * 32),)
    net.forgers = 1  # f = 1: one member alone proves nothing
    assert net.view().decisions == ()
    net.forgers = 2
    decisions = net.view().decisions
    assert net.rules_of() == {TripRule.CURSE}
    assert change_rows(decisions) == {
        (B, GLOBAL_SCOPE, int(action), 3) for action in RestrictedAction
    }
    assert all(decision.expiry == 0 for decision in decisions)
    net.forged, net.forgers = (), 0
    net.tell(*decisions)
    for _ in range(3):
        assert net.view().decisions == ()
        assert net.rules_of() == {TripRule.CURSE}
    for action in RestrictedAction:
        graded(net.chains[B], GLOBAL_SCOPE, int(action), int(BreakerLevel.CLOSED), 1, 0)
    assert net.view().decisions == ()
    assert net.rules_of() == set()


def test_stale_state_trips_the_breaker_of_that_chain_only() -> None:
    net = BreakerEnv(rules=(BreakerRule(),))
    net.view()
    for _ in range(70):
        net.chains[A].mine()
    decisions = net.view(mine=True, skip=140).decisions
    assert net.rules_of() == {TripRule.STATE_AGE}
    assert {chain for chain, *_ in change_rows(decisions)} == {B}


# --- pauses ---------------------------------------------------------------------------------------

PAUSE = {int(action) for action, _ in ENDLESS_PAUSE}


def test_in_version_6_a_hub_pause_and_its_grace_period_reach_every_other_chain() -> None:
    net = env(SIXTH_NETWORK)
    paused(net.chains[A])
    decisions = net.view().decisions
    assert net.rules_of() == {TripRule.PAUSE}
    assert change_rows(decisions) == {(B, GLOBAL_SCOPE, action, 2) for action in PAUSE}
    net.tell(*decisions)
    for _ in range(3):
        assert net.view().decisions == ()
    paused(net.chains[A], now=False, time=10**10)
    decisions = net.view().decisions
    assert change_rows(decisions) == {
        (B, GLOBAL_SCOPE, a, 0) for a in PAUSE - {int(RestrictedAction.LIQUIDATE)}
    }
    board = board_of(net)
    level, whys = allowed(board, RestrictedAction.LIQUIDATE, [])
    assert level == BreakerLevel.STOP
    assert "repaired" in whys[0]
    net.tell(*decisions)
    grace = net.parameters.breakers.grace_s
    assert net.view(skip=2 * (grace - 5)).decisions == ()
    decisions = net.view(skip=20).decisions
    assert change_rows(decisions) == {(B, GLOBAL_SCOPE, int(RestrictedAction.LIQUIDATE), 0)}
    assert net.rules_of() == set()


def test_in_version_6_a_pause_of_a_non_hub_chain_stays_local() -> None:
    net = env(SIXTH_NETWORK)
    paused(net.chains[B])
    paused(net.chains[B], ETH)
    assert net.view().decisions == ()  # B enforces it itself, and A is not affected
    board = board_of(net)
    assert [(trip.rule, trip.scope) for trip in board] == [(TripRule.PAUSE, chain_scope(B))]
    paused(net.chains[A], ETH)
    assert change_rows(net.view().decisions) == {(B, ETH, action, 2) for action in PAUSE}


def full_env(network: NetworkSpec = NETWORK, **limits: Any) -> ClearingEnv:
    """Return a model with the breaker rule and the rules that it restricts."""
    base = never_stale_parameters()
    parameters = replace(base, breakers=replace(base.breakers, **limits))
    rules = (BreakerRule(), ReleaseRule(), CreditRule(), AwardRule())
    net = ClearingEnv(rules=rules, network=network, parameters=parameters)
    net.deposit(ALICE, A, 10_000 * USD)
    net.deposit(INSURANCE, A, 10_000 * USD)
    net.view()
    return net


def kinds(net: ClearingEnv) -> set[str]:
    return {decision.kind for decision in net.snapshot.decisions}


def test_nothing_is_granted_on_a_paused_chain_until_its_pause_ends() -> None:
    net = full_env()
    for chain in (A, B):
        paused(net.chains[chain], time=GENESIS_MS // 1000 + 40)
    net.request_withdraw(ALICE, A, USD)
    net.request_credit(ALICE, 100 * USD)
    for _ in range(3):
        net.view()
        assert not kinds(net) & {"Release", "Credit"}
    net.view(skip=80)
    assert {"Release", "Credit"} <= kinds(net)


def test_a_quorum_extends_a_pause_on_the_chain_until_it_withdraws_its_approval() -> None:
    net = env()
    paused(net.chains[B], time=GENESIS_MS // 1000 + 40)
    net.approvals = {approvals.pause(B)}
    decisions = net.view().decisions
    assert change_rows(decisions) == {(B, GLOBAL_SCOPE, action, 2) for action in range(3)}
    net.tell(*decisions)
    assert (net.view(skip=200).decisions, net.rules_of()) == ((), {TripRule.MEMBERS})
    net.approvals = set()
    assert change_rows(net.view().decisions) == {(B, GLOBAL_SCOPE, at, 0) for at in range(3)}


@pytest.mark.parametrize("by_members", [False, True])
def test_a_pause_stops_no_liquidation_task(by_members: bool) -> None:
    net = full_env()
    net.chains[B].set_position(ALICE, ETH, 10 * UNIT, -29_900 * USD)
    for chain in (A, B):
        paused(net.chains[chain], time=10**10)
    net.approvals = {approvals.pause(chain) for chain in (A, B) if by_members}
    net.view()
    assert net.competition.tasks


def test_in_version_6_no_liquidation_task_is_created_during_a_grace_period() -> None:
    until = GENESIS_MS // 1000 + 40
    for liquidate_at, tasks in ((until, False), (1, True)):
        net = full_env(SIXTH_NETWORK)
        net.chains[B].set_position(ALICE, ETH, 10 * UNIT, -29_900 * USD)
        paused(net.chains[B], now=False, time=liquidate_at)
        net.view()
        assert bool(net.competition.tasks) == tasks
    while net.chains[B].now < 39:
        net.view()
    net.view()
    assert net.competition.tasks


# --- cascades -------------------------------------------------------------------------------------


def test_bad_debt_under_a_stress_scenario_is_compared_with_the_insurance_fund() -> None:
    for fund, begin, tripped in ((10_000, 0, False), (10, 0, True), (10, 10**12, False)):
        net = full_env(bad_debt_begin=begin)
        net.chains[A].set_balance(INSURANCE, net.token(A), fund * USD)
        net.chains[B].set_position(ALICE, ETH, 100 * UNIT, -209_000 * USD)  # 1,000 left
        net.view()
        board = board_of(net)
        assert [trip.rule for trip in board] == [TripRule.CASCADE] * tripped
        assert not tripped or "bad debt" in board[0].why


def test_the_slow_level_reduces_credit_but_no_liquidation() -> None:
    largest = {}
    for slowed in (False, True):
        net = full_env(cascade_ppm=10**12, insurance_ppm=10**12)
        if slowed:
            for action in (RestrictedAction.INCREASE, RestrictedAction.LIQUIDATE):
                graded(net.chains[B], GLOBAL_SCOPE, int(action), int(BreakerLevel.SLOW), 1, 0)
        low, high = 0, 10_000
        while high - low > 1:  # binary search for the largest credit that is granted
            asked = (low + high) // 2
            one = deepcopy(net)
            one.request_credit(ALICE, asked * USD)
            one.view()
            low, high = (asked, high) if "Credit" in kinds(one) else (low, asked)
        net.chains[B].set_position(ALICE, ETH, 5_000 * UNIT, -10_009_900 * USD)
        net.view()
        (task,) = net.competition.tasks
        largest[slowed] = (low, task.value)
    assert largest[True][0] < largest[False][0]
    assert largest[True][1] == largest[False][1]


def test_a_price_far_from_its_mean_blocks_accounts_exposed_to_it() -> None:
    net = full_env()
    net.deposit(trader(2), A, 500 * USD)
    net.chains[B].set_position(ALICE, ETH, UNIT, -2_000 * USD)
    for _ in range(5):
        net.view(skip=20)
    net.prices[ETH] = net.prices[ETH] * 120 // 100  # what a manipulator would withdraw against
    net.request_withdraw(ALICE, A, 4_000 * USD)  # 6,000 left, three times the position is 7,200
    net.request_withdraw(trader(2), A, 100 * USD)
    decisions = [net.view(skip=20)]
    decisions += [net.view() for _ in range(3)]
    released = {fields(d)[0] for one in decisions for d in one.decisions if d.kind == "Release"}
    assert released == {trader(2)}  # it has no position, so the price does not matter
    net.request_credit(ALICE, 10 * USD)
    net.view()
    assert "Credit" not in kinds(net)
    net.prices[ETH] = net.prices[ETH] * 100 // 120
    net.elapse(2 * MIN_LIFETIME_S)  # the undelivered stop expires
    net.pass_views(60)
    assert ALICE in {fields(d)[0] for d in net.sealed if d.kind == "Release"}


# --- halted and stale chains -------------------------------------------------------------------


def test_collateral_on_a_halted_chain_does_not_count_elsewhere() -> None:
    for cursed in (False, True):
        net = full_env()
        net.deposit(trader(3), B, 10_000 * USD)  # this deposit may have been reorged away
        net.deposit(trader(3), A, 50 * USD)
        net.chains[A].set_position(trader(3), ETH, UNIT // 100, -20 * USD)
        net.view()
        if cursed:
            set_signing(net.chains[B], BreakerLevel.CURSED)
        net.request_withdraw(trader(3), A, 49 * USD)
        net.request_credit(trader(3), 100 * USD, A)
        net.request_withdraw(ALICE, A, USD)
        net.view()
        served = {fields(d)[0] for d in net.snapshot.decisions if d.kind in ("Credit", "Release")}
        assert served == ({ALICE} if cursed else {ALICE, trader(3)})


def test_a_gain_on_a_halted_chain_does_not_count_elsewhere() -> None:
    for cursed in (False, True):
        net = full_env(cascade_ppm=10**12)
        net.fund_pools()
        net.deposit(trader(3), A, 1_000 * USD)
        net.chains[B].set_position(trader(3), ETH, UNIT, -1_000 * USD)  # a gain of 1,000 there
        net.view()
        if cursed:
            set_signing(net.chains[B], BreakerLevel.CURSED)
        net.request_withdraw(trader(3), A, 900 * USD)
        net.view()
        assert ("Release" in kinds(net)) != cursed
        if cursed:  # collateral on the healthy chain still backs the position
            net.request_withdraw(trader(3), A, 100 * USD)
            net.view()
            assert "Release" in kinds(net)


def test_collateral_on_a_chain_past_the_hard_age_limit_does_not_count_elsewhere() -> None:
    for hard, given in ((10**9, True), (60, False)):
        net = full_env(state_hard_age_s=hard)
        net.deposit(trader(3), A, 10_000 * USD)
        net.view()
        for _ in range(70):
            net.chains[B].mine()
        net.request_credit(trader(3), 100 * USD)
        net.chains[B].mine()
        net.view(mine=False, skip=140)
        assert ("Credit" in kinds(net)) == given


def test_no_pnl_is_settled_while_a_chain_is_halted() -> None:
    net = ClearingEnv(rules=(BreakerRule(), TransferRule()), parameters=never_stale_parameters())
    net.deposit(ALICE, A, 100 * USD)
    net.chains[B].add_realised(ALICE, -50 * USD)
    net.chains[B].add_realised(HOUSE, 50 * USD)
    set_signing(net.chains[A], BreakerLevel.CURSED)
    for _ in range(8):
        assert net.view().decisions == ()
    set_signing(net.chains[A], BreakerLevel.CLOSED)
    net.pass_views(8)
    assert [decision.kind for decision in net.sealed].count("Transfer") == 1


# --- outflow limits ----------------------------------------------------------------------------


def drained_env(left_ppm: int, **limits: Any) -> ClearingEnv:
    """Return a model in which only `left_ppm` of a large vault's balance remains."""
    net = full_env(**limits)
    token = net.token(A)
    for i in range(10):
        net.deposit(trader(50 + i), A, 100_000 * USD)
    net.view()
    net.view(skip=2 * net.parameters.breakers.outflow_window_s)
    for i in range(10):
        net.chains[A].set_balance(trader(50 + i), token, 100_000 * left_ppm)
    net.request_withdraw(trader(50), A, USD)
    net.view()
    return net


def test_excessive_outflow_stops_withdrawals_of_the_token_until_the_window_ends() -> None:
    net = drained_env(600_000)
    scope = net.token(A).rjust(32, b"\0")
    board = board_of(net)
    assert [(trip.rule, trip.scope) for trip in board] == [(TripRule.OUTFLOW, scope)]
    assert "are left" in board[0].why
    changes = tuple(d for d in net.snapshot.decisions if d.kind == "BreakerChange")
    assert change_rows(changes) == {
        (A, scope, int(RestrictedAction.WITHDRAW), 2)
    }  # no other chain has the token
    assert "Release" not in kinds(net)
    for decision in changes:
        action, level, nonce, until = fields(decision)[1:]
        net.chains[A].use("Breaker", decision.leaf)
        graded(net.chains[A], scope, action, level, nonce, until)
    net.deposit(trader(49), A, 10**6 * USD)  # new deposits do not reset the breaker early
    net.view(skip=20)
    assert "Release" not in kinds(net)
    net.view(skip=2 * net.parameters.breakers.outflow_window_s)
    assert board_of(net) == ()
    released = tuple(d for d in net.snapshot.decisions if d.kind == "BreakerChange")
    assert change_rows(released) == {(A, scope, int(RestrictedAction.WITHDRAW), 0)}


@pytest.mark.parametrize(
    ("left_ppm", "limits"), [(710_000, {}), (0, {"outflow_begin": 2_000_000 * USD})]
)
def test_outflow_within_the_limit_trips_nothing(left_ppm: int, limits: dict[str, int]) -> None:
    net = drained_env(left_ppm, **limits)
    assert board_of(net) == ()


def test_withdrawing_and_redepositing_does_not_use_up_the_outflow_limit() -> None:
    net = full_env()
    token = net.token(A)
    net.deposit(trader(50), A, 1_000_000 * USD)
    net.view()
    net.view(skip=2 * net.parameters.breakers.outflow_window_s)
    for _ in range(20):
        for amount in (750_000, 1_000_000):
            net.chains[A].set_balance(trader(50), token, amount * USD)
            net.view()
            assert board_of(net) == ()


def test_breaker_state_of_the_first_release_round_trips() -> None:
    raw = msgpack.packb([[], [[ETH, [[1, 2]]]], [[A, [[3, b"x"]]]], []])
    memory = decode(raw)
    assert memory == BreakerMemory(samples={ETH: ((1, 2),)}, cuts={A: ((3, b"x"),)})
    assert memory.encode() == raw


def test_forged_stops_of_invented_scopes_delay_no_reset_of_a_market() -> None:
    net = BreakerEnv(rules=(BreakerRule(),), parameters=never_stale_parameters())
    stop = (int(RestrictedAction.LIQUIDATE), int(BreakerLevel.STOP), 1, 0)
    for scope in range(1, 300):
        graded(net.chains[A], scope.to_bytes(32, "big"), *stop)
    assert sum(len(net.view().decisions) for _ in range(3)) == 64
    graded(net.chains[B], ETH, *stop)
    assert change_rows(net.view().decisions) == {(B, ETH, stop[0], 0)}
