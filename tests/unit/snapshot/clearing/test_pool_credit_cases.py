"""Exact cases of a pool's credit, its use, and the heartbeats that replace the credit."""

from dataclasses import replace

import pytest

from keeper.chain.index.observation import ObservationBody, SeenPrice
from keeper.contracts.records.pool import Lender, PoolRequest, PoolShares
from keeper.margin.breaker import (
    RestrictedAction,
)
from keeper.snapshot.clearing.balances import available_balances
from keeper.snapshot.clearing.heartbeat import heartbeats
from keeper.snapshot.clearing.pools.pool_credit import (
    PoolRoom,
    pool_room,
    serve_pools,
    zero_credits,
)
from keeper.snapshot.decision_fields import (
    CreditFields,
    fields_of,
)
from keeper.snapshot.decisions import MAX_NONCE, AttachedObservation
from keeper.snapshot.flow_state import FLOW_STATE, FlowOpening, FlowState
from tests.support.models.clearing import (
    E8,
    ETH,
    FOURTH_NETWORK,
    SECOND_NETWORK,
    UNIT,
    USD,
    WETH,
)
from tests.support.models.clearing_scene import (
    ALICE,
    BOB,
    ETHER,
    NOW,
)


@pytest.fixture(autouse=True)
def _bonded(scene):
    scene.bond_members()


def serve(scene, **view):
    context = scene.context(**view)
    pools = serve_pools(context, scene.ledger, available_balances(context, {}))
    return pools.credits, pools.ledger, pools.values


def limits(scene):
    return [fields_of(decision, CreditFields).limit for decision in serve(scene)[0]]


def lend(scene, leaving, committed=()):
    """Give Bob all 1,000 shares."""
    shares = PoolShares(lenders={BOB: Lender(1_000, leaving)}, committed=committed)
    scene.ledger = replace(scene.ledger, pool_shares={scene.here: shares})


def test_a_pool_gets_90_percent_of_its_value_for_an_hour(scene):
    scene.add_bitcoin()
    scene.hold(scene.pool, 1_001)
    scene.credit(scene.pool, 0, nonce=5)
    (credit,), _, values = serve(scene)
    assert credit.fields == (scene.pool, 900, 6, NOW + 3_600)
    assert values == {scene.here: 1_001, scene.other: 0}


@pytest.mark.parametrize(
    ("limit", "left_s", "is_replaced"),
    [
        (900, 1_801, False),
        (900, 1_800, True),
        (1_000, 3_000, False),
        (1_001, 3_000, True),
        (720, 3_000, False),  # 900 is 25 % more
        (719, 3_000, True),
        (900, 7_200, False),
        (900, 7_201, True),  # forged
    ],
)
def test_a_credit_is_replaced_at_half_time_or_if_it_no_longer_fits(
    scene, limit, left_s, is_replaced
):
    scene.hold(scene.pool, 1_000)
    scene.credit(scene.pool, limit, left_s=left_s)
    assert limits(scene) == ([900] if is_replaced else [])


@pytest.mark.parametrize(
    ("network", "in_flight", "left_s", "is_replaced"),
    [
        (FOURTH_NETWORK, 3, 100, True),
        (FOURTH_NETWORK, 4, 100, False),
        (FOURTH_NETWORK, 5, 100, False),
        (SECOND_NETWORK, 4, 100, True),
        (SECOND_NETWORK, 4, 3_000, False),
    ],
)
def test_only_a_venue_without_heartbeats_gets_a_fifth_credit_in_flight(
    scene, network, in_flight, left_s, is_replaced
):
    scene.network = network
    scene.hold(scene.pool, 1_000)
    scene.credit(scene.pool, 1, nonce=2)
    for nonce in range(1, 3 + in_flight):
        scene.send("Credit", scene.pool, 1, nonce, NOW + left_s)
    for account, chain in (
        (bytes(32), scene.here),
        (b"\xff" * 32, scene.here),
        (scene.pool, scene.other),
    ):
        scene.send("Credit", account, 1, 9, NOW, chain=chain)
    assert limits(scene) == ([900] if is_replaced else [])


@pytest.mark.parametrize(
    ("nonce", "size", "expected"),
    [(1, UNIT, [0]), (0, UNIT, []), (1, 0, []), (MAX_NONCE, UNIT, [])],
)
@pytest.mark.parametrize("is_priced", [True, False])
def test_a_credit_of_0_is_renewed_while_positions_are_open(scene, nonce, size, expected, is_priced):
    scene.credit(scene.pool, 0, nonce)
    scene.position(ALICE, size)
    if not is_priced:
        del scene.prices[ETH]
    assert limits(scene) == expected


def test_a_pool_that_cannot_be_valued_loses_its_credit_and_the_other_is_served(scene):
    scene.hold(scene.pool, 5_000)
    scene.hold(scene.other_pool, 1_000)
    scene.credit(scene.pool, 1, left_s=3_000)
    scene.position(ALICE, UNIT)
    del scene.prices[ETH]
    assert sorted(limits(scene)) == [0, 900]
    assert pool_room(scene.context(), scene.spec) == PoolRoom(0, 0, 1)


def test_a_break_of_finality_takes_even_the_smallest_credit(scene):
    scene.credit(scene.pool, 1, left_s=3_000)
    assert [fields_of(credit, CreditFields).limit for credit in zero_credits(scene.context())] == [
        0
    ]


