"""Exact cases of what a trader is told about its pools."""

from dataclasses import replace

import pytest

from keeper.contracts.records.pool import BorrowingIndex
from keeper.margin.cover import PoolCover
from keeper.snapshot.clearing.valuation import COVER_KEY, encode_covers
from keeper.snapshot.competition.state import AwardState, BrokenHedge
from keeper.snapshot.queries.account_cover import account_cover
from tests.support.models.auction_cases import award_of, task_of
from tests.support.models.clearing import (
    BTC,
    ETH,
    UNIT,
    USD,
    A,
    B,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    CAROL,
    NOW,
    Scene,
)

COVERED = PoolCover(200, 100)


def report(scene, cover=COVERED):
    scene.states[COVER_KEY] = encode_covers({scene.here: cover, scene.other: COVERED})
    context = scene.context()
    return account_cover(context.book, context.previous_states, ALICE, NOW)


@pytest.mark.parametrize(
    ("gain", "counted", "unpayable"), [(-5, 0, 0), (100, 100, 30), (101, 101, 31)]
)
def test_the_unpayable_part_of_each_pools_gain_is_rounded_up(gain, counted, unpayable):
    scene = Scene()
    scene.hold(ALICE, USD)
    scene.position(ALICE, UNIT, gain)
    scene.realise(ALICE, 7, A)
    pools = report(scene, PoolCover(-1, 1, 700_000))["pools"]
    assert [(int(pool["gain_uusd"]), int(pool["unpayable_uusd"])) for pool in pools] == [
        (7, 0),
        (counted, unpayable),
    ]


@pytest.mark.parametrize("side", [1, -1])
def test_positions_are_ranked_by_gain_per_dollar_over_all_markets(side):
    scene = Scene()
    scene.position(ALICE, side * UNIT, 100 * USD)  # 5 %
    scene.position(BOB, 4 * side * UNIT, 200 * USD)  # 2.5 %
    scene.position(BOB, side * UNIT, 4_000 * USD, BTC)  # 10 %
    scene.position(CAROL, -6 * side * UNIT)
    (place,) = report(scene)["deleveraging"]
    assert (
        place["place"],
        place["positions"],
        int(place["ahead_uusd"]) / USD,
        place["on_larger_side"],
    ) == (2, 3, 40_000, False)


@pytest.mark.parametrize("chains", [(A, B), (B, A)])
@pytest.mark.parametrize(
    ("cover", "size", "gain", "text"),
    [
        (COVERED, 1, USD, None),
        (PoolCover(150, 100), 0, -USD, None),
        (PoolCover(150, 100), 1, 0, "has a cover of 1.50"),
        (PoolCover(50, 100), 0, USD, "has a cover of 0.50"),
        (PoolCover(-1, 100, 666_666), 1, USD, "can pay 66.66 % of all gains"),
    ],
)
def test_a_weak_pool_warns_the_accounts_that_it_can_affect(chains, cover, size, gain, text):
    scene = Scene(*chains)
    scene.position(ALICE, size, gain)
    scene.position(ALICE, UNIT, chain=scene.other)
    warnings = report(scene, cover)["warnings"]
    assert [(text in warning, warning.count("number 1 of 1")) for warning in warnings] == (
        [(True, size)] if text else []
    )


@pytest.mark.parametrize(("target", "count"), [(129_999, 0), (130_000, 1), (130_001, 1)])
def test_a_rise_of_the_borrowing_rate_is_announced_from_one_point(target, count):
    scene, index = Scene(), BorrowingIndex(NOW, NOW, rate_ppm=120_000, target_ppm=target)
    scene.position(ALICE, UNIT)
    scene.ledger = replace(scene.ledger, borrowing={A: index, B: index})
    assert [text.endswith("within 12 hours") for text in report(scene)["warnings"]] == [
        True
    ] * count


def test_an_unknown_account_has_no_report():
    assert report(Scene()) is None


def test_the_rate_of_a_pool_without_the_accounts_positions_is_not_announced():
    scene, index = Scene(), BorrowingIndex(NOW, NOW, rate_ppm=120_000, target_ppm=500_000)
    scene.position(ALICE, UNIT)
    scene.ledger = replace(scene.ledger, borrowing={scene.other: index})
    assert report(scene)["warnings"] == []


@pytest.mark.parametrize(
    ("owner", "pool", "count"),
    [(ALICE, B, 2), (ALICE, 0, 0), (bytes(32), B, 0), (BOB, B, 0)],
    ids=["own", "liquidation", "earlier account", "later account"],
)
def test_an_account_is_told_of_its_open_and_awarded_deleveraging(owner, pool, count):
    scene, task = Scene(), task_of(700, account=owner, pool=pool)
    scene.position(ALICE, UNIT)
    scene.states["award"] = AwardState(tasks=(task,), awards=(award_of(task),)).encode()
    assert ["closing $700" in text for text in report(scene)["warnings"]] == [True] * count


@pytest.mark.parametrize(("size", "count"), [(UNIT, 1), (0, 0)])
def test_a_broken_hedge_is_announced_while_its_other_side_is_open(size, count):
    scene = Scene()
    scene.hold(ALICE, USD)
    scene.position(ALICE, size)
    scene.states["award"] = AwardState(hedges={(ALICE, ETH): BrokenHedge(A, -UNIT, NOW)}).encode()
    assert ["ETH-USD hedge" in text for text in report(scene)["warnings"]] == [True] * count
