"""Exact cases of the credits that are granted and revoked."""

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.contracts.records.perps import CreditRequest
from keeper.margin.breaker import GLOBAL_SCOPE, BreakerLevel, RestrictedAction
from keeper.snapshot.bounds import MAX_EVALUATED
from keeper.snapshot.clearing.credit import REVOCATION_STEP, CreditRule, is_answerable
from keeper.snapshot.decision_fields import CreditFields, fields_of
from keeper.snapshot.decisions import MAX_NONCE
from keeper.snapshot.forgery import Forgery, SealEffect
from keeper.snapshot.reports.facts import Unfinalized
from tests.support.models.clearing import (
    BTC,
    ETH,
    FOURTH_NETWORK,
    UNIT,
    USD,
    USDC,
    WETH,
    address,
    trader,
)
from tests.support.models.clearing_scene import ALICE, BOB, CAROL, ETHER, NOW, Scene


def answers(scene, state=b"", **changes):
    """Return the limit and the nonce of each credit of a view."""
    _, decisions = CreditRule().derive(scene.context(**changes), state)
    granted = [
        fields_of(decision, CreditFields) for decision in decisions if decision.kind == "Credit"
    ]
    return [(credit.limit, credit.nonce) for credit in granted]


def is_granted(scene, limit, **changes):
    scene.request_credit(ALICE, limit, nonce=9)
    return (limit, 9) in answers(scene, **changes)


def advance(scene, amount):
    return Unfinalized(
        advanced={ALICE: [Leg(scene.here, scene.vault, USDC, LegKind.COLLATERAL, amount)]}
    )


@pytest.mark.parametrize(
    ("released", "elsewhere", "advanced", "level", "most"),
    [
        (0, 0, 0, BreakerLevel.CLOSED, 1_000),
        (300, 0, 0, BreakerLevel.CLOSED, 700),
        (0, 250, 0, BreakerLevel.CLOSED, 750),
        (0, 0, 70, BreakerLevel.CLOSED, 1_070),
        (0, 0, 0, BreakerLevel.SLOW, 800),  # 25 % more collateral
    ],
)
def test_a_credit_is_granted_up_to_the_free_collateral(
    scene, released, elsewhere, advanced, level, most
):
    scene.send_release(ALICE, released * USD)
    scene.send("Credit", ALICE, elsewhere * USD, 9, NOW, chain=scene.other)
    scene.restrict(RestrictedAction.INCREASE, level)
    for missing in (0, 1):
        scene.hold(ALICE, 1_000 * USD - missing)
        assert is_granted(scene, most * USD, unfinalized=advance(scene, advanced * USD)) == (
            not missing
        )


@pytest.mark.parametrize(("second", "count"), [(400, 2), (401, 1)])
def test_two_credits_of_one_view_share_the_collateral(scene, second, count):
    scene.hold(ALICE, 1_000 * USD)
    scene.request_credit(ALICE, 600 * USD)
    scene.request_credit(ALICE, second * USD, chain=scene.other)
    assert len(answers(scene)) == count


@pytest.mark.parametrize(("held", "expected"), [(100 * USD, True), (100 * USD - 1, False)])
def test_a_credit_needs_the_minimum_capital(scene, held, expected):
    scene.hold(ALICE, held - 1)
    scene.hold(ALICE, 1, chain=scene.other)
    assert is_granted(scene, USD) == expected


def test_a_flood_of_unfunded_requests_delays_no_funded_one():
    scene = Scene()
    for account in map(trader, range(10, 10 + MAX_EVALUATED + 40)):
        scene.hold(account, 100 * USD - 1)
        scene.request_credit(account, 500 * USD)
    for account, held in ((b"\xfe" * 32, 100 * USD), (b"\xff" * 32, 101 * USD)):
        scene.hold(account, held)
        scene.request_credit(account, USD)
    assert answers(scene) == [(USD, 1)] * 2


@pytest.mark.parametrize("is_stale", [True, False])
@pytest.mark.parametrize(
    ("market", "limit", "expected"),
    [(BTC, 2_900, True), (WETH, 1_000, True), (WETH, 1_001, False), (ETH, 500, False)],
    ids=["unrelated", "rest", "collateral", "position"],
)
def test_a_stale_or_stopped_market_discounts_collateral_and_bars_a_position(
    scene, is_stale, market, limit, expected
):
    scene.hold(ALICE, 1_000 * USD)
    scene.hold(ALICE, ETHER, WETH)
    scene.position(ALICE, -UNIT)
    scene.hold(BOB, 100 * USD)
    scene.request_credit(BOB, USD)
    scene.price(market, stale=is_stale)
    if not is_stale:
        scene.restrict(RestrictedAction.INCREASE, scope=market)
    assert is_granted(scene, limit * USD) == expected
    assert (USD, 1) in answers(scene)


