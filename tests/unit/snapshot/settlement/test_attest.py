"""Exact cases of which orders are claimed or refunded, and in which order."""

from dataclasses import replace

import pytest

from keeper.contracts.records.intents import CLOSED_TOPIC
from keeper.settings.network import GENERATION_1
from keeper.snapshot.competition.order_state import AwardOutcome, OrderAuctions, OrderResult, Rebate
from keeper.snapshot.competition.state import AwardState
from keeper.snapshot.settlement import attest
from keeper.snapshot.settlement.attest import AttestationRule
from tests.support.models.clearing import USD, A, B, address
from tests.support.models.logged_context import (
    BLOCK,
    DAY,
    NOW,
    context,
    halted,
    log,
    order,
    padded,
    standby_lock,
)
from tests.support.models.orders import CURRENT, OUTSIDER, USER

CLAIM, REFUND = [("Filled", padded(1), OUTSIDER)], [("Unfilled", padded(1))]
FILLED = {"filled_for": OUTSIDER}
IN_WETH = FILLED | {"input_token": address(A, "WETH")}


def derive(*logs, **view):
    return AttestationRule().derive(context(*logs, **view), b"")[1]


@pytest.mark.parametrize(
    ("terms", "view", "expected"),
    [
        ({"deadline": NOW}, {}, []),
        ({"deadline": NOW - 1}, {}, REFUND),
        ({"deadline": NOW - 1}, {"times": {A: NOW, B: NOW - 1}}, []),
        ({"deadline": NOW - 1}, {"times": {A: NOW}}, []),
        ({"deadline": NOW - 1, "filled_for": b"\1" * 32}, {}, []),
        (FILLED | {"deadline": NOW - 1}, {}, CLAIM),
        (FILLED, halted(A), []),
        (FILLED, halted(B), []),
        (FILLED | {"input_token": USER}, {}, []),
        (FILLED | {"destination_settler": bytes(32)}, {}, []),
        (FILLED | {"destination_settler": b"\xff" * 32}, {}, []),
        # Less than a quarter of a dollar is dust. A token without a price counts as a dollar.
        (FILLED | {"gives": 250_000}, {"prices": {}}, CLAIM),
        (FILLED | {"gives": 249_999}, {"prices": {}}, []),
        (IN_WETH | {"gives": 10**18 // 8_000}, {}, CLAIM),
        (IN_WETH | {"gives": 10**18 // 8_000 - 1}, {}, []),
    ],
)
def test_an_order_is_claimed_after_its_fill_or_refunded_after_its_deadline(terms, view, expected):
    assert [(sent.kind, *sent.fields) for sent in derive(*order(1, **terms), **view)] == expected


def test_a_fill_of_another_amount_does_not_prevent_the_refund():
    _, fill = order(1, asks=1, deadline=NOW - 1, **FILLED)
    assert [sent.kind for sent in derive(*order(1, deadline=NOW - 1), fill)] == ["Unfilled"]


def test_an_attestation_is_not_repeated_in_flight_or_after_the_order_is_closed():
    logs = order(1, **FILLED)
    (sent,) = derive(*logs)
    assert (sent.chain, sent.key, sent.expiry) == (A, A.to_bytes(8) + padded(1), NOW + 600)
    assert not derive(*logs, outstanding=(sent,))
    assert not derive(*logs, log(A, "Intents", (CLOSED_TOPIC, 1), 0, 0))


@pytest.mark.parametrize(
    ("places", "age", "numbers"),
    [(1, 3 * DAY, [3]), (1, 3 * DAY + 1, [1]), (2, 0, [2, 3]), (4, 0, [1, 2, 3, 5])],
)
def test_overdue_fills_precede_the_largest_fills_and_then_refunds(
    monkeypatch, places, age, numbers
):
    monkeypatch.setattr(attest, "MAX_PER_VIEW", places)
    logs = [
        *order(1, USD, deadline=NOW - age, **FILLED),
        *order(2, 10**18, **IN_WETH),
        *order(3, 2_001 * USD, **FILLED),
        *order(4, 8_000 * USD, deadline=NOW - 4 * DAY),
        *order(5, 9_000 * USD, deadline=NOW - 1),
    ]
    derive(*logs, now=NOW - 1)  # only the time changes between the two views
    assert [sent.fields[0] for sent in derive(*logs)] == list(map(padded, numbers))


@pytest.mark.parametrize(("awarded", "rebate"), [(1, (7,)), (0, ()), (2, ())])
def test_a_claim_names_its_own_orders_rebate(awarded, rebate):
    result = OrderResult(padded(awarded), 0, 0, b"", AwardOutcome.DELIVERED)
    orders = OrderAuctions(rebates=(Rebate(b"", result, USER, A, 0, 0, tokens=7),))
    states = {"award": AwardState(orders=orders).encode()}
    (sent,) = derive(*order(1, **FILLED), previous_states=states)
    assert sent.fields == (padded(1), OUTSIDER, *rebate)


def test_orders_and_standby_locks_count_only_on_a_network_that_lists_their_token():
    logs = *order(1, **FILLED), standby_lock(2, until=NOW - DAY)
    unlisted = replace(CURRENT, chains=tuple(replace(spec, tokens=()) for spec in CURRENT.chains))
    for network, kinds in ((unlisted, []), (CURRENT, ["Filled", "StandbyWithdrawal"])):
        decisions = derive(*logs, network=network, previous_states={"award": AwardState().encode()})
        assert [sent.kind for sent in decisions] == kinds


def test_17_claims_leave_a_view_room_for_15_refunds():
    orders = [
        order(number, deadline=NOW - 1, **FILLED if number < 17 else {}) for number in range(34)
    ]
    decisions = derive(*(event for logs in orders for event in logs))
    assert [sent.kind for sent in decisions] == ["Filled"] * 17 + ["Unfilled"] * 15


def test_on_the_first_contracts_an_attestation_lasts_600_blocks():
    (sent,) = derive(*order(1, **FILLED), network=replace(CURRENT, generation=GENERATION_1))
    assert sent.expiry == BLOCK + 600
