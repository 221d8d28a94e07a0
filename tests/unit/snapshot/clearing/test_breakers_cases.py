"""Exact cases of the levels that are sent to the chains, and of those that the rules apply."""

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import symbol
from keeper.margin.breaker import (
    GLOBAL_SCOPE,
    LEVELS_BY_RULE,
    BreakerLevel,
    RestrictedAction,
    Trip,
    TripRule,
    chain_scope,
)
from keeper.margin.cover import PoolCover
from keeper.settings.parameters.capacity import queue_size
from keeper.snapshot.breaker_levels import level, reliable_legs, slowed, stopped, usable_chains
from keeper.snapshot.clearing.breakers import BreakerMemory, BreakerRule, decode, is_cursed
from keeper.snapshot.clearing.outflow import token_scope
from keeper.snapshot.decision_fields import BreakerChangeFields, fields_of
from keeper.snapshot.decisions import MAX_NONCE
from tests.support.models.clearing import ETH, SIXTH_NETWORK, UNIT, USD, USDC, A, B
from tests.support.models.clearing_scene import ALICE, BITCOIN, NOW, Scene, token

CLOSED, SLOW, STOP, CURSED = BreakerLevel
WITHDRAW, SIGN = RestrictedAction.WITHDRAW, RestrictedAction.SIGN
DAY_S = 86_400
PAUSE = "Breaker.PauseChanged(bytes32,bool,uint64)"


def derive(scene, *trips, **memory):
    """Return the next state and the changes, given the rule and scope of each tripped breaker."""
    board = tuple(
        Trip(rule, scope, LEVELS_BY_RULE[rule], NOW, 0 if rule is TripRule.CURSE else NOW + 99, "")
        for rule, scope in trips
    )
    return BreakerRule().derive(scene.context(), BreakerMemory(board, **memory).encode())


