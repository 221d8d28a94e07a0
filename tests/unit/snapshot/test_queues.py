"""The places for decisions in flight, and the order in which a view serves requests."""

from types import SimpleNamespace

import pytest

from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.rules import NEWEST_RULE_SET, rules_of
from keeper.snapshot.bounds import Queues, full_queues, in_service_order, in_turns
from keeper.snapshot.decisions import Decision
from tests.support.round_margins import DEVNET, A, B, C

NETWORK = NetworkSpec(
    bytes(32),
    0,
    500,
    A,
    (ChainSpec(A, ()), ChainSpec(B, ()), ChainSpec(C, (), ledger="regtest")),
    rule_set=NEWEST_RULE_SET,
)


def decisions(count, kind="Stop", chain=A):
    """Return decisions, by default of a kind with 64 places."""
    return (Decision(kind, chain, b"", b"", b"", ()),) * count


def context_of(rule_set, outstanding=(), view=0):
    return SimpleNamespace(
        network=NETWORK,
        parameters=DEVNET,
        rules=rules_of(rule_set),
        outstanding=outstanding,
        view=view,
    )


@pytest.mark.parametrize(
    ("rule_set", "in_flight", "per_view", "reserved", "places"),
    [
        (5, (), 99, 0, 64),
        (5, (), 7, 0, 7),
        (5, decisions(21), 99, 5, 38),
        (5, decisions(63), 99, 5, 0),
        (5, decisions(64, chain=B), 99, 0, 64),
        (3, decisions(21, chain=B), 99, 5, 38),  # all chains share the places
        (3, decisions(63), 99, 5, 0),
        (3, decisions(9, "Award") + decisions(9, "Transfer"), 99, 0, 64),
        (2, decisions(4_093, "Transfer"), 99, 0, 3),  # all kinds together have 4,096
    ],
)
def test_a_rule_gets_the_free_places_up_to_its_limit_per_view(
    rule_set, in_flight, per_view, reserved, places
):
    queues = Queues(context_of(rule_set, in_flight), "Stop", per_view, reserved)
    assert len(queues.fitting(decisions(100))) == places
    assert queues.left == (per_view - places if rule_set == 5 else 0)


def test_a_rule_that_reserves_nothing_gets_the_last_place():
    assert len(Queues(context_of(5, decisions(63)), "Stop", 9).fitting(decisions(9))) == 1


@pytest.mark.parametrize(
    ("rule_set", "kind", "chain", "size"),
    [
        (5, "Stop", A, 64),
        (5, "Stop", C, 64),
        (5, "Release", C, 256),  # a coin ledger has half of the smallest queue
        (3, "Stop", A, 64),
        (3, "Award", A, 512),
        (3, "Credit", A, 448),  # 64 are kept for pools
        (2, "Credit", A, 512),
    ],
)
def test_a_queue_is_reported_as_full_from_its_last_place_on(rule_set, kind, chain, size):
    reported = [
        full_queues(NETWORK, DEVNET, decisions(count, kind, chain))
        for count in (size - 1, size, size + 1)
    ]
    assert reported == [[], [(kind, chain)], [(kind, chain)]]


def served(rule_set, view, values):
    return "".join(
        in_service_order(context_of(rule_set, view=view), values, str.encode, values.get)
    )


@pytest.mark.parametrize(
    ("view", "order"), [(0, "daebc"), (1, "cdeba"), (2, "deabc"), (3, "bdcea")]
)
def test_the_largest_requests_alternate_with_a_rotation(view, order):
    """The rotation advances by 127 places, which is two of five. It leads in odd views."""
    assert served(5, view, {"d": 9, "e": 8, "b": 7, "a": 6, "c": 5}) == order
    assert served(5, view, {}) == ""


def test_rule_set_3_shuffles_requests_whatever_their_value():
    orders = [served(3, view, {"a": 1, "b": 2, "c": 3}) for view in range(40)]
    assert orders == [served(3, view, {"c": 1, "b": 2, "a": 3}) for view in range(40)]
    assert len(set(orders)) == 6


@pytest.mark.parametrize(("view", "order"), [(0, "a1xb2c"), (1, "1xa2bc"), (5, "xa1b2c")])
def test_each_view_begins_with_another_source(view, order):
    assert "".join(in_turns(context_of(5, view=view), ["abc", "12", "x"])) == order
