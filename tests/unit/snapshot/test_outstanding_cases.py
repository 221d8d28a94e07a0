"""Exact cases of when a decision leaves the decisions in flight, and when it is repeated."""

from types import SimpleNamespace

import pytest

from keeper.contracts.leaves import BREAKER_CHANGE, CREDIT_LEAF, FLOW_OUTCOME
from keeper.contracts.records.positions import pool_account
from keeper.snapshot.decisions import Decision
from keeper.snapshot.outstanding import (
    REPEAT_VIEWS,
    decisions_to_repeat,
    is_expired,
    is_used,
    still_outstanding,
)
from tests.support.models.clearing import (
    ETH,
    NETWORK,
    A,
    B,
    trader,
)
from tests.support.models.clearing_scene import ALICE, NOW, Scene


@pytest.mark.parametrize(
    ("expiry", "clocks", "expected"),
    [
        (0, {B: 9}, False),
        (1, {B: 9}, True),
        (9, {B: 9}, False),
        (10, {B: 9}, False),
        (1, {}, False),
    ],
)
def test_a_decision_expires_after_its_last_second(expiry, clocks, expected):
    assert is_expired(Scene().send_release(ALICE, 1, expiry=expiry), clocks) == expected


@pytest.mark.parametrize(
    ("logged", "used"),
    [(499, [False, False, True]), (500, [True, True, False]), (501, [True, True, True])],
)
def test_credits_and_heartbeats_end_with_a_newer_one_and_challenges_with_their_exit(logged, used):
    scene = Scene()
    scene.send("Credit", ALICE, 1, 500, NOW)
    scene.send("Heartbeat", 500, expiry=500)
    scene.send("Stay", B, scene.vault, ALICE, 1, 500, 0)
    scene.credit(ALICE, 1, logged)
    scene.log("Awards.Alive(uint64)", [], logged)
    scene.exit(ALICE, logged)
    assert [is_used(decision, scene.context().tables) for decision in scene.outstanding] == used
    assert not any(is_used(decision, {}) for decision in scene.outstanding)


@pytest.mark.parametrize(("checked", "count"), [({}, 0), ({B: 1}, 1), ({B: 4}, 3)])
def test_the_newest_heartbeat_and_the_payments_checked_at_this_block_stay(checked, count):
    scene = Scene()
    expired = [scene.send_release(ALICE, 1, expiry=1) for _ in range(3)]
    _, *kept = (
        scene.send(kind, expiry=NOW) for kind in ("Heartbeat", "Heartbeat", "Award", "Stop")
    )
    assert still_outstanding(scene.outstanding, scene.context().tables, {B: NOW}, checked) == (
        *expired[:count],
        *kept,
    )


@pytest.mark.parametrize(
    ("changes", "nonce", "count"),
    [
        ({"view": 48}, 1, 2),
        ({"view": 48}, 0, 1),
        ({"view": 47}, 1, 0),
        ({"epoch": 2}, 1, 0),
    ],
)
def test_a_curse_and_a_raise_of_a_pools_credit_are_repeated_every_16_views(changes, nonce, count):
    scene = Scene()
    scene.credit(scene.pool, 500, nonce)
    leaves = [
        (BREAKER_CHANGE, (ETH, 0, 3, 1, 0)),
        (CREDIT_LEAF, (scene.pool, 501, 2, NOW)),
        (BREAKER_CHANGE, (ETH, 0, 2, 1, 0)),
    ]
    leaves += [
        (CREDIT_LEAF, (account, limit, 2, NOW))
        for account, limit in (
            (scene.pool, 500),
            (scene.pool, 499),
            (bytes(32), 501),
            (b"\xff" * 32, 501),
        )
    ]
    context = scene.context()
    scene.outstanding += [
        context.decide(kind, B, scene.venue, b"", fields, 0) for kind, fields in leaves
    ]
    assert decisions_to_repeat(scene.context(**changes)) == scene.outstanding[:count]


def test_an_outstanding_outcome_is_repeated():
    fields = (bytes(32), 1, 0)
    leaf = FLOW_OUTCOME.leaf(NETWORK.id, 1, A, bytes(20), *fields)
    outcome = Decision(
        kind="FlowOutcome", chain=A, contract=bytes(20), key=b"", leaf=leaf, fields=fields, expiry=9
    )
    context = SimpleNamespace(
        network=NETWORK,
        epoch=1,
        view=REPEAT_VIEWS,
        outstanding=(outcome,),
    )
    assert decisions_to_repeat(context) == [outcome]


@pytest.mark.parametrize(("level", "count"), [(2, 0), (3, 1)])
def test_an_outstanding_curse_is_repeated(level, count):
    fields = (bytes(32), 2, level, 1, 0)
    leaf = BREAKER_CHANGE.leaf(NETWORK.id, 1, A, bytes(20), *fields)
    change = Decision("BreakerChange", A, bytes(20), b"", leaf, fields)
    context = SimpleNamespace(network=NETWORK, epoch=1, view=REPEAT_VIEWS, outstanding=(change,))
    assert decisions_to_repeat(context) == [change] * count


@pytest.mark.parametrize(
    ("is_pool", "limit", "count"), [(True, 30, 1), (True, 10, 0), (False, 30, 0)]
)
def test_a_credit_that_raises_a_pools_is_repeated(is_pool, limit, count):
    fields = (pool_account(NETWORK, A) if is_pool else trader(1), limit, 2, 9)
    leaf = CREDIT_LEAF.leaf(NETWORK.id, 1, A, bytes(20), *fields)
    credit = Decision("Credit", A, bytes(20), b"", leaf, fields)
    granted = b"".join(word.to_bytes(32, "big") for word in (10, 1, 9))
    context = SimpleNamespace(network=NETWORK, epoch=1, view=REPEAT_VIEWS, outstanding=(credit,))
    context.tables = {A: SimpleNamespace(get=lambda *_: granted)}
    assert decisions_to_repeat(context) == [credit] * count
