"""The places for decisions in flight, and the order in which a view serves requests."""

from types import SimpleNamespace

import pytest

from keeper.settings.network import ChainSpec, NetworkSpec
from keeper.settings.rules import RULE_SET
from keeper.snapshot.bounds import Queues, full_queues, in_service_order, in_turns
from keeper.snapshot.decisions import Decision
from tests.support.models.round_margins import DEVNET, A, B, C

NETWORK = NetworkSpec(
    bytes(32),
    0,
    500,
    A,
    (ChainSpec(A, ()), ChainSpec(B, ()), ChainSpec(C, (), ledger="regtest")),
    rule_set=RULE_SET,
)


def decisions(count, kind="Stop", chain=A):
    """Return decisions, by default of a kind with 64 places."""
    return (Decision(kind, chain, b"", b"", b"", ()),) * count


def context_of(outstanding=(), view=0):
    return SimpleNamespace(
        network=NETWORK,
        parameters=DEVNET,
        outstanding=outstanding,
        view=view,
    )


@pytest.mark.parametrize(
    ("in_flight", "per_view", "reserved", "places"),
    [
        ((), 99, 0, 64),
        ((), 7, 0, 7),
        (decisions(21), 99, 5, 38),
        (decisions(63), 99, 5, 0),
        (decisions(64, chain=B), 99, 0, 64),
    ],
)
def test_a_rule_gets_the_free_places_up_to_its_limit_per_view(
    in_flight, per_view, reserved, places
):
    queues = Queues(context_of(in_flight), "Stop", per_view, reserved)
    assert len(queues.fitting(decisions(100))) == places
    assert queues.left == per_view - places


def test_a_rule_that_reserves_nothing_gets_the_last_place():
    assert len(Queues(context_of(decisions(63)), "Stop", 9).fitting(decisions(9))) == 1


@pytest.mark.parametrize(
    ("kind", "chain", "size"),
    [
        ("Stop", A, 64),
        ("Stop", C, 64),
        ("Release", C, 256),  # a coin ledger has half of the smallest queue
    ],
)
def test_a_queue_is_reported_as_full_from_its_last_place_on(kind, chain, size):
    reported = [
        full_queues(NETWORK, DEVNET, decisions(count, kind, chain))
        for count in (size - 1, size, size + 1)
    ]
    assert reported == [[], [(kind, chain)], [(kind, chain)]]


def served(view, values):
    return "".join(in_service_order(context_of(view=view), values, str.encode, values.get))


@pytest.mark.parametrize(
    ("view", "order"), [(0, "daebc"), (1, "cdeba"), (2, "deabc"), (3, "bdcea")]
)
def test_the_largest_requests_alternate_with_a_rotation(view, order):
    """The rotation advances by 127 places, which is two of five. It leads in odd views."""
    assert served(view, {"d": 9, "e": 8, "b": 7, "a": 6, "c": 5}) == order
    assert served(view, {}) == ""


@pytest.mark.parametrize(("view", "order"), [(0, "a1xb2c"), (1, "1xa2bc"), (5, "xa1b2c")])
def test_each_view_begins_with_another_source(view, order):
    assert "".join(in_turns(context_of(view=view), ["abc", "12", "x"])) == order
