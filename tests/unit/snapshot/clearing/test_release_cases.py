"""Exact cases of how much an account may withdraw, and of when it is answered."""

import pytest

from keeper.margin.breaker import (
    RestrictedAction,
)
from keeper.settings.parameters.capacity import queue_size
from keeper.snapshot import dust
from keeper.snapshot.clearing import backoff
from keeper.snapshot.clearing.outflow import token_scope
from keeper.snapshot.clearing.release import SMALL_SLOTS, ReleaseRule
from keeper.snapshot.decision_fields import payment_of
from keeper.snapshot.forgery import Forgery, SealEffect
from tests.support.models.clearing import ETH, UNIT, USD, USDC, WETH, A, B, trader
from tests.support.models.clearing_scene import (
    ALICE,
    BITCOIN,
    BOB,
    CAROL,
    ETHER,
    NOW,
    WBTC,
    Scene,
    token,
)

OMITS_SMALL = dust.DustFilter({USDC: USD}, 10_000, omits_small=True).encode()


def releases(scene, state=b"", **changes):
    return ReleaseRule().derive(scene.context(**changes), state)[1]


def is_released(scene, amount, **changes):
    scene.request_release(ALICE, amount)
    return bool(releases(scene, **changes))


def releases_at_most(scene, amount):
    return is_released(scene, amount) and not is_released(scene, amount + 1)


@pytest.mark.parametrize(
    ("released", "lost", "most"), [(0, 0, 1_000), (300, 0, 700), (300, 150, 550)]
)
def test_a_vault_releases_only_the_tokens_that_no_decision_has_reserved(
    scene, released, lost, most
):
    scene.hold(ALICE, 1_000 * USD)
    scene.hold(ALICE, 9_000 * USD, chain=scene.other)
    if released:
        scene.send_release(ALICE, released * USD)
        scene.send_result(ALICE, -lost * USD)
    assert releases_at_most(scene, most * USD)


@pytest.mark.parametrize(("second", "count"), [(700 * USD, 2), (700 * USD + 1, 1)])
def test_two_releases_of_one_view_together_leave_the_margin(scene, second, count):
    scene.position(ALICE, 3 * UNIT)
    for chain, amount in ((A, 1_000 * USD), (B, second)):
        scene.hold(ALICE, 1_000 * USD, chain=chain)
        scene.request_release(ALICE, amount, chain=chain)
    assert len(releases(scene)) == count


@pytest.mark.parametrize(
    ("gain", "stale", "most"),
    [
        (0, (), 9_900),
        (50, (), 9_945),
        (-50, (), 9_850),
        (50, (ETH,), 3_900),  # 3 · 2,000 are held back, and the gain does not count
        (-50, (ETH,), 3_700),  # 3 · 2,050
    ],
)
def test_a_position_keeps_its_margin_and_at_a_stale_price_three_times_its_value(
    scene, gain, stale, most
):
    scene.hold(scene.pool, 1_000 * USD)
    scene.hold(ALICE, 10_000 * USD)
    scene.hold(ALICE, ETHER, WETH)
    scene.position(ALICE, UNIT, gain * USD)
    for market in (*stale, WETH):
        scene.price(market, stale=True)
    assert releases_at_most(scene, most * USD)
    del scene.prices[ETH]
    assert not is_released(scene, 1)


@pytest.mark.parametrize(("result", "most"), [(-1, USD - 1), (1, USD)])
def test_stale_collateral_secures_no_unsettled_loss(scene, result, most):
    scene.hold(ALICE, USD)
    scene.hold(ALICE, ETHER, WETH)
    scene.price(WETH, stale=True)
    scene.realise(ALICE, result)
    assert releases_at_most(scene, most)


