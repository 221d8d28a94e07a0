"""Exact cases of who pays a loss, and of how profits are paid."""

from dataclasses import replace

import pytest

from keeper.common.legs import Leg, LegKind
from keeper.common.units import PPM
from keeper.contracts.records.ledger import decode
from keeper.margin.cover import PoolCover
from keeper.settings.parameters.capacity import queue_size
from keeper.snapshot.clearing.transfer import MAX_PER_VIEW, TransferRule
from keeper.snapshot.clearing.write_off import (
    collateral_value,
    has_positions,
    incoming,
    still_payable,
)
from keeper.snapshot.decision_fields import (
    TransferFields,
    fields_of,
)
from keeper.snapshot.forgery import Forgery
from keeper.snapshot.reports.facts import Unfinalized
from tests.support.models.clearing import (
    BTC,
    ETH,
    FIRST_NETWORK,
    INSURANCE,
    UNIT,
    USD,
    USDC,
    WETH,
    trader,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    CAROL,
    ETHER,
    NOW,
    Scene,
)


def clear(scene, **changes):
    """Return one netting's transfers as (payer, receiver, tokens), and its ledger."""
    state, decisions = TransferRule().derive(scene.context(**changes), scene.ledger.encode())
    transfers = [
        fields_of(decision, TransferFields) for decision in decisions if decision.kind == "Transfer"
    ]
    assert [transfer.nonce for transfer in transfers] == list(range(len(transfers)))
    return [(transfer.account, transfer.to, transfer.amount) for transfer in transfers], decode(
        state
    )


def amounts(scene, **changes):
    return [amount for _, _, amount in clear(scene, **changes)[0]]


def written_off(scene, **changes):
    return -scene.booked(clear(scene, **changes)[1]).get(ALICE, 0)


@pytest.mark.parametrize(("window", "expected"), [(99, [USD]), (100, []), (101, [])])
def test_results_are_netted_once_in_four_ticks(scene, window, expected):
    scene.ledger = replace(scene.ledger, window=window)
    scene.hold(ALICE, USD)
    scene.realise(ALICE, -USD)
    assert amounts(scene, tick=403) == expected