def test_only_the_exiting_account_gets_no_credit(scene):
    for account, limit in ((ALICE, 2 * USD), (BOB, USD)):
        scene.hold(account, 100 * USD)
        scene.request_credit(account, limit)
    scene.exit(ALICE)
    assert answers(scene) == [(USD, 1)]


@pytest.mark.parametrize(
    ("nonces", "expected"),
    [((), True), ((1, 2, 8), True), ((9,), False), ((1, 2, 3, 4), False), ((1, 2, 3, 4, 5), False)],
)
def test_a_request_is_answered_once_with_at_most_four_credits_in_flight(scene, nonces, expected):
    for account in (ALICE, BOB):
        scene.hold(account, 100 * USD)
    scene.request_credit(BOB, USD)
    for nonce in nonces:
        scene.send("Credit", ALICE, USD, nonce, NOW)
    assert is_granted(scene, USD) == is_answerable(9, nonces) == expected
    assert (USD, 1) in answers(scene)


@pytest.mark.parametrize(("nonce", "expected"), [(4, []), (6, [(2 * USD, 6)])])
def test_a_reported_request_replaces_the_final_one_unless_a_newer_credit_is_in_flight(
    scene, nonce, expected
):
    scene.hold(ALICE, 100 * USD)
    scene.request_credit(ALICE, USD)
    scene.send("Credit", ALICE, USD, 5, NOW)
    reported = CreditRequest(scene.here, scene.venue, ALICE, 2 * USD, nonce)
    assert answers(scene, unfinalized=Unfinalized(requests=[reported])) == expected


@pytest.mark.parametrize(
    ("version", "granted", "expected"), [(4, USD, True), (4, 0, False), (5, USD, False)]
)
def test_a_request_for_0_is_answered_only_to_end_a_credit_on_older_contracts(
    scene, version, granted, expected
):
    if version == 4:
        scene.network = FOURTH_NETWORK
    scene.hold(ALICE, 100 * USD)
    scene.credit(ALICE, granted)
    assert is_granted(scene, 0) == expected


@pytest.mark.parametrize(
    ("loss", "size", "advanced", "is_revoked"),
    [
        (9_999, 0, 0, False),
        (10_000, 0, 0, True),
        (USD, 0, 0, True),
        (10_000, UNIT, 0, False),
        (10_017, 0, 17, True),
        (10_017, 0, 18, False),
    ],
)
def test_an_account_that_owes_a_cent_and_has_no_position_loses_its_credit(
    scene, loss, size, advanced, is_revoked
):
    for account, owed, nonce in ((ALICE, loss, 5), (BOB, USD, 1)):
        scene.realise(account, -owed)
        scene.credit(account, USD, nonce)
    scene.position(ALICE, size)
    assert answers(scene, unfinalized=advance(scene, advanced)) == (
        [(0, 6), (0, 2)] if is_revoked else [(0, 2)]
    )


@pytest.mark.parametrize(
    ("left_s", "nonce", "requested", "revocations"),
    [
        (480, 5, 0, []),
        (481, 5, 0, [(0, 6)]),
        (482, 5, 9, [(0, 9)]),
        (481, MAX_NONCE - 1, 0, [(0, MAX_NONCE)]),
        (481, MAX_NONCE, 0, []),
    ],
)
def test_a_credit_for_more_than_two_lifetimes_is_revoked_once(
    scene, left_s, nonce, requested, revocations
):
    scene.hold(BOB, 100 * USD)
    scene.request_credit(BOB, USD, requested)
    for account in (ALICE, BOB, scene.pool):
        scene.credit(account, USD, nonce, left_s)
    scene.send("Credit", ALICE, 0, 6, NOW)
    scene.send("BreakerChange", GLOBAL_SCOPE, 0, 0, 1, 0)
    scene.send_release(CAROL, 1)
    assert answers(scene) == revocations


