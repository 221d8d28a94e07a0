"""Exact cases of when a flow commits or aborts, and of which payers lose their deposits."""

from dataclasses import replace

import pytest

from keeper.contracts.records.escrow import PAID_TOPIC, SETTLED_TOPIC, Flow, FlowTerms
from keeper.contracts.records.perps import CREDIT_SET_TOPIC
from keeper.margin.breaker import RestrictedAction
from keeper.snapshot import dust
from keeper.snapshot.flow_state import FlowRow, FlowState
from keeper.snapshot.forgery import Forgery, SealEffect
from keeper.snapshot.settlement import flow as flow_rule
from keeper.snapshot.settlement import flow_sample
from keeper.snapshot.settlement.flow import ABORT, COMMIT, FlowRule
from tests.support.models.clearing import (
    BTC,
    ETH,
    HOUSE,
    UNIT,
    USD,
    USDC,
    A,
    B,
    address,
    trader,
)
from tests.support.models.logged_context import (
    BONDED,
    DAY,
    EPOCH,
    HOUR,
    NOW,
    balance,
    closing,
    context,
    decision,
    halted,
    log,
    opening,
    payment,
    position,
    prepared,
    priced,
)
from tests.support.models.orders import CURRENT, OUTSIDER, USER

ACCOUNT = CURRENT.account(USER)
SWAP = payment(A, OUTSIDER), payment(B, USER)
COMMITS, ABORTS, WAITS = [(COMMIT, 0)], [(ABORT, 0)], []


def flow_of(legs=SWAP, epoch=EPOCH, number=0, arm_by=NOW - 100):
    """Return a flow whose legs must be locked by `NOW`."""
    return Flow.of(CURRENT.id, FlowTerms(epoch, number, arm_by, NOW), legs)


def derive(*logs, state=None, **view):
    encoded, decisions = FlowRule().derive(context(*logs, **view), (state or FlowState()).encode())
    return FlowState.decode(encoded), decisions


def outcomes(*logs, **view):
    return [(row.outcome, row.late) for row in derive(*logs, **view)[0].rows]


@pytest.mark.parametrize(
    ("stages", "view", "expected"),
    [
        ("LL", {}, COMMITS),
        ("LL", {"now": NOW + 3 * DAY}, COMMITS),
        ("LL", {"now_ms": (NOW + 3 * DAY) * 1000 + 1}, ABORTS),
        ("LP", {}, WAITS),
        ("LP", {"times": {A: NOW + 1, B: NOW}}, WAITS),
        ("LP", {"times": {A: NOW, B: NOW + 1}}, [(ABORT, 0b10)]),
        ("PL", {"now": NOW + 1}, [(ABORT, 0b01)]),
        ("PP", {"now": NOW + 1}, ABORTS),
        # An absent leg has only until the deadline for deposits, on every chain.
        ("L-", {"times": {A: NOW - 100, B: NOW}}, WAITS),
        ("L-", {"times": {A: NOW}}, WAITS),
        ("L-", {"now": NOW - 99}, ABORTS),
        ("-L", {"now": NOW - 99}, ABORTS),
        # The chains have stalled, so no payer is known to be late.
        ("LP", {"now_ms": (NOW + HOUR) * 1000}, WAITS),
        ("LP", {"now_ms": (NOW + HOUR) * 1000 + 1}, ABORTS),
        ("LL", halted(B), WAITS),
        ("LL", halted(B) | {"now": NOW + 1}, ABORTS),
        ("LL", halted(B) | {"now_ms": (NOW + HOUR) * 1000}, WAITS),
        ("LL", halted(B) | {"now_ms": (NOW + HOUR) * 1000 + 1}, ABORTS),
    ],
)
def test_the_outcome_follows_from_the_legs_and_the_clocks(stages, view, expected):
    assert outcomes(*prepared(flow_of(), stages), **view) == expected


@pytest.mark.parametrize(
    ("age", "expected"), [(-1, ABORTS), (0, COMMITS), (1, COMMITS), (2, ABORTS)]
)
def test_only_a_flow_of_this_or_the_previous_epoch_commits(age, expected):
    assert outcomes(*prepared(flow_of(epoch=EPOCH - age), "LL")) == expected


