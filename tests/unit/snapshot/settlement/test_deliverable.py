"""Exact cases of the orders that a keeper can fill without calling unknown code."""

import pytest
from msgspec import structs

from keeper.contracts.records.intents import decode_order
from keeper.snapshot.settlement.deliverable import deliverable_orders
from tests.support.models.clearing import A, B, address, trader
from tests.support.models.logged_context import context, order, padded
from tests.support.models.orders import CURRENT, USER


def opened(**terms):
    ((_, event),) = order(1, **terms)
    return decode_order(A, padded(1), event.data)


@pytest.mark.parametrize(
    ("terms", "expected"),
    [
        ({"asks": 0}, False),
        ({"asks": 1}, True),
        ({"asks": 2**127 - 1, "gives": 2**127 - 1}, True),
        ({"asks": 2**127}, False),
        ({"gives": 2**127}, False),
        ({"input_token": bytes(20)}, False),
        ({"output_token": b"\xff" * 32}, False),
        ({"destination_settler": bytes(32)}, False),
        ({"destination_settler": b"\xff" * 32}, False),
        ({"recipient": bytes(32)}, False),
        ({"recipient": trader(0)}, False),
        ({"recipient": trader(0), "vault": padded(address(B, "Vault"))}, True),
        ({"vault": padded(USER)}, False),
    ],
)
def test_an_order_needs_listed_contracts_a_recipient_and_amounts_of_127_bits(terms, expected):
    for tables in ({}, context().tables):
        assert any(deliverable_orders(CURRENT, tables, [opened(**terms)])) is expected


@pytest.mark.parametrize(
    "changes", [{"amount": 6}, {"amount": 8}, {"fill_deadline": 1}, {"data": b""}]
)
def test_an_order_must_agree_with_the_data_of_its_fill(changes):
    assert not any(deliverable_orders(CURRENT, {}, [structs.replace(opened(asks=7), **changes)]))