@pytest.mark.parametrize(
    ("contract", "nonce", "left_s", "revocations"),
    [
        ("Perps", 500, 0, [(0, 501)]),
        ("Perps", 500, -1, []),
        ("Perps", 501, 9, []),
        ("Vault", 500, 9, []),
        ("Awards", 500, 9, []),
    ],
)
def test_a_forged_credit_is_revoked_until_it_is_replaced_or_expires(
    scene, contract, nonce, left_s, revocations
):
    scene.hold(ALICE, 100 * USD)
    scene.credit(ALICE, USD, 500)
    effect = SealEffect(
        scene.here, address(scene.here, contract), bytes(32), ALICE, 1, bytes(32), bytes(20), 0
    )
    state, _ = CreditRule().derive(scene.context(forgery=Forgery((effect,))), b"")
    scene.credit(ALICE, USD, nonce, left_s)
    scene.request_credit(ALICE, USD, chain=scene.other)
    assert sorted(answers(scene, state)) == [*revocations, (USD, 1)]


@pytest.mark.parametrize(
    ("limit", "nonce", "revocations"),
    [
        (USD, REVOCATION_STEP, [(0, 2 * REVOCATION_STEP)]),
        (0, 2, [(0, 3 + REVOCATION_STEP)]),
        (0, 5, []),
        (USD, MAX_NONCE - 1, [(0, MAX_NONCE)]),
        (USD, MAX_NONCE, []),
    ],
)
def test_a_vanished_deposit_revokes_the_newest_credit(scene, limit, nonce, revocations):
    scene.credit(ALICE, USD, 3)
    scene.send("Credit", ALICE, limit, nonce, NOW)
    assert answers(scene, unfinalized=Unfinalized(vanished=frozenset({ALICE}))) == revocations


def test_a_credit_names_the_losses_that_keepers_have_seen(scene):
    scene.hold(ALICE, 200 * USD)
    scene.realise(ALICE, -77)
    scene.request_credit(ALICE, USD)
    _, (credit,) = CreditRule().derive(scene.context(), b"")
    assert credit.fields == (ALICE, USD, 1, NOW + 240, 77)


@pytest.mark.parametrize(("decided", "count"), [(200, 47), (175, 64)])
def test_credits_share_48_places_with_heartbeats_and_take_those_that_payments_leave(decided, count):
    scene = Scene()
    scene.credit(scene.pool, 1)
    for number in range(66):
        scene.credit(trader(number), USD, left_s=9_999)
    assert len(answers(scene, decided=decided)) == count


def test_credits_that_follow_a_revocation_still_share_the_collateral(scene):
    for account in (BOB, CAROL):
        scene.credit(account, USD, left_s=9_999)
    scene.hold(ALICE, 1_000 * USD)
    for chain in scene.chains:
        scene.request_credit(ALICE, 600 * USD, chain=chain)
    assert sorted(answers(scene)) == [(0, 2), (0, 2), (600 * USD, 1)]


@pytest.mark.parametrize(
    ("level", "expected"), [(BreakerLevel.CLOSED, [(USD, 1)]), (BreakerLevel.STOP, [])]
)
def test_a_reported_request_needs_no_final_one(scene, level, expected):
    scene.hold(ALICE, 100 * USD)
    scene.restrict(RestrictedAction.INCREASE, level)
    reported = CreditRequest(scene.here, scene.venue, ALICE, USD, 1)
    assert answers(scene, unfinalized=Unfinalized(requests=[reported])) == expected


def test_a_request_older_than_a_credit_in_flight_is_ignored(scene):
    scene.hold(ALICE, 100 * USD)
    scene.send("Credit", ALICE, USD, 10, NOW)
    assert not is_granted(scene, USD)


@pytest.mark.parametrize("level", [BreakerLevel.CLOSED, BreakerLevel.STOP])
def test_an_empty_account_gets_no_answer_to_giving_back_an_expired_credit(scene, level):
    scene.network = FOURTH_NETWORK
    scene.credit(ALICE, USD, left_s=-1)
    scene.restrict(RestrictedAction.INCREASE, level)
    assert not is_granted(scene, 0)


@pytest.mark.parametrize(
    ("limit", "left_s", "expected"), [(USD, 0, False), (USD, -1, True), (0, 9, True)]
)
def test_a_forged_credit_bars_a_new_one_only_while_it_can_be_used(scene, limit, left_s, expected):
    scene.hold(ALICE, 100 * USD)
    scene.credit(ALICE, limit, left_s=left_s)
    effect = SealEffect(scene.here, scene.venue, bytes(32), ALICE, 1, bytes(32), bytes(20), 0)
    assert is_granted(scene, USD, forgery=Forgery((effect,))) == expected
