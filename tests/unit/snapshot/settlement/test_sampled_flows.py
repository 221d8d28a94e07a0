"""Exact cases of the flows that a view reads when an escrow has many open legs."""

from dataclasses import replace

import pytest

from keeper.contracts.records.escrow import (
    PAID_TOPIC,
    SETTLED_TOPIC,
    Flow,
    FlowTerms,
    escrowed_legs,
    outcomes,
)
from keeper.snapshot import dust
from keeper.snapshot.settlement import flow_sample
from keeper.snapshot.settlement.flow_sample import largest_flows, sampled
from tests.support.models.clearing import (
    USD,
    USDC,
    B,
    address,
)
from tests.support.models.logged_context import (
    EPOCH,
    NOW,
    closing,
    context,
    log,
    padded,
    payment,
    prepared,
)
from tests.support.models.orders import CURRENT, USER

STATES = {dust.STATE_KEY: dust.DustFilter({USDC: USD}, 0).encode()}
UNFOLDED = replace(CURRENT, chains=tuple(replace(spec, folds=False) for spec in CURRENT.chains))


@pytest.fixture(autouse=True)
def small_limits(monkeypatch):
    monkeypatch.setattr(flow_sample, "SAMPLE", 3)
    monkeypatch.setattr(flow_sample, "MAX_LARGEST", 2)


def entered(number, leg, stage="L"):
    return prepared(Flow(FlowTerms(EPOCH, 0, 0, NOW), (leg,), padded(number)), stage)[0]


def payments(*amounts):
    return [entered(number, payment(B, USER, amount)) for number, amount in enumerate(amounts)]


def read(*logs, included=(), **view):
    _, chain = sampled(context(*logs, previous_states=STATES, **view), map(padded, included))
    return [int.from_bytes(leg.flow) for leg in escrowed_legs(*chain, outcomes(*chain))]


@pytest.mark.parametrize(
    ("leg", "stage", "is_read"),
    [
        (payment(B, USER, USD), "L", True),
        (payment(B, USER, USD - 1), "L", False),
        (payment(B, USER, USD - 1, deposit=1), "L", True),
        (payment(B, USER, deposit=USD), "P", True),
        (payment(B, USER, deposit=USD - 1), "P", False),
        (payment(B, USER, token=USER), "L", False),
        (payment(B, USER, 1, vault=address(B, "Perps")), "L", False),
        (closing(USER, USD), "L", True),
        (closing(USER, USD), "P", False),
        (replace(closing(USER, USD), vault=bytes(20)), "L", False),
        (replace(closing(USER, USD), vault=b"\xff" * 20), "L", False),
    ],
)
def test_a_sampled_leg_holds_a_dollar_or_is_an_accepted_trade(leg, stage, is_read):
    assert read(*payments(1, 1, 1), entered(9, leg, stage)) == [9] * is_read


@pytest.mark.parametrize(("count", "view"), [(2, {}), (3, {}), (4, {"network": UNFOLDED})])
def test_dust_is_read_while_there_are_few_legs_and_on_older_networks(count, view):
    assert read(*payments(*[1] * count), **view) == list(range(count))


@pytest.mark.parametrize(
    ("view", "flows"), [(0, [0, 1, 2]), (1, [3, 4, 5]), (2, [0, 1, 6]), (3, [2, 3, 4])]
)
def test_each_sample_starts_where_the_last_one_ended(view, flows):
    assert read(*payments(*[USD] * 7), view=view) == flows


def test_an_included_flow_is_read_with_its_paid_legs_and_its_outcome():
    paid = [log(B, "Escrow", (PAID_TOPIC, number, 0), 0) for number in (4, 5)]
    settled = log(B, "Escrow", (SETTLED_TOPIC, 2), 1, 0)
    assert read(*payments(*[1] * 7), *paid, settled, included=[1, 2, 4]) == [1, 4]


@pytest.mark.parametrize(
    ("amounts", "decided", "flows"),
    [
        ([100 * USD - 1, 100 * USD], [], [1]),
        ([101 * USD, 103 * USD, 102 * USD], [], [1, 2]),
        ([101 * USD, 103 * USD, 102 * USD], [2], [1, 2, 0]),
    ],
)
def test_the_two_largest_undecided_flows_from_100_dollars_are_always_read(amounts, decided, flows):
    view = context(*payments(*amounts), previous_states=STATES)
    assert largest_flows(view, set(map(padded, decided))) == list(map(padded, flows))
