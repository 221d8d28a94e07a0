"""Exact cases of the sums that count each unit of value once."""

from dataclasses import replace

import pytest

from keeper.snapshot.clearing.conservation import ClearingSums, LegSums, clearing_sums, violations
from tests.support.models.clearing import (
    UNIT,
    USDC,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    NOW,
    token,
)


def sums_of(scene, legs=None):
    context = scene.context()
    return clearing_sums(scene.network, context.tables, context.previous_states, legs)


def test_queued_transfers_count_in_the_vault_and_not_twice_for_their_receiver(scene):
    del scene.cut_times[scene.other]
    scene.hold(ALICE, 100)
    scene.position(ALICE, UNIT)
    for loss in (30, 7):
        scene.realise(ALICE, -loss)
        scene.send_result(ALICE, -loss)
        leaf = scene.outstanding[-1].leaf
        scene.log("Vault.LeafUsed(bytes32)", [leaf])
        scene.log(
            "Vault.Queued(bytes32,bytes32,address,uint256,uint64)",
            [leaf, ALICE],
            token(scene.here),
            loss,
            NOW,
        )
    held, zero = {(scene.here, token(scene.here)): 137}, {scene.here: 0}
    assert sums_of(scene) == ClearingSums(held, {USDC: 100}, {USDC: 37}, zero, zero, 0)
    assert not violations(scene.network, sums_of(scene), held)


def test_a_result_without_its_other_side_is_reported(scene):
    legs = LegSums()
    for _ in range(2):
        sums_of(scene, legs)
        scene.chains[scene.here].add_realised(ALICE, 5)
    scene.ledger = scene.ledger.book(((scene.key(BOB), 3),))
    assert violations(scene.network, sums_of(scene, legs)) == (
        f"chain {scene.here}: realised results sum to 10, not 0",
        f"chain {scene.here}: settled results sum to 3, not 0",
        "unsettled results sum to 7, not 0",
    )


@pytest.mark.parametrize(("amount", "count"), [(999, 1), (1_000, 0), (1_001, 1)])
def test_one_unit_more_or_less_than_the_vault_holds_is_reported(scene, amount, count):
    scene.hold(ALICE, 1_000)
    sums, balances = (
        sums_of(scene),
        {(scene.here, token(scene.here)): amount, (scene.other, token(scene.other)): 0},
    )
    assert len(violations(scene.network, sums, balances)) == count
    assert len(violations(scene.network, replace(sums, assets={USDC: amount}))) == count
    assert len(violations(scene.network, replace(sums, queued={USDC: amount - 1_000}))) == count


def test_updated_sums_keep_unchanged_accounts_and_drop_a_chain_without_a_cut(scene):
    legs = LegSums()
    scene.hold(ALICE, 100, chain=scene.other)
    assert sums_of(scene, legs).assets == {USDC: 100}
    scene.hold(BOB, 7)
    assert sums_of(scene, legs).assets == {USDC: 107}
    del scene.cut_times[scene.other]
    assert sums_of(scene, legs).assets == {USDC: 7}