@pytest.mark.parametrize("stages", ["LP", "L-"])
@pytest.mark.parametrize(("now", "expected"), [(NOW, WAITS), (NOW + 1, ABORTS)])
def test_a_flow_without_deposits_has_one_deadline_and_no_late_payer(stages, now, expected):
    assert outcomes(*prepared(flow_of(arm_by=0), stages), now=now) == expected


@pytest.mark.parametrize(("stages", "late"), [("LPPP", 0b1010), ("LLPP", 0b1100), ("LLP-", 0)])
def test_a_leg_is_late_only_if_all_are_pledged_and_another_payer_has_locked(stages, late):
    assert outcomes(*prepared(flow_of(SWAP * 2), stages), now=NOW + 1) == [(ABORT, late)]


def test_a_flow_whose_leg_has_escaped_aborts_on_the_other_chain():
    flow = flow_of()
    _, decisions = derive(*prepared(flow, "LL"), log(A, "Escrow", (PAID_TOPIC, flow.id, 0), 0))
    assert [(sent.chain, sent.fields) for sent in decisions] == [(B, (flow.id, ABORT, 0))]


@pytest.mark.parametrize("recorded", [(COMMIT, 0), (ABORT, 2)])
@pytest.mark.parametrize(("forged_on", "repeats"), [(B, True), (A, False)])
def test_a_recorded_outcome_is_repeated_unless_it_may_be_forged(recorded, forged_on, repeats):
    flow = flow_of()
    effect = SealEffect(forged_on, address(forged_on, "Escrow"), b"", b"", EPOCH, b"", b"", 0)
    logs = *prepared(flow, "LL"), log(A, "Escrow", (SETTLED_TOPIC, flow.id), *recorded)
    view = {"forgery": Forgery((effect,)), **halted(B)}
    assert outcomes(*logs, **view) == [recorded] * repeats


def test_an_outcome_is_sent_unchanged_until_every_chain_has_recorded_it():
    flow = flow_of()
    logs, state = prepared(flow, "LL"), FlowState((FlowRow(flow.id, ABORT, 2),))
    _, (first, second) = derive(*logs, state=state)
    assert (first.key, first.fields) == (A.to_bytes(8) + flow.id, (flow.id, ABORT, 2))
    assert derive(*logs, state=state, outstanding=(first,)) == (state, (second,))
    settled = [log(chain, "Escrow", (SETTLED_TOPIC, flow.id), ABORT, 2) for chain in (A, B)]
    assert derive(*logs, settled[1], state=state) == (state, (first,))
    assert derive(*logs, *settled, state=state) == (FlowState(), ())


@pytest.mark.parametrize(
    ("stored", "new", "expected"),
    [
        ("", "AAAAA", "AAA"),
        ("AC", "AAAA", "AAAC"),
        ("CCC", "AAAA", "AAACCC"),
        ("", "CCCAAAA", "AAACCC"),
        ("AAAA", "A", "AAAA"),
        ("AAA", "CCCCC", "AAACCCC"),
    ],
)
def test_aborts_get_three_of_seven_places(monkeypatch, stored, new, expected):
    monkeypatch.setattr(flow_rule, "MAX_FLOWS", 7)
    kinds, logs, rows = {"A": ABORT, "C": COMMIT}, [], []
    for number, kind in enumerate(stored + new):
        flow = flow_of(SWAP[:1], EPOCH if kind == "C" else 0, number)
        logs += prepared(flow, "L")
        rows.append(FlowRow(flow.id, kinds[kind]))
    found = outcomes(*logs, state=FlowState(tuple(rows[: len(stored)])))
    assert sorted(found, reverse=True) == [(kinds[kind], 0) for kind in expected]


@pytest.mark.parametrize(
    ("changes", "view", "late"),
    [
        ({}, {}, 0b110),
        ({}, {"prices": priced(stale=ETH)}, 0b010),
        ({}, halted(B, RestrictedAction.INCREASE), 0b010),
        ({"vault": b"\xff" * 20}, {"prices": priced(stale=ETH)}, 0b110),
        ({"vault": bytes(20)}, {"prices": priced(stale=ETH)}, 0b110),
        ({"market": BTC}, {}, 0b110),
    ],
)
def test_an_opening_that_the_venue_blocks_is_not_late(changes, view, late):
    flow = flow_of([*SWAP, replace(opening(USER, UNIT), **changes)])
    assert outcomes(*prepared(flow, "LPP"), now=NOW + 1, **view) == [(ABORT, late)]