@pytest.mark.parametrize(
    ("stale", "leaving", "free"),
    [
        ((), 0, 21_000),  # half of the fresh ether counts
        ((WETH,), 0, 20_000),
        ((ETH,), 0, 15_000),
        ((ETH, WETH), 250, 9_000),
        ((ETH,), 900, 0),
    ],
)
def test_stale_tokens_leaving_shares_and_three_times_a_stale_position_secure_nothing(
    scene, stale, leaving, free
):
    scene.hold(scene.pool, 20_000 * USD)
    scene.hold(scene.pool, ETHER, WETH)
    scene.position(ALICE, UNIT)
    scene.credit(scene.pool, 1, left_s=3_000)
    lend(scene, leaving)
    for market in stale:
        scene.price(market, stale=True)
    assert pool_room(scene.context(), scene.spec) == PoolRoom(free * USD, free * 900_000, 1)
    assert limits(scene) == [free * 900_000]
    assert serve(scene)[2].get(scene.here) == (None if ETH in stale else 22_000 * USD)


@pytest.mark.parametrize(
    ("left_s", "size", "loss", "paid"),
    [
        (-1, 0, 0, 5_000 * USD),
        (0, 0, 0, 4_300 * USD),  # the credit of $700 is still in force
        (0, UNIT, 0, 4_000 * USD),  # a gap of 50 % costs $1,000
        (-1, 0, USD, 5_000 * USD),  # the pool has no tokens for the loss yet
        (-1, 0, USD - 1, 5_001 * USD - 1),
    ],
)
def test_the_last_lender_leaves_what_the_pool_needs(scene, left_s, size, loss, paid):
    scene.hold(scene.pool, 5_000 * USD)
    scene.credit(scene.pool, 700 * USD, left_s=left_s)
    scene.hold(ALICE, 1_000 * USD)
    scene.position(ALICE, size)
    scene.realise(ALICE, -loss)
    lend(scene, 1_000)
    body = ObservationBody(0, prices=(SeenPrice(ETH, 2_000 * E8, NOW),))  # the feed works
    observed = tuple(AttachedObservation(seat, bytes(20), body) for seat in range(3))
    assert scene.booked(serve(scene, observed=observed)[1])[BOB] == -paid


@pytest.mark.parametrize(
    ("leaving", "overdue", "in_doubt", "capacity"),
    [
        (0, 0, False, 4_500),
        (200, 0, True, 3_600),
        (200, 500_000, False, 1_800),
        (1_000, 0, False, 0),
    ],
)
def test_open_losses_and_waiting_lenders_raise_the_use_of_a_pool(
    scene, leaving, overdue, in_doubt, capacity
):
    scene.hold(scene.pool, 1_500 * USD)
    scene.hold(ALICE, 9_000 * USD)
    scene.position(ALICE, UNIT, -3_000 * USD)
    scene.realise(ALICE, -500 * USD)
    scene.price(ETH, in_doubt=in_doubt)
    scene.restrict(RestrictedAction.WITHDRAW)
    lend(scene, leaving, (PoolRequest(NOW - 4_000, BOB, 0, 0, overdue),))
    index = serve(scene)[1].borrowing[scene.here]
    assert (index.reserved, index.capacity) == (3_000 * USD, capacity * USD)


@pytest.mark.parametrize(
    ("limit", "at_risk", "left_s", "sent_s", "is_due"),
    [
        (1, 0, 300, 0, True),
        (1, 0, 301, 0, False),
        (1, 0, 0, 301, False),
        (0, 1, 0, 0, True),
        (0, 0, 0, 0, False),
    ],
)
def test_a_venue_in_use_gets_a_heartbeat_five_minutes_before_it_needs_one(
    scene, limit, at_risk, left_s, sent_s, is_due
):
    scene.add_bitcoin()
    scene.credit(scene.pool, limit, left_s=left_s)
    scene.log("Perps.AtRisk(uint256)", [], at_risk)
    scene.send("Heartbeat", NOW + sent_s)
    scene.send("Heartbeat", NOW + 3_000, chain=scene.other)
    assert [beat.fields for beat in heartbeats(scene.context())] == (
        [(NOW + 3_600,)] if is_due else []
    )


@pytest.mark.parametrize(("leaving", "limit", "paid"), [(0, 567, 0), (1_000, 0, 629)])
def test_the_openings_of_flows_at_its_venue_reserve_a_pools_value(scene, leaving, limit, paid):
    risks = (scene.here, 300), (scene.here, 70), (scene.other, 500)
    openings = tuple(
        FlowOpening(chain, ALICE, bytes(32), ETH, True, risk * USD) for chain, risk in risks
    )
    scene.states[FLOW_STATE] = FlowState(openings=openings).encode()
    scene.hold(scene.pool, 1_000 * USD)
    scene.credit(scene.pool, USD)
    lend(scene, leaving)
    assert limits(scene) == [limit * USD]  # 90 % of 1,000 − 370
    assert scene.booked(serve(scene)[1]).get(BOB, 0) == -paid * USD


@pytest.mark.parametrize(("left_s", "granted"), [(-1, 0), (0, 700), (1, 700)])
def test_a_pools_credit_counts_until_its_last_second(scene, left_s, granted):
    scene.credit(scene.pool, 700, left_s=left_s)
    assert pool_room(scene.context(), scene.spec).granted == granted


def test_a_committed_withdrawal_secures_no_credit(scene):
    scene.hold(scene.pool, 1_000)
    lend(scene, 200, (PoolRequest(NOW, BOB, 0, 0, 250_000),))  # a quarter of the other 800
    assert pool_room(scene.context(), scene.spec).free == 600


@pytest.mark.parametrize(("version", "count"), [(0, 0), (4, 1)])
def test_only_contracts_from_version_4_on_get_heartbeats(scene, version, count):
    scene.network = FOURTH_NETWORK if version else SECOND_NETWORK
    scene.credit(scene.pool, 1)
    assert len(heartbeats(scene.context())) == count
