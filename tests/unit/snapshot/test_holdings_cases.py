"""Exact cases of the legs that a view reads, and of the accounts that it reads again."""

from dataclasses import replace

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.snapshot.dust import DustFilter
from keeper.snapshot.holdings import LegSources, changed_accounts, legs_at
from tests.support.models.clearing import (
    BTC,
    ETH,
    USDC,
    WETH,
    A,
    B,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    NOW,
    Scene,
    token,
)

LIMIT = 2**127


def sources(scene, **more):
    return LegSources(scene.context().tables, scene.ledger, **more)


@pytest.mark.parametrize(
    ("held", "change", "sizes"),
    [
        (7, 5, [12]),
        (0, 5, [5]),
        (7, -6, [1]),
        (7, -7, []),
        (7, -8, []),
        (LIMIT - 1, 1, [LIMIT - 1]),
    ],
)
def test_a_correction_changes_collateral_for_one_view(held, change, sizes):
    scene = Scene()
    scene.hold(ALICE, held)
    plain = sources(scene)
    corrected = replace(
        plain, corrections={ALICE: (Leg(B, scene.vault, USDC, LegKind.COLLATERAL, change),)}
    )
    legs, _ = legs_at(scene.network, corrected, None)
    assert [leg.size for leg in legs.get(ALICE, ())] == sizes
    restored, _ = legs_at(scene.network, plain, (corrected, legs))
    assert restored == scene.context().legs
    assert legs_at(scene.network, corrected, (plain, restored))[0] == legs
    assert changed_accounts(scene.network, corrected, corrected) == {ALICE}


@pytest.mark.parametrize(
    ("result", "quote"), [(LIMIT, LIMIT - 1), (-LIMIT, -LIMIT), (-LIMIT - 1, -LIMIT)]
)
def test_a_result_is_limited_to_128_bits(result, quote):
    scene = Scene()
    scene.realise(ALICE, result)
    assert legs_at(scene.network, sources(scene), None)[0][ALICE][0].quote == quote


@pytest.mark.parametrize(
    ("change", "accounts"),
    [
        pytest.param(lambda scene: scene.credit(ALICE, 1), set(), id="credit"),
        pytest.param(lambda scene: scene.hold(BOB, 1), {BOB}, id="deposit"),
        pytest.param(
            lambda scene: scene.log("Perps.Funding(bytes32,int256)", [WETH], 0),
            set(),
            id="later market",
        ),
        pytest.param(lambda scene: scene.position(BOB, 1, market=BTC), None, id="first market"),
        pytest.param(
            lambda scene: scene.log("Vault.Succeeded(address)", [bytes(20)]), None, id="new vault"
        ),
        pytest.param(lambda scene: scene.cut_times.pop(A), None, id="chains"),
    ],
)
def test_an_event_and_its_reversal_change_the_same_accounts(change, accounts):
    scene = Scene()
    scene.position(ALICE, 1)
    before = sources(scene)
    change(scene)
    assert changed_accounts(scene.network, sources(scene), before) == accounts
    assert changed_accounts(scene.network, before, sources(scene)) == accounts


def test_the_ledger_the_releases_and_the_dust_filter_change_legs_too():
    scene = Scene()
    first, second = scene.send_release(ALICE, 1), scene.send_release(ALICE, 2)
    before = sources(scene, releases={ALICE: [first]})
    for changes, accounts in (
        ({"releases": {ALICE: [first]}}, set()),
        ({"releases": {ALICE: [first, second]}}, {ALICE}),
        ({"releases": {}}, {ALICE}),
        ({"losses": scene.ledger.book(((scene.key(BOB), 1),))}, {BOB}),
        ({"losses": replace(scene.ledger, default_market=ETH)}, None),
        ({"dust": DustFilter({}, 1)}, None),
    ):
        after = replace(before, **changes)
        assert changed_accounts(scene.network, after, before) == accounts
        assert changed_accounts(scene.network, before, after) == accounts


def test_a_view_names_the_changed_accounts_unless_it_reads_all_again():
    scene = Scene()
    scene.hold(ALICE, 7)
    before = sources(scene), scene.context().legs
    scene.hold(BOB, 5)
    legs = scene.context().legs
    assert legs_at(scene.network, sources(scene), before) == (legs, {BOB})
    filtered = sources(scene, dust=DustFilter({USDC: 6}, 1))
    assert legs_at(scene.network, filtered, before) == ({ALICE: legs[ALICE]}, None)


def test_a_transfer_that_enters_or_leaves_the_queue_changes_its_payers_legs():
    scene = Scene()
    scene.send_result(ALICE, -30)
    before, leaf = sources(scene), scene.outstanding[-1].leaf
    scene.log("Vault.LeafUsed(bytes32)", [leaf])
    scene.log(
        "Vault.Queued(bytes32,bytes32,address,uint256,uint64)", [leaf, ALICE], token(B), 30, NOW
    )
    assert ALICE in changed_accounts(scene.network, sources(scene), before)
    assert ALICE in changed_accounts(scene.network, before, sources(scene))
