"""Exact cases of a pool's value, its bad debts, and the share of gains that it can pay."""

from dataclasses import replace

import pytest

from keeper.common.units import PPM
from keeper.contracts.records.pool import PoolRequest, PoolShares
from keeper.margin.book import Book
from keeper.margin.cover import PoolCover
from keeper.snapshot.clearing.pools.pool_value import (
    PoolValue,
    deficits,
    holdings_at,
    is_insolvent,
    pool_value,
)
from keeper.snapshot.clearing.valuation import (
    COVER_KEY,
    encode_covers,
    shortfall_entries,
    under_notice,
    with_covers,
)
from tests.support.models.clearing import (
    E8,
    ETH,
    FIRST_NETWORK,
    INSURANCE,
    NETWORK,
    UNIT,
    USD,
    USDC,
    WETH,
    A,
    B,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    CAROL,
    ETHER,
    NOW,
)


def value_of(scene, context=None):
    return pool_value(holdings_at(context or scene.context())[scene.here], scene.ledger, scene.pool)


def test_a_pool_is_worth_its_tokens_less_gains_and_unpriced_deposits(scene):
    scene.price(USDC, E8 // 2)
    scene.hold(scene.pool, 1_000 * USD)
    scene.hold(scene.pool, ETHER // 3, WETH)
    scene.position(ALICE, UNIT, 70 * USD)
    scene.position(BOB, -3 * UNIT, -20 * USD)
    scene.realise(CAROL, 5 * USD)
    shares = PoolShares(committed=(PoolRequest(NOW, CAROL, 0, 100 * USD, 0),))
    scene.ledger = replace(scene.ledger, pool_shares={scene.here: shares})
    # 1,000 + 666.67 − 70 + 20 − 5 − 100, and Bob cannot pay his 20.
    assert value_of(scene) == PoolValue(1_491_666_666, 1_511_666_666)
    holdings = holdings_at(scene.context())[scene.here]
    assert holdings.asset_values == {WETH: 666_666_666}
    assert (holdings.exposures, holdings.held_back) == ({ETH: -4_000 * USD}, {ETH: 24_000 * USD})


@pytest.mark.parametrize(
    ("here", "elsewhere", "bad_debt"),
    [(-100, 0, 0), (-101, 0, 1), (-30, -500, 30), (30, -500, 0), (0, -500, 0)],
)
def test_a_deficit_counts_against_a_pool_up_to_the_loss_there(scene, here, elsewhere, bad_debt):
    scene.hold(ALICE, 100)
    scene.realise(ALICE, here)
    scene.realise(ALICE, elsewhere, scene.other)
    assert value_of(scene) == PoolValue(-here - bad_debt, -here)


@pytest.mark.parametrize(
    ("loss", "deficit"),
    [
        (1_000, 240_000_001),  # the WETH is rounded once, as in a transfer
        (700, 0),
    ],
)
def test_a_debtors_collateral_counts_as_transfers_take_it(scene, loss, deficit):
    scene.price(USDC, E8 // 2)
    scene.hold(ALICE, 100 * USD)
    scene.hold(ALICE, ETHER // 3, WETH)
    scene.realise(ALICE, -loss * USD)
    scene.position(BOB, UNIT)
    context = scene.context()
    assert deficits(scene.network, scene.parameters, context.book) == {ALICE: deficit}


@pytest.mark.parametrize(("gain", "expected"), [(99, False), (100, False), (101, True)])
def test_a_pool_is_insolvent_if_gains_exceed_what_it_can_collect(scene, gain, expected):
    scene.hold(scene.pool, 100)
    scene.realise(BOB, -30)
    scene.position(ALICE, UNIT, gain)
    assert is_insolvent(scene.context(), scene.here) == expected


@pytest.mark.parametrize(("claim", "value"), [(101, 57), (1, 7), (-101, -94)])
def test_only_a_claim_on_another_pool_counts_at_its_payable_share(scene, claim, value):
    scene.realise(ALICE, -7)
    scene.realise(scene.pool, claim, scene.other)
    context = scene.context()
    book = Book(context.book.marks.replace(payable={A: PPM // 2, B: PPM // 2}), context.legs)
    assert value_of(scene, replace(context, book=book)).high == value


def test_a_queued_payment_to_the_pool_is_not_added_because_its_legs_include_it(scene):
    context = scene.context()
    for account, gain in ((ALICE, -30), (bytes(32), 7), (b"\xff" * 32, 7)):
        scene.send_result(account, gain)
    scene.ledger = replace(scene.ledger, queued=scene.ledger.pending)
    assert value_of(scene, context) == PoolValue(0, 0)


@pytest.mark.parametrize(
    ("tokens", "gain", "payable"),
    [(301, 300, PPM), (300, 300, PPM), (299, 300, 996_666), (0, 300, 0), (1, 2, 500_000)],
)
def test_a_gain_counts_as_far_as_its_pool_can_pay(scene, tokens, gain, payable):
    scene.hold(scene.pool, tokens)
    scene.position(ALICE, UNIT, gain)
    context = with_covers(scene.context(now_ms=NOW * 1000 + 1))
    # The requirement is the maintenance ratio of 3 %.
    assert context.covers[scene.here] == PoolCover(
        tokens - gain, 60 * USD, payable, NOW if tokens < gain else 0
    )
    assert context.book.equity(ALICE) == gain * payable // PPM


@pytest.mark.parametrize(
    ("fund", "debts", "insured"),
    [
        (0, (100, 200), (0, 0)),
        (0, (1, 0), (0, 0)),
        (1, (1, 0), (1, 0)),
        (100, (100, 200), (33, 66)),
        (301, (100, 200), (100, 200)),
    ],
)
def test_insurance_covers_the_bad_debts_of_the_pools_pro_rata(scene, fund, debts, insured):
    scene.hold(INSURANCE, fund)
    scene.realise(ALICE, -debts[0], A)
    scene.realise(BOB, -debts[1], B)
    covers = with_covers(scene.context()).covers
    assert (covers[A].value, covers[B].value) == insured


@pytest.mark.parametrize(
    ("in_doubt", "tokens", "before", "after"),
    [
        (False, 50, (700_000, 77), (500_000, 77)),
        (False, 100, (700_000, 77), (PPM, 0)),
        (True, 50, (700_000, 77), (700_000, 77)),
        (True, 100, (700_000, 77), (700_000, 77)),
        (True, 99, (PPM, 77), (PPM, NOW)),
        (True, 100, (PPM, 77), (PPM, 0)),
        (True, 101, (PPM, 77), (PPM, 0)),
    ],
)
def test_a_doubtful_price_neither_cuts_nor_restores_gains(scene, in_doubt, tokens, before, after):
    scene.hold(scene.pool, tokens)
    scene.position(ALICE, UNIT, 100)
    scene.price(ETH, in_doubt=in_doubt)
    scene.states[COVER_KEY] = encode_covers({scene.here: PoolCover(-1, 0, *before)})
    cover = with_covers(scene.context(now_ms=NOW * 1000 + 1)).covers[scene.here]
    assert (cover.payable_ppm, cover.insolvent_since) == after


@pytest.mark.parametrize(
    ("spare", "elapsed_s", "is_spared"),
    [
        (0, 599, True),
        (1, 0, True),
        (-1, 0, False),
        (0, 600, False),
        (0, 601, False),
        (99 * USD, 0, False),
    ],
)
def test_an_unpayable_gain_liquidates_no_account_for_ten_minutes(
    scene, spare, elapsed_s, is_spared
):
    scene.hold(scene.pool, 17 * USD)
    scene.position(ALICE, UNIT, 50_700_001)
    scene.hold(ALICE, 9_299_999 + spare)  # with the gain, the requirement of $60
    context = with_covers(scene.context())
    spared = context.book.select(under_notice(context.book, context.covers, NOW + elapsed_s))
    assert list(spared) == ([ALICE] if is_spared else [])


@pytest.mark.parametrize(
    ("shortfall", "sent", "charges"),
    [(100, 0, (67, 33)), (100, 150, (33, 67)), (100, -150, (67, 33)), (300, 1, (199, 100))],
)
def test_a_final_shortfall_is_charged_to_the_unpaid_gains_pro_rata(scene, shortfall, sent, charges):
    scene.realise(ALICE, 200)
    scene.position(BOB, UNIT, 100)
    scene.realise(CAROL, -900)
    scene.send_result(ALICE, sent)
    scene.send_result(BOB, 40, scene.other)
    context = scene.context(covers={scene.here: PoolCover(-shortfall, 0, 0, NOW - 3_600)})
    entries = shortfall_entries(context, scene.ledger, scene.spec.id, scene.venue)
    assert scene.booked(scene.ledger.book(entries)) == {
        ALICE: charges[0],
        BOB: charges[1],
        scene.pool: -sum(charges),
    }


def test_a_pools_tokens_without_a_price_are_worth_nothing(scene):
    scene.hold(scene.pool, 7)
    scene.hold(scene.pool, 1_000 * ETHER, WETH)
    del scene.prices[WETH]
    assert value_of(scene) == PoolValue(7, 7)


@pytest.mark.parametrize(("network", "count"), [(FIRST_NETWORK, 0), (NETWORK, 2)])
def test_covers_need_contracts_with_pools(scene, network, count):
    scene.network = network
    assert len(with_covers(scene.context()).covers) == count


@pytest.mark.parametrize("gain", [0, 100])
def test_a_shortfall_above_all_gains_leaves_a_payable_share_of_0(scene, gain):
    scene.position(ALICE, UNIT, gain)
    scene.realise(scene.pool, -30, scene.other)
    cover = with_covers(scene.context()).covers[scene.here]
    assert (cover.value, cover.payable_ppm) == (-gain - 30, 0)