@pytest.mark.parametrize(
    ("left", "liquidated", "late"),
    [(99, ACCOUNT, 0), (100, ACCOUNT, 2), (101, ACCOUNT, 2), (99, trader(0), 2)],
)
def test_a_close_of_100_is_not_late_if_a_liquidation_left_less(left, liquidated, late):
    logs = *prepared(flow_of([SWAP[0], closing(USER, 100)]), "LP"), position(ACCOUNT, left)
    executed = (
        decision("Award", B, b"", liquidated, b"", ETH),
        decision("Credit", B),
        decision("Attestation", B),
    )
    state, _ = derive(*logs, executed=executed)
    assert bool(state.liquidated) == (not late)
    assert outcomes(*logs, state=state, now=NOW + 1) == [(ABORT, late)]
    assert derive(state=state)[0] == FlowState()


@pytest.mark.parametrize(
    ("credit", "view", "expected", "committed"),
    [
        (9_000 * USD, {}, COMMITS, [True]),  # the pool has 10,000, and the opening risks 1,000
        (9_000 * USD + 1, {"now": NOW + HOUR}, WAITS, [False]),
        (9_000 * USD + 1, {"now": NOW + HOUR + 1}, ABORTS, []),
        (0, {"prices": priced(stale=ETH)}, WAITS, []),
        (0, {"state": FlowState(windows=((B, ETH, NOW // 30, 10**7 * USD),))}, WAITS, []),
    ],
)
def test_an_opening_commits_once_the_pool_and_the_window_have_room(
    credit, view, expected, committed
):
    pool = (
        BONDED,
        balance(HOUSE, 10_000 * USD, B),
        log(B, "Perps", (CREDIT_SET_TOPIC, HOUSE), credit, 1, NOW + DAY),
    )
    state, _ = derive(*prepared(flow_of([opening(USER, UNIT)]), "L"), *pool, **view)
    assert [(row.outcome, row.late) for row in state.rows] == expected
    assert [held.committed for held in state.openings] == committed


def test_the_largest_flow_is_evaluated_first(monkeypatch):
    monkeypatch.setattr(flow_rule, "MAX_EVALUATED_FLOWS", 1)
    flows = [flow_of([payment(B, USER, dollars * USD)]) for dollars in (98, 99, 100)]
    states = {dust.STATE_KEY: dust.DustFilter({USDC: USD}, 0).encode()}
    state, _ = derive(*(prepared(flow, "L")[0] for flow in flows), previous_states=states)
    assert state.rows == (FlowRow(flows[2].id, COMMIT),)


def test_a_flow_with_a_held_opening_is_read_outside_the_sample(monkeypatch):
    logs = *prepared(flow_of([opening(USER, UNIT)]), "L"), BONDED, balance(HOUSE, 10_000 * USD, B)
    state, _ = derive(*logs, log(B, "Perps", (CREDIT_SET_TOPIC, HOUSE), 10_000 * USD, 1, NOW))
    monkeypatch.setattr(flow_sample, "SAMPLE", 0)
    assert (outcomes(*logs), outcomes(*logs, state=state)) == (WAITS, COMMITS)


def test_a_recorded_late_leg_is_not_excused_on_another_chain():
    flow = flow_of([SWAP[0], opening(USER, UNIT)])
    logs = *prepared(flow, "LP"), log(A, "Escrow", (SETTLED_TOPIC, flow.id), ABORT, 2)
    assert outcomes(*logs, prices=priced(stale=ETH)) == [(ABORT, 2)]


def test_outcomes_that_do_not_fit_into_a_view_follow_in_the_next():
    logs = [event for number in range(17) for event in prepared(flow_of(number=number), "LL")]
    state, first = derive(*logs)
    _, second = derive(*logs, state=state, outstanding=first)
    assert (len(first), len(second)) == (32, 2)
