"""Exact cases of the exits that are challenged, and of the queued payments that are vetoed."""

import pytest

from keeper.settings.parameters.capacity import queue_size
from keeper.snapshot.clearing.exit_challenge import ExitChallengeRule, without_exiting_collateral
from keeper.snapshot.clearing.veto import VetoRule, legitimate_leaves
from tests.support.models.clearing import (
    USD,
    USDC,
    trader,
)
from tests.support.models.clearing_scene import ALICE, NOW, Scene, token


def challenges(scene):
    return ExitChallengeRule().derive(scene.context(), b"")[1]


def queue(scene, leaf, amount=1, chain=None):
    scene.log(
        "Vault.Queued(bytes32,bytes32,address,uint256,uint64)",
        [leaf, ALICE],
        token(scene.here),
        amount,
        NOW,
        chain=chain,
    )


@pytest.mark.parametrize(
    ("size", "limit", "loss", "unpayable", "is_challenged"),
    [
        (0, 0, 9_999, 0, False),
        (0, 0, 10_000, 0, True),
        (1, 0, 0, 0, True),
        (0, 1, 0, 0, True),
        (0, 0, USD, USD, True),
    ],
)
def test_a_position_a_credit_or_a_loss_of_a_cent_bars_an_exit(
    scene, size, limit, loss, unpayable, is_challenged
):
    scene.hold(ALICE, USD)
    scene.position(ALICE, size)
    scene.credit(ALICE, limit)
    scene.realise(ALICE, -loss)
    scene.realise(ALICE, unpayable, scene.other)
    scene.exit(ALICE, NOW)
    expected = [(scene.here, scene.vault, ALICE, 1, NOW, 0)] if is_challenged else []
    assert [challenge.fields for challenge in challenges(scene)] == expected
    context = scene.context()
    legs = without_exiting_collateral(
        context, ALICE, context.legs[ALICE], {(scene.here, scene.venue): limit}
    )
    assert all(leg.market != USDC for leg in legs) == is_challenged
    scene.outstanding += challenges(scene)
    assert not challenges(scene)


@pytest.mark.parametrize(
    ("left_s", "is_served"),
    [(36 * 3_600, True), (36 * 3_600 + 1, False), (2_000, True), (999, True)],
)
def test_a_large_exit_goes_before_16_earlier_ones_in_its_last_36_hours(left_s, is_served):
    scene = Scene()
    for account in (ALICE, *map(trader, range(10, 26))):
        scene.credit(account, 1)
        scene.exit(account, NOW + 1_000)
    scene.hold(ALICE, USD)
    scene.exit(ALICE, NOW + left_s)
    served = [ALICE in challenge.fields for challenge in challenges(scene)]
    assert (len(served), any(served)) == (16, is_served)


def test_the_16_largest_forged_payments_are_vetoed_first(scene):
    first = 2
    for amount in range(1, 18):
        queue(scene, amount.to_bytes(32), amount)
    state, vetoes = VetoRule().derive(scene.context(), VetoRule().initial())
    assert [int.from_bytes(*veto.fields) for veto in vetoes] == list(range(first, first + 16))
    assert len(VetoRule().derive(scene.context(outstanding=vetoes), state)[1]) == 1


@pytest.mark.parametrize(
    ("is_queued", "has_cut", "is_kept"),
    [(True, True, True), (False, True, False), (False, False, True)],
)
def test_an_agreed_payment_is_remembered_while_it_may_be_queued(scene, is_queued, has_cut, is_kept):
    rule, leaf = VetoRule(), scene.send_release(ALICE, 1).leaf
    state, _ = rule.derive(scene.context(), rule.initial())
    if is_queued:
        queue(scene, leaf)
    if not has_cut:
        del scene.cut_times[scene.here]
    state, vetoes = rule.derive(scene.context(outstanding=()), state)
    assert (legitimate_leaves({rule.name: state}), vetoes) == ({leaf} if is_kept else set(), ())


def test_a_payment_that_is_both_in_flight_and_queued_stays_legitimate(scene):
    rule, leaf = VetoRule(), scene.send_release(ALICE, 1).leaf
    state, _ = rule.derive(scene.context(), rule.initial())
    queue(scene, leaf)
    assert rule.derive(scene.context(), state) == (state, ())


def test_a_full_queue_of_vetoes_delays_none_on_another_chain(scene):
    scene.send("Stop", bytes(32))
    scene.outstanding *= queue_size(scene.parameters, "Stop", scene.here)
    for chain in scene.chains:
        queue(scene, chain.to_bytes(32), chain=chain)
    _, vetoes = VetoRule().derive(scene.context(), VetoRule().initial())
    assert [veto.chain for veto in vetoes] == [scene.other]