@pytest.mark.parametrize(
    ("is_tripped", "on_chain", "left_s", "in_flight", "sealed", "change"),
    [
        (True, CLOSED, 0, [], 0, (STOP, 8)),
        (True, STOP, DAY_S // 2, [], 0, None),
        (True, STOP, DAY_S, [], 7, None),
        (True, STOP, DAY_S // 2 - 1, [], 0, (STOP, 8)),
        (True, SLOW, DAY_S, [], 0, (STOP, 8)),
        (True, CURSED, 0, [], 0, None),
        (True, CLOSED, 0, [(CLOSED, 8), (STOP, 9)], 0, None),
        (True, CLOSED, 0, [(SLOW, 9), (STOP, 8)], 0, (STOP, 10)),
        (False, STOP, 0, [], 0, (CLOSED, 8)),
        (False, STOP, -1, [], 0, None),
        (False, STOP, 9, [(STOP, 8)], 0, None),
        (False, CLOSED, 0, [], 9, (CLOSED, 10)),  # supersedes an undelivered change
        (False, CLOSED, 0, [], 6, None),
        (True, CLOSED, 0, [], MAX_NONCE, None),
    ],
)
def test_a_chain_is_sent_a_level_that_it_lacks_or_that_expires_in_half_a_day(
    scene, is_tripped, on_chain, left_s, in_flight, sealed, change
):
    scope = token_scope(token(scene.here))
    scene.restrict(WITHDRAW, on_chain, scope, NOW + left_s)
    scene.send("BreakerChange", scope, WITHDRAW, STOP, 99, 0, chain=scene.other)
    scene.send_release(ALICE, 1)
    for sent, nonce in in_flight:
        scene.send("BreakerChange", scope, WITHDRAW, sent, nonce, 0)
    trips = [(TripRule.OUTFLOW, scope)] if is_tripped else []
    _, changes = derive(scene, *trips, sealed={(scene.here, (scope, 2)): sealed})
    until = NOW + DAY_S if is_tripped else 0
    assert [(sent.fields, sent.expiry) for sent in changes] == (
        [((scope, WITHDRAW, *change, until), NOW + 120)] if change else []
    )


def test_a_first_change_that_was_never_delivered_is_superseded(scene):
    scope = token_scope(token(scene.here))
    state, (first,) = derive(scene, (TripRule.OUTFLOW, scope))
    _, (second,) = derive(scene, sealed=decode(state).sealed)
    assert (first.fields[2:4], second.fields[2:4]) == ((STOP, 1), (CLOSED, 2))
    scene.outstanding.append(first)
    assert not derive(scene, (TripRule.OUTFLOW, scope))[1]


@pytest.mark.parametrize(
    ("signing", "undelivered", "count", "stays"),
    [
        (None, None, 6, True),
        (CURSED, None, 0, True),
        (CURSED, WITHDRAW, 1, True),
        (CLOSED, None, 0, False),
        (CLOSED, SIGN, 6, True),
        (CLOSED, WITHDRAW, 0, False),
    ],
)
def test_a_curse_is_sent_until_it_arrives_and_ends_when_governance_lifts_it(
    scene, signing, undelivered, count, stays
):
    if signing is not None:
        scene.restrict(SIGN, signing)
    if signing == CLOSED:
        scene.send("BreakerChange", GLOBAL_SCOPE, 0, STOP, 1, 0)
    scene.send_release(ALICE, 1)
    sealed = {(scene.here, (GLOBAL_SCOPE, int(undelivered))): 8} if undelivered else {}
    state, changes = derive(scene, (TripRule.CURSE, chain_scope(scene.here)), sealed=sealed)
    curses = [
        change for change in changes if fields_of(change, BreakerChangeFields).level == CURSED
    ]
    assert [(curse.chain, curse.expiry) for curse in curses] == [(scene.here, 0)] * count
    assert [is_cursed({"breakers": state}, chain) for chain in (scene.here, scene.other)] == [
        stays,
        False,
    ]


def test_the_hub_records_the_curse_of_a_chain_without_contracts(scene):
    scene.add_bitcoin()
    state, changes = derive(scene, (TripRule.CURSE, chain_scope(BITCOIN)))
    assert [(change.chain, change.fields) for change in changes] == [
        (A, (chain_scope(BITCOIN), SIGN, CURSED, 1, 0))
    ]
    assert BITCOIN not in usable_chains(BreakerRule().for_later_rules(scene.context(), state))


def test_only_a_curse_without_a_place_is_remembered_as_undelivered():
    scene = Scene()
    for chain in (A, B):
        for _ in range(queue_size(scene.parameters, "BreakerChange", chain)):
            scene.send("BreakerChange", ETH, 0, CLOSED, 1, 0, chain=chain)
    state, changes = derive(scene, (TripRule.CURSE, chain_scope(B)), (TripRule.OUTFLOW, ETH))
    assert (changes, len(decode(state).sealed)) == ((), 6)


@pytest.mark.parametrize(("free", "count"), [(70, 7), (64, 3)])
def test_resets_of_unknown_scopes_leave_64_places_free(free, count):
    scene = Scene()
    for _ in range(queue_size(scene.parameters, "BreakerChange", B) - free):
        scene.send("BreakerChange", ETH, 0, CLOSED, 1, 0)
    for scope in (token_scope(token(B)), *(symbol(name) for name in "VWXYZ")):
        scene.restrict(WITHDRAW, scope=scope)
    assert len(derive(scene, (TripRule.OUTFLOW, symbol("U")))[1]) == count


def test_no_pause_of_the_governor_is_sent_to_another_chain(scene):
    scene.log(PAUSE, [GLOBAL_SCOPE], True, NOW + 1)
    state, changes = derive(scene)
    assert [(trip.scope, trip.until) for trip in decode(state).board] == [
        (chain_scope(scene.here), NOW + 1)
    ]
    assert not changes


@pytest.mark.parametrize(
    ("is_paused", "left_s", "withdraw"), [(True, 1, STOP), (True, 0, CLOSED), (False, 1, CLOSED)]
)
def test_a_pause_ends_on_time_and_stops_no_liquidation(scene, is_paused, left_s, withdraw):
    scene.log(PAUSE, [GLOBAL_SCOPE], is_paused, NOW + left_s)
    scene.cut_times[scene.here] = NOW - 900  # the end does not wait for finality
    assert level(scene.context(), WITHDRAW, scene.here) == withdraw
    assert level(scene.context(), RestrictedAction.LIQUIDATE, scene.here) == CLOSED


def test_in_version_6_only_the_hubs_pause_is_sent_to_the_other_chain(scene):
    scene.network = SIXTH_NETWORK
    scene.log(PAUSE, [GLOBAL_SCOPE], True, 0)
    assert {change.chain for change in derive(scene)[1]} == ({B} if scene.here == A else set())


@pytest.mark.parametrize("last", [999, 1_000])
def test_the_last_32_cut_blocks_are_remembered_once(last):
    state, _ = derive(
        Scene(), cuts={A: tuple((number, bytes(32)) for number in range(960, last + 1))}
    )
    assert [number for number, _ in decode(state).cuts[A]] == list(range(969, 1_001))


@pytest.mark.parametrize(
    ("on_chain", "until", "sent", "expected"),
    [
        (SLOW, 0, CLOSED, SLOW),
        (STOP, NOW, SLOW, STOP),
        (STOP, NOW + 1, SLOW, STOP),
        (STOP, NOW - 1, CLOSED, CLOSED),
        (SLOW, 0, CURSED, CURSED),
        (9, 0, CLOSED, CLOSED),
    ],
)
def test_the_stricter_of_the_contracts_level_and_a_change_in_flight_applies(
    scene, on_chain, until, sent, expected
):
    scene.restrict(WITHDRAW, on_chain, until=until)
    for action in RestrictedAction:
        scene.send(
            "BreakerChange", GLOBAL_SCOPE, int(action), sent if action == WITHDRAW else CURSED, 8, 0
        )
    scene.send("BreakerChange", ETH, WITHDRAW, CURSED, 8, 0)
    scene.send("BreakerChange", GLOBAL_SCOPE, WITHDRAW, CURSED, 8, 0, chain=scene.other)
    question = scene.context(), WITHDRAW, scene.spec.id
    assert (level(*question), slowed(*question), stopped(*question)) == (
        expected,
        expected == SLOW,
        expected in (STOP, CURSED),
    )


@pytest.mark.parametrize(
    ("is_paused", "grace_s", "levels"),
    [
        (True, 0, [STOP, STOP]),
        (False, 1, [CLOSED, STOP]),
        (False, 0, [CLOSED, CLOSED]),
        (False, -1, [CLOSED, CLOSED]),
    ],
)
def test_in_version_6_liquidations_resume_after_a_grace_period(scene, is_paused, grace_s, levels):
    scene.network = SIXTH_NETWORK
    scene.log(PAUSE, [GLOBAL_SCOPE], is_paused, NOW + grace_s)
    assert [
        level(scene.context(), action, scene.here)
        for action in (WITHDRAW, RestrictedAction.LIQUIDATE)
    ] == levels


@pytest.mark.parametrize(
    ("age_s", "signing", "equity"), [(600, CLOSED, 123), (601, CLOSED, -7), (0, CURSED, -7)]
)
def test_only_debts_count_on_an_old_or_cursed_chain(scene, age_s, signing, equity):
    scene.cut_times[scene.here] -= age_s
    scene.restrict(SIGN, signing)
    scene.hold(scene.pool, USD)
    scene.hold(ALICE, 100)
    scene.position(ALICE, UNIT, 30)
    context, debt = scene.context(), Leg(scene.here, scene.vault, USDC, LegKind.DEBT, 7)
    legs = reliable_legs(context, context.engine, [*context.legs[ALICE], debt])
    assert context.engine.margin(context.engine.rows(legs)).equity == equity


@pytest.mark.parametrize(
    ("tokens", "has_cover", "equity"), [(29, False, 100), (30, False, 130), (29, True, 130)]
)
def test_a_gain_at_an_insolvent_pool_is_dropped_whole_only_without_a_cover(
    scene, tokens, has_cover, equity
):
    scene.hold(scene.pool, tokens)
    scene.hold(ALICE, 100)
    scene.position(ALICE, UNIT, 30)
    context = scene.context(covers={scene.here: PoolCover(-1, 0)} if has_cover else {})
    legs = reliable_legs(context, context.engine, context.legs[ALICE])
    assert context.engine.margin(context.engine.rows(legs)).equity == equity


def test_a_curse_that_arrived_for_one_action_is_sent_for_the_other_five(scene):
    scene.restrict(min(RestrictedAction), CURSED)
    _, changes = derive(scene, (TripRule.CURSE, chain_scope(scene.here)))
    assert [fields_of(change, BreakerChangeFields).action for change in changes] == sorted(
        RestrictedAction
    )[1:]


def test_a_chain_without_a_cut_is_sent_no_level(scene):
    del scene.cut_times[scene.other]
    assert [change.chain for change in derive(scene, (TripRule.OUTFLOW, ETH))[1]] == [scene.here]