@pytest.mark.parametrize(("size", "holds"), [(UNIT, ((ALICE, 200 * USD),)), (0, ())])
def test_a_release_counts_at_once_against_open_positions(scene, size, holds):
    scene.hold(ALICE, ETHER, WETH)
    scene.position(ALICE, size)
    scene.request_release(ALICE, ETHER // 10, WETH)
    assert [release.holds for release in releases(scene)] == [holds]


@pytest.mark.parametrize(
    ("asset", "expected"), [(USDC, False), (WETH, True)], ids=["same", "other"]
)
def test_a_tokens_breaker_stops_only_that_token(scene, asset, expected):
    scene.hold(ALICE, USD)
    scene.restrict(RestrictedAction.WITHDRAW, scope=token_scope(token(scene.here, asset)))
    assert is_released(scene, USD) == expected


@pytest.mark.parametrize(
    ("here", "elsewhere", "expected"), [(3, 1, True), (4, 0, False), (5, 0, False)]
)
def test_an_account_has_four_releases_in_flight_in_each_queue(scene, here, elsewhere, expected):
    scene.hold(ALICE, USD)
    scene.send("Credit", BOB, 1, 1, NOW)
    for chain in [scene.here] * here + [scene.other] * elsewhere:
        scene.send_release(ALICE, 1, chain=chain)
    assert is_released(scene, 1) == expected


@pytest.mark.parametrize(
    ("in_flight", "amount", "count"),
    [(255, 100_000, 2), (256, 100_000, 1), (257, 100_000, 1), (0, 99_999, 1)],
)
def test_bitcoin_releases_have_a_minimum_and_half_of_the_places(in_flight, amount, count):
    scene = Scene()
    scene.add_bitcoin()
    for asset, chain in ((WBTC, BITCOIN), (USDC, B)):
        scene.hold(ALICE, 10**6, asset, chain)
        scene.request_release(ALICE, amount, asset, chain)
    for _ in range(in_flight):
        scene.send_release(BOB, 1, WBTC, BITCOIN)
    assert len(releases(scene)) == count


@pytest.mark.parametrize(
    ("held", "in_flight", "count"),
    [
        (USD, 0, 2),
        (USD - 1, 0, 0),
        (2 * USD, SMALL_SLOTS - 1, 1),
        (USD, SMALL_SLOTS, 0),
        (USD, SMALL_SLOTS + 1, 0),
    ],
)
def test_omitted_accounts_above_dust_share_a_few_places(scene, held, in_flight, count):
    scene.states[dust.STATE_KEY] = OMITS_SMALL
    for account, amount in ((ALICE, 1), (BOB, held), (CAROL, held)):
        scene.hold(account, amount)
        scene.request_release(account, amount)
    for _ in range(in_flight):
        scene.send_release(trader(9), 1)
    scene.send_result(trader(9), -1)
    assert len(releases(scene, legs={ALICE: scene.context().legs[ALICE]})) == 1 + count


@pytest.mark.parametrize(
    ("answers", "lifetimes"), [(0, 0), (1, 1), (2, 3), (3, 7), (7, 127), (8, 127)]
)
def test_the_wait_after_an_undelivered_release_doubles(answers, lifetimes):
    entry = (answers, 555) if answers else None
    assert backoff.after_answer(entry, 1_000, 120) == (answers + 1, 1_000 + 120 * lifetimes)


@pytest.mark.parametrize(("elapsed_s", "count"), [(119, 0), (120, 1), (121, 1)])
def test_a_request_is_answered_again_when_its_release_has_expired(scene, elapsed_s, count):
    scene.hold(ALICE, USD)
    scene.request_release(ALICE, USD)
    state, _ = ReleaseRule().derive(scene.context(), b"")
    scene.cut_times[scene.here] += elapsed_s
    assert len(releases(scene, state)) == count


@pytest.mark.parametrize(
    ("view", "checked"), [(0, {0, 1, 2, 3}), (3, {12, 13, 14, 15}), (17, {4, 5, 6, 7})]
)
def test_a_view_forgets_four_closed_requests_among_the_64_most_answered_small_ones(view, checked):
    keys = [bytes(16) + trader(rank) for rank in range(70)]
    state = backoff.encode({key: (99 - rank, rank) for rank, key in enumerate(keys)}, keys)
    after, _ = ReleaseRule().derive(Scene().context(view=view), state)
    assert {rank for _, rank in backoff.decode(after).values()} == set(range(64)) - checked


def test_an_open_request_of_an_omitted_account_keeps_its_backoff_outside_the_sample(scene):
    scene.hold(ALICE, USD)
    scene.request_release(ALICE, USD)
    state, (_,) = ReleaseRule().derive(
        scene.context(legs={}, previous_states={dust.STATE_KEY: OMITS_SMALL}), b""
    )
    assert ReleaseRule().derive(scene.context(legs={}), state) == (state, ())


def fill_all_places_but_one(scene):
    scene.send_release(CAROL, 1)
    scene.outstanding *= queue_size(scene.parameters, "Release", B) - 1


def test_the_last_place_goes_to_the_request_with_the_fewest_answers():
    scene, state = Scene(), b""
    scene.cut_times[B] += 120
    fill_all_places_but_one(scene)
    for account in map(trader, range(10, 14)):
        scene.hold(account, USD)
        scene.request_release(account, USD)
        state, (release,) = ReleaseRule().derive(scene.context(), state)
        assert payment_of(release).account == account


def test_a_queue_that_fills_up_delays_no_release_on_another_chain():
    scene = Scene()
    scene.send_release(CAROL, 1)
    scene.outstanding *= queue_size(scene.parameters, "Release", B) - 1
    for number, chain in enumerate([A] * 4 + [B] * 4, 10):
        scene.hold(trader(number), number * USD, chain=chain)
        scene.request_release(trader(number), number * USD, chain=chain)
    assert sorted(release.chain for release in releases(scene)) == [A, A, A, A, B]


@pytest.mark.parametrize(("stale", "most"), [(False, 1_000), (True, 700)])
def test_stale_collateral_secures_no_unused_credit(scene, stale, most):
    scene.hold(ALICE, 1_000 * USD)
    scene.hold(ALICE, ETHER, WETH)
    scene.credit(ALICE, 300 * USD)
    scene.price(WETH, stale=stale)
    assert releases_at_most(scene, most * USD)


def test_a_balance_on_another_chain_adds_nothing_to_a_release(scene):
    for chain in scene.chains:
        scene.hold(ALICE, USD, chain=chain)
    assert releases_at_most(scene, USD)


def test_a_request_above_the_balance_is_forgotten(scene):
    scene.hold(ALICE, USD)
    scene.request_release(ALICE, USD)
    state, _ = ReleaseRule().derive(scene.context(), b"")
    scene.hold(ALICE, USD - 1)
    assert len(backoff.decode(ReleaseRule().derive(scene.context(), state)[0])) == 0


def test_the_receiver_of_a_forged_transfer_does_not_withdraw_as_a_small_account(scene):
    scene.states[dust.STATE_KEY] = OMITS_SMALL
    for account in (ALICE, BOB):
        scene.hold(account, USD)
        scene.request_release(account, USD)
    effect = SealEffect(scene.here, scene.vault, bytes(32), ALICE, 1, CAROL, token(scene.here), USD)
    (release,) = releases(scene, legs={}, forgery=Forgery((effect,)))
    assert payment_of(release).account == BOB


@pytest.mark.parametrize(("answers", "served"), [((1, 2), 0), ((2, 1), 1)])
def test_among_repeated_requests_the_number_of_answers_decides_and_not_the_wait(answers, served):
    scene, backoffs = Scene(), {}
    for account, count in zip((ALICE, BOB), answers, strict=True):
        scene.hold(account, USD)
        scene.request_release(account, USD)
        state, _ = ReleaseRule().derive(scene.context(), b"")
        (key,) = backoff.decode(state).keys() - backoffs.keys()
        backoffs[key] = count, NOW - count
    fill_all_places_but_one(scene)
    (release,) = releases(scene, backoff.encode(backoffs, backoffs))
    assert payment_of(release).account == (ALICE, BOB)[served]