def test_a_loss_takes_dollars_and_then_other_tokens_at_a_discount(scene):
    scene.hold(ALICE, 30 * USD)
    scene.hold(ALICE, 70 * USD, chain=scene.other)
    scene.hold(ALICE, ETHER, WETH)
    scene.realise(ALICE, -298 * USD)
    transfers, ledger = clear(scene)
    assert transfers == [
        (ALICE, scene.pool, amount) for amount in (30 * USD, 70 * USD, ETHER // 10)
    ]
    assert ledger.in_flight() == {scene.key(ALICE): -298 * USD, scene.key(scene.pool): 298 * USD}


def test_the_same_tokens_do_not_pay_two_venues(scene):
    scene.hold(ALICE, 100 * USD)
    scene.realise(ALICE, -70 * USD)
    scene.realise(ALICE, -70 * USD, scene.other)
    assert amounts(scene) == [70 * USD, 30 * USD]


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize(
    ("result", "sent", "expected"),
    [(9_999, 0, []), (10_000, 0, [10_000]), (39_999, 30_000, []), (40_000, 30_000, [10_000])],
)
def test_a_result_is_settled_once_a_cent_of_it_is_not_in_flight(
    scene, sign, result, sent, expected
):
    scene.hold(ALICE, USD)
    scene.hold(scene.pool, USD)
    scene.realise(ALICE, sign * result)
    scene.send_result(ALICE, sign * sent)
    assert amounts(scene) == expected


@pytest.mark.parametrize(
    ("size", "equity", "loss", "is_collected"),
    [
        (1, 1, 10 * USD, True),
        (1, 1, 10 * USD - 1, False),
        (-1, 1, 5 * USD, False),
        (1, 0, 5 * USD, True),
        (1, -1, 5 * USD, True),
        (0, 1, 5 * USD, True),
        (1, 1, USD - 1, False),
        (0, 1, USD - 1, True),
        (0, 1, 10_000, True),
        (0, 1, 9_999, False),
    ],
)
def test_a_small_loss_waits_only_while_a_secured_position_can_add_to_it(
    scene, size, equity, loss, is_collected
):
    scene.tune_chain(transfer_minimum=USD)
    scene.hold(ALICE, loss + 1)
    scene.position(ALICE, size, equity - 1)
    scene.realise(ALICE, -loss)
    assert amounts(scene) == ([loss] if is_collected else [])


def test_a_position_at_another_venue_carries_no_loss(scene):
    scene.tune_chain(transfer_minimum=USD)
    scene.hold(ALICE, 500 * USD)
    scene.position(ALICE, UNIT, chain=scene.other)
    scene.realise(ALICE, -5 * USD)
    assert amounts(scene) == [5 * USD]


@pytest.mark.parametrize(
    ("fund", "doubtful", "paid", "lost"),
    [(101, 0, [100 * USD], 0), (30, 0, [30 * USD], 70), (0, 0, [], 100), (30, 20, [30 * USD], 50)],
)
def test_lenders_bear_only_what_insurance_can_never_pay(scene, fund, doubtful, paid, lost):
    scene.hold(INSURANCE, fund * USD)
    scene.hold(INSURANCE, doubtful * ETHER // 2_000, WETH)
    scene.price(WETH, stale=True)
    scene.realise(ALICE, -100 * USD)
    assert clear(scene)[0] == [(INSURANCE, scene.pool, amount) for amount in paid]
    if paid:  # the write-off is complete once that transfer has arrived
        scene.hold(INSURANCE, 0)
        scene.realise(ALICE, sum(paid))
    assert written_off(scene) == lost * USD


@pytest.mark.parametrize(("limit", "promised", "lost"), [(1, 0, 0), (0, 1, USD)])
def test_a_credit_postpones_a_write_off(scene, limit, promised, lost):
    scene.realise(ALICE, -USD)
    scene.credit(ALICE, limit)
    scene.log("Perps.Promised(bytes32,uint256)", [ALICE], promised)
    assert written_off(scene) == lost


@pytest.mark.parametrize(("left_s", "lost"), [(0, USD), (1, 0)])
def test_a_recent_forgery_postpones_a_write_off(scene, left_s, lost):
    scene.realise(ALICE, -USD)
    assert written_off(scene, forgery=Forgery(recipients={ALICE: NOW + left_s})) == lost


@pytest.mark.parametrize(
    ("gain", "sent", "payable", "assigned", "insured"),
    [
        (30 * USD, 0, PPM, 30 * USD, 70 * USD),
        (1, 0, PPM, 1, 100 * USD - 1),
        (-1, 0, PPM, 0, 100 * USD),
        (130 * USD, 0, PPM, 100 * USD, 0),
        (30 * USD, 0, 0, 0, 70 * USD),
        (30 * USD, 7 * USD, PPM, 23 * USD, 70 * USD),
        (130 * USD, 130 * USD, PPM, 0, 0),
    ],
)
def test_a_gain_at_another_venue_pays_before_insurance(
    scene, gain, sent, payable, assigned, insured
):
    scene.hold(INSURANCE, 1_000 * USD)
    scene.realise(ALICE, -100 * USD)
    scene.realise(ALICE, gain, scene.other)
    scene.send_result(ALICE, sent, scene.other)
    transfers, ledger = clear(scene, covers={scene.other: PoolCover(0, 0, payable)})
    assert sum(amount for _, _, amount in transfers) == insured
    assert scene.booked(ledger) == ({ALICE: -assigned, scene.pool: assigned} if assigned else {})
    assert scene.booked(ledger, scene.other) == (
        {ALICE: assigned, scene.pool: -assigned} if assigned else {}
    )


@pytest.mark.parametrize(
    ("tokens", "charges"),
    [
        (301, (100 * USD, 0, 0)),
        (290, (90 * USD, 6_666_667, 3_333_333)),
        (150, (0, 66_666_667, 33_333_333)),
    ],
)
def test_without_a_cover_profits_bear_the_loss_beyond_the_pools_value(scene, tokens, charges):
    scene.hold(scene.pool, tokens * USD)
    scene.realise(ALICE, -100 * USD)
    scene.position(BOB, UNIT, 200 * USD)
    scene.position(CAROL, UNIT, 70 * USD)
    scene.realise(CAROL, 30 * USD)
    scene.position(CAROL, UNIT, 500 * USD, chain=scene.other)
    booked = scene.booked(clear(scene)[1])
    assert tuple(booked.get(account, 0) for account in (scene.pool, BOB, CAROL)) == charges
    assert booked[ALICE] == -100 * USD


@pytest.mark.parametrize(
    ("tokens", "sent", "paid"),
    [
        (301, 0, {ALICE: 200 * USD, BOB: 100 * USD}),
        (100, 0, {ALICE: 66_666_667, BOB: 33_333_333}),
        (150, 30, {ALICE: 70 * USD, BOB: 50 * USD}),
        (150, 100, {BOB: 50 * USD}),
        (150, 120, {BOB: 30 * USD}),
    ],
)
def test_winners_share_a_pools_tokens_including_those_in_flight(scene, tokens, sent, paid):
    scene.hold(scene.pool, tokens * USD)
    scene.realise(ALICE, 200 * USD)
    scene.realise(BOB, 100 * USD)
    scene.send_result(ALICE, sent * USD)
    assert {to: amount for _, to, amount in clear(scene)[0]} == paid


@pytest.mark.parametrize(
    ("tokens", "gain", "paid"),
    [
        (ETHER, 2 * USD - 1, []),
        (ETHER, 2 * USD, [ETHER // 1_000]),
        (ETHER // 1_000, 2 * USD, [ETHER // 1_000]),
    ],
)
def test_a_profit_is_paid_from_a_balance_that_reaches_the_chains_minimum(scene, tokens, gain, paid):
    scene.tune_chain(transfer_minimum=2 * USD)
    scene.hold(scene.pool, USD)
    scene.hold(scene.pool, tokens, WETH)
    scene.realise(ALICE, gain)
    scene.realise(BOB, 2 * USD - 1)
    assert amounts(scene) == paid


def test_the_account_0_is_not_paid(scene):
    scene.hold(scene.pool, USD)
    scene.realise(bytes(32), USD)
    assert amounts(scene) == []


def test_a_pools_credit_takes_one_of_the_views_places_for_transfers():
    scene = Scene()
    scene.bond_members()
    scene.hold(scene.pool, 1_000 * USD)
    for number in range(MAX_PER_VIEW):
        scene.realise(trader(number), USD)
    assert amounts(scene) == [USD] * (MAX_PER_VIEW - 1)


@pytest.mark.parametrize(
    ("size", "gain", "expected"),
    [
        (UNIT // 2, 1, True),
        (-UNIT, 0, True),
        (UNIT // 2 - 1, 0, False),
        (UNIT // 4, -500 * USD, True),
        (0, 5, False),
    ],
)
def test_positions_from_1_000_dollars_must_be_closed_before_a_write_off(
    scene, size, gain, expected
):
    scene.position(ALICE, size, gain)
    assert has_positions(scene.context(), ALICE) == expected
    del scene.prices[ETH]
    assert has_positions(scene.context(), ALICE) == bool(size)


@pytest.mark.parametrize(
    ("gain", "in_doubt", "payable"),
    [(-5, False, 755), (5, False, 760), (300, False, 1_000), (0, True, 1_000)],
)
def test_collateral_advances_releases_and_gains_may_still_pay_a_debt(
    scene, gain, in_doubt, payable
):
    scene.hold(ALICE, 71)
    scene.hold(ALICE, 10**12 // 3, WETH, scene.other)  # 666 µUSD
    scene.position(ALICE, 100, gain)
    scene.price(WETH, in_doubt=in_doubt)
    advance = Leg(scene.here, scene.vault, USDC, LegKind.COLLATERAL, 7)
    release = scene.send_release(ALICE, 11, holds=((ALICE, 11),))
    context = scene.context(
        deducted={ALICE: [release]}, unfinalized=Unfinalized(advanced={ALICE: [advance]})
    )
    assert still_payable(context, ALICE, 1_000) == payable
    assert collateral_value(context, ALICE, scene.other) == 666


def test_outgoing_transfers_do_not_reduce_the_incoming_ones(scene):
    for gain in (5, 7, -3):
        scene.send_result(ALICE, gain)
    assert incoming(scene.ledger) == {ALICE: 12, scene.pool: 3}


@pytest.mark.parametrize("sign", [1, -1])
@pytest.mark.parametrize("first", [USD, 9_999])
def test_the_next_balance_pays_what_the_first_cannot(scene, sign, first):
    payer = scene.pool if sign > 0 else ALICE
    scene.hold(payer, first)
    scene.hold(payer, 2 * USD, chain=scene.other)
    scene.realise(ALICE, sign * USD)
    assert amounts(scene) == [USD]


@pytest.mark.parametrize(("sign", "paid"), [(1, [70 * USD]), (-1, [])])
def test_a_full_queue_delays_a_loss_and_moves_a_profit_to_another_chain(sign, paid):
    scene = Scene()
    for account in (ALICE, scene.pool):
        scene.hold(account, 30 * USD)
        scene.hold(account, 70 * USD, chain=scene.other)
    scene.realise(ALICE, sign * 80 * USD)
    scene.send_result(BOB, 0)
    scene.outstanding *= queue_size(scene.parameters, "Transfer", scene.here)
    assert amounts(scene) == paid


@pytest.mark.parametrize(("worth", "lost"), [(USD - 1, 1), (USD, 0)])
def test_only_the_debt_above_stale_collateral_is_written_off(scene, worth, lost):
    scene.hold(ALICE, worth * ETHER // (2_000 * USD), WETH)
    scene.price(WETH, stale=True)
    scene.realise(ALICE, -USD)
    assert written_off(scene) == lost


def test_a_gain_at_a_venue_with_the_same_address_pays(scene):
    chains = tuple(
        replace(spec, contracts=tuple((dict(spec.contracts) | {"Perps": scene.venue}).items()))
        for spec in scene.network.chains
    )
    scene.network = replace(scene.network, chains=chains)
    scene.hold(INSURANCE, 1_000 * USD)
    scene.realise(ALICE, -100 * USD)
    scene.ledger = scene.ledger.book((((scene.other, scene.venue, ALICE), -30 * USD),))
    assert amounts(scene) == [70 * USD]


def test_a_gain_on_a_chain_without_a_cut_is_not_taken_over(scene):
    scene.realise(ALICE, -100 * USD)
    scene.realise(ALICE, 30 * USD, scene.other)
    del scene.cut_times[scene.other]
    assert scene.booked(clear(scene)[1], scene.other) == {}


@pytest.mark.parametrize(("tokens", "missing"), [(290, 10), (230, 70)])
def test_two_debtors_charge_a_pools_shortfall_to_profits_once(scene, tokens, missing):
    scene.hold(scene.pool, tokens * USD)
    scene.position(BOB, UNIT, 300 * USD)
    scene.realise(ALICE, -60 * USD)
    scene.realise(CAROL, -40 * USD)
    booked = scene.booked(clear(scene)[1])
    assert (booked[BOB], booked[scene.pool]) == (missing * USD, (100 - missing) * USD)


@pytest.mark.parametrize(("is_priced", "charges"), [(True, (200, 30)), (False, (200, 0))])
def test_without_lenders_a_loss_takes_at_most_the_profits_that_have_a_price(
    scene, is_priced, charges
):
    scene.network = FIRST_NETWORK
    scene.realise(ALICE, -USD)
    scene.realise(BOB, 200)
    scene.realise(CAROL, 30)
    scene.position(CAROL, -UNIT)
    if not is_priced:
        del scene.prices[ETH]
    booked = scene.booked(clear(scene)[1])
    assert (booked[BOB], booked.get(CAROL, 0), -booked[ALICE]) == (*charges, sum(charges))


def test_the_netting_that_charges_a_final_shortfall_pays_nothing(scene):
    scene.hold(scene.pool, 70 * USD)
    scene.realise(ALICE, 100 * USD)
    transfers, ledger = clear(
        scene, covers={scene.here: PoolCover(-30 * USD, 0, 700_000, NOW - 3_600)}
    )
    assert (transfers, scene.booked(ledger)) == ([], {ALICE: 30 * USD, scene.pool: -30 * USD})


def test_the_ledger_names_the_first_market_that_has_a_price(scene):
    scene.ledger = replace(scene.ledger, default_market=b"")
    del scene.prices[BTC]
    assert clear(scene)[1].default_market == ETH


def test_a_disputed_price_of_a_small_position_postpones_only_its_gain(scene):
    scene.position(ALICE, 100, 5)
    scene.price(ETH, in_doubt=True)
    assert still_payable(scene.context(), ALICE, 1_000) == 5


@pytest.mark.parametrize(("rest", "expected"), [(10 * USD - 1, []), (10 * USD, [10 * USD])])
def test_a_small_loss_also_waits_behind_a_transfer_in_flight(scene, rest, expected):
    scene.tune_chain(transfer_minimum=USD)
    scene.hold(ALICE, 500 * USD)
    scene.position(ALICE, 1)
    scene.realise(ALICE, -20 * USD - rest)
    scene.send_result(ALICE, -20 * USD)
    assert amounts(scene) == expected
